//! Replicas that lost data in a crash or missed a write never return wrong bytes.

use crate::cluster::{BLOCK, Cluster, until};
use crate::model_client::{User, pattern};
use anyhow::{Context, Result, ensure};
use boomfs_client::Ino;
use boomfs_io::sim::{Unsynced, World};
use bytes::Bytes;
use std::time::Duration;

/// Checks that each of the three DataNodes can serve all files alone.
pub(crate) async fn check_each(user: &User) -> Result<()> {
    let cut = |number: u32, on| user.world.partition("user", &format!("dn{number}"), on);
    for number in 1..=3 {
        for other in (1..=3).filter(|other| *other != number) {
            cut(other, true);
        }
        user.check().await?;
        (1..=3).for_each(|other| cut(other, false));
    }
    Ok(())
}

/// Two of three DataNodes lose unsynced data of a closed file. The third restores it, and a later append must not fill
/// the gap with zeros.
#[test]
fn data_lost_in_a_power_failure_is_restored_from_another_replica() -> Result<()> {
    for writes_first in [false, true] {
        let world = World::new(11);
        let done: Result<()> = world.run(async {
            let mut cluster = Cluster::start(&world, 3).await?;
            let mut user = User::new(&world, &cluster).await?;
            user.create("f").await?;
            // Sync a prefix, so that the power cut leaves a short replica instead of none.
            user.append("f", pattern(1, 3_000)).await?;
            user.write("f", 3_000, pattern(3, 2_000)).await?;
            for number in [1, 3] {
                cluster.crash_datanode_with(number, Unsynced::Lost);
                cluster.start_datanode(number).await?;
            }
            if !writes_first {
                user.repaired().await?;
                check_each(&user).await?;
            }
            user.append("f", pattern(2, 10_000)).await?;
            user.check().await?;
            user.repaired().await?;
            check_each(&user).await?;
            cluster.stop().await
        });
        done?;
    }
    Ok(())
}

/// Waits for this many recorded losses and returns their paths, offsets and lengths.
async fn lost(user: &User, losses: usize) -> Result<Vec<String>> {
    let query = "? lost(P, O, N) :- lost_bytes(P, O, N, _);";
    until(&user.io, &user.client, query, |rows| rows.len() == losses).await?;
    Ok(user.client.query(query, 10).await?.rows)
}

