//! A name never publishes incomplete data, although delegated operations and closes return early (S32).

use crate::cluster::{BLOCK, Cluster};
use crate::model_client::pattern;
use crate::paths::{ROOT, below};
use crate::seeds::scaled;
use anyhow::{Context, Result, ensure};
use boomfs_client::{
    At, Attr, Caller, Client, CreateFile, FileWriter, Ino, Kind, SetAttr, SetTime, errno,
};
use boomfs_io::Io;
use boomfs_io::sim::World;
use boomfs_tests::Numbers;
use std::time::Duration;

const DATANODES: [&str; 3] = ["dn1", "dn2", "dn3"];

/// How a step gives its file the final name.
#[derive(Clone, Copy, Debug)]
enum Method {
    Rename,
    RenameOpen,
    RenameLarge,
    Link,
    Symlink,
    Replace,
    LinkUnnamed,
    Exchange,
    RenameParent,
}

/// These leave the directories in the client's cache.
const CACHED: [Method; 6] = [
    Method::Rename,
    Method::RenameOpen,
    Method::RenameLarge,
    Method::Link,
    Method::Symlink,
    Method::Replace,
];
const LAST: [Method; 4] = [
    Method::Rename,
    Method::LinkUnnamed,
    Method::Exchange,
    Method::RenameParent,
];

impl Method {
    fn contents(self, step: usize) -> Vec<u8> {
        let length = if matches!(self, Method::RenameLarge) {
            BLOCK + 1000
        } else {
            3000
        };
        pattern(step as u64, length)
    }
}

/// A client that holds the delegations of two directories, and uses them as a mount does.
struct Maildir {
    io: Io,
    client: Client,
    tmp: Ino,
    new: Ino,
}

impl Maildir {
    /// With `creator`, the directories exist before the client requests them.
    async fn start(
        world: &World,
        cluster: &Cluster,
        name: &str,
        creator: Option<&Client>,
    ) -> Result<Maildir> {
        let client = cluster.client(name).await?;
        match creator {
            Some(_) => ensure!(client.delegate_all()),
            None => client.delegate_new(),
        }
        let creator = creator.unwrap_or(&client);
        let top = creator
            .mkdir(&ROOT, &below(Ino::ROOT, name), 0o755)
            .await?
            .ino;
        let tmp = creator.mkdir(&ROOT, &below(top, "tmp"), 0o755).await?.ino;
        let new = creator.mkdir(&ROOT, &below(top, "new"), 0o755).await?.ino;
        for (number, dir) in [tmp, tmp, tmp, tmp, new, new].into_iter().enumerate() {
            client
                .create(
                    &ROOT,
                    &below(dir, &format!("burst{number}")),
                    CreateFile::file(0o644),
                )
                .await?;
        }
        ensure!(client.is_delegated(tmp) && client.is_delegated(new));
        let maildir = Maildir {
            io: world.node(name),
            client,
            tmp,
            new,
        };
        // The first background close asks for the free space.
        maildir
            .close(maildir.write(&below(tmp, "first"), b"x").await?, 0)
            .await?;
        maildir.client.settle_closed().await?;
        Ok(maildir)
    }

    async fn open(&self, ino: Ino, contents: &[u8]) -> Result<FileWriter> {
        let writer = self.client.open_write(&ROOT, ino).await?;
        writer.append(contents.to_vec().into()).await?;
        Ok(writer)
    }

    async fn write(&self, name: &At, contents: &[u8]) -> Result<FileWriter> {
        let file = CreateFile {
            lease: true,
            ..CreateFile::file(0o644)
        };
        self.open(self.client.create(&ROOT, name, file).await?.ino, contents)
            .await
    }

    /// Closes a file in the background if possible. The kernel releases it after `release_ms`.
    async fn close(&self, writer: FileWriter, release_ms: u64) -> Result<Ino> {
        let (ino, io) = (writer.ino(), self.io.clone());
        match self.client.close_behind(ino).await {
            None => writer.close().await?,
            Some(closing) => drop(tokio::spawn(async move {
                io.sleep(Duration::from_millis(release_ms)).await;
                if writer.close().await.is_err() {
                    closing.failed();
                }
            })),
        }
        Ok(ino)
    }

