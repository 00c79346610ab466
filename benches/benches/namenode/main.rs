//! NameNode throughput over a socket with a synced log, at 1 and 64 requests in flight, including the load generator's
//! time. An argument such as `create+close/64` selects one concurrency and ends each round after that operation.
//!
//! Files with a block have three replicas on mock DataNodes, which store no data.
//!
//! With a baseline, two clusters take turns at every operation, so that a change in the machine's speed
//! affects all alike. A turn starts when all NameNodes are idle.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `BOOMFS_BENCH_NAMENODES` | NameNodes per cluster (default 1) |
//! | `BOOMFS_BENCH_ROUNDS` | Rounds (default 3); the median is reported |
//! | `BOOMFS_BENCH_BASELINE` | Another `boomfs` binary to measure as well |
//! | `BOOMFS_BENCH_RTT_MS` | Milliseconds added to a round trip between hosts; requires root |
//! | `BOOMFS_BENCH_READS` | `lease` or `confirm`, for NameNodes in processes of their own |
//!
//! A single NameNode runs in this process, without TLS, unless there is a baseline or a round trip. Its CPU time then
//! includes the load generator's.
#![allow(clippy::disallowed_methods, reason = "benches measure a real machine")]

mod datanodes;
mod report;
mod workload;

use anyhow::{Context, Result, bail};
use boomfs_benches::load::Load;
use boomfs_benches::measure::{cpu_time, machine, resident};
use boomfs_benches::settings;
use boomfs_drill::cluster::{Cluster, Plan};
use boomfs_drill::hosts::Links;
use boomfs_io::Io;
use boomfs_namenode::{BootstrapSettings, Config, Server};
use datanodes::DataNodes;
use report::{Report, Turn};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::Duration;
use workload::{Step, Tree};

/// NameNodes are idle if they use less than a quarter of a core for this long.
const IDLE: Duration = Duration::from_millis(20);

/// A running cluster.
enum Running {
    Here(Server),
    Processes(Box<Cluster>),
}

/// A cluster under measurement.
struct Candidate {
    name: &'static str,
    running: Running,
    load: Load,
    datanodes: DataNodes,
    /// The directories of the current round.
    tree: Option<Tree>,
}

impl Candidate {
    /// The NameNodes' directories in `/proc`.
    fn processes(&self) -> Vec<String> {
        match &self.running {
            Running::Here(_) => vec!["self".to_owned()],
            Running::Processes(cluster) => cluster.pids().iter().map(ToString::to_string).collect(),
        }
    }

    fn cpu_time(&self) -> Duration {
        self.processes().iter().map(|pid| cpu_time(pid)).sum()
    }
}

/// Where `cargo build --release` puts the binary.
fn binary() -> Result<PathBuf> {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent();
    let binary = target
        .context("no target directory")?
        .join("release/boomfs");
    if !binary.exists() {
        bail!(
            "{} is missing: run cargo build --release first",
            binary.display()
        );
    }
    Ok(binary)
}

/// Parses an argument such as `create+close/64`.
fn only() -> Result<Option<(Step, usize)>> {
    let Some(arg) = std::env::args().skip(1).find(|a| !a.starts_with('-')) else {
        return Ok(None);
    };
    let (what, in_flight) = arg.split_once('/').with_context(|| {
        format!("invalid argument {arg}: expected OPERATION/IN_FLIGHT, such as stat/64")
    })?;
    let Some(step) = Step::ALL.into_iter().find(|step| step.name() == what) else {
        let all = Step::ALL.map(Step::name).join(", ");
        bail!("invalid operation {what}: it must be one of: {all}");
    };
    Ok(Some((
        step,
        in_flight.parse().with_context(|| arg.clone())?,
    )))
}

/// Runs the operations up to `last` on every cluster.
async fn round(
    candidates: &mut [Candidate],
    report: &mut Report,
    (in_flight, last): (usize, Step),
    number: usize,
) -> Result<()> {
    for Candidate { load, tree, .. } in &mut *candidates {
        if let Some(previous) = tree {
            previous.close_files(load).await?;
        }
        *tree = Some(Tree::create(load, in_flight, number).await?);
    }
    for step in Step::ALL {
        for operations in step.turns(in_flight) {
            for _ in 0..candidates.len() {
                let (name, turn) = take_turn(candidates, step, operations.clone()).await?;
                report.add(name, step, in_flight, turn);
                candidates.rotate_left(1);
            }
        }
        if step == last {
            break;
        }
    }
    Ok(())
}

/// Runs an operation on the first cluster, and keeps the sessions of the others alive meanwhile.
async fn take_turn(
    candidates: &mut [Candidate],
    step: Step,
    operations: Range<usize>,
) -> Result<(&'static str, Turn)> {
    let before = wait_until_idle(candidates).await?;
    let (active, others) = candidates.split_first_mut().context("nothing to measure")?;
    let (name, tree) = (active.name, active.tree.as_mut().context("no round")?);
    let time = {
        let mut running = pin!(tree.run(
            &mut active.load,
            &mut active.datanodes,
            step,
            operations.clone()
        ));
        loop {
            match tokio::time::timeout(Duration::from_secs(1), &mut running).await {
                Ok(done) => break done.context(name)?,
                Err(_) => keep_alive(others).await?,
            }
        }
    };
    let turn = Turn {
        operations: operations.len(),
        time,
        resident_bytes: active
            .processes()
            .iter()
            .map(|pid| resident(pid))
            .max()
            .unwrap_or(0),
        cpu: wait_until_idle(candidates).await?.saturating_sub(before),
    };
    Ok((name, turn))
}