/// When all replicas lose unsynced data, the file is truncated to the longest one. Synced data survives.
#[test]
fn total_power_failure_truncates_the_file_and_reports_it() -> Result<()> {
    let world = World::new(14);
    world.run(async {
        let mut cluster = Cluster::start(&world, 3).await?;
        let mut user = User::new(&world, &cluster).await?;
        user.create("f").await?;
        user.append("f", pattern(1, 3_000)).await?;
        user.write("f", 3_000, pattern(2, 2_000)).await?;
        user.create("new").await?;
        user.write("new", 0, pattern(3, 500)).await?;
        cluster.crash_namenode();
        (1..=3).for_each(|number| cluster.crash_datanode_with(number, Unsynced::Lost));
        cluster.start_namenode().await?;
        for number in 1..=3 {
            cluster.start_datanode(number).await?;
        }
        let mut lost = lost(&user, 2).await?;
        lost.sort();
        ensure!(
            lost == [r#"["/f",3000,2000]"#, r#"["/new",0,500]"#],
            "{lost:?}"
        );
        user.files.insert("f".to_owned(), pattern(1, 3_000));
        user.files.insert("new".to_owned(), Vec::new());
        user.repaired().await?;
        check_each(&user).await?;
        user.append("f", pattern(4, 100_000)).await?;
        user.append("new", pattern(5, 10)).await?;
        user.check().await?;
        cluster.stop().await
    })
}

/// A loss in the middle of a file reads as EIO until an operator acknowledges it.
#[test]
fn bytes_lost_in_the_middle_of_a_file_are_not_read_as_zeros() -> Result<()> {
    let world = World::new(15);
    world.run(async {
        let mut cluster = Cluster::start(&world, 3).await?;
        let mut user = User::new(&world, &cluster).await?;
        user.create("f").await?;
        user.write("f", BLOCK, pattern(1, 3_000)).await?;
        // Wait for the DataNodes' background sync.
        user.io.sleep(Duration::from_secs(10)).await;
        user.write("f", 0, pattern(2, 2_000)).await?;
        (1..=3).for_each(|number| cluster.crash_datanode_with(number, Unsynced::Lost));
        for number in 1..=3 {
            cluster.start_datanode(number).await?;
        }
        let rows = lost(&user, 1).await?;
        ensure!(rows == [r#"["/f",0,2000]"#], "{rows:?}");
        let ino = user.ino("f").await?;
        let reader = user.client.open_read(ino).await?;
        let read = reader.read_at(100, 10).await;
        ensure!(
            matches!(&read, Err(e) if e.errno() == boomfs_client::errno::EIO),
            "{read:?}"
        );
        let behind = reader.read_at(BLOCK as u64, 5_000).await?;
        ensure!(behind == pattern(1, 3_000), "what was synced is there");
        let number = user
            .client
            .query("? number(L) :- lost(Loss: L);", 10)
            .await?;
        let number = number
            .rows
            .first()
            .context("no loss")?
            .trim_matches(['[', ']'])
            .parse()?;
        user.client.forget_loss(&user.caller, number).await?;
        user.files.get_mut("f").context("no file")?[..2_000].fill(0);
        user.check().await?;
        cluster.stop().await
    })
}

/// With three hosts of two DataNodes each, every host holds all synced data.
#[test]
fn data_survives_the_failure_of_two_of_three_hosts() -> Result<()> {
    let world = World::new(13);
    world.run(async {
        let mut cluster = Cluster::start(&world, 0).await?;
        let host = |number: u32| format!("host{}", number.div_ceil(2));
        for number in 1..=6 {
            cluster.start_datanode_on(&host(number), number).await?;
        }
        let mut user = User::new(&world, &cluster).await?;
        for file in 0..12 {
            let name = format!("f{file}");
            user.create(&name).await?;
            user.append(&name, pattern(file, 70_000)).await?;
        }
        for left in ["host1", "host2", "host3"] {
            let failing: Vec<u32> = (1..=6).filter(|number| host(*number) != left).collect();
            for number in &failing {
                cluster.crash_datanode_with(*number, Unsynced::Lost);
            }
            user.check().await?;
            for number in failing {
                cluster.start_datanode_on(&host(number), number).await?;
            }
            user.repaired().await?;
        }
        cluster.stop().await
    })
}

/// A DataNode is partitioned from its pipeline at each point of an overwrite, but still reaches the NameNode. Its old
/// contents must never be read afterwards.
#[test]
fn a_replica_that_missed_an_overwrite_is_not_read() -> Result<()> {
    let world = World::new(12);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let mut user = User::new(&world, &cluster).await?;
        let cut = |on| {
            for other in ["dn1", "dn2", "user"] {
                world.partition("dn3", other, on);
            }
        };
        let mut missed = 0;
        // The close takes 35 to 60 ms.
        for moment in (0..80).step_by(2) {
            let name = format!("f{moment}");
            let (old, new) = (pattern(moment, 2_000), pattern(moment + 100, 2_000));
            user.create(&name).await?;
            user.write(&name, 0, old.clone()).await?;
            user.repaired().await?;
            let ino = user.ino(&name).await?;
            let writer = user.client.open_write(&user.caller, ino).await?;
            writer.write_at(0, Bytes::from(new.clone())).await?;
            let closing = writer.close();
            let cutting = async {
                user.io.sleep(Duration::from_millis(moment)).await;
                cut(true);
            };
            let (closed, ()) = tokio::join!(closing, cutting);
            closed?;
            // Force the reader to use that DataNode.
            cut(false);
            for other in ["dn1", "dn2"] {
                world.partition("user", other, true);
                world.partition("dn3", other, true);
            }
            let reader = cluster.client("reader").await?;
            for other in ["dn1", "dn2"] {
                world.partition("reader", other, true);
            }
            let read = reader.open_read(ino).await?.read_at(0, 2_000).await;
            world.note(&format!("read {name} from dn3: {read:?}"));
            match read {
                Ok(bytes) => ensure!(bytes == new, "moment {moment}: old bytes were read"),
                Err(_) => missed += 1,
            }
            for other in ["dn1", "dn2"] {
                world.partition("user", other, false);
                world.partition("reader", other, false);
                world.partition("dn3", other, false);
            }
        }
        ensure!((1..40).contains(&missed), "{missed} of 40 were missed");
        cluster.stop().await
    })
}

/// The DataNodes sync before a snapshot, although no writer has asked them to.
#[test]
fn a_snapshot_survives_a_total_power_failure() -> Result<()> {
    let world = World::new(14);
    world.run(async {
        let mut cluster = Cluster::start(&world, 3).await?;
        let mut user = User::new(&world, &cluster).await?;
        user.create("f").await?;
        user.append("f", pattern(1, 3_000)).await?;
        user.write("f", 3_000, pattern(2, 2_000)).await?;
        user.create("new").await?;
        user.write("new", 0, pattern(3, 500)).await?;
        (user.client.create_snapshot(&user.caller, Ino::ROOT, b"s")).await?;
        cluster.crash_namenode();
        (1..=3).for_each(|number| cluster.crash_datanode_with(number, Unsynced::Lost));
        cluster.start_namenode().await?;
        for number in 1..=3 {
            cluster.start_datanode(number).await?;
        }
        user.repaired().await?;
        for (name, contents) in &user.files {
            let ino = user.ino(&format!(".snapshot/s/{name}")).await?;
            let read = user.client.open_read(ino).await?.read_at(0, 10_000).await?;
            ensure!(read == *contents, "{name} has {} bytes", read.len());
        }
        cluster.stop().await
    })
}