    async fn rename(&self, from: &str, to: &str) -> Result<Attr, boomfs_client::Error> {
        let (from, to) = (below(self.tmp, from), below(self.new, to));
        self.client.rename(&ROOT, &from, &to, false, false).await
    }

    async fn publish(&self, step: usize, way: Method, release_ms: u64) -> Result<()> {
        let (client, name, contents) = (&self.client, step.to_string(), way.contents(step));
        let (from, to) = (below(self.tmp, &name), below(self.new, &name));
        let writer = match way {
            Method::LinkUnnamed => {
                let file = client.tmpfile(&ROOT, self.tmp, 0o644.into()).await?;
                self.open(file.ino, &contents).await?
            }
            Method::RenameParent => {
                let dir = client.mkdir(&ROOT, &from, 0o755).await?.ino;
                self.write(&below(dir, "file"), &contents).await?
            }
            _ => self.write(&from, &contents).await?,
        };
        let ino = writer.ino();
        let mut open = Some(writer);
        if let Some(writer) =
            open.take_if(|_| !matches!(way, Method::RenameOpen | Method::LinkUnnamed))
        {
            self.close(writer, release_ms).await?;
        }
        if matches!(way, Method::Replace | Method::Exchange) {
            let placeholder = CreateFile {
                kind: Kind::Fifo,
                ..CreateFile::file(0o644)
            };
            client.create(&ROOT, &to, placeholder).await?;
        }
        match way {
            Method::Link | Method::LinkUnnamed => client.link(&ROOT, ino, &to).await?,
            Method::Symlink => {
                client
                    .symlink(&ROOT, &to, format!("../tmp/{name}").as_bytes())
                    .await?
            }
            Method::Exchange => client.rename(&ROOT, &to, &from, false, true).await?,
            _ => self.rename(&name, &name).await?,
        };
        if let Some(writer) = open {
            self.close(writer, release_ms).await?;
        }
        Ok(())
    }

    /// Returns how many steps were published. They must be complete, and a prefix of all operations.
    async fn check(&self, reader: &Client, ways: &[Method]) -> Result<usize> {
        let find = async |place: At| match reader.lookup(&ROOT, &place, true).await {
            Err(error) if error.errno() == errno::ENOENT => Ok(None),
            found => found.map(Some),
        };
        let mut published = 0;
        for (step, way) in ways.iter().enumerate() {
            let inside = if matches!(way, Method::RenameParent) {
                "file"
            } else {
                ""
            };
            let found = find(below(self.new, &format!("{step}/{inside}"))).await?;
            if published < step {
                let begun = find(below(self.tmp, &step.to_string())).await?;
                ensure!(
                    found.or(begun).is_none(),
                    "step {step} survives an earlier one"
                );
            } else if let Some(file) = found.filter(|file| file.kind == Kind::File) {
                let read = reader
                    .open_read(file.ino)
                    .await?
                    .read_at(0, 2 * BLOCK)
                    .await?;
                ensure!(
                    read == way.contents(step),
                    "step {step} has {} bytes",
                    read.len()
                );
                published += 1;
            }
        }
        Ok(published)
    }
}

