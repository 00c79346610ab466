//! Space, reads and rebuilds of the code 6+3. `BOOMFS_BENCH_MIB` is the size of the coded data.

use crate::setup::Setup;
use crate::throughput::shell;
use anyhow::{Context, Result, ensure};
use boomfs_benches::measure::{median, timed};
use boomfs_benches::settings::count;
use boomfs_drill::Process;
use std::time::{Duration, Instant};

/// The MiB of each file.
const FILE: usize = 256;
const ROUNDS: usize = 3;
const DEADLINE: Duration = Duration::from_secs(1800);

fn start_host(setup: &mut Setup, host: &str, disks: usize) -> Result<Process> {
    let directories =
        Vec::from_iter((1..=disks).map(|disk| format!("{}/{disk}", setup.path(host).display())));
    let namenodes = format!("--namenodes={}", setup.cluster.addrs().join(","));
    let mut add = vec!["datanode", "add-disk", &namenodes];
    add.extend(directories.iter().map(String::as_str));
    setup.cluster.boomfs(&add)?;
    let mut command = setup.cluster.client_command(host)?;
    let listen = format!("--listen={}:8021", setup.cluster.testbed()?.address(host)?);
    command.args(["datanode", &namenodes, &listen, "--host", host]);
    command.args(directories.iter().map(|data| format!("--data={data}")));
    let mut process = Process::start(host, &mut command)?;
    process.ready(DEADLINE)?;
    Ok(process)
}

/// The value of an aggregate.
fn number(setup: &Setup, aggregate: &str) -> Result<f64> {
    let (namenodes, query) = (
        setup.cluster.addrs().join(","),
        format!("? r(N) :- N := {aggregate};"),
    );
    let rows =
        setup
            .cluster
            .boomfs(&["query", "--format=csv", "--namenodes", &namenodes, &query])?;
    Ok(rows.lines().last().context("no row")?.trim().parse()?)
}

fn wait_for(setup: &Setup, aggregate: &str, value: f64) -> Result<Duration> {
    let began = Instant::now();
    while number(setup, aggregate)? != value {
        ensure!(began.elapsed() < DEADLINE, "{aggregate} is not {value}");
        std::thread::sleep(Duration::from_millis(200));
    }
    Ok(began.elapsed())
}

/// Prints the MiB/s at which new mounts read a replicated and a coded file.
fn compare_reads(setup: &mut Setup, title: &str) -> Result<()> {
    let mut times = [Vec::new(), Vec::new()];
    for _ in 0..ROUNDS {
        for (file, times) in ["replicated", "coded/1"].into_iter().zip(&mut times) {
            let _mount = setup.mount("mnt")?;
            times.push(shell(&setup.path("mnt"), &format!("cmp ../file {file}"))?);
        }
    }
    let [replicated, coded] = times.map(|times| FILE as f64 / median(times).as_secs_f64());
    println!(
        "| {title}, MiB/s | {coded:.1} | {replicated:.1} | {:.2} |",
        coded / replicated
    );
    Ok(())
}

/// The highest resident memory that a DataNode of these services has had, in MiB.
fn peak_memory(services: &[Process]) -> Result<f64> {
    let mut peak = 0.0_f64;
    for pid in services.iter().map(Process::pid) {
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"))?;
        for pid in children
            .split_whitespace()
            .chain([pid.to_string().as_str()])
        {
            let status = std::fs::read_to_string(format!("/proc/{pid}/status"))?;
            let line = status.lines().find(|line| line.starts_with("VmHWM:"));
            let kib: f64 = line
                .and_then(|line| line.split_whitespace().nth(1))
                .context("no VmHWM")?
                .parse()?;
            peak = peak.max(kib / 1024.0);
        }
    }
    Ok(peak)
}

pub(crate) fn run(setup: &mut Setup, title: &str, mbit: f64) -> Result<()> {
    let files = count("BOOMFS_BENCH_MIB", 1024)?.div_ceil(FILE);
    let mut services = Vec::new();
    for host in ["storage-1", "storage-2", "storage-3"] {
        services.push(start_host(setup, host, 3)?);
    }
    let mount = setup.mount("mnt")?;
    let write = format!(
        "head -c {FILE}M /dev/urandom >../file; mkdir coded
        for name in replicated $(seq -f coded/%g {files}); do dd if=../file of=$name bs=1M conv=fsync status=none; done"
    );
    shell(&setup.path("mnt"), &write)?;
    drop(mount);
    let (before, mib) = (peak_memory(&services)?, (files * FILE) as f64);
    let namenodes = setup.cluster.addrs().join(",");
    setup
        .cluster
        .boomfs(&["fs", "--namenodes", &namenodes, "setec", "6+3", "/coded"])?;
    let converted = wait_for(setup, "count<Block> { pending_conversion(Block) }", 0.0)?;
    wait_for(setup, "count<Block> { stripe(Block), replica(Block) }", 0.0)?;
    let mut used = 0.0;
    for host in ["storage-1", "storage-2", "storage-3"] {
        let du = std::process::Command::new("du")
            .args(["-sk", "--exclude=trash"])
            .arg(setup.path(host))
            .output()?;
        used += String::from_utf8(du.stdout)?
            .split_whitespace()
            .next()
            .context("no size")?
            .parse::<f64>()?
            / 1024.0;
    }
    println!("| {title}, {mib} MiB | 6+3 | Three replicas | Ratio |\n|---|---|---|---|");
    println!(
        "| Disk use per byte | {:.3} | | |",
        (used - 3.0 * FILE as f64) / mib
    );
    println!(
        "| Conversion, MiB/s | {:.1} | | |",
        mib / converted.as_secs_f64()
    );
    compare_reads(setup, "Read")?;

    let mut peak = peak_memory(&services)?;
    services.pop().context("no service")?.stop(DEADLINE)?;
    wait_for(setup, "count<Node> { up(Node) }", 6.0)?;
    wait_for(setup, "count<Block> { lacks_replicas(Block) }", 0.0)?;
    compare_reads(setup, "Read with a host down")?;

    // The new disk can take one of the three missing parts of each stripe.
    let traffic = number(setup, "sum<Length> { stripe(_, Length: Length) }")?;
    wait_for(setup, "count<Block> { copying(Block) }", 0.0)?;
    let (rebuilt, outcome) = timed(|| {
        services.push(start_host(setup, "storage-4", 1)?);
        wait_for(setup, "count<Block> { degraded_stripe(Block, 0) }", 0.0)
    });
    outcome?;
    let share = 100.0 * 8.0 * traffic / rebuilt.as_secs_f64() / (mbit * 1e6);
    println!("| Rebuild onto a new disk, use of its link | {share:.0}% | | |");
    peak = peak.max(peak_memory(&services)?);
    println!("| Peak memory of a DataNode, MiB | {peak:.0} | {before:.0} | |");
    Ok(())
}
