//! An overwrite reaches only the first DataNode of its pipeline, and its writer does not complete it.

use crate::cluster::{BLOCK, Cluster, until};
use crate::model_client::{User, pattern};
use anyhow::{Result, ensure};
use boomfs_client::Ino;
use boomfs_io::sim::World;
use std::collections::BTreeSet;
use std::time::Duration;

/// More blocks than are fenced at a time, and a last chunk that is not full.
const LENGTH: usize = 66 * BLOCK + 5_000;
const DATANODES: [&str; 3] = ["dn1", "dn2", "dn3"];
const LINKS: [(&str, &str); 3] = [("dn1", "dn2"), ("dn1", "dn3"), ("dn2", "dn3")];

#[derive(Clone, Copy, Debug, PartialEq)]
enum End {
    Crash,
    Timeout,
}

/// Leaves a file `f` whose replicas differ at this offset.
async fn interrupt(world: &World, at: usize, end: End) -> Result<(Cluster, User)> {
    let cluster = Cluster::start(world, 3).await?;
    let mut user = User::new(world, &cluster).await?;
    user.create("f").await?;
    user.write("f", 0, pattern(1, LENGTH)).await?;
    let client = cluster.client("writer").await?;
    let ino = user.ino("f").await?;
    let writer = client.open_write(&user.caller, ino).await?;
    let same = pattern(1, LENGTH).into_iter().skip(at).take(100);
    writer.write_at(at as u64, same.collect()).await?;
    writer.fsync().await?;
    LINKS.iter().for_each(|(a, b)| world.partition(a, b, true));
    writer.write_at(at as u64, pattern(2, 100).into()).await?;
    let flushed = user.io.timeout(Duration::from_millis(200), writer.flush());
    ensure!(flushed.await.is_err(), "the pipeline was not cut");
    for node in DATANODES {
        world.partition("writer", node, true);
    }
    for (a, b) in LINKS {
        world.reset(a, b);
        world.partition(a, b, false);
    }
    ensure!(
        versions(&user, ino, at).await?.len() == 2,
        "no replica differs"
    );
    match end {
        End::Crash => world.crash("writer"),
        End::Timeout => ensure!(writer.close().await.is_err(), "the write succeeded"),
    }
    Ok((cluster, user))
}

/// What the DataNodes have at an offset, each read on its own.
async fn versions(user: &User, ino: Ino, at: usize) -> Result<BTreeSet<Vec<u8>>> {
    let mut found = BTreeSet::new();
    for node in DATANODES {
        let others = DATANODES.iter().filter(|other| **other != node);
        let refuse = |on| {
            for other in others.clone() {
                user.world.refuse("user", other, on);
                user.world.reset("user", other);
            }
        };
        refuse(true);
        let reader = user.client.open_read(ino).await?;
        found.insert(reader.read_at(at as u64, 100).await?.to_vec());
        refuse(false);
    }
    Ok(found)
}

/// Two replicas lack the overwrite, so it is dropped.
async fn check_equal(user: &User, path: &str, at: usize) -> Result<()> {
    user.repaired().await?;
    let old = pattern(1, LENGTH).into_iter().skip(at).take(100).collect();
    let found = versions(user, user.ino(path).await?, at).await?;
    ensure!(found == BTreeSet::from([old]), "{} versions", found.len());
    Ok(())
}

async fn await_rows(user: &User, query: &str, count: usize) -> Result<()> {
    until(&user.io, &user.client, query, |rows| rows.len() == count).await
}

const UNFENCED: &str = "? unfenced_file(F, _);";

/// S46.
#[test]
fn replicas_become_equal_after_the_writer_has_given_up() -> Result<()> {
    for at in [7, BLOCK + 9_000, LENGTH - 100] {
        let world = World::new(31);
        world.run(async {
            let (cluster, user) = interrupt(&world, at, End::Timeout).await?;
            await_rows(&user, UNFENCED, 0).await?;
            check_equal(&user, "f", at).await?;
            user.check().await?;
            cluster.stop().await
        })?;
    }
    Ok(())
}

/// S46.
#[test]
fn the_next_writer_waits_until_the_replicas_of_a_crashed_one_are_equal() -> Result<()> {
    let world = World::new(32);
    world.run(async {
        let at = 65 * BLOCK;
        let (cluster, user) = interrupt(&world, at, End::Crash).await?;
        let ino = user.ino("f").await?;
        let writer = user.client.open_write(&user.caller, ino).await?;
        writer.write_at(0, pattern(3, 10).into()).await?;
        writer.fsync().await?;
        let unfenced = user.client.query(UNFENCED, 10).await?.rows;
        ensure!(unfenced.is_empty(), "the writer did not wait");
        writer.close().await?;
        check_equal(&user, "f", at).await?;
        cluster.stop().await
    })
}