/// Waits for deferred work, such as a checkpoint. Returns the CPU time of the first cluster.
async fn wait_until_idle(candidates: &mut [Candidate]) -> Result<Duration> {
    let total = |all: &[Candidate]| all.iter().map(Candidate::cpu_time).sum::<Duration>();
    loop {
        keep_alive(candidates).await?;
        let before = total(candidates);
        tokio::time::sleep(IDLE).await;
        if total(candidates).saturating_sub(before) < IDLE / 4 {
            return Ok(candidates.iter().take(1).map(Candidate::cpu_time).sum());
        }
    }
}

async fn keep_alive(candidates: &mut [Candidate]) -> Result<()> {
    for Candidate { name, load, .. } in candidates {
        load.keep_alive().await.context(*name)?;
    }
    Ok(())
}

async fn start_here(directory: &Path) -> Result<Running> {
    let config = Config::new(directory.join("namenode"), "127.0.0.1:0");
    boomfs_namenode::format(&Io::real(), &config.data, BootstrapSettings::default()).await?;
    let server = Server::start(Io::real(), config).await?;
    Ok(Running::Here(server))
}

/// The testbed's links, if a round trip is set.
fn links() -> Result<Option<Links>> {
    let ms = settings::count("BOOMFS_BENCH_RTT_MS", 0)?;
    Ok((ms > 0).then(|| Links {
        round_trip: Duration::from_millis(ms as u64),
        ..Links::default()
    }))
}

fn start_processes(directory: &Path, binary: PathBuf, namenodes: usize) -> Result<Running> {
    let links = links()?;
    let plan = Plan {
        binary,
        folder: directory.to_owned(),
        config: directory.join("config"),
        namenodes,
        datanodes: 0,
        namespaces: links.is_some(),
        disks: None,
        reads: match std::env::var("BOOMFS_BENCH_READS").as_deref() {
            Ok("lease") | Err(_) => "lease",
            Ok("confirm") => "confirm",
            Ok(other) => bail!("BOOMFS_BENCH_READS must be lease or confirm, not {other}"),
        },
    };
    Ok(Running::Processes(Box::new(Cluster::start_with(
        &plan, links,
    )?)))
}

/// Starts a cluster of this build, and one for the baseline.
async fn start(directory: &Path, namenodes: usize) -> Result<Vec<(&'static str, Running)>> {
    let baseline = std::env::var_os("BOOMFS_BENCH_BASELINE").map(PathBuf::from);
    let place = |name: &str| {
        let place = directory.join(name);
        std::fs::create_dir(&place).map(|()| place)
    };
    let running = match namenodes == 1 && baseline.is_none() && links()?.is_none() {
        true => start_here(&place("boomfs")?).await?,
        false => start_processes(&place("boomfs")?, binary()?, namenodes)?,
    };
    let mut all = vec![("boomfs", running)];
    if let Some(binary) = baseline {
        let running = start_processes(&place("baseline")?, binary, namenodes);
        all.push(("baseline", running.context("BOOMFS_BENCH_BASELINE")?));
    }
    Ok(all)
}

async fn connect(name: &'static str, running: Running) -> Result<Candidate> {
    let (io, addrs) = match &running {
        Running::Here(server) => (Io::real(), vec![server.addr().to_owned()]),
        Running::Processes(cluster) => {
            let (leader, mut addrs) = (cluster.wait_leader().await?, cluster.addrs());
            addrs.rotate_left(leader);
            (cluster.io()?, addrs)
        }
    };
    let has_tls = matches!(running, Running::Processes(_));
    Ok(Candidate {
        name,
        datanodes: DataNodes::start(&io, &addrs, has_tls).await?,
        load: Load::connect(&io, addrs.first().context("no NameNode")?).await?,
        running,
        tree: None,
    })
}

async fn run(directory: &Path, namenodes: usize) -> Result<()> {
    let rounds = settings::count("BOOMFS_BENCH_ROUNDS", 3)?;
    let cases = match only()? {
        Some((last, in_flight)) => vec![(in_flight, last)],
        None => vec![(1, Step::Delete), (64, Step::CreateInOneDirectory)],
    };
    let mut candidates = Vec::new();
    for (name, running) in start(directory, namenodes).await? {
        candidates.push(connect(name, running).await.context(name)?);
    }
    let names = Vec::from_iter(candidates.iter().map(|candidate| candidate.name));
    let mut report = Report::default();
    for number in 0..rounds {
        for case in &cases {
            round(&mut candidates, &mut report, *case, number).await?;
        }
        // A different cluster goes first in each round.
        candidates.rotate_left(1);
    }
    for (in_flight, _) in cases {
        report.print(&names, in_flight);
        report.print_table(&names, in_flight);
    }
    report.print_memory(&names);
    for candidate in candidates {
        if let Running::Here(server) = candidate.running {
            server.shutdown().await?;
        }
    }
    Ok(())
}

fn main() -> Result<()> {
    let namenodes = settings::count("BOOMFS_BENCH_NAMENODES", 1)?;
    println!(
        "{namenodes} NameNodes over the socket, synced, load generator included: {}",
        machine()
    );
    let directory = tempfile::tempdir()?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(run(directory.path(), namenodes))
}
