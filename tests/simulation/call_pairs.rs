//! No call waits for a batching timer, whichever call precedes it (S31).
//!
//! Links and disks have no latency here, so only timers make virtual time pass.

use crate::cluster::Cluster;
use crate::paths::{ROOT, child, chmod, in_root, inode};
use anyhow::{Context, Result, ensure};
use boomfs_client::{
    At, Client, CreateFile, FileLock, FileWriter, Ino, LockOwner, Seek, SetAttr, SetTime, Xattr,
};
use boomfs_io::Io;
use boomfs_io::sim::World;
use bytes::Bytes;
use std::time::Duration;

/// Half of the batching delay.
const LIMIT: Duration = Duration::from_millis(10);
const DATA: &[u8] = &[b'x'; 100];
const MTIME_NS: i64 = 7;

#[derive(Clone, Copy, Debug)]
enum Call {
    Append,
    Chmod,
    Close,
    /// Closes one of two descriptors of the open file.
    CloseDuplicate,
    Flush,
    Fsync,
    Link,
    List,
    /// Locks and unlocks the file.
    Lock,
    /// Creates and removes a directory beside the file.
    Mkdir,
    Punch,
    Read,
    Rename,
    Seek,
    SetXattr,
    Stat,
    SyncDirectory,
    Truncate,
    /// Removes one of two names.
    Unlink,
    Utime,
}

const CALLS: [Call; 20] = [
    Call::Append,
    Call::Chmod,
    Call::Close,
    Call::CloseDuplicate,
    Call::Flush,
    Call::Fsync,
    Call::Link,
    Call::List,
    Call::Lock,
    Call::Mkdir,
    Call::Punch,
    Call::Read,
    Call::Rename,
    Call::Seek,
    Call::SetXattr,
    Call::Stat,
    Call::SyncDirectory,
    Call::Truncate,
    Call::Unlink,
    Call::Utime,
];

/// A new file in a delegated directory, used as a mount does, and what it must contain.
struct File<'a> {
    client: &'a Client,
    at: At,
    ino: Ino,
    writer: Option<FileWriter>,
    names: usize,
    contents: Vec<u8>,
    has_explicit_mtime: bool,
}