/// S46.
#[test]
fn a_snapshot_has_equal_replicas_after_the_writer_has_crashed() -> Result<()> {
    let world = World::new(33);
    world.run(async {
        let (cluster, user) = interrupt(&world, 7, End::Crash).await?;
        await_rows(&user, UNFENCED, 1).await?;
        // The writer may still return.
        user.io.sleep(Duration::from_secs(30)).await;
        let fenced = user.client.query("? unfenced_file(F, -1);", 10).await?;
        ensure!(fenced.rows.len() == 1, "{fenced:?}");
        let client = &user.client;
        (client.create_snapshot(&user.caller, Ino::ROOT, b"s")).await?;
        check_equal(&user, ".snapshot/s/f", 7).await?;
        cluster.stop().await
    })
}

/// S46. The writer may still return, so the file is not fenced.
#[test]
fn all_readers_get_one_version_after_the_writer_has_crashed() -> Result<()> {
    for waits_s in [1, 15] {
        let world = World::new(36);
        world.run(async {
            let (cluster, user) = interrupt(&world, 7, End::Crash).await?;
            user.io.sleep(Duration::from_secs(waits_s)).await;
            world.reset("writer", "nn");
            let (ino, mut found) = (user.ino("f").await?, BTreeSet::new());
            for number in 0..12 {
                let client = cluster.client(&format!("reader{number}")).await?;
                found.insert(client.open_read(ino).await?.read_at(7, 100).await?);
                client.close().await?;
            }
            ensure!(found.len() == 1, "{} versions", found.len());
            user.io.sleep(Duration::from_secs(20)).await;
            check_equal(&user, "f", 7).await?;
            await_rows(&user, "? unfenced_file(F, -1);", 1).await?;
            cluster.stop().await
        })?;
    }
    Ok(())
}

/// The two replicas that agree are corrupt, so the third must not become stale.
#[test]
fn corrupt_replicas_do_not_outvote_an_intact_one() -> Result<()> {
    let world = World::new(35);
    world.run(async {
        let (cluster, user) = interrupt(&world, 7, End::Crash).await?;
        await_rows(&user, UNFENCED, 1).await?;
        user.io.sleep(Duration::from_secs(60)).await;
        let old = pattern(1, 200);
        let mut corrupted = 0;
        for node in DATANODES {
            for (path, bytes) in world.seen(node) {
                let start = bytes.windows(old.len()).position(|found| found == old);
                if let Some(start) = start.filter(|_| !path.starts_with("/datanode/journal")) {
                    world.corrupt(node, &path, start as u64 + 20_000, 1)?;
                    corrupted += 1;
                }
            }
        }
        ensure!(corrupted == 2, "{corrupted} replicas lack the overwrite");
        let client = &user.client;
        (client.create_snapshot(&user.caller, Ino::ROOT, b"s")).await?;
        let mut contents = pattern(1, BLOCK);
        contents.splice(7..107, pattern(2, 100));
        let reader = client.open_read(user.ino("f").await?).await?;
        ensure!(reader.read_at(0, BLOCK).await? == contents, "wrong data");
        cluster.stop().await
    })
}

/// Fencing without a DataNode would outdate its replicas of the whole file.
#[test]
fn a_file_is_not_fenced_while_a_datanode_is_away() -> Result<()> {
    let world = World::new(34);
    world.run(async {
        let (mut cluster, mut user) = interrupt(&world, 7, End::Crash).await?;
        user.io.sleep(Duration::from_secs(6)).await;
        cluster.crash_datanode(2);
        user.short_of_replicas().await?;
        await_rows(&user, UNFENCED, 1).await?;
        user.write("f", 3 * BLOCK, pattern(3, 10)).await?;
        user.io.sleep(Duration::from_secs(30)).await;
        let changed = "? r(B) :- block(B, _, G), G > 1;";
        let changed = user.client.query(changed, 100).await?.rows;
        ensure!(changed.len() == 2, "{changed:?}");
        cluster.start_datanode(2).await?;
        await_rows(&user, UNFENCED, 0).await?;
        check_equal(&user, "f", 7).await?;
        cluster.stop().await
    })
}
