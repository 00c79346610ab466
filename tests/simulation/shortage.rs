//! Whole clusters whose servers run out of descriptors, memory and space at random file and socket calls.
//!
//! `BOOMFS_SHORTAGE_SEEDS` is the number of seeds (3 by default) and `BOOMFS_SIM_SEED` the first one.

use crate::failover::check_histories;
use crate::faults::Fault;
use crate::group::Group;
use crate::seeds::{first, number, scaled};
use anyhow::{Context, Result, ensure};
use boomfs_client::{Client, Config, Ino};
use boomfs_drill::workload::{OpMix, Shared, work};
use boomfs_io::sim::{Injection, Shortage, Unsynced, World};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const DATANODES: usize = 3;

async fn run(world: &World, namenodes: usize) -> Result<()> {
    let group = Group::start(world, namenodes, DATANODES).await?;
    let hosts: Vec<String> = (0..namenodes + DATANODES)
        .map(|at| group.host(at))
        .collect();
    let io = group.user("user")?;
    let shared = Arc::new(Shared::new(
        io.clone(),
        Duration::from_millis(40),
        true,
        Ino::ROOT,
    ));
    let clients =
        [1, 2].map(|n| tokio::spawn(work(shared.clone(), group.addrs(), n, OpMix::Changes)));
    let mut injected = 0;
    for shortage in Shortage::ALL {
        io.sleep(Duration::from_millis(500)).await;
        for host in &hosts {
            let always = Injection::always(shortage);
            let injection = match io.random_u64() % 8 {
                0 => always,
                1 => always.files_only(),
                2 | 3 => always.percent(2),
                4 | 5 => always.files_only().percent(5),
                _ => always.files_only().percent(25),
            };
            world.inject(host, injection);
        }
        io.sleep(Duration::from_millis(200 + io.random_u64() % 2_000))
            .await;
        injected += hosts
            .iter()
            .map(|host| world.end_injection(host))
            .sum::<u64>();
    }
    ensure!(injected > 10, "only {injected} calls failed");
    // Service resumes without a restart.
    io.sleep(Duration::from_secs(3)).await;
    let errors = shared.errors.load(Ordering::Relaxed);
    io.sleep(Duration::from_secs(1)).await;
    shared.stop.store(true, Ordering::Relaxed);
    for client in clients {
        client.await??;
    }
    ensure!(
        shared.errors.load(Ordering::Relaxed) == errors,
        "operations fail after the shortage"
    );
    let ended = group.ended().await?;
    ensure!(ended.is_empty(), "servers {ended:?} have exited");
    let observer = Client::observer(io.clone(), Config::new(group.addrs(), "observer")).await?;
    let status = observer.status().await?;
    ensure!(
        status.nodes.iter().all(|node| node.live && node.bad == 0),
        "{status:?}"
    );
    observer.close().await?;
    // A power cut shows whether a retried sync really stored its data.
    io.sleep(Duration::from_secs(5)).await;
    for at in 0..hosts.len() {
        group.inject(Fault::Crash(at, Unsynced::Lost, 1));
    }
    group.calm().await?;
    check_histories(world, &shared, &group).await?;
    let trace = world.trace();
    let set_aside = trace
        .lines()
        .find(|line| line.contains(".damaged") || line.contains("quarantine/"));
    ensure!(set_aside.is_none(), "{set_aside:?}");
    group.settle().await
}

#[test]
fn shortages_lose_nothing_and_stop_no_server() -> Result<()> {
    let from = number("BOOMFS_SIM_SEED", 1)?;
    // Every third seed has a single NameNode.
    let count = number("BOOMFS_SHORTAGE_SEEDS", scaled(6)?.max(3))?;
    let failure = first(from..=from + count - 1, |seed| {
        let outcome = std::panic::catch_unwind(|| {
            let world = World::new(seed);
            world.run(run(&world, if seed % 3 == 0 { 1 } else { 3 }))
        });
        let outcome = outcome.unwrap_or_else(|_| Err(anyhow::anyhow!("the run panicked")));
        outcome.with_context(|| format!("seed {seed}")).err()
    });
    failure.map_or(Ok(()), Err)
}
