//! Runs clients against a replicated cluster during a period of random faults, followed by recovery.
//!
//! [`Fault`] lists the faults. After recovery the cluster must serve requests, every synced file
//! must be intact, all NameNodes must have the same state, and the client history must be linearizable.
//!
//! `BOOMFS_SIM_SEEDS` is the number of seeds (10 by default) and `BOOMFS_SIM_SEED` the first one. A failure
//! prints a command that reproduces it with a reduced list of faults in `BOOMFS_SIM_FAULTS`. `BOOMFS_SIM_TRACES` names
//! a file that receives a checksum of each seed's trace.

#[path = "mutants.rs"]
mod mutants;

use crate::faults::{self, Fault, TimedFault, kept};
use crate::group::Group;
use crate::paths::in_root;
use crate::seeds::{first, number, scaled};
use crate::trace;
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{Caller, Client, Config, Ino};
use boomfs_drill::drill::{broken, by_directory};
use boomfs_drill::workload::{OpMix, Shared, list_all, work};
use boomfs_io::sim::World;
use boomfs_namenode::Reads;
use std::collections::BTreeSet;
use std::fs::File;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::io::Write;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// Duration of the fault period in virtual time, ms.
const FAULT_PERIOD_MS: u64 = 4_000;
/// An idle DataNode has packed its small replicas into segments after this time.
const PACKED_AFTER: Duration = Duration::from_secs(8);
/// Maximum number of runs spent on shrinking a failure.
const SHRINK_TRIES: usize = 60;
const NAMENODES: usize = 3;
const DATANODES: usize = 3;
/// The workload of each client.
const HABITS: [OpMix; 3] = [OpMix::Changes, OpMix::Changes, OpMix::Reads];

/// The configuration of one seed.
struct Run {
    world: World,
    /// Which of the planned faults happen; `None`: all.
    kept: Option<BTreeSet<usize>>,
    datanodes: usize,
    /// See [`Group::made_again`].
    made_again: bool,
    reads: Reads,
}

impl Run {
    fn new(seed: u64, kept: Option<BTreeSet<usize>>) -> Run {
        Run {
            world: World::new(seed),
            kept,
            datanodes: DATANODES,
            made_again: false,
            reads: match seed % 4 {
                0 => Reads::Confirm,
                _ => Reads::Lease,
            },
        }
    }

    fn plan(&self) -> Vec<(usize, TimedFault)> {
        let all = faults::plan(
            &self.world.node("fate"),
            NAMENODES,
            self.datanodes,
            FAULT_PERIOD_MS,
            match self.reads {
                Reads::Lease => faults::DRIFT,
                Reads::Confirm => faults::WILD_DRIFT,
            },
        );
        let happens = |(number, _): &(usize, TimedFault)| {
            self.kept.as_ref().is_none_or(|kept| kept.contains(number))
        };
        all.into_iter().enumerate().filter(happens).collect()
    }

    fn done(&self) -> Result<()> {
        self.world.run(self.inject_faults())
    }

    async fn inject_faults(&self) -> Result<()> {
        let world = &self.world;
        let plan = self.plan();
        let corrupts_replicas = plan.iter().find_map(|(_, planned)| match planned.fault {
            Fault::Rot(at, which) if at >= NAMENODES => Some(Fault::Rot(at, which)),
            _ => None,
        });
        let mut group = Group::start_with(world, NAMENODES, self.datanodes, self.reads).await?;
        group.made_again = self.made_again;
        let io = group.user("user")?;
        let shared = Arc::new(Shared::new(
            io.clone(),
            Duration::from_millis(40),
            self.datanodes > 0,
            Ino::ROOT,
        ));
        let clients: Vec<_> = HABITS
            .into_iter()
            .zip(1..)
            .map(|(habit, number)| tokio::spawn(work(shared.clone(), group.addrs(), number, habit)))
            .collect();
        let started = io.mono_ns();
        for (number, TimedFault { at_ms, fault }) in plan {
            let due = Duration::from_millis(at_ms);
            let passed = Duration::from_nanos(io.mono_ns() - started);
            io.sleep(due.saturating_sub(passed)).await;
            world.note(&format!("{number}: {fault:?}"));
            group.inject(fault);
        }
        group.calm().await?;
        io.sleep(Duration::from_secs(2)).await;
        // The cluster must accept writes again.
        let client = Client::connect(io.clone(), Config::new(group.addrs(), "after")).await?;
        let place = in_root("after");
        client.mkdir(&Caller::default(), &place, 0o755).await?;
        client.close().await?;
        let errors = shared.errors.load(Ordering::Relaxed);
        shared.stop.store(true, Ordering::Relaxed);
        for client in clients {
            client.await??;
        }
        let more = shared.errors.load(Ordering::Relaxed) - errors;
        ensure!(more == 0, "{more} operations failed in the calm");
        // The fault period ends before the first segment is written.
        if let Some(fault) = corrupts_replicas {
            io.sleep(PACKED_AFTER).await;
            group.inject(fault);
            io.sleep(Duration::from_secs(1)).await;
        }
        check_histories(world, &shared, &group).await?;
        group.until_repaired().await?;
        group.settle().await
    }
}