async fn crash_clients(world: &World, seed: u64) -> Result<()> {
    world.set_latency_ms(1, 3);
    let cluster = Cluster::start(world, 3).await?;
    let (other, mut numbers) = (cluster.client("other").await?, Numbers(seed));
    let mut crashed = Vec::new();
    for (number, last) in LAST.into_iter().cycle().take(16).enumerate() {
        let name = format!("user{number}");
        let maildir =
            Maildir::start(world, &cluster, &name, (number % 8 < 4).then_some(&other)).await?;
        let mut ways: Vec<Method> = (0..4)
            .filter_map(|_| CACHED.get(numbers.below(6) as usize).copied())
            .collect();
        ways.push(last);
        for (step, way) in ways.iter().enumerate() {
            maildir.publish(step, *way, numbers.below(4)).await?;
        }
        let is_synced = number == 12;
        if is_synced {
            maildir.client.settle_closed().await?;
        } else if matches!(last, Method::Rename) {
            maildir
                .io
                .sleep(Duration::from_millis(numbers.below(30)))
                .await;
        }
        ensure!(maildir.client.broken_promises() == 0, "{name}: {ways:?}");
        world.crash(&name);
        crashed.push((maildir, ways, is_synced));
    }
    for (maildir, ways, is_synced) in crashed {
        let published = maildir
            .check(&other, &ways)
            .await
            .with_context(|| format!("{ways:?}"))?;
        ensure!(
            !is_synced || published == ways.len(),
            "{ways:?} were synced"
        );
    }
    Ok(())
}

#[test]
fn names_that_survive_a_crash_have_all_their_data() -> Result<()> {
    for seed in 1..=scaled(10)? {
        let world = World::new(seed);
        world
            .run(crash_clients(&world, seed))
            .with_context(|| format!("with seed {seed}"))?;
    }
    Ok(())
}

fn with_maildir(test: impl AsyncFnOnce(&World, &Maildir, &Client) -> Result<()>) -> Result<()> {
    let world = World::new(1);
    world.run(async {
        world.set_latency_ms(1, 3);
        let cluster = Cluster::start(&world, 3).await?;
        let maildir = Maildir::start(&world, &cluster, "user", None).await?;
        test(&world, &maildir, &cluster.client("other").await?).await?;
        ensure!(maildir.client.broken_promises() == 0);
        Ok(())
    })
}

#[test]
fn a_rename_does_not_block_its_caller_and_adds_one_command() -> Result<()> {
    with_maildir(async |_, maildir, other| {
        let (ways, client) = ([Method::Rename; 20], &maildir.client);
        let (began_ns, commands) = (maildir.io.mono_ns(), client.traffic().commands);
        for (step, way) in ways.iter().enumerate() {
            maildir.publish(step, *way, 0).await?;
        }
        ensure!(maildir.io.mono_ns() == began_ns, "the caller waited");
        // The other client's recall waits for all of them.
        ensure!(maildir.check(other, &ways).await? == ways.len());
        // A create, a commit and a rename for each file, and the return of the delegations. The files
        // behind the first rename are also prepared.
        assert_eq!(client.traffic().commands - commands, 3 * 20 + 1 + 19);
        Ok(())
    })
}

#[test]
fn files_behind_a_waiting_rename_are_stored_and_freed_after_a_crash() -> Result<()> {
    with_maildir(async |world, maildir, other| {
        let (ways, client) = ([Method::Rename; 10], &maildir.client);
        let (inodes, bytes) = (other.statfs().await?.inodes, client.traffic().written_bytes);
        for (step, way) in ways.iter().enumerate() {
            let release_ms = if step == 0 { 60_000 } else { 0 };
            maildir.publish(step, *way, release_ms).await?;
        }
        maildir.io.sleep(Duration::from_millis(500)).await;
        ensure!(client.traffic().written_bytes - bytes >= 9 * 3000);
        world.crash("user");
        ensure!(maildir.check(other, &ways).await? == 0);
        world.node("other").sleep(Duration::from_secs(630)).await;
        assert_eq!(other.statfs().await?.inodes, inodes + 1);
        Ok(())
    })
}

#[test]
fn data_overtakes_a_full_queue() -> Result<()> {
    with_maildir(async |_, maildir, other| {
        maildir.publish(0, Method::Rename, 100).await?;
        for number in 0..1100 {
            // Alternating inodes keep the commands from being merged.
            let dir = if number % 2 == 0 {
                maildir.tmp
            } else {
                maildir.new
            };
            maildir
                .client
                .setattr(&ROOT, &below(dir, ""), SetAttr::default())
                .await?;
        }
        maildir.client.settle_closed().await?;
        ensure!(maildir.check(other, &[Method::Rename]).await? == 1);
        Ok(())
    })
}

