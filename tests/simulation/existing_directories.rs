//! Concurrent tasks of one client in existing directories (S43).
//!
//! The tasks share directories but not names, so each task's results do not depend on the interleaving. They must equal
//! those of a run without delegations, whichever client performs a step.

use crate::cluster::Cluster;
use crate::paths::{ROOT, child, chmod, in_root, inode};
use crate::seeds::{first, scaled};
use anyhow::{Context, Result, ensure};
use boomfs_client::{At, Attr, Caller, Client, CreateFile, Error, Ino, Kind, Xattr};
use boomfs_io::Io;
use boomfs_io::sim::World;
use boomfs_tests::Numbers;
use boomfs_wire::SessionId;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;

const TASKS: u64 = 4;
const STEPS: u64 = 300;
const NAMES: u64 = 12;
/// Other entries of the first directory, so that it takes two pages and the tasks' names are on the second.
const FILLERS: u64 = 1030;

fn shown(attr: &Attr) -> String {
    format!(
        "{:?} {:o} {} {} {}",
        attr.kind, attr.mode, attr.size, attr.nlink, attr.extended
    )
}

struct Task {
    number: u64,
    numbers: Numbers,
    dirs: Vec<Ino>,
    /// The inode that each client last looked up, as an open file would keep it.
    last: BTreeMap<SessionId, Ino>,
}

impl Task {
    fn place(&mut self) -> At {
        let dir = self.dirs.iter().cycle().nth(self.numbers.below(3) as usize);
        let name = format!("t{}-{}", self.number, self.numbers.below(NAMES));
        child(dir.copied().unwrap_or(Ino::ROOT), name)
    }

    async fn read(&mut self, client: &Client) -> Result<String, Error> {
        let place = self.place();
        match (
            self.numbers.below(8),
            self.last.get(&client.session()).copied(),
        ) {
            (0, _) => {
                let (mut listed, mut after, mut end) = (Vec::new(), 0, false);
                while !end {
                    let entries;
                    (_, entries, end) = client
                        .readdir(&Caller::CHECKED, place.base, after, 1024)
                        .await?;
                    after = entries.last().map_or(after, |entry| entry.cookie);
                    let prefix = format!("t{}-", self.number);
                    let own = entries
                        .iter()
                        .filter(|entry| entry.name.starts_with(prefix.as_bytes()));
                    listed.extend(own.map(|entry| {
                        format!("{} {}", entry.name.escape_ascii(), shown(&entry.attr))
                    }));
                }
                listed.sort();
                Ok(listed.join(", "))
            }
            // When an unlinked file is freed depends on timing.
            (1..4, Some(ino)) => match client.getattr(&ROOT, ino).await {
                Ok(attr) if attr.nlink > 0 => Ok(shown(&attr)),
                _ => Ok("unlinked".to_owned()),
            },
            _ => {
                let attr = client.lookup(&ROOT, &place, false).await?;
                self.last.insert(client.session(), attr.ino);
                Ok(shown(&attr))
            }
        }
    }

    async fn change(&mut self, client: &Client) -> Result<String, Error> {
        let (place, to) = (self.place(), self.place());
        let (choice, value) = (self.numbers.below(100), self.numbers.below(0o777));
        let file = CreateFile {
            exclusive: true,
            ..CreateFile::file(0o644)
        };
        let found = async || client.lookup(&ROOT, &place, false).await;
        let attr = match choice {
            0..25 => client.create(&ROOT, &place, file).await?,
            25..42 => client.unlink(&ROOT, &place).await?,
            42..62 => client.rename(&ROOT, &place, &to, false, false).await?,
            62..66 => client.link(&ROOT, found().await?.ino, &to).await?,
            66..68 => client.mkdir(&ROOT, &place, 0o755).await?,
            68..74 => return client.rmdir(&ROOT, &place).await.map(|()| String::new()),
            74 => {
                let value = Some(Xattr::Bytes(vec![1]));
                client
                    .set_xattr(&ROOT, found().await?.ino, b"user.a", value, None)
                    .await?
            }
            75..82 => {
                let attr = found().await?;
                if attr.kind == Kind::File {
                    let writer = client.open_write(&ROOT, attr.ino).await?;
                    writer
                        .append(Bytes::from(vec![1; 1 + value as usize]))
                        .await?;
                    writer.close().await?;
                }
                client.getattr(&ROOT, attr.ino).await?
            }
            _ => {
                let set = chmod(value as u32);
                client
                    .setattr(&ROOT, &inode(found().await?.ino), set)
                    .await?
            }
        };
        Ok(shown(&attr))
    }

