//! An ordinary workload on one NameNode and three DataNodes, with crashes in between.

use crate::cluster::{BLOCK, Cluster, noted};
use crate::model_client::{User, pattern};
use crate::trace;
use anyhow::{Context, Result, ensure};
use boomfs_io::sim::World;
use std::time::Duration;

/// A cluster and its user, with some files in it.
async fn start(world: &World) -> Result<(Cluster, User)> {
    let cluster = Cluster::start(world, 3).await?;
    let mut user = User::new(world, &cluster).await?;
    user.make_directory("d").await?;
    user.create("d/big").await?;
    user.write("d/big", 0, pattern(1, 4 * BLOCK + 12_345))
        .await?;
    user.check().await?;
    user.append("d/big", pattern(2, BLOCK)).await?;
    user.write("d/big", BLOCK - 1_000, pattern(3, BLOCK + 2_000))
        .await?;
    user.create("d/holes").await?;
    user.write("d/holes", 3 * BLOCK + 7, pattern(4, 100))
        .await?;
    user.create("d/old").await?;
    user.write("d/old", 0, pattern(5, 5_000)).await?;
    user.create("gone").await?;
    user.write("gone", 0, pattern(6, 70_000)).await?;
    user.rename("d/old", "new").await?;
    user.unlink("gone").await?;
    user.check().await?;
    Ok((cluster, user))
}

async fn work(world: &World) -> Result<()> {
    let (mut cluster, mut user) = start(world).await?;

    cluster.crash_datanode(2);
    user.check().await?;
    user.append("new", pattern(7, 9_000)).await?;
    user.write("d/big", 2 * BLOCK + 5, pattern(8, 20_000))
        .await?;
    user.create("small").await?;
    user.write("small", 0, pattern(9, 3)).await?;
    user.check().await?;
    user.short_of_replicas().await?;
    cluster.start_datanode(2).await?;
    user.repaired().await?;
    // Read from the repaired DataNode alone.
    cluster.crash_datanode(1);
    cluster.crash_datanode(3);
    user.check().await?;
    cluster.start_datanode(1).await?;
    cluster.start_datanode(3).await?;
    user.repaired().await?;
    user.check().await?;

    cluster.crash_namenode();
    cluster.start_namenode().await?;
    user.check().await?;
    user.append("d/big", pattern(10, 10_000)).await?;
    user.rename("small", "d/big2").await?;
    user.repaired().await?;
    user.check().await?;

    // Longer than the session and DataNode timeouts.
    user.io.sleep(Duration::from_secs(60)).await;
    user.append("d/big2", pattern(11, BLOCK)).await?;
    user.check().await?;

    // A client with empty caches sees the same files.
    noted(world, "close", user.client.close()).await?;
    user.client = cluster.client("other").await?;
    user.check().await?;
    noted(world, "close", user.client.close()).await?;
    cluster.stop().await
}

/// Runs the workload with a seed.
fn run_workload(seed: u64) -> Result<World> {
    let world = World::new(seed);
    let done = world.run(work(&world));
    done.with_context(|| format!("with seed {seed}"))?;
    Ok(world)
}

#[test]
fn run_is_deterministic() -> Result<()> {
    let first = run_workload(1)?;
    println!(
        "{:?} of virtual time, {} lines of trace",
        first.elapsed(),
        first.trace().lines().count()
    );
    trace::same(&first.trace(), &run_workload(1)?.trace())?;
    ensure!(
        first.trace() != run_workload(2)?.trace(),
        "another seed is the same run"
    );
    Ok(())
}
