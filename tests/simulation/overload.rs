//! An overloaded machine: each NameNode runs for a few milliseconds and then waits for a CPU.

use crate::faults::Fault;
use crate::group::Group;
use crate::paths::in_root;
use crate::seeds::scaled;
use anyhow::{Result, ensure};
use boomfs_client::{Caller, Client, Config};
use boomfs_io::sim::{Unsynced, World};
use boomfs_namenode::Reads;
use std::time::Duration;

/// Longest time that a NameNode runs at a stretch, ms.
const RUNS: u64 = 20;
/// Longest wait for a CPU, ms. It exceeds the leader lease.
const WAITS: u64 = 600;
/// Duration of the outage, ms.
const DEAD: u64 = 10_000;

/// Kills two of three NameNodes. Returns the time from their restart to the first write, and from there to the first
/// read.
async fn outage(world: &World) -> Result<[Duration; 2]> {
    let group = Group::start_with(world, 3, 0, Reads::Lease).await?;
    let io = group.user("user")?;
    let config = Config {
        deadline: Duration::from_secs(100),
        ..Config::new(group.addrs(), "user")
    };
    let client = Client::connect(io.clone(), config).await?;
    client
        .mkdir(&Caller::default(), &in_root("before"), 0o755)
        .await?;
    let busy: Vec<_> = (0..3)
        .map(|at| {
            let (world, host, fate) = (world.clone(), group.host(at), world.node("fate"));
            tokio::task::spawn_local(async move {
                loop {
                    let span = |most: u64| Duration::from_millis(1 + fate.random_u64() % most);
                    world.pause(&host, true);
                    fate.sleep(span(WAITS)).await;
                    world.pause(&host, false);
                    fate.sleep(span(RUNS)).await;
                }
            })
        })
        .collect();
    io.sleep(Duration::from_secs(1)).await;
    let left = usize::try_from(io.random_u64() % 3)?;
    for at in (0..3).filter(|at| *at != left) {
        group.inject(Fault::Crash(at, Unsynced::Random, DEAD));
    }
    io.sleep(Duration::from_millis(DEAD)).await;
    let began = io.mono_ns();
    client
        .mkdir(&Caller::default(), &in_root("after"), 0o755)
        .await?;
    let written = io.mono_ns();
    client
        .lookup(&Caller::default(), &in_root("after"), true)
        .await?;
    let read = io.mono_ns();
    busy.iter().for_each(tokio::task::JoinHandle::abort);
    for at in 0..3 {
        world.pause(&group.host(at), false);
    }
    client.close().await?;
    group.settle().await?;
    Ok([written - began, read - written].map(Duration::from_nanos))
}

#[test]
fn overloaded_cluster_serves_soon_after_an_outage() -> Result<()> {
    for seed in 1..=scaled(12)? {
        let world = World::new(seed);
        let [written, read] = world.run(outage(&world))?;
        ensure!(
            written < Duration::from_secs(15) && read < Duration::from_secs(5),
            "seed {seed}: a write after {written:?}, a read {read:?} later"
        );
    }
    Ok(())
}
