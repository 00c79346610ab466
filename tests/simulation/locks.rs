//! File locks across clients: mutual exclusion and progress while NameNodes crash.

use crate::cluster::Cluster;
use crate::faults::Fault;
use crate::group::Group;
use crate::paths::{ROOT, in_root};
use crate::seeds::scaled;
use anyhow::{Context, Result, ensure};
use boomfs_client::{Caller, Client, Config, CreateFile, FileLock, Ino, LockOutcome, LockOwner};
use boomfs_io::Io;
use boomfs_io::sim::{Unsynced, World};
use bytes::Bytes;
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

const CLIENTS: usize = 3;
/// Programs of each client.
const PROGRAMS: u64 = 2;
/// Locks taken by each program.
const ROUNDS: usize = 15;
/// All locked ranges lie below this offset.
const BYTES: u64 = 8;

type Held = Rc<RefCell<Vec<((usize, u64), FileLock)>>>;

async fn program(io: Io, client: Client, ino: Ino, locker: (usize, u64), held: Held) -> Result<()> {
    let by = LockOwner {
        owner: locker.1,
        pid: 1,
    };
    for round in 0..ROUNDS {
        let (a, b) = (io.random_u64() % BYTES, io.random_u64() % BYTES);
        let lock = FileLock {
            first: a.min(b),
            last: a.max(b),
            exclusive: io.random_u64().is_multiple_of(2),
        };
        let locking = client.lock(ino, by, lock, Some(&|| true)).await?;
        ensure!(matches!(locking, LockOutcome::Taken(_)), "{locking:?}");
        for (other, theirs) in held.borrow().iter() {
            let is_shared = !lock.exclusive && !theirs.exclusive;
            let is_beside = lock.last < theirs.first || theirs.last < lock.first;
            ensure!(
                is_shared || is_beside,
                "round {round}: {locker:?} has {lock:?}, and {other:?} {theirs:?}"
            );
        }
        held.borrow_mut().push((locker, lock));
        io.sleep(Duration::from_millis(io.random_u64() % 30)).await;
        held.borrow_mut().retain(|(other, _)| *other != locker);
        client.unlock(ino, locker.1, lock.first, lock.last).await;
    }
    Ok(())
}

async fn work(world: &World) -> Result<()> {
    let group = Group::start(world, 3, 0).await?;
    let mut clients = Vec::new();
    for name in ["a", "b", "c"].iter().take(CLIENTS) {
        let config = Config::new(group.addrs(), *name);
        clients.push(Client::connect(group.user(name)?, config).await?);
    }
    let at = in_root("f");
    let first = clients.first().context("no client")?;
    let caller = Caller::default();
    let made = first.create(&caller, &at, CreateFile::file(0o644)).await?;
    let held = Held::default();
    let mut programs = tokio::task::JoinSet::new();
    for (at, client) in clients.iter().enumerate() {
        for owner in 1..=PROGRAMS {
            let io = world.node(&format!("program {at}.{owner}"));
            let (client, held) = (client.clone(), held.clone());
            programs.spawn_local(program(io, client, made.ino, (at, owner), held));
        }
    }
    let fate = world.node("fate");
    while !programs.is_empty() {
        tokio::select! {
            biased;
            ended = programs.join_next() => ended.context("no program")???,
            () = fate.sleep(Duration::from_secs(2)) => {
                let at = usize::try_from(fate.random_u64() % 3)?;
                group.inject(Fault::Crash(at, Unsynced::Random, fate.random_u64() % 1_500));
            }
        }
    }
    Ok(())
}

#[test]
fn locks_are_exclusive_and_fair_across_failovers() -> Result<()> {
    for seed in 1..=scaled(20)? {
        let world = World::new(seed);
        let done = world.run(work(&world));
        done.with_context(|| format!("with seed {seed}"))?;
    }
    Ok(())
}

