//! Refused connections as hints that the leader has exited: true ones speed up a failover, and false ones cause no
//! stale read.

use crate::faults::{DRIFT, Fault};
use crate::group::Group;
use crate::paths::in_root;
use crate::seeds::{first, scaled};
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{Caller, Client, Config};
use boomfs_io::sim::{Unsynced, World};
use boomfs_namenode::mutant::{Mutant, activate};
use boomfs_namenode::{Reads, Timing};
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::{FromNameNode, Peer, ToNameNode, role};
use std::time::Duration;

const SECOND: Duration = Duration::from_secs(1);

async fn leader(client: &Client) -> Result<usize> {
    let (_, node) = client.status().await?.ballot.context("no leader")?;
    Ok(usize::try_from(node.0)? - 1)
}

#[test]
fn a_client_writes_again_long_before_the_election_timeout() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let group = Group::start(&world, 3, 0).await?;
        world.set_latency_ms(0, 0);
        let io = group.user("user")?;
        let client = Client::connect(io.clone(), Config::new(group.addrs(), "user")).await?;
        for round in 0..5 {
            io.sleep(3 * SECOND).await;
            group.inject(Fault::Crash(leader(&client).await?, Unsynced::Lost, 500));
            let (crashed, place) = (world.elapsed(), in_root(format!("d{round}")));
            client.mkdir(&Caller::default(), &place, 0o755).await?;
            let took = world.elapsed() - crashed;
            ensure!(
                took < SECOND / 8,
                "round {round}: {took:?} of simulated time"
            );
        }
        Ok(())
    })
}

#[test]
fn a_handshake_during_an_election_waits_for_its_result() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let group = Group::start(&world, 3, 0).await?;
        world.set_latency_ms(1, 1);
        let io = group.user("user")?;
        let client = Client::observer(io.clone(), Config::new(group.addrs(), "user")).await?;
        io.sleep(3 * SECOND).await;
        let old = leader(&client).await?;
        let follower = group.addr((old + 1) % 3);
        let mut stream = io.connect(&follower, role::NAMENODE, SECOND).await?;
        group.inject(Fault::Crash(old, Unsynced::Lost, 5_000));
        // The follower has been refused by then, but must still honor the read lease.
        io.sleep(Duration::from_millis(12)).await;
        let hello = ToNameNode::Hello {
            cluster: None,
            peer: Peer::Observer { stale: false },
        };
        write_message(&mut stream, &hello, &[]).await?;
        let new = loop {
            match read_message(&mut stream).await?.context("no reply")?.0 {
                FromNameNode::Welcome { .. } => break Some(follower),
                FromNameNode::NotLeader { leader } => break leader,
                _ => {}
            }
        };
        assert_eq!(new, Some(group.addr(leader(&client).await?)));
        Ok(())
    })
}

#[test]
fn reads_never_wait_for_a_lease_renewal() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let group = Group::start(&world, 3, 0).await?;
        world.set_latency_ms(1, 1);
        let io = group.user("user")?;
        let client = Client::observer(io.clone(), Config::new(group.addrs(), "user")).await?;
        io.sleep(3 * SECOND).await;
        let mut times = Vec::new();
        for n in 0..500 {
            // Some reads are continuous, and some occasional.
            if n >= 400 {
                io.sleep(Duration::from_millis(n % 100)).await;
            }
            let (began, place) = (world.elapsed(), in_root("missing"));
            let found = client.lookup(&Caller::default(), &place, false).await;
            ensure!(found.is_err());
            times.push(world.elapsed() - began);
        }
        // A renewal would add a round trip of 2 ms.
        times.sort();
        let (fastest, slowest) = (times[0], times[times.len() - 1]);
        ensure!(
            slowest - fastest < Duration::from_millis(2),
            "{fastest:?} to {slowest:?} of simulated time"
        );
        Ok(())
    })
}

/// The leader has the slowest clock, and is refusing the followers while it still serves a reader. A second client
/// writes through the next leader, and the reader must see that at once.
fn read_after_false_hints(seed: u64) -> Result<()> {
    let world = World::new(seed);
    world.run(async {
        let timing = match seed % 3 {
            0 => Ok(Timing::default()),
            n => Timing::default().with_read_lease(Duration::from_millis(100 * n)),
        };
        let timing = timing.map_err(anyhow::Error::msg)?;
        let group = Group::start_with_timing(&world, (3, 0), Reads::Lease, timing).await?;
        let (io, caller, place) = (group.user("user")?, Caller::default(), in_root("new"));
        let reader = Client::observer(io.clone(), Config::new(group.addrs(), "reader")).await?;
        let writer =
            Client::connect(group.user("look")?, Config::new(group.addrs(), "writer")).await?;
        let old = leader(&reader).await?;
        for at in 0..3 {
            let ppm = DRIFT.cast_signed();
            group.inject(Fault::Drift(at, if at == old { -ppm } else { ppm }));
        }
        io.sleep(2 * SECOND + Duration::from_millis(io.random_u64() % 50))
            .await;
        ensure!(reader.lookup(&caller, &place, false).await.is_err());
        group.inject(Fault::Refuse(old, 5_000));
        for at in (0..3).filter(|at| *at != old) {
            world.refuse(&group.host(old), &group.host(at), true);
            world.reset(&group.host(old), &group.host(at));
        }
        world.refuse("look", &group.host(old), true);
        world.reset("look", &group.host(old));
        writer.mkdir(&caller, &place, 0o755).await?;
        let found = reader.lookup(&caller, &place, false).await;
        found.map(drop).context("stale read")
    })
}

#[test]
fn false_hints_cause_no_stale_read() -> Result<()> {
    let fails = |seed| Some((seed, read_after_false_hints(seed).err()?));
    match first(1..=scaled(120)?, fails) {
        Some((seed, why)) => bail!("seed {seed}: {why:#}"),
        None => Ok(()),
    }
}

#[test]
fn a_hint_that_ends_the_lease_is_detected() -> Result<()> {
    activate(Some(Mutant::Rule(
        "Mono >= Floor;",
        "Mono >= Floor - WAITS;",
    )));
    let failure = (1..=6).find_map(|seed| read_after_false_hints(seed).err());
    activate(None);
    assert_eq!(failure.context("no seed failed")?.to_string(), "stale read");
    Ok(())
}
