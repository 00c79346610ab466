//! Directory delegations: a client's local results must match the NameNode's decisions and other clients' views.

use crate::cluster::Cluster;
use crate::paths::{child, in_root, inode};
use crate::seeds::scaled;
use anyhow::{Context, Result, ensure};
use boomfs_client::{At, Attr, Caller, Client, CreateFile, Error, Ino, Kind, SetAttr, SetTime};
use boomfs_io::Io;
use boomfs_io::sim::World;
use boomfs_tests::Numbers;
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::time::Duration;

/// Operations of one run.
const STEPS: u64 = 400;
/// Names in a directory.
const NAMES: usize = 6;

struct Worker {
    io: Io,
    client: Client,
    /// Separate from the randomness of the world, so that the steps do not depend on timing.
    numbers: RefCell<Numbers>,
    /// Known directories. The first is not delegated.
    dirs: Vec<Ino>,
}

impl Worker {
    fn draw(&self, below: usize) -> usize {
        let drawn = self.numbers.borrow_mut().below(below as u64);
        usize::try_from(drawn).unwrap_or(0)
    }

    fn place(&self) -> At {
        // Mostly a recent directory: older ones have been recalled.
        let among = if self.draw(4) == 0 {
            self.dirs.len()
        } else {
            2
        };
        let dir = self.dirs.iter().nth_back(self.draw(among)).copied();
        child(dir.unwrap_or(Ino::ROOT), format!("n{}", self.draw(NAMES)))
    }

    /// Root, an unrelated user, or a group member.
    fn caller(&self) -> Caller {
        let (uid, groups) = [(0, vec![]), (0, vec![]), (7, vec![]), (8, vec![9])]
            .into_iter()
            .nth(self.draw(4))
            .unwrap_or_default();
        Caller {
            uid,
            gid: uid,
            groups,
        }
    }

    /// Creates two nested directories with some files. A step that the client cannot decide locally ends its use of a
    /// delegation, so new ones are needed often.
    async fn new_tree(&mut self, client: &Client, turn: u64) -> Result<(), Error> {
        let owner = self.caller();
        let top = in_root(format!("d{turn}"));
        let top = client.mkdir(&Caller::default(), &top, 0o777).await?.ino;
        let below = client
            .mkdir(&Caller::default(), &child(top, "n0"), 0o777)
            .await?
            .ino;
        for file in [child(top, "n1"), child(below, "n1"), child(below, "n2")] {
            client
                .create(&Caller::default(), &file, CreateFile::file(0o644))
                .await?;
        }
        let set = SetAttr {
            uid: Some(owner.uid),
            ..SetAttr::default()
        };
        client
            .setattr(&Caller::default(), &inode(below), set)
            .await?;
        self.dirs.extend([top, below]);
        Ok(())
    }

    async fn step(&mut self) -> Result<(), Error> {
        let (client, caller, at) = (self.client.clone(), self.caller(), self.place());
        let modes = [0o755, 0o700, 0o2775, 0o4711, 0o1777];
        let mode = modes.get(self.draw(5)).copied().unwrap_or(0o755);
        match self.draw(14) {
            0 | 1 => {
                let made = client.mkdir(&caller, &at, mode).await?;
                self.dirs.push(made.ino);
            }
            2..=4 => {
                let kinds = [Kind::File, Kind::File, Kind::Fifo, Kind::CharDevice];
                let file = CreateFile {
                    kind: kinds.get(self.draw(4)).copied().unwrap_or(Kind::File),
                    exclusive: self.draw(2) == 0,
                    ..CreateFile::file(mode)
                };
                client.create(&caller, &at, file).await?;
            }
            5 => {
                client.symlink(&caller, &at, b"else/where").await?;
            }
            6 => {
                client.unlink(&caller, &at).await?;
            }
            7 => client.rmdir(&caller, &at).await?,
            8 | 9 => {
                let to = self.place();
                let keep = self.draw(3) == 0;
                client.rename(&caller, &at, &to, keep, false).await?;
            }
            10 => {
                let ino = client.lookup(&caller, &at, false).await?.ino;
                let set = SetAttr {
                    mode: (self.draw(2) == 0).then_some(mode),
                    uid: (self.draw(3) == 0).then_some(7),
                    gid: (self.draw(3) == 0).then_some(9),
                    mtime: (self.draw(2) == 0).then_some(SetTime::At(77)),
                    atime: (self.draw(4) == 0).then_some(SetTime::Now),
                    size: None,
                };
                client.setattr(&caller, &inode(ino), set).await?;
            }
            11 => {
                let found = client.lookup(&caller, &at, false).await?;
                if found.kind == Kind::File {
                    let writer = client.open_write(&caller, found.ino).await?;
                    let length = 1 + self.draw(9_000);
                    writer.write_at(0, Bytes::from(vec![1; length])).await?;
                    writer.close().await?;
                }
            }
            12 => {
                let found = client.lookup(&caller, &at, false).await?;
                if found.kind == Kind::File {
                    let size = SetAttr::size(self.draw(3) as u64 * 1_000);
                    client.setattr(&caller, &inode(found.ino), size).await?;
                }
            }
            _ => {
                let ino = client.lookup(&caller, &at, false).await?.ino;
                client.link(&caller, ino, &self.place()).await?;
            }
        }
        Ok(())
    }
}