#[test]
fn many_range_locks_escalate_to_the_whole_file() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let group = Group::start(&world, 1, 0).await?;
        let client = async |name: &str| {
            let config = Config::new(group.addrs(), name);
            anyhow::Ok(Client::connect(group.user(name)?, config).await?)
        };
        let (many, one) = (client("many").await?, client("one").await?);
        let at = in_root("f");
        let caller = Caller::default();
        let made = many.create(&caller, &at, CreateFile::file(0o644)).await?;
        let by = LockOwner { owner: 1, pid: 1 };
        let lock = |first| FileLock {
            first,
            last: first,
            exclusive: true,
        };
        for part in 0..600 {
            let locking = many.lock(made.ino, by, lock(2 * part), None).await?;
            ensure!(matches!(locking, LockOutcome::Taken(_)), "{locking:?}");
        }
        let locking = one.lock(made.ino, by, lock(5_001), None).await?;
        ensure!(locking == LockOutcome::Barred, "{locking:?}");
        many.unlock(made.ino, by.owner, 0, 500).await;
        let locking = one.lock(made.ino, by, lock(1), None).await?;
        ensure!(matches!(locking, LockOutcome::Taken(_)), "{locking:?}");
        let locking = one.lock(made.ino, by, lock(502), None).await?;
        ensure!(locking == LockOutcome::Barred, "{locking:?}");
        Ok(())
    })
}

/// S25. Returning a lock flushes earlier writes but does not wait for later ones.
#[test]
fn continuous_writer_does_not_starve_lock_requests() -> Result<()> {
    const PART: usize = 64 << 10;
    let world = World::new(1);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let (one, two) = (cluster.client("one").await?, cluster.client("two").await?);
        let caller = Caller::default();
        let create = async |name: &str| {
            let at = in_root(name);
            let how = CreateFile {
                block_size: 8 << 20,
                ..CreateFile::file(0o644)
            };
            anyhow::Ok(one.create(&caller, &at, how).await?.ino)
        };
        let (locked, large, small) = (
            create("locked").await?,
            create("large").await?,
            create("small").await?,
        );
        let by = LockOwner { owner: 1, pid: 1 };
        let lock = FileLock {
            first: 0,
            last: 9,
            exclusive: true,
        };
        let locking = one.lock(locked, by, lock, None).await?;
        ensure!(matches!(locking, LockOutcome::Taken(_)), "{locking:?}");
        let copy = one.open_write(&caller, large).await?;
        let copying = tokio::spawn(async move {
            let part = Bytes::from(vec![1; PART]);
            // More than the write buffer holds, so that it is always full.
            for at in (0..32 << 20).step_by(PART).cycle() {
                copy.write_at(at, part.clone()).await?;
            }
            anyhow::Ok(())
        });
        let io = world.node("two");
        io.sleep(Duration::from_millis(100)).await;
        let note = one.open_write(&caller, small).await?;
        note.write_at(0, Bytes::from_static(b"before")).await?;
        one.unlock(locked, by.owner, lock.first, lock.last).await;
        let is_wanted = || true;
        let locking = two.lock(locked, by, lock, Some(&is_wanted));
        let locking = io.timeout(Duration::from_secs(5), locking).await;
        let locking = locking.context("the lock did not come")??;
        ensure!(matches!(locking, LockOutcome::Taken(_)), "{locking:?}");
        let read = two.open_read(small).await?.read_at(0, 10).await?;
        ensure!(read == "before", "{read:?}");
        ensure!(!copying.is_finished(), "the copy has ended");
        copying.abort();
        Ok(())
    })
}

/// A client that repeated such requests would get slower with every lock file that it has ever used.
#[test]
fn a_deleted_lock_file_or_a_refused_lock_causes_no_lasting_requests() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let cluster = Cluster::start(&world, 1).await?;
        let (client, io) = (cluster.client("a").await?, world.node("a"));
        let by = LockOwner { owner: 1, pid: 1 };
        let lock = FileLock {
            first: 0,
            last: 9,
            exclusive: true,
        };
        let file = CreateFile {
            lease: false,
            ..CreateFile::file(0o644)
        };
        let ino = client.create(&ROOT, &in_root("f"), file).await?.ino;
        ensure!(matches!(
            client.lock(ino, by, lock, None).await?,
            LockOutcome::Taken(_)
        ));
        client.unlock(ino, by.owner, 0, 9).await;
        client.unlink(&ROOT, &in_root("f")).await?;
        ensure!(client.lock(Ino::ROOT, by, lock, None).await.is_err());
        io.sleep(Duration::from_secs(20)).await;
        let before = client.traffic().commands;
        io.sleep(Duration::from_secs(20)).await;
        assert_eq!(client.traffic().commands, before);
        Ok(())
    })
}