    /// Returns the result of each step, and how many changes needed no round trip.
    async fn run(mut self, io: Io, own: Client, other: Client) -> (Vec<String>, u64) {
        let (mut history, mut local) = (Vec::new(), 0);
        for step in 0..STEPS {
            let began_ns = io.mono_ns();
            let result = match self.numbers.below(1000) {
                0 => {
                    let result = self.change(&other).await;
                    // Waits until the recalled directory may be requested again.
                    io.sleep(Duration::from_secs(11)).await;
                    result
                }
                1..20 => self.read(&other).await,
                20..300 => self.read(&own).await,
                _ => {
                    let result = self.change(&own).await;
                    local += u64::from(io.mono_ns() == began_ns);
                    result
                }
            };
            let result = result.map_err(|error| error.errno());
            history.push(format!("task {}, step {step}: {result:?}", self.number));
            io.sleep(Duration::from_millis(self.numbers.below(4))).await;
        }
        (history, local)
    }
}

async fn work(world: &World, seed: u64, delegates: bool) -> Result<(Vec<String>, u64)> {
    let cluster = Cluster::start(world, 1).await?;
    let (own, other) = (cluster.client("own").await?, cluster.client("other").await?);
    ensure!(!delegates || own.delegate_all());
    let top = other.mkdir(&ROOT, &in_root("top"), 0o755).await?.ino;
    let mut dirs = vec![top];
    for name in ["a", "b"] {
        dirs.push(other.mkdir(&ROOT, &child(top, name), 0o755).await?.ino);
    }
    let fillers = (0..if seed.is_multiple_of(4) { FILLERS } else { 0 })
        .map(|n| child(top, format!("filler-{n}")));
    let files = dirs.iter().flat_map(|dir| {
        (0..TASKS * NAMES / 2).map(|n| child(*dir, format!("t{}-{}", n % TASKS, n / TASKS)))
    });
    let mut creating = tokio::task::JoinSet::new();
    for place in fillers.chain(files) {
        let other = other.clone();
        creating
            .spawn_local(async move { other.create(&ROOT, &place, CreateFile::file(0o644)).await });
    }
    creating
        .join_all()
        .await
        .into_iter()
        .try_for_each(|created| created.map(drop))?;
    // The other client writes a file in a shared directory for the whole run.
    let log = other
        .create(&ROOT, &child(top, "log"), CreateFile::file(0o644))
        .await?
        .ino;
    let writer = other.open_write(&ROOT, log).await?;
    world.set_latency_ms(1, 3);
    let tasks: Vec<_> = (0..TASKS)
        .map(|number| {
            let task = Task {
                number,
                numbers: Numbers(seed * TASKS + number),
                dirs: dirs.clone(),
                last: BTreeMap::new(),
            };
            tokio::task::spawn_local(task.run(world.node("own"), own.clone(), other.clone()))
        })
        .collect();
    let (mut history, mut local) = (Vec::new(), 0);
    for (task, size) in tasks.into_iter().zip(1..) {
        writer.append(Bytes::from_static(b"x")).await?;
        writer.flush().await?;
        ensure!(own.lookup(&ROOT, &child(top, "log"), false).await?.size == size);
        let (steps, count) = task.await?;
        history.extend(steps);
        local += count;
    }
    own.settle().await?;
    ensure!(
        own.broken_promises() == 0,
        "a local result differed from the NameNode's"
    );
    for dir in dirs {
        let mine = own.getattr(&ROOT, dir).await?;
        ensure!(mine == other.getattr(&ROOT, dir).await?, "{mine:?}");
        history.push(shown(&mine));
    }
    Ok((history, local))
}

#[test]
fn concurrent_tasks_get_the_same_results_as_without_delegations() -> Result<()> {
    let compare = |seed| {
        let run = |delegates| {
            let world = World::new(seed);
            world.run(work(&world, seed, delegates))
        };
        let ((with, local), (without, _)) = (run(true)?, run(false)?);
        for (with, without) in with.iter().zip(&without) {
            ensure!(
                with == without,
                "{with} with delegations, {without} without"
            );
        }
        println!("seed {seed}: {local} local changes");
        ensure!(local > 0, "no change completed locally");
        Ok(())
    };
    let fails = |seed| {
        compare(seed)
            .with_context(|| format!("with seed {seed}"))
            .err()
    };
    first(1..=scaled(20)?, fails).map_or(Ok(()), Err)
}
