//! Files that stay open: many writers and many idle readers.
//!
//! `BOOMFS_TEST_WRITERS` and `BOOMFS_TEST_READERS` set the number of open files, and `BOOMFS_TEST_NOFILE` the
//! descriptor limit of the process that runs the cluster and the mount.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Process, TestEnv, eventually};
use rustix::fs::{Advice, fadvise};
use rustix::process::{Resource, getrlimit, setrlimit};
use std::fs::{self, File};
use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

const PROCESSES: u32 = 4;
const ROUNDS: u32 = 3;
/// Set in a copy of the test binary that acts as one writing process: its number.
const WRITER: &str = "BOOMFS_TEST_WRITER_PROCESS";

fn setting(name: &str, default: u32) -> Result<u32> {
    std::env::var(name).map_or(Ok(default), |value| {
        value
            .parse()
            .with_context(|| format!("{name} must be a number"))
    })
}

fn raise_descriptor_limit() -> Result<()> {
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    Ok(setrlimit(Resource::Nofile, limit)?)
}

/// Starts `boomfs up` on `data` and `mnt` under a hard descriptor limit.
fn limited_cluster(env: &TestEnv) -> Result<Process> {
    let limit = setting("BOOMFS_TEST_NOFILE", 1024)?;
    let script = format!("ulimit -n {limit} && exec \"$0\" up --data data --mount \"$1\"");
    let mut command = Command::new("sh");
    command
        .args(["-c", &script, env!("CARGO_BIN_EXE_boomfs")])
        .arg(env.mountpoint("mnt")?)
        .env("XDG_CONFIG_HOME", env.path("config"))
        .env("XDG_STATE_HOME", env.path("state"))
        .current_dir(env.path("."));
    let mut up = Process::start("boomfs up", &mut command)?;
    up.ready(MINUTE)?;
    Ok(up)
}

/// Mounts that cluster on `other`.
fn second_mount(env: &TestEnv) -> Result<Process> {
    let place = env.mountpoint("other")?.display().to_string();
    let mut mount = env.start(&["mount", &place, "--data", "data"])?;
    mount.ready(MINUTE)?;
    Ok(mount)
}

fn peak_memory_mib(process: &Process) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{}/status", process.worker_pid()))?;
    let mut words = status
        .split_whitespace()
        .skip_while(|word| *word != "VmHWM:");
    Ok(words.nth(1).context("no VmHWM")?.parse::<u64>()? >> 10)
}

fn line(file: u32, round: u32) -> String {
    format!("{file:>49} {round:>49}\n")
}

/// Appends a line to each of this process's files in every round, and closes them after the last.
fn write_logs(process: u32, files: u32, deadline: Duration) -> Result<()> {
    raise_descriptor_limit()?;
    let mut logs = Vec::new();
    for number in (0..files).filter(|number| number % PROCESSES == process) {
        let path = format!("mnt/logs/{number}");
        logs.push((
            number,
            File::options().append(true).create(true).open(path)?,
        ));
    }
    for round in 0..ROUNDS {
        eventually(deadline, "the next round", || {
            Ok(fs::metadata(format!("round-{round}"))?)
        })?;
        for (number, log) in &mut logs {
            log.write_all(line(*number, round).as_bytes())?;
        }
    }
    Ok(())
}

fn await_size(path: &Path, size: u64, deadline: Duration) -> Result<()> {
    eventually(deadline, "write-back", || {
        let has = File::open(path)?.metadata()?.len();
        ensure!(has == size, "{} has {has} of {size} bytes", path.display());
        Ok(())
    })
}

/// S1, S39.
#[test]
fn many_writers_lose_nothing() -> Result<()> {
    require_fuse!();
    let files = setting("BOOMFS_TEST_WRITERS", 200)?;
    let deadline = MINUTE * (2 + files / 2000);
    if let Ok(process) = std::env::var(WRITER) {
        return write_logs(process.parse()?, files, deadline);
    }
    let env = test_env()?;
    let mut up = limited_cluster(&env)?;
    let mut other = second_mount(&env)?;
    fs::create_dir(env.path("mnt/logs"))?;
    let began = Instant::now();
    let mut writers = Vec::new();
    for process in 0..PROCESSES {
        let mut command = Command::new(std::env::current_exe()?);
        command
            .args([
                "--exact",
                "open_files::many_writers_lose_nothing",
                "--nocapture",
            ])
            .env(WRITER, process.to_string())
            .current_dir(env.path("."));
        writers.push(Process::start("writer", &mut command)?);
    }
    let log = |number: u32| env.path(&format!("other/logs/{number}"));
    // Write-back creates the blocks in the first round and reopens them in the second. The third is flushed by close.
    for round in 0..ROUNDS {
        fs::write(env.path(&format!("round-{round}")), "")?;
        for number in 0..files {
            await_size(&log(number), 100 * u64::from(round + 1), deadline)
                .with_context(|| format!("boomfs up logged: {:?}", up.stderr().last()))?;
        }
        eprintln!(
            "{files} files: round {round} stored after {:.1?}",
            began.elapsed()
        );
    }
    for writer in &mut writers {
        ensure!(writer.wait(deadline)?.success(), "{:?}", writer.stderr());
    }
    eprintln!(
        "closed after {:.1?}; peak memory {} MiB",
        began.elapsed(),
        peak_memory_mib(&up)?
    );
    for number in 0..files {
        let expected: String = (0..ROUNDS).map(|round| line(number, round)).collect();
        ensure!(
            fs::read_to_string(log(number))? == expected,
            "file {number} differs"
        );
    }
    let mut failures = up.stderr();
    let signs = ["failed", "rejected by the NameNode", "session lost"];
    failures.retain(|line| signs.iter().any(|sign| line.contains(sign)));
    ensure!(failures.is_empty(), "{failures:?}");
    other.stop(MINUTE)?;
    up.stop(deadline)
}

/// S39.
#[test]
fn idle_readers_stay_within_512_mib() -> Result<()> {
    require_fuse!();
    raise_descriptor_limit()?;
    let env = test_env()?;
    let mut up = limited_cluster(&env)?;
    let mut other = second_mount(&env)?;
    let contents: Vec<u8> = (0..1_u64 << 20).flat_map(u64::to_le_bytes).collect();
    fs::write(env.path("mnt/f"), &contents)?;
    let mut readers = Vec::new();
    let mut buffer = vec![0; 128 << 10];
    for _ in 0..setting("BOOMFS_TEST_READERS", 120)? {
        let mut reader = File::open(env.path("other/f"))?;
        fadvise(&reader, 0, None, Advice::DontNeed)?;
        for expected in contents.chunks(buffer.len()).take(16) {
            reader.read_exact(&mut buffer)?;
            ensure!(
                buffer == expected,
                "reader {} got wrong bytes",
                readers.len()
            );
        }
        readers.push(reader);
    }
    let peak = peak_memory_mib(&other)?;
    eprintln!("{} readers: peak memory {peak} MiB", readers.len());
    ensure!(peak <= 512, "the mount used {peak} MiB");
    drop(readers);
    other.stop(MINUTE)?;
    up.stop(MINUTE)
}
