//! A DataNode that is started on an older copy of its disk neither serves old bytes nor causes a loss.

use crate::cluster::{Cluster, until};
use crate::losses::check_each;
use crate::user::{User, pattern};
use anyhow::{Result, ensure};
use boomfs_client::errno;
use boomfs_io::sim::World;
use std::time::Duration;

/// What follows the overwrite that the snapshot lacks.
#[derive(Clone, Copy, Debug)]
enum Then {
    Fsync,
    Fdatasync,
    Close,
    IdlePipeline,
}

#[test]
fn a_replica_from_before_an_overwrite_is_never_read() -> Result<()> {
    for then in [
        Then::Fsync,
        Then::Fdatasync,
        Then::Close,
        Then::IdlePipeline,
    ] {
        let world = World::new(21);
        world
            .run(async {
                let mut cluster = Cluster::start(&world, 3).await?;
                let mut user = User::new(&world, &cluster).await?;
                user.create("f").await?;
                let writer = user
                    .client
                    .open_write(&user.caller, user.ino("f").await?)
                    .await?;
                for round in [1, 2] {
                    writer.write_at(0, pattern(round, 5_000).into()).await?;
                    writer.fsync().await?;
                }
                let snapshot = cluster.snapshot(2);
                writer.write_at(0, pattern(3, 5_000).into()).await?;
                user.files.insert("f".to_owned(), pattern(3, 5_000));
                match then {
                    Then::Fsync => writer.fsync().await?,
                    Then::Fdatasync => writer.fdatasync().await?,
                    Then::IdlePipeline => user.io.sleep(Duration::from_secs(20)).await,
                    Then::Close => {}
                }
                if matches!(then, Then::Close) {
                    writer.close().await?;
                    cluster.roll_back(2, &snapshot).await?;
                } else {
                    cluster.roll_back(2, &snapshot).await?;
                    writer.close().await?;
                }
                user.io.sleep(Duration::from_secs(1)).await;
                user.repaired().await?;
                check_each(&user).await?;
                cluster.stop().await
            })
            .map_err(|error| error.context(format!("{then:?}")))?;
    }
    Ok(())
}

#[test]
fn fsync_fails_if_the_only_replica_lost_an_acknowledged_overwrite() -> Result<()> {
    let world = World::new(22);
    world.run(async {
        let mut cluster = Cluster::start(&world, 1).await?;
        let mut user = User::new(&world, &cluster).await?;
        user.create("f").await?;
        let writer = user
            .client
            .open_write(&user.caller, user.ino("f").await?)
            .await?;
        writer.write_at(0, pattern(1, 5_000).into()).await?;
        writer.fsync().await?;
        let snapshot = cluster.snapshot(1);
        writer.write_at(0, pattern(2, 5_000).into()).await?;
        writer.flush().await?;
        cluster.roll_back(1, &snapshot).await?;
        let synced = writer.fsync().await;
        ensure!(
            matches!(&synced, Err(e) if e.errno() == errno::EIO),
            "{synced:?}"
        );
        cluster.stop().await
    })
}

/// With `noticed`, the NameNode has heard of the journal's progress since the snapshot. Without, the snapshot looks like
/// the result of a crash, and the files are truncated until the original returns.
#[test]
fn files_are_whole_when_the_original_disk_returns() -> Result<()> {
    for noticed in [true, false] {
        let world = World::new(23);
        world
            .run(async {
                let mut cluster = Cluster::start(&world, 1).await?;
                let mut user = User::new(&world, &cluster).await?;
                user.create("old").await?;
                user.append("old", pattern(1, 3_000)).await?;
                let outdated = cluster.snapshot(1);
                user.create("new").await?;
                user.append("new", pattern(2, 150_000)).await?;
                if noticed {
                    user.io.sleep(Duration::from_secs(7)).await;
                }
                let original = cluster.snapshot(1);
                cluster.crash_namenode();
                cluster.crash_datanode(1);
                cluster.start_namenode().await?;
                cluster.roll_back(1, &outdated).await?;
                user.io.sleep(Duration::from_secs(70)).await;
                let losses = "? losses(L) :- lost(L);";
                let lost = user.client.query(losses, 10).await?.rows;
                ensure!(lost.is_empty() == noticed, "{lost:?}");
                cluster.roll_back(1, &original).await?;
                until(&user.io, &user.client, losses, <[String]>::is_empty).await?;
                user.io.sleep(Duration::from_secs(5)).await;
                user.check().await?;
                cluster.stop().await
            })
            .map_err(|error| error.context(format!("noticed: {noticed}")))?;
    }
    Ok(())
}
