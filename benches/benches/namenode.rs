//! NameNode throughput over a socket with a synced log, at 1 and 64 requests in flight, including the load generator's
//! time. An argument such as `create+close/64` selects one concurrency and ends each round after that operation.
//!
//! One cluster runs for each engine, and they take turns in every round, so that a change in the machine's speed
//! affects all alike.
//!
//! | Variable | Meaning |
//! |---|---|
//! | `BOOMFS_BENCH_NAMENODES` | NameNodes per cluster (default 1) |
//! | `BOOMFS_BENCH_ROUNDS` | Rounds (default 3); the median is reported |
//! | `BOOMFS_BENCH_ENGINES` | The engines to measure (default `compiled,dataflow`) |
//! | `BOOMFS_BENCH_BASELINE` | Another `boomfs` binary to measure as well, on its default engine |
//! | `BOOMFS_BENCH_READS` | `lease` or `confirm`, for NameNodes in processes of their own |
//!
//! A single NameNode runs in this process, without TLS, unless there is a baseline.
#![allow(clippy::disallowed_methods, reason = "benches measure a real machine")]

use anyhow::{Context, Result, bail};
use boomfs_benches::load::{Load, Operation, at, create, ino, mkdir};
use boomfs_benches::measure::{machine, median, resident};
use boomfs_benches::settings;
use boomfs_drill::Engines;
use boomfs_drill::cluster::{Cluster, Plan};
use boomfs_io::Io;
use boomfs_namenode::server::QueryOptions;
use boomfs_namenode::{BootstrapSettings, Config, Engine, Server};
use boomfs_wire::{Ino, Op, ReadOp};
use std::collections::HashMap;
use std::path::{Path, PathBuf};
use std::pin::pin;
use std::time::{Duration, Instant};

const OPERATIONS: [&str; 7] = [
    "mkdir",
    "create+close",
    "stat",
    "list 200",
    "rename",
    "delete",
    "creates in one directory",
];

/// The pairs of clusters whose ratio is printed.
const RATIOS: [(&str, &str); 3] = [
    ("dataflow", "compiled"),
    ("compiled", "baseline"),
    ("dataflow", "baseline"),
];

/// The measurements of one cluster.
struct Report {
    /// The rate of each round, by operation and number of requests in flight.
    rates: HashMap<(String, usize), Vec<f64>>,
    /// The operation that ends each round, and the number of requests in flight.
    only: Option<(String, usize)>,
}

impl Report {
    fn note(&mut self, what: &str, in_flight: usize, n: usize, time: Duration) {
        let rate = n as f64 / time.as_secs_f64();
        self.rates
            .entry((what.to_string(), in_flight))
            .or_default()
            .push(rate);
    }

    /// Whether the round ends after this operation.
    fn ends_with(&self, what: &str) -> bool {
        self.only.as_ref().is_some_and(|(last, _)| last == what)
    }

    /// The median and all rounds: operations per second or, with one request in flight, microseconds per operation.
    fn figures(&self, what: &str, in_flight: usize) -> Option<(f64, Vec<f64>)> {
        let rates = self.rates.get(&(what.to_owned(), in_flight))?;
        let times = rates.iter().map(|rate| Duration::from_secs_f64(1.0 / rate));
        let middle = 1.0 / median(times.collect()).as_secs_f64();
        let shown = |rate: f64| if in_flight == 1 { 1e6 / rate } else { rate };
        Some((shown(middle), rates.iter().copied().map(shown).collect()))
    }
}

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
    report: Report,
}

fn print(candidates: &[Candidate], in_flight: usize) {
    let (quantity, unit) = match in_flight {
        1 => ("latency", "us"),
        _ => ("throughput", "/s"),
    };
    println!("{in_flight} in flight, {quantity}:");
    for what in OPERATIONS {
        let mut figures = HashMap::new();
        for Candidate { name, report, .. } in candidates {
            if let Some((middle, rounds)) = report.figures(what, in_flight) {
                let shown = Vec::from_iter(rounds.iter().map(|figure| format!("{figure:.0}")));
                println!(
                    "  {what:26} {name:19} {middle:10.0} {unit}   (of {})",
                    shown.join(", ")
                );
                figures.insert(*name, rounds);
            }
        }
        for (one, other) in RATIOS {
            let both = figures.get(one).zip(figures.get(other));
            if let Some(ratio) = both.and_then(|(above, below)| median_ratio(above, below)) {
                println!("  {what:26} {one} / {other} {ratio:10.2}");
            }
        }
    }
}

/// Comparing within each round cancels drift in the machine's speed.
fn median_ratio(above: &[f64], below: &[f64]) -> Option<f64> {
    let mut ratios = Vec::from_iter(above.iter().zip(below).map(|(a, b)| a / b));
    ratios.sort_by(f64::total_cmp);
    ratios.get(ratios.len() / 2).copied()
}

