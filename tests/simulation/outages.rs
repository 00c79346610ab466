//! A client whose session has expired gets back what no other client has used meanwhile (S45).

use crate::cluster::{Cluster, NAMENODE, until};
use crate::paths::{ROOT, child, in_root, inode};
use crate::seeds::{first, scaled};
use anyhow::{Context, Result, ensure};
use boomfs_client::{
    At, Client, Config, CreateFile, FileLock, FileWriter, Ino, KernelCall, LockOutcome, LockOwner,
    SetAttr, errno,
};
use boomfs_io::Io;
use boomfs_io::sim::World;
use bytes::Bytes;
use std::time::Duration;

struct Scene<'a> {
    world: &'a World,
    cluster: Cluster,
    io: Io,
    mount: Client,
    other: Client,
}

fn run(
    seed: u64,
    deadline: Duration,
    test: impl AsyncFnOnce(&mut Scene) -> Result<()>,
) -> Result<()> {
    let world = World::new(seed);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let config = Config {
            deadline,
            ..Config::new(vec![NAMENODE.to_owned()], "mount")
        };
        let mut scene = Scene {
            world: &world,
            io: world.node("other"),
            mount: Client::connect(world.node("mount"), config).await?,
            other: cluster.client("other").await?,
            cluster,
        };
        scene.mount.delegate_new();
        test(&mut scene).await?;
        ensure!(scene.mount.broken_promises() == 0);
        Ok(())
    })
}

const SOFT: Duration = Duration::from_secs(30);

impl Scene<'_> {
    fn cut(&self, on: bool) {
        for server in ["nn", "dn1", "dn2", "dn3"] {
            self.world.partition("mount", server, on);
        }
    }

    async fn sleep(&self, seconds: u64) {
        self.io.sleep(Duration::from_secs(seconds)).await;
    }

    async fn await_expiry(&self) -> Result<()> {
        until(&self.io, &self.other, "? expired_session(S);", |rows| {
            !rows.is_empty()
        })
        .await
    }

    async fn reconnect(&self) -> Result<()> {
        self.cut(false);
        self.mount.statfs().await?;
        Ok(())
    }

    async fn create(&self, at: &At, text: &'static str) -> Result<FileWriter> {
        let new = CreateFile {
            exclusive: true,
            lease: true,
            ..CreateFile::file(0o644)
        };
        let file = self.mount.create(&ROOT, at, new).await?.ino;
        let writer = self.mount.open_write(&ROOT, file).await?;
        writer.append(text.into()).await?;
        Ok(writer)
    }

    async fn synced(&self, name: &str) -> Result<FileWriter> {
        let writer = self.create(&in_root(name), "1").await?;
        writer.fsync().await?;
        Ok(writer)
    }

    async fn read(&self, at: &At) -> Result<Bytes> {
        let file = self.other.lookup(&ROOT, at, false).await?.ino;
        self.other.forget_places(file);
        Ok(self
            .other
            .open_read(file)
            .await?
            .read_at(0, 1 << 20)
            .await?)
    }

    /// Writes a file under a temporary name, closes it as a mount does, and renames it.
    async fn publish(&self, dir: Ino, name: &str) -> Result<()> {
        let (from, to) = (child(dir, "temporary"), child(dir, name));
        let writer = self.create(&from, "whole").await?;
        match self.mount.close_behind(writer.ino()).await {
            Some(closing) => drop(boomfs_io::spawn(async move {
                writer.close().await.inspect_err(|_| closing.failed())
            })),
            None => writer.close().await?,
        }
        self.mount.rename(&ROOT, &from, &to, false, false).await?;
        Ok(())
    }
}

async fn lock(client: &Client, file: Ino, byte: u64) -> Result<bool> {
    let range = FileLock {
        first: byte,
        last: byte,
        exclusive: true,
    };
    let outcome = client.lock(file, LockOwner { owner: 1, pid: 1 }, range, None);
    Ok(matches!(outcome.await?, LockOutcome::Taken(_)))
}

async fn append(writer: &FileWriter, text: &'static str) -> Result<(), i32> {
    let written = writer.append(text.into()).await;
    written
        .and(writer.fsync().await)
        .map_err(|error| error.errno())
}