/// The attributes of every entry in a tree, by path.
async fn tree(client: &Client, root: Ino) -> Result<BTreeMap<Vec<u8>, Attr>> {
    let caller = Caller::default();
    let mut all = BTreeMap::new();
    let mut left = vec![(Vec::new(), root)];
    while let Some((path, dir)) = left.pop() {
        let (_, entries, _) = client.readdir(&caller, dir, 0, 1024).await?;
        for entry in entries {
            let mut path = path.clone();
            path.push(b'/');
            path.extend(&entry.name);
            // The parent's listing may have stale attributes for a delegated directory.
            let attr = client.getattr(&caller, entry.attr.ino).await?;
            if attr.kind == Kind::Dir {
                left.push((path.clone(), attr.ino));
            }
            all.insert(path, attr);
        }
    }
    Ok(all)
}

/// The directories that the client requests.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Delegate {
    Nothing,
    New,
    All,
}

/// Runs the steps of a seed. Returns the errno of each step and the trees in between, without inode numbers and times.
async fn work(world: &World, seed: u64, delegate: Delegate) -> Result<Vec<String>> {
    // With latency, the client's timestamps lag behind the NameNode's.
    world.set_latency_ms(1, 3);
    let cluster = Cluster::start(world, 3).await?;
    let mut worker = Worker {
        io: world.node("user"),
        client: cluster.client("user").await?,
        numbers: RefCell::new(Numbers(seed)),
        dirs: vec![Ino::ROOT],
    };
    match delegate {
        Delegate::Nothing => {}
        Delegate::New => worker.client.delegate_new(),
        Delegate::All => ensure!(worker.client.delegate_all()),
    }
    let creator = match delegate {
        Delegate::All => cluster.client("creator").await?,
        _ => worker.client.clone(),
    };
    let (mut history, mut local) = (Vec::new(), 0);
    let other = cluster.client("other").await?;
    for turn in 1..=STEPS {
        if turn % 50 == 1 {
            // The other client has just recalled all delegations. None is granted for a while.
            worker.io.sleep(Duration::from_secs(2)).await;
        }
        if turn % 5 == 1 {
            worker.new_tree(&creator, turn).await?;
        }
        let began_ns = worker.io.mono_ns();
        let outcome = worker.step().await.map_err(|error| error.errno());
        local += u64::from(worker.io.mono_ns() == began_ns);
        history.push(format!("step {turn}: {outcome:?}"));
        world.note(&format!("step {turn}: {outcome:?}"));
        if turn % 100 == 50 {
            // The client must leave renames across quota roots to the NameNode.
            let (root, at) = (Caller::default(), worker.draw(worker.dirs.len()));
            let dir = worker.dirs.get(at).context("no directory")?;
            // The other client can use the inode number only once the directory is committed.
            worker.client.settle().await?;
            let outcome = other.set_quota(&root, *dir, 9_000, 0).await;
            let outcome = outcome.map_err(|error| error.errno());
            history.push(format!("quota at step {turn}: {outcome:?}"));
            world.note(&format!("quota: {outcome:?}"));
        }
        if turn % 100 == 0 {
            let mine = tree(&worker.client, Ino::ROOT).await?;
            let theirs = tree(&other, Ino::ROOT).await?;
            for (path, attr) in &theirs {
                let path = String::from_utf8_lossy(path);
                let here = mine.get(path.as_bytes());
                ensure!(here == Some(attr), "{path}: {here:?} is {attr:?} elsewhere");
                let fields = (
                    attr.kind, attr.mode, attr.uid, attr.gid, attr.size, attr.nlink,
                );
                history.push(format!("{path} at step {turn}: {fields:?}"));
            }
            ensure!(mine.len() == theirs.len(), "{mine:?} and {theirs:?}");
        }
    }
    worker.client.settle().await?;
    let broken = worker.client.broken_promises();
    ensure!(broken == 0, "{broken} answers were not what was decided");
    other.close().await?;
    worker.client.close().await?;
    cluster.stop().await?;
    ensure!(
        match delegate {
            Delegate::Nothing => local == 0,
            Delegate::New => local >= STEPS / 10,
            Delegate::All => local >= STEPS / 20,
        },
        "{local} steps took no round trip"
    );
    Ok(history)
}

