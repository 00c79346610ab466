//! Policies that the command line would refuse, and policies on a full cluster.

use crate::cluster::{BLOCK, Cluster, until};
use crate::model_client::{User, pattern};
use crate::paths::ROOT;
use anyhow::{Result, ensure};
use boomfs_client::Op;
use boomfs_io::sim::World;
use std::time::Duration;

const SECOND_NS: u64 = 1_000_000_000;

/// An earlier release may have stored it.
#[test]
fn a_stored_policy_with_a_suspicious_unit_is_paused() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let mut user = User::new(&world, &cluster).await?;
        user.create("f").await?;
        let (client, io) = (&user.client, &user.io);
        client
            .set_trash(&ROOT, true, Duration::from_secs(3_600), 5)
            .await?;
        let policy = Op::SetExpiryPolicy {
            name: "typo".to_owned(),
            text: "expire(P) :- entry(P, Kind: file, Mtime: T), T < now() - 6M;".to_owned(),
            max_files: 10,
            interval_ns: SECOND_NS,
        };
        client.command(&ROOT, policy).await?;
        io.sleep(Duration::from_secs(20)).await;
        let rows = client
            .query(
                "? r(State, Error) :- policy_status(State: State, Error: Error);",
                1,
            )
            .await?
            .rows;
        ensure!(
            rows.concat().contains("\"failed\",\"paused")
                && rows.concat().contains("`6M` is a size"),
            "{rows:?}"
        );
        user.check().await
    })
}

#[test]
fn a_policy_adds_replicas_only_down_to_the_reserve() -> Result<()> {
    const FILE: usize = 16 * BLOCK;
    let world = World::new(2);
    world.run(async {
        let mut cluster = Cluster::start(&world, 0).await?;
        cluster.capacity = Some(10 << 20);
        for number in 1..=6 {
            cluster.start_datanode(number).await?;
        }
        // They take 38 of 60 MiB, and would take 76.
        let mut user = User::new(&world, &cluster).await?;
        for number in 0..12 {
            user.create(&format!("f{number}")).await?;
            user.write(&format!("f{number}"), 0, pattern(number, FILE)).await?;
        }
        // The heartbeats bring the free space.
        user.io.sleep(Duration::from_secs(2)).await;
        let policy = Op::SetPolicy {
            name: "more".to_owned(),
            text: "replication(Ino, 6) :- inode(Ino, file);".to_owned(),
            minimum: 1,
            interval_ns: SECOND_NS,
        };
        user.client.command(&ROOT, policy).await?;
        user.io.sleep(Duration::from_secs(40)).await;
        let waits = "? r(Files) :- policy_status(Files: Files, Error: Why), contains(Why, \"reserved\"), Files > 0;";
        until(&user.io, &user.client, waits, |rows| rows.len() == 1).await?;
        let space = user.client.status().await?.space;
        ensure!(space.free > space.capacity / 6, "{space:?}");
        user.create("new").await?;
        user.write("new", 0, pattern(99, FILE)).await?;
        user.check().await
    })
}