#[test]
fn buffered_writes_and_locks_survive_readers_snapshots_and_restarts() -> Result<()> {
    for event in ["nothing", "long", "read", "snapshot", "restart"] {
        run(1, SOFT, async |scene| {
            let (log, idle) = (scene.synced("log").await?, scene.synced("idle").await?);
            ensure!(lock(&scene.mount, log.ino(), 0).await?);
            scene.cut(true);
            log.append("2".into()).await?;
            scene.await_expiry().await?;
            match event {
                "long" => scene.sleep(400).await,
                "read" => ensure!(scene.read(&in_root("log")).await? == "1"),
                "snapshot" => _ = scene.other.create_snapshot(&ROOT, Ino::ROOT, b"s").await?,
                "restart" => {
                    scene.cluster.crash_namenode();
                    scene.cluster.start_namenode().await?;
                }
                _ => {}
            }
            log.append("3".into()).await?;
            scene.reconnect().await?;
            for (writer, expected) in [(&log, "1234"), (&idle, "14")] {
                writer.append("4".into()).await?;
                writer.fsync().await?;
                assert_eq!(scene.read(&inode(writer.ino())).await?, expected);
            }
            scene.mount.check_locks(log.ino())?;
            ensure!(!lock(&scene.other, log.ino(), 0).await?);
            Ok(())
        })
        .context(event)?;
    }
    Ok(())
}

#[test]
fn a_conflict_fails_only_its_own_file_and_appends_have_none() -> Result<()> {
    for (event, expected) in [
        ("write", "1x23"),
        ("open", "123"),
        ("truncate", "23"),
        ("overwrite", "1x"),
        ("lock", "1"),
    ] {
        run(2, SOFT, async |scene| {
            let (shared, own) = (scene.synced("shared").await?, scene.synced("own").await?);
            let (other, file) = (&scene.other, shared.ino());
            ensure!(lock(&scene.mount, file, 0).await?);
            scene.cut(true);
            let locks = vec![file];
            let call = KernelCall {
                locks,
                ..KernelCall::default()
            };
            match event {
                "overwrite" => shared.write_at(1, "2".into()).await?,
                _ => Client::run_call(call, shared.append("2".into())).await?,
            };
            own.append("2".into()).await?;
            scene.await_expiry().await?;
            match event {
                "write" | "overwrite" => assert_eq!(
                    append(&other.open_write(&ROOT, file).await?, "x").await,
                    Ok(())
                ),
                "open" => other.open_write(&ROOT, file).await?.close().await?,
                "truncate" => _ = other.setattr(&ROOT, &inode(file), SetAttr::size(0)).await?,
                _ => {
                    ensure!(lock(other, file, 0).await?);
                    other.unlock(file, 1, 0, 0).await;
                    scene.sleep(15).await;
                }
            }
            scene.reconnect().await?;
            let is_conflict = matches!(event, "overwrite" | "lock");
            assert_eq!(
                append(&shared, "3").await.err(),
                is_conflict.then_some(errno::EIO)
            );
            assert_eq!(scene.mount.check_locks(file).is_err(), event == "lock");
            assert_eq!(append(&own, "3").await, Ok(()));
            assert_eq!(scene.read(&in_root("own")).await?, "123");
            // The old writer must not use the lease of a new one.
            let reopened = scene.mount.open_write(&ROOT, file).await?;
            scene.sleep(40).await;
            assert_eq!(append(&reopened, "y").await, Ok(()));
            assert_eq!(scene.read(&inode(file)).await?, format!("{expected}y"));
            Ok(())
        })
        .context(event)?;
    }
    Ok(())
}

#[test]
fn locks_on_other_ranges_are_no_conflict() -> Result<()> {
    run(3, SOFT, async |scene| {
        let file = scene.synced("f").await?.ino();
        ensure!(lock(&scene.other, file, 1).await? && lock(&scene.mount, file, 0).await?);
        scene.cut(true);
        scene.await_expiry().await?;
        ensure!(lock(&scene.other, file, 2).await?);
        scene.reconnect().await?;
        scene.mount.check_locks(file)?;
        ensure!(!lock(&scene.other, file, 0).await?);
        Ok(())
    })
}