/// A new file, open for writing.
fn leased() -> CreateFile {
    CreateFile {
        lease: true,
        ..CreateFile::file(0o644)
    }
}

/// Creates directories forever, each with a file whose write-back is slow.
async fn unpack(io: Io, client: Client) -> Result<()> {
    let caller = Caller::default();
    for turn in 0_u64.. {
        let at = in_root(format!("d{turn}"));
        let dir = client.mkdir(&caller, &at, 0o755).await?.ino;
        let at = child(dir, "f");
        let file = client.create(&caller, &at, leased()).await?;
        let writer = client.open_write(&caller, file.ino).await?;
        writer.write_at(0, Bytes::from_static(b"bytes")).await?;
        let behind = client.close_behind(file.ino).await;
        let slow = io.clone();
        tokio::task::spawn_local(async move {
            if behind.is_some() {
                slow.sleep(Duration::from_secs(2)).await;
            }
            writer.close().await
        });
        io.sleep(Duration::from_millis(20)).await;
    }
    Ok(())
}

async fn set_quota_meanwhile(world: &World) -> Result<()> {
    let cluster = Cluster::start(world, 3).await?;
    let client = cluster.client("user").await?;
    client.delegate_new();
    let unpacking = tokio::task::spawn_local(unpack(world.node("user"), client.clone()));
    let other = cluster.client("other").await?;
    world.node("other").sleep(Duration::from_secs(1)).await;
    other
        .set_quota(&Caller::default(), Ino::ROOT, 1_000_000, 0)
        .await?;
    ensure!(!unpacking.is_finished(), "{:?}", unpacking.await?);
    unpacking.abort();
    let broken = client.broken_promises();
    ensure!(broken == 0, "{broken} answers were not what was decided");
    Ok(())
}

/// Whether a new file is closed asynchronously when its first write comes `pause_ms` after its creation.
async fn is_closed_behind(client: &Client, io: &Io, dir: Ino, pause_ms: u64) -> Result<bool> {
    let caller = Caller::default();
    let at = child(dir, format!("f{pause_ms}"));
    let file = client.create(&caller, &at, leased()).await?;
    let writer = client.open_write(&caller, file.ino).await?;
    io.sleep(Duration::from_millis(pause_ms)).await;
    writer.write_at(0, Bytes::from_static(b"bytes")).await?;
    let behind = client.close_behind(file.ino).await.is_some();
    writer.close().await?;
    Ok(behind)
}

#[test]
fn close_waits_for_a_block_that_a_quota_could_refuse() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let (client, io) = (cluster.client("user").await?, world.node("user"));
        client.delegate_new();
        let at = in_root("d");
        let dir = client.mkdir(&Caller::default(), &at, 0o755).await?.ino;
        ensure!(is_closed_behind(&client, &io, dir, 0).await?);
        // The file was created without a block, and a quota could refuse one.
        ensure!(!is_closed_behind(&client, &io, dir, 100).await?);
        ensure!(client.broken_promises() == 0);
        client.close().await?;
        cluster.stop().await
    })
}

