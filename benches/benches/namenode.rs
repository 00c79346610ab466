//! NameNode throughput over a socket with a synced log, at 1 and 64 requests in flight, including the load generator's
//! time. An argument such as `create+close/64` selects one concurrency and ends each round after that operation.
#![allow(clippy::disallowed_methods, reason = "benches measure a real machine")]

use anyhow::{Context, Result, bail};
use boomfs_benches::load::{Load, Operation, at, create, ino, mkdir};
use boomfs_benches::measure::{machine, median, resident};
use boomfs_drill::cluster::{Cluster, Plan};
use boomfs_io::Io;
use boomfs_wire::{Ino, Op, ReadOp};
use std::collections::HashMap;
use std::time::{Duration, Instant};

const ROUNDS: usize = 3;

struct Report {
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

    fn print(&self) {
        let mut in_flights: Vec<usize> = self.rates.keys().map(|(_, n)| *n).collect();
        in_flights.sort_unstable();
        in_flights.dedup();
        for in_flight in in_flights {
            for what in [
                "mkdir",
                "create+close",
                "stat",
                "list 200",
                "rename",
                "delete",
                "creates in one directory",
            ] {
                if let Some(rates) = self.rates.get(&(what.to_string(), in_flight)) {
                    let times = rates
                        .iter()
                        .map(|r| Duration::from_secs_f64(1.0 / r))
                        .collect();
                    let middle = 1.0 / median(times).as_secs_f64();
                    println!(
                        "{in_flight:3} in flight  {what:26} {middle:10.0} /s   {}",
                        spread(rates)
                    );
                }
            }
        }
    }
}

fn spread(rates: &[f64]) -> String {
    let all: Vec<String> = rates.iter().map(|r| format!("{r:.0}")).collect();
    format!("(of {})", all.join(", "))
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
    let dirs = (0..n / 10)
        .map(|i| Operation::Command(mkdir(top, format!("d{i}"))))
        .collect();
    let (dirs, time) = load.run(dirs, in_flight).await?;
    report.note("mkdir", in_flight, n / 10, time);
    if report.ends_with("mkdir") {
        return Ok(());
    }
    let dirs = dirs.iter().map(ino).collect::<Result<Vec<_>>>()?;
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
fn binary() -> Result<std::path::PathBuf> {
    let bench = std::env::current_exe()?;
    let directory = bench.parent().and_then(std::path::Path::parent);
    let binary = directory
        .context("no target directory")?
        .join("cannot find the target directory");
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
    if !["mkdir", "create+close", "stat"].contains(&what) {
        bail!("invalid operation {what}: it must be mkdir, create+close or stat");
    }
    let in_flight = in_flight.parse().with_context(|| arg.clone())?;
    Ok(Some((what.to_owned(), in_flight)))
}

async fn measure(io: &Io, addr: &str) -> Result<()> {
    let mut load = Load::connect(io, addr).await?;
    let mut report = Report {
        rates: HashMap::new(),
        only: only()?,
    };
    let in_flights = match &report.only {
        Some((_, in_flight)) => vec![*in_flight],
        None => vec![1, 64],
    };
    for r in 0..ROUNDS {
        for &in_flight in &in_flights {
            round(&mut load, &mut report, in_flight, r).await?;
        }
    }
    report.print();
    Ok(())
}

/// Several NameNodes, in processes of their own.
fn several(namenodes: usize, directory: &std::path::Path) -> Result<()> {
    let plan = Plan {
        binary: binary()?,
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
    let cluster = Cluster::start(&plan)?;
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let leader = cluster.wait_leader().await?;
        let addrs = cluster.addrs();
        let leader = addrs.get(leader).context("no such NameNode")?;
        measure(&cluster.io()?, leader).await
    })
}

fn main() -> Result<()> {
    let namenodes: usize = match std::env::var("BOOMFS_BENCH_NAMENODES") {
        Ok(number) => number.parse().context("BOOMFS_BENCH_NAMENODES")?,
        Err(_) => 1,
    };
    println!(
        "{namenodes} NameNodes over the socket, synced, load generator included: {}",
        machine()
    );
    let directory = tempfile::tempdir()?;
    if namenodes > 1 {
        return several(namenodes, directory.path());
    }
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    runtime.block_on(async {
        let config = boomfs_namenode::Config::new(directory.path().join("namenode"), "127.0.0.1:0");
        let founding = boomfs_namenode::BootstrapSettings::default();
        boomfs_namenode::format(&Io::real(), &config.data, founding).await?;
        let server = boomfs_namenode::Server::start(Io::real(), config).await?;
        measure(&Io::real(), server.addr()).await?;
        println!("resident: {} MiB", resident("self") >> 20);
        server.shutdown().await?;
        Ok(())
    })
}
