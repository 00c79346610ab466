//! The latency of reads and writes while one of four DataNodes is hung or slow.

use crate::setup::Setup;
use anyhow::{Result, ensure};
use boomfs_benches::measure::timed;
use boomfs_drill::hosts::PartialFault;
use rustix::fs::{Advice, fadvise};
use std::fs::{self, File};
use std::io::Write;
use std::time::{Duration, Instant};

const FILE_BYTES: usize = 256 << 10;
/// Reads go to the first files, which also have replicas on the affected DataNode.
const OLD_FILES: usize = 100;

fn contents(number: usize) -> Vec<u8> {
    vec![number as u8; FILE_BYTES]
}

/// Alternates between a synced write of a new file and an uncached read of an old one.
fn phase(setup: &Setup, files: &mut usize, name: &str, seconds: u64) -> Result<()> {
    let (began, mut writes, mut reads) = (Instant::now(), Vec::new(), Vec::new());
    while began.elapsed() < Duration::from_secs(seconds) {
        let (took, written) = timed(|| {
            let mut file = File::create(setup.path(&format!("writer/{files}")))?;
            file.write_all(&contents(*files))?;
            file.sync_all()
        });
        writes.push(written.map(|()| took)?);
        let old = setup.path(&format!("reader/{}", *files % OLD_FILES));
        let (took, read) = timed(|| fs::read(&old));
        ensure!(
            read? == contents(*files % OLD_FILES),
            "wrong data in {}",
            old.display()
        );
        reads.push(took);
        fadvise(File::open(&old)?, 0, None, Advice::DontNeed)?;
        *files += 1;
    }
    let [write, read] = [writes, reads].map(|mut times| {
        times.sort();
        let percentile = |n: usize| {
            times
                .get((times.len() - 1) * n / 100)
                .copied()
                .unwrap_or_default()
        };
        format!(
            "{:.0?}, {:.0?} of {}",
            percentile(99),
            percentile(100),
            times.len()
        )
    });
    println!("| {name:12} | {write} | {read} |");
    Ok(())
}

pub(crate) fn run(start: impl Fn() -> Result<Setup>) -> Result<()> {
    for fault in [PartialFault::HungDisk, PartialFault::SlowLink] {
        let (mut setup, fault, mut files) = (start()?, fault("datanode-2".to_owned()), 0);
        let _mounts = [setup.mount("writer")?, setup.mount("reader")?];
        println!("\n| {fault} | Write: p99, max | Read |\n|---|---|---|");
        phase(&setup, &mut files, "before", 10)?;
        let _active = setup.cluster.testbed()?.inject(&fault)?;
        phase(&setup, &mut files, "0 to 15 s", 15)?;
        phase(&setup, &mut files, "15 to 35 s", 20)?;
    }
    Ok(())
}
