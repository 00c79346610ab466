//! Disks that fill up.

use crate::test_env;
use anyhow::{Result, ensure};
use boomfs_tests::{MultiProcess, TestEnv, Up};
use rustix::io::Errno;
use serde_json::Value;
use std::fs::File;
use std::io::{Read, Write};
use std::path::Path;
use std::time::{Duration, Instant};

const MIB: usize = 1 << 20;

fn verdict(status: &Value) -> String {
    let verdict = status.get("verdict").and_then(Value::as_str);
    verdict.unwrap_or_default().to_owned()
}

/// Capacity and free space of what is mounted at a path, MiB.
fn df(path: &Path) -> Result<(u64, u64)> {
    let space = rustix::fs::statvfs(path)?;
    let mib = |blocks: u64| blocks * space.f_frsize / MIB as u64;
    Ok((mib(space.f_blocks), mib(space.f_bavail)))
}

/// Writes and syncs a new file.
fn write(path: &Path, mib: usize) -> std::io::Result<()> {
    let mut file = File::create(path)?;
    for n in 0..mib {
        file.write_all(&vec![n as u8; MIB])?;
    }
    file.sync_all()
}

fn has(path: &Path, mib: usize) -> Result<()> {
    let mut file = File::open(path)?;
    let mut piece = vec![0; MIB];
    for n in 0..mib {
        file.read_exact(&mut piece)?;
        ensure!(piece == vec![n as u8; MIB], "MiB {n} of {}", path.display());
    }
    Ok(())
}

/// Writes until the disk is full. ENOSPC must arrive well before the call's timeout, and all earlier writes must fit.
fn fill(path: &Path) -> Result<()> {
    let mut file = File::create(path)?;
    let piece = vec![7; MIB];
    let mut written = 0;
    loop {
        let started = Instant::now();
        if let Err(why) = file.write(&piece).map(|length| written += length as u64) {
            ensure!(
                why.raw_os_error() == Some(Errno::NOSPC.raw_os_error()),
                "{why}"
            );
            ensure!(started.elapsed() < Duration::from_secs(25));
            file.sync_all()?;
            assert_eq!(std::fs::read(path)?.len() as u64, written);
            return Ok(());
        }
    }
}

/// Fills a cluster with about 100 MiB of usable space, then frees some.
fn fill_and_free(env: &TestEnv, mount: &Path, status: impl Fn() -> Result<Value>) -> Result<()> {
    let at = |name: &str| mount.join(name);
    write(&at("kept"), 20)?;
    write(&at("large"), 40)?;
    // The mount's journal may be on the same disk, and frees some space after each sync.
    for name in ["last", "rest", "end"] {
        fill(&at(name))?;
        if verdict(&status()?).contains("no space") {
            break;
        }
    }
    let full = status()?;
    ensure!(verdict(&full).contains("no space"), "{full}");
    has(&at("kept"), 20)?;
    has(&at("large"), 40)?;
    // Freed space is usable immediately.
    env.sh(mount, "rm large")?;
    write(&at("new"), 30)?;
    has(&at("new"), 30)?;
    has(&at("kept"), 20)
}

#[test]
fn cluster_survives_a_full_shared_disk() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    env.disk("data", 500)?;
    let up = Up::start(&env, &[])?;
    // The three DataNodes share one disk, so each file is stored on it three times.
    let (capacity, free) = df(&up.mount)?;
    ensure!(capacity <= 500 / 3 && free > 80, "{capacity} {free}");
    let file = File::create(up.mount.join("file"))?;
    let huge = rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, 1 << 50);
    ensure!(huge == Err(Errno::NOSPC), "{huge:?}");
    rustix::fs::fallocate(&file, rustix::fs::FallocateFlags::empty(), 0, 1 << 20)?;
    fill_and_free(&env, &up.mount, || up.status())?;
    up.stop()
}

/// S27.
#[test]
fn cluster_survives_full_datanode_disks() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    for number in 1..=3 {
        env.disk(&format!("datanode-{number}"), 130)?;
    }
    let parts = MultiProcess::start(&env, 3)?;
    let capacity = df(&parts.mountpoint)?.0;
    ensure!(capacity == 130, "{capacity}");
    fill_and_free(&env, &parts.mountpoint, || parts.status())?;
    // Replicas skipped for lack of space are restored.
    let whole = |status: &Value| status.get("under_replicated") == Some(&Value::from(0));
    parts.wait_status(Duration::from_secs(60), whole)?;
    Ok(())
}