pub(crate) async fn check_histories(
    world: &World,
    shared: &Arc<Shared>,
    group: &Group,
) -> Result<()> {
    let log = &shared.log;
    log.check(shared.io.clone(), group.addrs(), shared.ground)
        .await?;
    let mut directories = by_directory(shared.recorder.take());
    let names: Vec<String> = directories.keys().cloned().collect();
    list_all(shared, group.addrs(), &names).await?;
    for (name, mut more) in by_directory(shared.recorder.take()) {
        directories.entry(name).or_default().append(&mut more);
    }
    let done: usize = directories.values().map(Vec::len).sum();
    world.note(&format!(
        "{done} operations in {} directories",
        directories.len()
    ));
    ensure!(done > 50, "only {done} operations were done");
    let losses = broken(&directories);
    ensure!(losses.is_empty(), "{losses:#?}");
    Ok(())
}

/// Executes a run and returns its error or panic message, if any.
fn failure(run: &Run) -> Option<String> {
    match catch_unwind(AssertUnwindSafe(|| run.done())) {
        Ok(Ok(())) => None,
        Ok(Err(why)) => Some(format!("{why:#}")),
        Err(panic) => {
            let text = panic.downcast_ref::<String>().cloned();
            let text = text.or_else(|| panic.downcast_ref::<&str>().map(|s| (*s).to_owned()));
            Some(text.unwrap_or_else(|| "a panic".to_owned()))
        }
    }
}

/// Shrinks the faults of a failing seed and formats the command that reproduces it.
fn report(seed: u64, why: &str) -> String {
    let all: BTreeSet<usize> = (0..Run::new(seed, None).plan().len()).collect();
    let few = faults::shrink(all, SHRINK_TRIES, |kept| {
        failure(&Run::new(seed, Some(kept.clone()))).is_some()
    });
    let list: Vec<String> = few.iter().map(usize::to_string).collect();
    let lines: Vec<String> = Run::new(seed, Some(few.clone()))
        .plan()
        .iter()
        .map(|(number, planned)| format!("  {number}: at {} ms {:?}", planned.at_ms, planned.fault))
        .collect();
    format!(
        "seed {seed}: {why}\nenough for it:\n{}\nagain: BOOMFS_SIM_SEED={seed} BOOMFS_SIM_SEEDS=1 BOOMFS_SIM_FAULTS={} cargo test -p boomfs-tests --test simulation nothing_is_lost",
        lines.join("\n"),
        list.join(",")
    )
}

/// The file for checksums of traces, if one is asked for.
#[expect(
    clippy::disallowed_methods,
    reason = "what a developer asks for is written to a real disk"
)]
fn sums() -> Result<Option<File>> {
    let file = std::env::var_os("BOOMFS_SIM_TRACES").map(File::create);
    file.transpose().context("BOOMFS_SIM_TRACES")
}

/// Trace lines that must occur within 100 seeds. Corruption picks among the files that exist at the time, so without
/// this check it could silently never happen.
const WORTH_SEEING: &[&str] = &[
    "rot /namenode/log",
    "rot /namenode/checkpoints",
    "rot /namenode/local",
    "rot /datanode/blocks",
    "rot /datanode/segments",
    " refuses: ",
];

/// Appends a checksum of the trace, for comparing two builds that should behave identically.
fn note_sum(mut to: &File, trace: &str, seed: u64) -> std::io::Result<()> {
    let mut sum = DefaultHasher::new();
    trace.hash(&mut sum);
    // One write: several threads write lines.
    to.write_all(format!("{seed} {:016x}\n", sum.finish()).as_bytes())
}

#[test]
fn nothing_is_lost_under_random_faults() -> Result<()> {
    let from = number("BOOMFS_SIM_SEED", 1)?;
    let count = number("BOOMFS_SIM_SEEDS", scaled(100)?)?;
    let kept = kept(std::env::var("BOOMFS_SIM_FAULTS").ok().as_deref())?;
    let sums = sums()?;
    let unseen = Mutex::new(WORTH_SEEING.to_vec());
    let fails = |seed| {
        let run = Run::new(seed, kept.clone());
        let why = failure(&run).or_else(|| {
            let trace = run.world.trace();
            let mut unseen = unseen.lock().unwrap_or_else(PoisonError::into_inner);
            unseen.retain(|line| !trace.contains(line));
            let error = note_sum(sums.as_ref()?, &trace, seed).err()?;
            Some(format!("BOOMFS_SIM_TRACES: {error}"))
        });
        why.map(|why| (seed, why))
    };
    if let Some((seed, why)) = first(from..=from + count - 1, fails) {
        bail!("{}", report(seed, &why));
    }
    let unseen = unseen.into_inner().unwrap_or_else(PoisonError::into_inner);
    ensure!(count < 100 || unseen.is_empty(), "in no run: {unseen:?}");
    Ok(())
}

#[test]
fn run_with_faults_is_deterministic() -> Result<()> {
    let traced = || -> Result<String> {
        let run = Run::new(77, None);
        run.done()?;
        Ok(run.world.trace())
    };
    trace::same(&traced()?, &traced()?)
}