#[test]
fn delegated_operations_survive_unless_their_names_are_taken() -> Result<()> {
    for event in ["nothing", "mkdir", "write", "snapshot", "take"] {
        let is_taken = event == "take";
        run(4, SOFT, async |scene| {
            let dir = scene.mount.mkdir(&ROOT, &in_root("d"), 0o755).await?.ino;
            let log = scene.create(&child(dir, "log"), "1").await?;
            log.flush().await?;
            scene.publish(dir, "early").await?;
            scene.mount.settle_closed().await?;
            scene.cut(true);
            scene.publish(dir, "late").await?;
            scene.await_expiry().await?;
            assert_eq!(scene.read(&child(dir, "early")).await?, "whole");
            let other = &scene.other;
            match event {
                "mkdir" => _ = other.mkdir(&ROOT, &child(dir, "new"), 0o755).await?,
                "write" => {
                    let early = other.lookup(&ROOT, &child(dir, "early"), false).await?;
                    other.open_write(&ROOT, early.ino).await?.close().await?;
                }
                "snapshot" => _ = other.create_snapshot(&ROOT, dir, b"s").await?,
                "take" => {
                    _ = other
                        .create(&ROOT, &child(dir, "late"), CreateFile::file(0o644))
                        .await?
                }
                _ => {}
            }
            scene.reconnect().await?;
            assert_eq!(scene.mount.settle_closed().await.is_err(), is_taken);
            let place = child(dir, if is_taken { "temporary" } else { "late" });
            assert_eq!(scene.read(&place).await?, "whole");
            assert_eq!(append(&log, "2").await, Ok(()));
            assert_eq!(scene.read(&child(dir, "log")).await?, "12");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn an_open_unlinked_file_survives() -> Result<()> {
    run(5, SOFT, async |scene| {
        let (written, read) = (scene.synced("a").await?, scene.synced("b").await?);
        read.close().await?;
        for (name, file) in [("a", &written), ("b", &read)] {
            scene.mount.note_open(file.ino());
            scene.mount.unlink(&ROOT, &in_root(name)).await?;
        }
        scene.sleep(5).await;
        scene.cut(true);
        scene.sleep(100).await;
        scene.reconnect().await?;
        assert_eq!(append(&written, "2").await, Ok(()));
        assert_eq!(scene.read(&inode(read.ino())).await?, "1");
        Ok(())
    })
}

/// Outages begin at any point of a call, and some lose only the replies.
#[test]
fn without_a_timeout_every_call_succeeds_exactly_once() -> Result<()> {
    let test = async |scene: &mut Scene| {
        scene.world.set_latency_ms(1, 8);
        let log = scene.synced("log").await?;
        let is_over = std::cell::Cell::new(false);
        let faults = async {
            for _ in 0..4 {
                let random = |below| scene.io.random_u64() % below;
                scene.io.sleep(Duration::from_millis(random(600))).await;
                scene.world.cut("nn", "mount", true);
                scene.io.sleep(Duration::from_millis(random(50))).await;
                match random(3) {
                    0 => scene.world.partition("nn", "mount", true),
                    _ => scene.cut(true),
                }
                scene.await_expiry().await?;
                scene.sleep(random(60)).await;
                scene.world.cut("nn", "mount", false);
                scene.reconnect().await?;
            }
            is_over.set(true);
            anyhow::Ok(())
        };
        let work = async {
            let mut dirs = Vec::new();
            while !is_over.get() {
                let at = in_root(dirs.len().to_string());
                let dir = scene.mount.mkdir(&ROOT, &at, 0o755).await?.ino;
                dirs.push(dir);
                scene.publish(dir, "a").await?;
                scene.publish(dir, "b").await?;
                log.append("1".into()).await?;
                log.write_at(0, "1".into()).await?;
                let size = scene.mount.getattr(&ROOT, log.ino()).await?.size;
                ensure!(
                    size == dirs.len() as u64 + 1,
                    "the size went back to {size}"
                );
                log.fsync().await?;
            }
            scene.mount.settle_closed().await?;
            Ok(dirs)
        };
        let ((), dirs) = tokio::try_join!(biased; faults, work)?;
        assert_eq!(
            scene.read(&in_root("log")).await?,
            "1".repeat(dirs.len() + 1)
        );
        for at in dirs
            .into_iter()
            .flat_map(|dir| [child(dir, "a"), child(dir, "b")])
        {
            assert_eq!(scene.read(&at).await?, "whole");
        }
        Ok(())
    };
    let fails = |seed| run(seed, Duration::MAX, test).context(seed).err();
    first(1..=scaled(30)?, fails).map_or(Ok(()), Err)
}
