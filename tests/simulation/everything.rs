//! The mix of all features and faults (`drill/src/everything.rs`) on a simulated cluster.

#[path = "everything/machines.rs"]
mod machines;
#[path = "everything/mount.rs"]
mod mount;
#[path = "everything/mutants.rs"]
mod mutants;

use crate::seeds::{first, number, scaled};
use crate::trace;
use anyhow::{Result, ensure};
use boomfs_drill::everything::{Length, Settings, Summary, run};
use boomfs_io::sim::World;
use machines::Machines;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::{AtomicU64, Ordering};

/// The faults of one seed.
const ROUNDS: u32 = 2;

/// The cluster and faults of a seed. Most seeds start with one NameNode per partition, which costs far less time.
fn settings(seed: u64, faults: &str) -> Settings {
    let mut settings = Settings::new(seed, Length::Rounds(ROUNDS));
    settings.namenodes = if seed.is_multiple_of(5) { 3 } else { 1 };
    settings.replication = 1 + (seed % 3) as u32;
    settings.faults = faults.split_terminator(',').map(str::to_owned).collect();
    settings
}

/// Runs a seed. An error lists the faults that led to it.
fn simulate(settings: &Settings) -> (World, Result<Summary>) {
    let world = World::new(settings.seed);
    let outcome = world.run(async {
        let machines = Machines::new(&world);
        let outcome = run(&machines, settings).await;
        outcome.map_err(|why| anyhow::anyhow!("{why:#}\nfaults:\n{}", machines.told()))
    });
    (world, outcome)
}

/// Whether a DataNode's disk has a record of a packed replica.
fn has_packed_replica(world: &World, host: &str) -> bool {
    let has_record = |bytes: &[u8]| bytes.windows(4).any(|magic| magic == b"srep");
    let mut files = world.stored(host).into_iter();
    files.any(|(path, bytes)| path.iter().any(|part| part == "segments") && has_record(&bytes))
}

fn has_part(world: &World, host: &str) -> bool {
    let has_label = |bytes: &[u8]| {
        bytes
            .last_chunk::<64>()
            .is_some_and(|end| end.starts_with(b"BOOMRS16"))
    };
    world.stored(host).iter().any(|(_, bytes)| has_label(bytes))
}

#[test]
fn synced_data_survives_all_features_and_faults() -> Result<()> {
    let from = number("BOOMFS_SIM_SEED", 1)?;
    let count = number("BOOMFS_SIM_SEEDS", scaled(20)?)?;
    let faults = std::env::var("BOOMFS_EVERYTHING_FAULTS").unwrap_or_default();
    let failed = Mutex::new(BTreeSet::new());
    let (with_packing, with_parts) = (AtomicU64::new(0), AtomicU64::new(0));
    // A short run can end before the first checkpoint packs a replica. Further seeds then make up for it.
    first(from..=from + 4 * count - 1, |seed| {
        if seed >= from + count && with_packing.load(Ordering::Relaxed) >= count / 2 {
            return Some(());
        }
        let (world, outcome) = simulate(&settings(seed, &faults));
        let packs = (0..4).any(|slot| has_packed_replica(&world, &format!("datanode-{slot}")));
        with_packing.fetch_add(packs.into(), Ordering::Relaxed);
        let codes = (0..4).any(|slot| has_part(&world, &format!("datanode-{slot}")));
        with_parts.fetch_add(codes.into(), Ordering::Relaxed);
        if std::env::var_os("BOOMFS_EVERYTHING_TRACE").is_some() {
            println!("{}", world.trace());
        }
        match outcome {
            Ok(summary) => println!(
                "seed {seed} passed after {:.0?}: {:?}, {} reported losses",
                world.elapsed(),
                summary.faults.keys(),
                summary.reported_losses
            ),
            Err(why) => {
                println!(
                    "seed {seed} failed: {why:#}\nreplay: BOOMFS_SIM_SEED={seed} BOOMFS_SIM_SEEDS=1 BOOMFS_EVERYTHING_FAULTS={faults} cargo test --workspace --test simulation synced_data_survives"
                );
                failed.lock().unwrap().insert(seed);
            }
        }
        None::<()>
    });
    let failed = failed.into_inner()?;
    ensure!(failed.is_empty(), "these seeds failed: {failed:?}");
    let (with_packing, with_parts) = (with_packing.into_inner(), with_parts.into_inner());
    println!("{with_parts} seeds coded a block");
    ensure!(
        with_parts >= count / 4,
        "only {with_parts} seeds coded a block"
    );
    ensure!(
        with_packing >= count / 2,
        "only {with_packing} seeds packed a replica"
    );
    Ok(())
}

#[test]
fn partial_failures_lose_no_synced_data() -> Result<()> {
    let mut settings = settings(5, "hang-disk,slow-server,cut-one-way,partial-partition");
    settings.length = Length::Rounds(4);
    assert_eq!(simulate(&settings).1?.faults.len(), 4);
    Ok(())
}

#[test]
fn background_jobs_yield_to_users_on_a_nearly_full_cluster() -> Result<()> {
    let from = number("BOOMFS_SIM_SEED", 1)?;
    let count = number("BOOMFS_SIM_SEEDS", scaled(20)?)?;
    let failure = first(from..=from + count - 1, |seed| {
        let mut settings = settings(seed, "nearly-full");
        settings.length = Length::Rounds(1);
        let failure = simulate(&settings).1.err()?;
        Some(failure.context(format!("seed {seed}")))
    });
    failure.map_or(Ok(()), Err)
}

#[test]
fn a_seed_replays_exactly() -> Result<()> {
    let mut settings = settings(1, "crash-client");
    settings.length = Length::Rounds(1);
    let [(one, outcome), (other, _)] = [(); 2].map(|()| simulate(&settings));
    outcome?;
    trace::same(&one.trace(), &other.trace())
}
