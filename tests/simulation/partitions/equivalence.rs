//! Random operations give the same results in a partitioned tree as in the same tree without a partition, except where
//! docs/operating/PARTITIONS.md says otherwise.

use super::{ROOT, TwoGroups, USER, at, errno_of};
use crate::group::Group;
use crate::paths::chmod;
use crate::seeds::scaled;
use anyhow::{Context, Result, ensure};
use boomfs_client::{Attr, Client, Config, CreateFile, Error, errno};
use boomfs_io::Io;
use boomfs_io::sim::World;

const STEPS: usize = 400;
const STARTS: [&str; 5] = ["", "/up", "/up/p", "/up/p", "/up/p/.."];
const NAMES: [&str; 6] = ["a", "b", "c", "p", "up", ".."];

fn pick<T: Copy + Default>(io: &Io, all: &[T]) -> T {
    let at = io.random_u64() % all.len() as u64;
    all.get(at as usize).copied().unwrap_or_default()
}

#[derive(Debug)]
struct Step {
    kind: u64,
    by_root: bool,
    path: String,
    other: String,
    mode: u32,
}

impl Step {
    fn draw(io: &Io) -> Step {
        let path = || {
            let names = (0..=io.random_u64() % 5 / 2).map(|_| format!("/{}", pick(io, &NAMES)));
            pick(io, &STARTS).to_owned() + &names.collect::<String>()
        };
        Step {
            kind: io.random_u64() % 12,
            by_root: io.random_u64().is_multiple_of(2),
            path: path(),
            other: path(),
            mode: pick(io, &[0o777, 0o777, 0o755, 0o700]),
        }
    }

    async fn run(&self, client: &Client) -> Result<String, Error> {
        let (caller, place, other) = (
            if self.by_root { &ROOT } else { &USER },
            at(&self.path),
            at(&self.other),
        );
        let show = |attr: &Attr| {
            format!(
                "{:?} {:o} {} {} {} {}",
                attr.kind, attr.mode, attr.uid, attr.nlink, attr.size, attr.rdev
            )
        };
        let attr = match self.kind {
            0 | 1 => client.mkdir(caller, &place, self.mode).await?,
            2 => {
                client
                    .create(caller, &place, CreateFile::file(self.mode))
                    .await?
            }
            3 => {
                client
                    .symlink(caller, &place, self.other.as_bytes())
                    .await?
            }
            4 => {
                client
                    .symlink(caller, &place, format!(".{}", self.other).as_bytes())
                    .await?
            }
            5 => client.unlink(caller, &place).await?,
            6 => return client.rmdir(caller, &place).await.map(|()| String::new()),
            7 => client.rename(caller, &place, &other, false, false).await?,
            8 => client.setattr(caller, &place, chmod(self.mode)).await?,
            9 => client.lookup(caller, &place, false).await?,
            10 => {
                client
                    .link(
                        caller,
                        client.lookup(caller, &place, false).await?.ino,
                        &other,
                    )
                    .await?
            }
            _ => {
                let dir = client.lookup(caller, &place, true).await?.ino;
                let (entries, _) = client.list_names(caller, dir, b"", 100).await?;
                return Ok(entries
                    .iter()
                    .map(|e| format!("{} {}\n", e.name.escape_ascii(), show(&e.attr)))
                    .collect());
            }
        };
        Ok(show(&attr))
    }
}

/// The steps that the partitioned cluster did not refuse for being partitioned, with their results.
async fn partitioned(world: &World) -> Result<Vec<(Step, Result<String, Error>)>> {
    let two = TwoGroups::start(world, 1, 0).await?;
    two.admin.setattr(&ROOT, &at("/"), chmod(0o777)).await?;
    let (mut client, mut done) = (two.client().await?, Vec::new());
    for number in 0..STEPS {
        let step = Step::draw(&two.io);
        // A new client has not met the partition yet, and has cached no permission.
        if number % 20 == 0
            || done
                .last()
                .is_some_and(|(last, _): &(Step, _)| last.kind == 8)
        {
            std::mem::replace(&mut client, two.client().await?)
                .close()
                .await?;
        }
        let result = step.run(&client).await;
        if !(matches!(step.kind, 6 | 7 | 10)
            && [errno::EXDEV, errno::EBUSY].contains(&errno_of(result.clone())))
        {
            done.push((step, result));
        }
    }
    Ok(done)
}

async fn compare(world: &World, done: Vec<(Step, Result<String, Error>)>) -> Result<()> {
    let plain = Group::start(world, 1, 0).await?;
    let client = Client::connect(plain.user("user")?, Config::new(plain.addrs(), "user")).await?;
    for path in ["/up", "/up/p"] {
        client.mkdir(&ROOT, &at(path), 0o777).await?;
    }
    client.setattr(&ROOT, &at("/"), chmod(0o777)).await?;
    ensure!(
        done.iter().filter(|(_, result)| result.is_ok()).count() > STEPS / 10,
        "too few steps succeeded"
    );
    for (step, got) in done {
        let expected = step.run(&client).await;
        let is_same = match (&got, &expected) {
            (Ok(got), Ok(expected)) => got == expected,
            // If both paths are at fault, either error is correct.
            (Err(_), Err(_)) if matches!(step.kind, 7 | 10) => true,
            _ => errno_of(got.clone()) == errno_of(expected.clone()),
        };
        ensure!(is_same, "{step:?}: {got:?} instead of {expected:?}");
    }
    Ok(())
}

#[test]
fn a_partition_changes_no_result() -> Result<()> {
    for seed in 1..=scaled(20)? {
        let (one, other) = (World::new(seed), World::new(seed));
        let done = one.run(partitioned(&one))?;
        other
            .run(compare(&other, done))
            .with_context(|| format!("with seed {seed}"))?;
    }
    Ok(())
}
