//! Clock drift beyond the lease's tolerance, and wrong wall clocks.

use crate::faults::Fault;
use crate::group::Group;
use crate::paths::in_root;
use crate::seeds::scaled;
use anyhow::{Context, Result, ensure};
use boomfs_client::{Caller, Client, Config, NodeId, errno};
use boomfs_io::sim::World;
use boomfs_namenode::{Reads, Timing};
use std::time::Duration;

/// Seeds at scale 10.
const SEEDS: u64 = 30;
/// How slow the leader's clock runs and how fast the others do, ppm.
const APART: i64 = 400_000;

fn config(addrs: Vec<String>, name: &str) -> Config {
    Config {
        deadline: Duration::from_secs(1),
        ..Config::new(addrs, name)
    }
}

/// Isolates the leader from its peers but not from a reader, then writes through the new leader. Returns the number of
/// reads that started after the write was acknowledged and missed it.
async fn stale_reads(world: &World, reads: Reads) -> Result<usize> {
    // A short lease ends before the election timeout even with this drift.
    let timing = Timing::default().with_read_lease(Duration::from_millis(200));
    let timing = timing.map_err(anyhow::Error::msg)?;
    let group = Group::start_with_timing(world, (3, 0), reads, timing).await?;
    let io = group.user("user")?;
    let writer = Client::connect(io.clone(), config(group.addrs(), "user")).await?;
    let (_, leader) = writer.status().await?.ballot.context("nobody leads")?;
    let leader = usize::try_from(leader.0)? - 1;
    let at_leader = config(vec![group.addr(leader)], "look");
    let reader = Client::connect(group.user("look")?, at_leader).await?;
    reader
        .lookup(&Caller::default(), &in_root("new"), true)
        .await
        .ok();
    for at in 0..3 {
        let ppm = if at == leader { -APART } else { APART };
        group.inject(Fault::Drift(at, ppm));
    }
    let reading = tokio::spawn({
        let io = io.clone();
        async move {
            let mut missed = Vec::new();
            loop {
                let begun = io.mono_ns();
                match reader
                    .lookup(&Caller::default(), &in_root("new"), true)
                    .await
                {
                    Err(e) if e.errno() == errno::ENOENT => missed.push(begun),
                    // The write is visible, or the old leader has stepped down.
                    Ok(_) | Err(_) => break,
                }
                io.sleep(Duration::from_millis(2)).await;
            }
            missed
        }
    });
    io.sleep(Duration::from_millis(500)).await;
    let cut = io.mono_ns();
    group.inject(Fault::IsolateFromPeers(leader));
    world.partition(&group.host(leader), "user", true);
    writer
        .mkdir(&Caller::default(), &in_root("new"), 0o755)
        .await?;
    let acked = io.mono_ns();
    let missed = reading.await?;
    group.inject(Fault::Heal);
    for at in 0..3 {
        group.inject(Fault::Drift(at, 0));
    }
    group.settle().await?;
    let answered = missed.iter().filter(|begun| **begun < cut).count();
    ensure!(
        answered > 50,
        "{answered} reads were answered before the cut"
    );
    Ok(missed.iter().filter(|begun| **begun > acked).count())
}

#[test]
fn single_namenode_confirms_reads_locally() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let group = Group::start_with(&world, 1, 0, Reads::Confirm).await?;
        let client = Client::connect(group.user("user")?, config(group.addrs(), "user")).await?;
        let made = client
            .mkdir(&Caller::default(), &in_root("new"), 0o755)
            .await?;
        let found = client
            .lookup(&Caller::default(), &in_root("new"), true)
            .await?;
        ensure!(made.ino == found.ino, "{made:?} is not {found:?}");
        client.close().await?;
        group.settle().await
    })
}

#[test]
fn confirmed_reads_are_linearizable_under_clock_drift() -> Result<()> {
    let stale = |seed, reads| {
        let world = World::new(seed);
        world.run(stale_reads(&world, reads))
    };
    // Go on past the requested seeds until the scenario has broken a lease, which shows that it can detect stale reads.
    let (requested, mut under_lease) = (scaled(SEEDS)?, 0);
    for seed in 1..=requested.max(SEEDS) {
        assert_eq!(stale(seed, Reads::Confirm)?, 0, "seed {seed}");
        under_lease += stale(seed, Reads::Lease)?;
        if seed >= requested && under_lease > 0 {
            break;
        }
    }
    assert!(under_lease > 0);
    Ok(())
}

/// A single wrong clock does not affect file timestamps, even on the leader.
#[test]
fn one_fast_wall_clock_does_not_advance_cluster_time() -> Result<()> {
    let years = 70 * 365 * 24 * 3600 * 1_000_000_000;
    let world = World::new(3);
    world.run(async {
        let group = Group::start_with(&world, 3, 0, Reads::Lease).await?;
        let io = group.user("user")?;
        let client = Client::connect(io.clone(), Config::new(group.addrs(), "user")).await?;
        let root = Caller::default();
        let mut last = 0;
        for at in 0..3 {
            // The clock is wrong both before and during the node's leadership.
            for (when, offset) in [("before", years), ("while", -years), ("after", 0)] {
                world.set_clock_offset_ns(&group.host(at), offset);
                let node = NodeId(at as u64 + 1);
                while client.status().await?.ballot.map(|(_, leader)| leader) != Some(node) {
                    client.transfer(&root, node).await?;
                    io.sleep(Duration::from_millis(200)).await;
                }
                io.sleep(Duration::from_secs(3)).await;
                let new = in_root(format!("{when}-{at}"));
                let made = client.mkdir(&root, &new, 0o755).await?.ctime_ns;
                let off = (made - io.now_ns()).abs();
                ensure!(off < 1_000_000_000, "{when} {at} leads: {off} ns off");
                ensure!(made > last);
                last = made;
            }
        }
        client.close().await?;
        group.settle().await
    })
}