impl<'a> File<'a> {
    async fn create(client: &'a Client, dir: Ino) -> Result<File<'a>> {
        let what = CreateFile {
            lease: true,
            ..CreateFile::file(0o644)
        };
        let at = child(dir, "0");
        Ok(File {
            client,
            ino: client.create(&ROOT, &at, what).await?.ino,
            at,
            writer: None,
            names: 0,
            contents: Vec::new(),
            has_explicit_mtime: false,
        })
    }

    /// Opens the file if it is closed.
    async fn writer(&mut self) -> Result<FileWriter> {
        if self.writer.is_none() {
            self.writer = Some(self.client.open_write(&ROOT, self.ino).await?);
        }
        self.writer.clone().context("no writer")
    }

    fn new_name(&mut self) -> At {
        self.names += 1;
        child(self.at.base, self.names.to_string())
    }

    async fn close(&mut self, is_last: bool) -> Result<()> {
        let writer = self.writer().await?;
        self.writer.take_if(|_| is_last);
        let closing = self.client.close_behind(self.ino).await;
        if closing.is_none() {
            writer.flush().await?;
        }
        tokio::spawn(async move {
            let closed = match is_last {
                true => writer.close_lazily().await,
                false => writer.flush().await,
            };
            if let Some(closing) = closing.filter(|_| closed.is_err()) {
                closing.failed();
            }
        });
        Ok(())
    }

    async fn setattr(&self, set: SetAttr) -> Result<()> {
        let attr = self.client.setattr(&ROOT, &inode(self.ino), set).await?;
        ensure!(attr.size == self.contents.len() as u64, "{attr:?}");
        Ok(())
    }

    async fn check_attributes(&self, client: &Client) -> Result<()> {
        let attr = client.lookup(&ROOT, &self.at, false).await?;
        let expected = (self.contents.len() as u64, self.has_explicit_mtime);
        ensure!(
            (attr.size, attr.mtime_ns == MTIME_NS) == expected,
            "{attr:?}"
        );
        Ok(())
    }

    async fn check_contents(&self, client: &Client) -> Result<()> {
        let read = client.open_read(self.ino).await?.read_at(0, 4096).await?;
        ensure!(read == self.contents, "{read:?}");
        Ok(())
    }

    async fn call(&mut self, call: Call) -> Result<()> {
        let (client, ino) = (self.client, self.ino);
        self.has_explicit_mtime &= !matches!(call, Call::Append | Call::Punch | Call::Truncate);
        match call {
            Call::Append => {
                self.writer().await?.append(Bytes::from(DATA)).await?;
                self.contents.extend(DATA);
            }
            Call::Chmod => self.setattr(chmod(0o600)).await?,
            Call::Close => self.close(true).await?,
            Call::CloseDuplicate => self.close(false).await?,
            Call::Flush => self.writer().await?.flush().await?,
            Call::Fsync => self.writer().await?.fsync().await?,
            Call::Link => _ = client.link(&ROOT, ino, &self.new_name()).await?,
            Call::List => _ = client.readdir(&ROOT, self.at.base, 0, 10).await?,
            Call::Lock => {
                let lock = FileLock {
                    first: 0,
                    last: 0,
                    exclusive: true,
                };
                client
                    .lock(ino, LockOwner { owner: 1, pid: 1 }, lock, None)
                    .await?;
                client.unlock(ino, 1, 0, 0).await;
            }
            Call::Mkdir => {
                let at = self.new_name();
                client.mkdir(&ROOT, &at, 0o755).await?;
                client.rmdir(&ROOT, &at).await?;
            }
            Call::Punch => {
                self.writer().await?.punch(0..10).await?;
                self.contents.iter_mut().take(10).for_each(|byte| *byte = 0);
            }
            Call::Read => self.check_contents(client).await?,
            Call::Rename => {
                let to = self.new_name();
                client.rename(&ROOT, &self.at, &to, false, false).await?;
                self.at = to;
            }
            Call::Seek => _ = client.seek(ino, Seek::Hole, 0).await?,
            Call::SetXattr => {
                let value = Some(Xattr::Bytes(vec![1]));
                client.set_xattr(&ROOT, ino, b"user.a", value, None).await?;
            }
            Call::Stat => self.check_attributes(client).await?,
            Call::SyncDirectory => client.settle_closed().await?,
            Call::Truncate => {
                self.contents.pop();
                self.setattr(SetAttr::size(self.contents.len() as u64))
                    .await?;
            }
            Call::Unlink => {
                let at = self.new_name();
                client.link(&ROOT, ino, &at).await?;
                client.unlink(&ROOT, &at).await?;
            }
            Call::Utime => {
                self.has_explicit_mtime = true;
                let mtime = Some(SetTime::At(MTIME_NS));
                self.setattr(SetAttr {
                    mtime,
                    ..SetAttr::default()
                })
                .await?;
            }
        }
        Ok(())
    }
}

async fn start_without_latency(world: &World) -> Result<Cluster> {
    world.set_latency_ms(0, 0);
    for node in ["nn", "dn1"] {
        world.set_sync_delay_ms(node, 0);
    }
    Cluster::start(world, 1).await
}

async fn timed(io: &Io, work: impl Future<Output = Result<()>>) -> Result<Duration> {
    let started_ns = io.mono_ns();
    work.await?;
    Ok(Duration::from_nanos(io.mono_ns() - started_ns))
}

/// Runs every pair of calls after `prefix`, on a file of its own. `pause` lets background work advance.
async fn run_pairs(world: &World, prefix: &[Call], pause: Duration) -> Result<()> {
    let cluster = start_without_latency(world).await?;
    let (io, client) = (world.node("mount"), cluster.client("mount").await?);
    client.delegate_new();
    let (mut files, mut slow) = (Vec::new(), Vec::new());
    for pair in CALLS
        .into_iter()
        .flat_map(|first| CALLS.map(|second| [first, second]))
    {
        let dir = client
            .mkdir(&ROOT, &in_root(format!("{pair:?}")), 0o755)
            .await?
            .ino;
        ensure!(client.is_delegated(dir));
        let mut file = File::create(&client, dir).await?;
        for call in prefix {
            file.call(*call).await?;
        }
        io.sleep(pause).await;
        for call in pair {
            let took = timed(&io, file.call(call))
                .await
                .with_context(|| format!("{pair:?}"))?;
            slow.extend((took >= LIMIT).then(|| format!("{call:?} in {pair:?} took {took:?}")));
            io.sleep(Duration::from_millis(1)).await;
        }
        if let Some(writer) = file.writer.take() {
            writer.close().await?;
        }
        client.settle_closed().await?;
        files.push((pair, file));
    }
    ensure!(slow.is_empty(), "{} slow calls: {slow:#?}", slow.len());
    ensure!(client.broken_promises() == 0);
    let other = cluster.client("other").await?;
    for (pair, file) in files {
        let checked = file
            .check_attributes(&other)
            .await
            .and(file.check_contents(&other).await);
        checked.with_context(|| format!("after {pair:?}"))?;
    }
    Ok(())
}

#[test]
fn no_call_on_an_open_file_waits_for_a_batch() -> Result<()> {
    let world = World::new(1);
    world.run(run_pairs(&world, &[Call::Append], Duration::ZERO))
}

#[test]
fn no_call_on_a_closed_file_waits_for_a_batch() -> Result<()> {
    // The close waits first for the batch with the file's creation, and then for that with its commit.
    for pause in [1, 22].map(Duration::from_millis) {
        let world = World::new(2);
        let pairs = run_pairs(&world, &[Call::Append, Call::Close], pause);
        world
            .run(pairs)
            .with_context(|| format!("{pause:?} after the close"))?;
    }
    Ok(())
}

#[test]
fn attribute_changes_after_a_close_need_no_server() -> Result<()> {
    let world = World::new(3);
    world.run(async {
        let cluster = start_without_latency(&world).await?;
        let (io, client) = (world.node("mount"), cluster.client("mount").await?);
        client.delegate_new();
        let dir = client.mkdir(&ROOT, &in_root("d"), 0o755).await?.ino;
        let mut file = File::create(&client, dir).await?;
        file.call(Call::Append).await?;
        file.call(Call::Close).await?;
        world.set_latency_ms(5, 5);
        // Each stage of the close gets some of these.
        for call in [Call::Chmod, Call::Utime, Call::Stat].repeat(40) {
            io.sleep(Duration::from_millis(1)).await;
            let took = timed(&io, file.call(call)).await?;
            ensure!(took.is_zero(), "{call:?} took {took:?}");
        }
        let other = cluster.client("other").await?;
        file.check_attributes(&other).await?;
        file.check_contents(&other).await
    })
}

#[test]
fn a_read_of_synced_data_waits_for_no_heartbeat() -> Result<()> {
    let world = World::new(4);
    world.run(async {
        let cluster = start_without_latency(&world).await?;
        let (client, other) = (
            cluster.client("mount").await?,
            cluster.client("other").await?,
        );
        let mut file = File::create(&client, Ino::ROOT).await?;
        let mut slow = Vec::new();
        for (what, calls) in [
            ("a new block", &[Call::Append][..]),
            ("an append", &[Call::Append]),
            ("a reopened block", &[Call::Close, Call::Append]),
            ("an overwrite", &[Call::Punch]),
        ] {
            for call in calls.iter().chain(&[Call::Fsync]) {
                file.call(*call).await?;
                world.node("mount").sleep(Duration::from_millis(1)).await;
            }
            let took = timed(&world.node("other"), file.check_contents(&other)).await?;
            slow.extend((took >= LIMIT).then_some((what, took)));
        }
        ensure!(slow.is_empty(), "{slow:?}");
        Ok(())
    })
}