#[test]
fn changes_to_a_file_whose_rename_is_waiting_keep_their_order() -> Result<()> {
    with_maildir(async |_, maildir, other| {
        let client = &maildir.client;
        let set = SetAttr {
            mtime: Some(SetTime::At(77)),
            ..SetAttr::default()
        };
        let ino = maildir
            .close(maildir.write(&below(maildir.tmp, "a"), b"old").await?, 50)
            .await?;
        maildir.rename("a", "a").await?;
        client.setattr(&ROOT, &below(ino, ""), set.clone()).await?;
        maildir.close(maildir.open(ino, b"new").await?, 50).await?;
        let seen = client.getattr(&ROOT, ino).await?;
        client.settle_closed().await?;

        // This change needs the NameNode, and keeps the close from sending its data.
        let held = maildir
            .close(maildir.write(&below(maildir.tmp, "b"), b"old").await?, 50)
            .await?;
        maildir.rename("b", "b").await?;
        let outsider = Caller { uid: 7, ..ROOT };
        let refused = client.setattr(&outsider, &below(held, ""), set).await;
        assert_eq!(refused.map_err(|error| error.errno()), Err(errno::EPERM));

        let committed = other.lookup(&ROOT, &below(maildir.new, "a"), false).await?;
        assert_eq!(
            (committed.size, committed.mtime_ns, committed.ctime_ns),
            (6, seen.mtime_ns, seen.ctime_ns)
        );
        assert_eq!(
            other
                .lookup(&ROOT, &below(maildir.new, "b"), false)
                .await?
                .size,
            3
        );
        Ok(())
    })
}

#[test]
fn a_file_gets_its_new_name_only_once_it_is_stored() -> Result<()> {
    with_maildir(async |world, maildir, other| {
        let client = &maildir.client;
        for datanode in DATANODES {
            world.partition("user", datanode, true);
        }
        let ways = [Method::Rename, Method::Link];
        for (step, way) in ways.iter().enumerate() {
            maildir.publish(step, *way, 0).await?;
        }
        assert_eq!(
            client.settle_closed().await.map_err(|error| error.errno()),
            Err(errno::ETIMEDOUT)
        );
        maildir.io.sleep(Duration::from_secs(300)).await;
        // The holder cannot flush, and the test is about what has been committed.
        let names = format!(
            "allow_error(\"flush\"); ? r(Name) :- dentry({}, Name), Name == \"0\" || Name == \"1\";",
            maildir.new
        );
        ensure!(other.query(&names, 9).await?.rows.is_empty());
        for datanode in DATANODES {
            world.partition("user", datanode, false);
        }
        maildir.io.sleep(Duration::from_secs(60)).await;
        client.settle_closed().await?;
        ensure!(maildir.check(other, &ways).await? == ways.len());
        Ok(())
    })
}

/// A child process exits and thereby closes a descriptor of a log, while another keeps writing.
#[test]
fn a_file_that_is_still_being_written_holds_up_no_rename() -> Result<()> {
    with_maildir(async |_, maildir, _| {
        let (client, io) = (&maildir.client, &maildir.io);
        let log = maildir.write(&below(maildir.tmp, "log"), b"header").await?;
        let closing = client.close_behind(log.ino()).await;
        ensure!(closing.is_some());
        let keep_writing = async {
            for _ in 0..2_000 {
                log.append(pattern(0, 100).into()).await?;
                io.sleep(Duration::from_micros(1)).await;
            }
            anyhow::bail!("the rename waited for the writer to stop")
        };
        let publish = async {
            maildir.publish(0, Method::Rename, 0).await?;
            log.flush().await?;
            drop(closing);
            Ok(client.settle_closed().await?)
        };
        tokio::select! {
            biased;
            done = publish => done,
            done = keep_writing => done,
        }
    })
}
