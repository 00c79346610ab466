//! Membership under network partitions.

use crate::group::Group;
use crate::paths::in_root;
use crate::seeds::scaled;
use anyhow::{Context, Result, ensure};
use boomfs_client::{Caller, Client, Config};
use boomfs_io::sim::World;
use std::time::Duration;

async fn make(client: &Client, name: &str) -> Result<()> {
    let at = in_root(name);
    client.mkdir(&Caller::default(), &at, 0o755).await?;
    Ok(())
}

/// Partitions the second NameNode for three seconds while it is being added, possibly before it learns the outcome.
async fn admit_one_that_is_cut_off(world: &World) -> Result<()> {
    let (cutting, io) = (world.clone(), world.node("fate"));
    let cut = tokio::task::spawn_local(async move {
        io.sleep(Duration::from_millis(io.random_u64() % 600)).await;
        cutting.partition("nn0", "nn1", true);
        io.sleep(Duration::from_secs(3)).await;
        cutting.partition("nn0", "nn1", false);
    });
    let group = Group::start(world, 2, 0).await?;
    cut.await?;
    let config = Config::new(group.addrs(), "user");
    make(&Client::connect(group.user("user")?, config).await?, "d").await
}

#[test]
fn partitioned_new_member_learns_of_its_membership() -> Result<()> {
    for seed in 1..=scaled(40)? {
        let world = World::new(seed);
        let done = world.run(admit_one_that_is_cut_off(&world));
        done.with_context(|| format!("with seed {seed}"))?;
    }
    Ok(())
}

/// One of five NameNodes can send but not receive. Then the leader fails too.
#[test]
fn unreachable_member_does_not_block_elections() -> Result<()> {
    for seed in 1..=scaled(5)? {
        let world = World::new(seed);
        let done = world.run(async {
            let group = Group::start(&world, 5, 0).await?;
            let config = Config::new(group.addrs(), "user");
            let client = Client::connect(group.user("user")?, config).await?;
            let leader = async || -> Result<usize> {
                let (_, node) = client.status().await?.ballot.context("nobody leads")?;
                Ok(usize::try_from(node.0)? - 1)
            };
            let first = leader().await?;
            let deaf = (first + 1) % 5;
            for at in (0..5).filter(|at| *at != deaf) {
                world.cut(&group.host(at), &group.host(deaf), true);
            }
            let io = world.node("fate");
            for turn in 0..50 {
                make(&client, &format!("a{turn}")).await?;
                io.sleep(Duration::from_millis(200)).await;
            }
            ensure!(leader().await? == first, "it does not lead any more");
            for at in (0..5).filter(|at| *at != first) {
                world.partition(&group.host(at), &group.host(first), true);
            }
            world.partition(&group.host(first), "user", true);
            for turn in 0..50 {
                make(&client, &format!("b{turn}")).await?;
                io.sleep(Duration::from_millis(200)).await;
            }
            Ok(())
        });
        done.with_context(|| format!("with seed {seed}"))?;
    }
    Ok(())
}