/// One round of every operation, in a directory of its own.
async fn round(load: &mut Load, report: &mut Report, in_flight: usize, round: usize) -> Result<()> {
    let n = if in_flight == 1 { 1_000 } else { 10_000 };
    let top = load
        .run(
            vec![Operation::Command(mkdir(
                Ino::ROOT,
                format!("bench-{in_flight}-{round}"),
            ))],
            1,
        )
        .await?
        .0;
    let top = ino(top.first().context("no answer")?)?;
    let dirs = (0..n)
        .map(|i| Operation::Command(mkdir(top, format!("d{i}"))))
        .collect();
    let (dirs, time) = load.run(dirs, in_flight).await?;
    report.note("mkdir", in_flight, n, time);
    if report.ends_with("mkdir") {
        return Ok(());
    }
    let dirs = dirs
        .iter()
        .take(n / 10)
        .map(ino)
        .collect::<Result<Vec<_>>>()?;
    let dir = |i: usize| dirs.get(i % dirs.len()).copied().unwrap_or(top);
    // Create takes the write lease; close commits the length and gives it back.
    let start = Instant::now();
    let creates = (0..n)
        .map(|i| Operation::Command(create(dir(i), format!("f{i}"))))
        .collect();
    let (files, _) = load.run(creates, in_flight).await?;
    let files = files.iter().map(ino).collect::<Result<Vec<_>>>()?;
    let closes = files
        .iter()
        .map(|f| Operation::Command(Op::ReleaseLease { ino: *f }))
        .collect();
    load.run(closes, in_flight).await?;
    report.note("create+close", in_flight, n, start.elapsed());
    if report.ends_with("create+close") {
        return Ok(());
    }
    let stats = (0..n)
        .map(|i| {
            Operation::Read(ReadOp::Lookup {
                at: at(dir(i), format!("f{i}")),
                follow: false,
            })
        })
        .collect();
    report.note("stat", in_flight, n, load.run(stats, in_flight).await?.1);
    if report.ends_with("stat") {
        return Ok(());
    }
    let lists = (0..n / 10)
        .map(|i| {
            Operation::Read(ReadOp::ReadDir {
                ino: top,
                after: i as u64,
                limit: 200,
            })
        })
        .collect();
    report.note(
        "list 200",
        in_flight,
        n / 10,
        load.run(lists, in_flight).await?.1,
    );
    if report.ends_with("list 200") {
        return Ok(());
    }
    let renames = (0..n)
        .map(|i| {
            let (from, to) = (at(dir(i), format!("f{i}")), at(dir(i), format!("g{i}")));
            Operation::Command(Op::Rename {
                from,
                to,
                no_replace: false,
                exchange: false,
            })
        })
        .collect();
    report.note(
        "rename",
        in_flight,
        n,
        load.run(renames, in_flight).await?.1,
    );
    if report.ends_with("rename") {
        return Ok(());
    }
    let deletes = (0..n)
        .map(|i| {
            Operation::Command(Op::Unlink {
                at: at(dir(i), format!("g{i}")),
            })
        })
        .collect();
    report.note(
        "delete",
        in_flight,
        n,
        load.run(deletes, in_flight).await?.1,
    );
    if report.ends_with("delete") {
        return Ok(());
    }
    if in_flight > 1 {
        let one = load
            .run(vec![Operation::Command(mkdir(top, "one".to_string()))], 1)
            .await?
            .0;
        let one = ino(one.first().context("no answer")?)?;
        let creates = (0..n)
            .map(|i| Operation::Command(create(one, format!("file{i}"))))
            .collect();
        report.note(
            "creates in one directory",
            in_flight,
            n,
            load.run(creates, in_flight).await?.1,
        );
    }
    Ok(())
}

/// Where `cargo build --release` puts the binary, beside this bench.
fn binary() -> Result<PathBuf> {
    let bench = std::env::current_exe()?;
    let directory = bench.parent().and_then(Path::parent);
    let binary = directory.context("no target directory")?.join("boomfs");
    if !binary.exists() {
        bail!(
            "{} is missing: run cargo build --release first",
            binary.display()
        );
    }
    Ok(binary)
}

/// Parses an argument such as `create+close/64`.
fn only() -> Result<Option<(String, usize)>> {
    let Some(arg) = std::env::args().skip(1).find(|a| !a.starts_with('-')) else {
        return Ok(None);
    };
    let (what, in_flight) = arg.split_once('/').with_context(|| {
        format!("invalid argument {arg}: expected OPERATION/IN_FLIGHT, such as stat/64")
    })?;
    if !OPERATIONS.contains(&what) {
        let all = OPERATIONS.join(", ");
        bail!("invalid operation {what}: it must be one of: {all}");
    }
    let in_flight = in_flight.parse().with_context(|| arg.clone())?;
    Ok(Some((what.to_owned(), in_flight)))
}

