//! A DataNode that is started on an older copy of its disk neither serves old bytes nor causes a loss.

use crate::cluster::{Cluster, until};
use crate::data_loss::check_each;
use crate::model_client::{User, pattern};
use anyhow::{Context, Result, ensure};
use boomfs_client::Op;
use boomfs_io::sim::World;
use std::time::Duration;

/// What follows the overwrite that the snapshot lacks.
#[derive(Clone, Copy, Debug)]
enum NextStep {
    Fsync,
    Fdatasync,
    Close,
    IdlePipeline,
}

#[test]
fn a_replica_from_before_an_overwrite_is_never_read() -> Result<()> {
    for then in [
        NextStep::Fsync,
        NextStep::Fdatasync,
        NextStep::Close,
        NextStep::IdlePipeline,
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
                    NextStep::Fsync => writer.fsync().await?,
                    NextStep::Fdatasync => writer.fdatasync().await?,
                    NextStep::IdlePipeline => user.io.sleep(Duration::from_secs(20)).await,
                    NextStep::Close => {}
                }
                if matches!(then, NextStep::Close) {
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

/// The quota forbids new pipelines on a block with holes, but the open one must still change its generation.
#[test]
fn an_overwrite_in_a_directory_over_its_quota_outdates_old_replicas() -> Result<()> {
    let world = World::new(24);
    world.run(async {
        let mut cluster = Cluster::start(&world, 3).await?;
        let mut user = User::new(&world, &cluster).await?;
        user.make_directory("d").await?;
        let quota = Op::SetQuota {
            dir: user.ino("d").await?,
            files: 0,
            bytes: 1_000,
        };
        user.client.command(&user.caller, quota).await?;
        user.create("d/f").await?;
        let ino = user.ino("d/f").await?;
        let writer = user.client.open_write(&user.caller, ino).await?;
        writer.write_at(40_000, pattern(1, 5_000).into()).await?;
        writer.fsync().await?;
        let snapshot = cluster.snapshot(2);
        writer.write_at(40_000, pattern(2, 5_000).into()).await?;
        writer.fsync().await?;
        writer.close().await?;
        let contents = [vec![0; 40_000], pattern(2, 5_000)].concat();
        user.files.insert("d/f".to_owned(), contents);
        let sparse = user.client.query("? block_holes(B, N);", 10).await?;
        ensure!(sparse.rows.len() == 1, "{sparse:?}");
        cluster.roll_back(2, &snapshot).await?;
        user.io.sleep(Duration::from_secs(1)).await;
        user.repaired().await?;
        check_each(&user).await?;
        cluster.stop().await
    })
}

/// What lies between the loss of an acknowledged overwrite and the `fsync`.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Interruption {
    Nothing,
    IdlePipeline,
    /// The last overwritten range is written again, so only an earlier one shows the loss.
    SameRange,
    /// The file was closed before the loss.
    Closed,
}

async fn lose_overwrite(world: &World, rolled_back: u32, meanwhile: Interruption) -> Result<()> {
    let mut cluster = Cluster::start(world, 3).await?;
    let mut user = User::new(world, &cluster).await?;
    user.create("f").await?;
    let ino = user.ino("f").await?;
    let writer = user.client.open_write(&user.caller, ino).await?;
    let mut contents = pattern(1, 20_000);
    writer.write_at(0, contents.clone().into()).await?;
    writer.fsync().await?;
    let snapshots = Vec::from_iter((1..=rolled_back).map(|node| cluster.snapshot(node)));
    // The first chunk of the overwrite does not change.
    contents.splice(5_000..6_000, pattern(2, 1_000));
    writer
        .write_at(0, contents.iter().take(6_000).copied().collect())
        .await?;
    writer.flush().await?;
    contents.splice(19_000.., pattern(3, 1_000));
    writer.write_at(19_000, pattern(3, 1_000).into()).await?;
    writer.flush().await?;
    let open = match meanwhile {
        Interruption::Closed => writer.close().await.map(|()| None)?,
        _ => Some(writer),
    };
    for (node, snapshot) in (1..).zip(&snapshots) {
        cluster.roll_back(node, snapshot).await?;
    }
    match (&open, meanwhile) {
        (Some(writer), Interruption::SameRange) => {
            writer.write_at(19_000, pattern(3, 1_000).into()).await?;
        }
        (_, Interruption::IdlePipeline) => user.io.sleep(Duration::from_secs(20)).await,
        _ => {}
    }
    let synced = user.client.sync_file(&user.caller, ino).await;
    if rolled_back == 3 {
        ensure!(synced.is_err(), "fsync succeeded without the data");
    } else {
        synced?;
        if let Some(writer) = open {
            writer.close().await?;
        }
        user.files.insert("f".to_owned(), contents);
        user.io.sleep(Duration::from_secs(1)).await;
        user.repaired().await?;
        check_each(&user).await?;
    }
    cluster.stop().await
}

#[test]
fn fsync_succeeds_only_on_replicas_that_kept_an_acknowledged_overwrite() -> Result<()> {
    use Interruption::{Closed, IdlePipeline, Nothing, SameRange};
    for rolled_back in [2, 3] {
        for meanwhile in [Nothing, IdlePipeline, SameRange, Closed] {
            let world = World::new(22);
            let outcome = world.run(lose_overwrite(&world, rolled_back, meanwhile));
            outcome.with_context(|| format!("{rolled_back} rolled back, {meanwhile:?}"))?;
        }
    }
    Ok(())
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