/// Each file is open when a batch of commands falls due, yet no `close` waits for a block or for earlier closes.
#[test]
fn a_stream_of_small_files_never_waits_for_the_cluster() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let (client, io) = (cluster.client("user").await?, world.node("user"));
        client.delegate_new();
        let caller = Caller::default();
        let dir = client.mkdir(&caller, &in_root("d"), 0o755).await?.ino;
        ensure!(is_closed_behind(&client, &io, dir, 0).await?);
        let (start, mut closes) = (world.elapsed(), Vec::new());
        for number in 0..300 {
            let at = child(dir, format!("small{number}"));
            let file = client.create(&caller, &at, leased()).await?;
            let writer = client.open_write(&caller, file.ino).await?;
            io.sleep(Duration::from_millis(1)).await;
            writer.write_at(0, Bytes::from_static(b"bytes")).await?;
            let closing = client.close_behind(file.ino).await;
            closes.push((closing.context(format!("file {number} must wait"))?, writer));
        }
        ensure!(world.elapsed() - start < Duration::from_secs(1));
        for (closing, writer) in closes {
            writer.close().await?;
            drop(closing);
        }
        ensure!(client.broken_promises() == 0);
        client.close().await?;
        cluster.stop().await
    })
}

#[test]
fn file_truncated_before_its_flush_is_rewritten() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let (client, io) = (cluster.client("user").await?, world.node("user"));
        client.delegate_new();
        let caller = Caller::default();
        let dir = client.mkdir(&caller, &in_root("d"), 0o755).await?.ino;
        // Truncate both before the create is sent and after it has allocated a block.
        for pause_ms in [0, 100] {
            let file = child(dir, format!("f{pause_ms}"));
            let ino = client.create(&caller, &file, leased()).await?.ino;
            let writer = client.open_write(&caller, ino).await?;
            writer.write_at(0, Bytes::from_static(b"old")).await?;
            io.sleep(Duration::from_millis(pause_ms)).await;
            let cut = SetAttr::size(0);
            client.setattr(&caller, &inode(ino), cut).await?;
            writer.write_at(0, Bytes::from_static(b"new")).await?;
            writer.close().await?;
            let read = client.open_read(ino).await?.read_at(0, 10).await?;
            ensure!(read == b"new"[..], "{read:?}");
        }
        client.close().await?;
        cluster.stop().await
    })
}

#[test]
fn repeated_mkdir_does_not_starve_a_delegation_recall() -> Result<()> {
    for seed in 1..=scaled(3)? {
        let world = World::new(seed);
        let done = world.run(set_quota_meanwhile(&world));
        done.with_context(|| format!("with seed {seed}"))?;
    }
    Ok(())
}

#[test]
fn delegated_results_match_the_namenode_decisions() -> Result<()> {
    for seed in 1..=scaled(20)? {
        let run = |delegate| {
            let world = World::new(seed);
            let done = world.run(work(&world, seed, delegate));
            done.with_context(|| format!("with seed {seed}, delegate: {delegate:?}"))
        };
        // The two modes take turns, because each run takes a while.
        let delegate = if seed % 2 == 0 {
            Delegate::New
        } else {
            Delegate::All
        };
        let (with, without) = (run(delegate)?, run(Delegate::Nothing)?);
        for (with, without) in with.iter().zip(&without) {
            ensure!(
                with == without,
                "seed {seed}: {with} with delegation, {without} without"
            );
        }
        ensure!(with.len() == without.len(), "seed {seed}: the trees differ");
    }
    Ok(())
}

#[test]
fn renaming_a_delegated_subdirectory_updates_its_ctime() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let cluster = Cluster::start(&world, 1).await?;
        let (client, root) = (cluster.client("user").await?, Caller::default());
        client.delegate_new();
        let top = client.mkdir(&root, &in_root("top"), 0o755).await?.ino;
        let before = client.mkdir(&root, &child(top, "a"), 0o755).await?;
        world.node("user").sleep(Duration::from_millis(100)).await;
        client
            .rename(&root, &child(top, "a"), &child(top, "b"), false, false)
            .await?;
        let after = client.getattr(&root, before.ino).await?;
        ensure!(after.ctime_ns > before.ctime_ns, "{after:?}");
        client.close().await?;
        cluster.stop().await
    })
}