/// Runs the rounds. A different cluster goes first in each.
async fn measure(candidates: &mut [Candidate], in_flights: &[usize], rounds: usize) -> Result<()> {
    for number in 0..rounds {
        for &in_flight in in_flights {
            for _ in 0..candidates.len() {
                take_turn(candidates, in_flight, number).await?;
                candidates.rotate_left(1);
            }
        }
        candidates.rotate_left(1);
    }
    candidates.rotate_right(rounds % candidates.len());
    Ok(())
}

/// Runs a round on the first cluster, and keeps the sessions of the others alive meanwhile.
async fn take_turn(candidates: &mut [Candidate], in_flight: usize, number: usize) -> Result<()> {
    let (active, idle) = candidates.split_first_mut().context("nothing to measure")?;
    let mut turn = pin!(round(
        &mut active.load,
        &mut active.report,
        in_flight,
        number
    ));
    loop {
        for other in idle.iter_mut() {
            other.load.keep_alive().await.context(other.name)?;
        }
        if let Ok(done) = tokio::time::timeout(Duration::from_secs(1), &mut turn).await {
            return done.context(active.name);
        }
    }
}

async fn start_here(directory: &Path, engine: Engine) -> Result<Running> {
    let config = Config::new(directory.join("namenode"), "127.0.0.1:0");
    boomfs_namenode::format(&Io::real(), &config.data, BootstrapSettings::default()).await?;
    let server = Server::start_on(Io::real(), config, QueryOptions::default(), engine).await?;
    Ok(Running::Here(server))
}

fn start_processes(
    directory: &Path,
    binary: PathBuf,
    namenodes: usize,
    engines: &Engines,
) -> Result<Running> {
    let plan = Plan {
        binary,
        folder: directory.to_owned(),
        config: directory.join("config"),
        namenodes,
        datanodes: 0,
        namespaces: false,
        disks: None,
        reads: match std::env::var("BOOMFS_BENCH_READS").as_deref() {
            Ok("lease") | Err(_) => "lease",
            Ok("confirm") => "confirm",
            Ok(other) => bail!("BOOMFS_BENCH_READS must be lease or confirm, not {other}"),
        },
    };
    Ok(Running::Processes(Box::new(Cluster::start_on(
        &plan, engines,
    )?)))
}

/// Starts a cluster for each engine, and one for the baseline.
async fn start(directory: &Path, namenodes: usize) -> Result<Vec<(&'static str, Running)>> {
    let baseline = std::env::var_os("BOOMFS_BENCH_BASELINE").map(PathBuf::from);
    let place = |name: &str| {
        let place = directory.join(name);
        std::fs::create_dir(&place).map(|()| place)
    };
    let engines = [Engine::Compiled, Engine::Dataflow].map(|engine| (engine.name(), engine));
    let mut all = Vec::new();
    for (name, engine) in settings::engines(engines.into())? {
        let running = match namenodes == 1 && baseline.is_none() {
            true => start_here(&place(name)?, engine).await?,
            false => start_processes(&place(name)?, binary()?, namenodes, &Engines::new([name]))?,
        };
        all.push((name, running));
    }
    if let Some(binary) = baseline {
        let running = start_processes(&place("baseline")?, binary, namenodes, &Engines::default());
        all.push(("baseline", running.context("BOOMFS_BENCH_BASELINE")?));
    }
    Ok(all)
}

async fn connect(running: &Running) -> Result<Load> {
    match running {
        Running::Here(server) => Load::connect(&Io::real(), server.addr()).await,
        Running::Processes(cluster) => {
            let (leader, addrs) = (cluster.wait_leader().await?, cluster.addrs());
            Load::connect(
                &cluster.io()?,
                addrs.get(leader).context("no such NameNode")?,
            )
            .await
        }
    }
}

async fn run(directory: &Path, namenodes: usize) -> Result<()> {
    let (rounds, only) = (settings::count("BOOMFS_BENCH_ROUNDS", 3)?, only()?);
    let in_flights = only
        .as_ref()
        .map_or(vec![1, 64], |(_, in_flight)| vec![*in_flight]);
    let mut candidates = Vec::new();
    for (name, running) in start(directory, namenodes).await? {
        candidates.push(Candidate {
            name,
            load: connect(&running).await.context(name)?,
            running,
            report: Report {
                rates: HashMap::new(),
                only: only.clone(),
            },
        });
    }
    measure(&mut candidates, &in_flights, rounds).await?;
    for in_flight in in_flights {
        print(&candidates, in_flight);
    }
    if candidates
        .iter()
        .any(|candidate| matches!(candidate.running, Running::Here(_)))
    {
        println!(
            "resident, all engines together: {} MiB",
            resident("self") >> 20
        );
    }
    for Candidate { name, running, .. } in candidates {
        match running {
            Running::Here(server) => server.shutdown().await?,
            Running::Processes(cluster) => {
                let sizes = cluster
                    .pids()
                    .into_iter()
                    .map(|pid| resident(&pid.to_string()));
                println!(
                    "resident, {name}: {} MiB in the largest NameNode",
                    sizes.max().unwrap_or(0) >> 20
                );
            }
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
