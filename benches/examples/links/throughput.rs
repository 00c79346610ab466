//! Large and medium files through a new mount, beside MooseFS and iperf3.

use crate::moosefs;
use crate::setup::{CLIENT, Setup};
use anyhow::{Context, Result, ensure};
use boomfs_benches::measure::{median, timed};
use boomfs_drill::Process;
use boomfs_drill::hosts::Hosts;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

const ROUNDS: usize = 3;
/// The name, the bytes and the script.
const WORK: [(&str, u32, &str); 4] = [
    (
        "write 64 MiB, fsync",
        64 << 20,
        "dd if=../../large of=large bs=1M conv=fsync status=none",
    ),
    ("read 64 MiB", 64 << 20, "cmp ../../large large"),
    (
        "write 40 x 400 kB",
        16_000_000,
        "cp ../../part* . && sync .",
    ),
    (
        "read 40 x 400 kB",
        16_000_000,
        "for f in part*; do cmp $f ../../$f; done",
    ),
];

pub(crate) fn shell(dir: &Path, script: &str) -> Result<Duration> {
    std::fs::create_dir_all(dir)?;
    let (took, status) = timed(|| {
        Command::new("sh")
            .args(["-ec", script])
            .current_dir(dir)
            .status()
    });
    ensure!(status?.success(), "`{script}` failed in {}", dir.display());
    Ok(took)
}

/// The Mbit/s of one TCP connection from the client to a DataNode.
fn iperf3(hosts: &Hosts) -> Result<f64> {
    let mut server = hosts.command("datanode-1", "iperf3")?;
    let mut server = Process::start("iperf3", server.args(["--server", "--forceflush"]))?;
    server.line(Duration::from_secs(10), |line| line.contains("listening"))?;
    let mut client = hosts.command(CLIENT, "iperf3")?;
    client.args([
        "--time=3",
        "--format=m",
        "--client",
        &hosts.address("datanode-1")?,
    ]);
    let report = String::from_utf8(client.output()?.stdout)?;
    let total = report.lines().find(|line| line.ends_with("receiver"));
    let rate = total.and_then(|line| line.split_whitespace().nth_back(2));
    Ok(rate
        .with_context(|| format!("iperf3 printed: {report}"))?
        .parse()?)
}

pub(crate) fn run(setup: &mut Setup, title: &str) -> Result<()> {
    shell(
        &setup.path("."),
        "head -c 64M /dev/urandom > large; head -c 16MB large | split -b 400kB - part",
    )?;
    let _servers = moosefs::start(setup.cluster.testbed()?)?;
    let tcp = iperf3(setup.cluster.testbed()?)?;
    println!(
        "iperf3: {tcp} Mbit/s\n\n| {title} | boomfs, s | Of iperf3 | MooseFS, s |\n|---|---|---|---|"
    );
    for (name, bytes, script) in WORK {
        let (mut ours, mut theirs) = (Vec::new(), Vec::new());
        for round in 0..ROUNDS {
            let mount = setup.mount("boomfs")?;
            ours.push(shell(&setup.path(&format!("boomfs/{round}")), script)?);
            drop(mount);
            let _mount = moosefs::Mount::start(setup.cluster.testbed()?, setup.path("moosefs"))?;
            theirs.push(shell(&setup.path(&format!("moosefs/{round}")), script)?);
        }
        let [ours, theirs] = [ours, theirs].map(|times| median(times).as_secs_f64());
        let percent = f64::from(bytes) * 8e-4 / ours / tcp;
        println!("| {name:20} | {ours:5.2} | {percent:3.0}% | {theirs:5.2} |");
    }
    Ok(())
}
