//! Programs on two mounts that write one file.

use crate::{MINUTE, test_env};
use anyhow::{Context, Result, ensure};
use boomfs_tests::{Mounts, eventually, within};
use rustix::fs::OFlags;
use std::collections::BTreeMap;
use std::fs::{File, OpenOptions};
use std::io::Write;
use std::os::unix::fs::OpenOptionsExt;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;

fn log(path: &Path) -> Result<File> {
    OpenOptions::new()
        .append(true)
        .create(true)
        .open(path)
        .with_context(|| path.display().to_string())
}

/// Opens a log with `O_SYNC`.
fn synced_log(path: &Path) -> Result<File> {
    OpenOptions::new()
        .append(true)
        .create(true)
        .custom_flags(i32::try_from(OFlags::SYNC.bits())?)
        .open(path)
        .with_context(|| path.display().to_string())
}

/// As `echo line >>log` does it.
fn echo(path: &Path, line: &str) -> Result<()> {
    let mut file = log(path)?;
    file.write_all(line.as_bytes())?;
    Ok(())
}

/// S6, S7, S11.
#[test]
fn a_log_that_stays_open_is_appended_to_on_another_mount() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 3, 3)?;
    let [here, there] = mounts.files("log");
    let mut open = log(&here)?;
    let mut lines = String::new();
    for n in 0..20 {
        if n == 10 {
            mounts.kill_leader()?;
        }
        let (mine, theirs) = (format!("here {n}\n"), format!("there {n}\n"));
        open.write_all(mine.as_bytes())?;
        echo(&there, &theirs)?;
        lines += &mine;
        lines += &theirs;
        // A new open sees all lines on either mount.
        for path in [&here, &there] {
            let read = std::fs::read_to_string(path)?;
            ensure!(read == lines, "{} has {read:?}", path.display());
        }
    }
    open.write_all(b"end\n")?;
    open.sync_all()?;
    ensure!(std::fs::read_to_string(&there)? == lines + "end\n");
    drop(open);

    // Both mounts overwrite one file concurrently. Either may win, so they write the same bytes.
    let files = mounts.files("f");
    let writers = files.clone().map(|path| {
        thread::spawn(move || {
            within(MINUTE, "writing a file anew", move || {
                (0..100).try_for_each(|_| Ok(std::fs::write(&path, "x\n")?))
            })
        })
    });
    for writer in writers {
        writer.join().ok().context("a writer panicked")??;
    }
    for path in files {
        ensure!(std::fs::read_to_string(path)? == "x\n");
    }
    mounts.stop()
}

/// S7, S9.
#[test]
fn appends_from_two_mounts_are_complete_and_fair() -> Result<()> {
    // Lines sometimes cross a page boundary, where the kernel splits a write.
    append_on_two_mounts(log, 700, 100)
}

/// S4, S9.
#[test]
fn synced_lines_from_two_mounts_are_not_interleaved() -> Result<()> {
    append_on_two_mounts(synced_log, 3_000, 30)
}

/// Runs two writers on each mount: one keeps the log open and one reopens it for each line. All continue until each has
/// written `enough` lines, so starvation causes a timeout.
fn append_on_two_mounts(open: fn(&Path) -> Result<File>, dots: usize, enough: usize) -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mounts = Mounts::start(&env, 1, 3)?;
    let files = mounts.files("log");
    let done = Arc::new([const { AtomicUsize::new(0) }; 4]);
    let writers = [0, 1, 2, 3].map(|number: usize| {
        let path = files.get(number / 2).cloned().unwrap_or_default();
        let done = Arc::clone(&done);
        let append = move || -> Result<()> {
            let mut kept = open(&path)?;
            let mut n = 0;
            while done
                .iter()
                .any(|lines| lines.load(Ordering::Relaxed) < enough)
            {
                let line = format!("{number} {n} {}\n", ".".repeat(dots));
                if number.is_multiple_of(2) {
                    kept.write_all(line.as_bytes())?;
                } else {
                    open(&path)?.write_all(line.as_bytes())?;
                }
                n += 1;
                if let Some(lines) = done.get(number) {
                    lines.store(n, Ordering::Relaxed);
                }
            }
            Ok(())
        };
        thread::spawn(move || within(2 * MINUTE, "appending", append))
    });
    for writer in writers {
        let wrote = writer.join().ok().context("a writer panicked")?;
        wrote.with_context(|| format!("lines so far: {done:?}"))?;
    }
    println!("lines: {done:?}");
    for path in files {
        let text = std::fs::read_to_string(&path)?;
        let mut next = BTreeMap::new();
        for (at, line) in text.lines().enumerate() {
            let place = || format!("line {at} of {}: {line:?}", path.display());
            let (number, rest) = line.split_once(' ').with_context(place)?;
            let (n, rest) = rest.split_once(' ').with_context(place)?;
            ensure!(rest == ".".repeat(dots), "{}", place());
            let number: usize = number.parse().with_context(place)?;
            let expected: &mut usize = next.entry(number).or_default();
            let n: usize = n.parse().with_context(place)?;
            ensure!(n == *expected, "{} instead of {expected}", place());
            *expected += 1;
        }
        let all: Vec<usize> = next.into_values().collect();
        let told: Vec<usize> = done.iter().map(|n| n.load(Ordering::Relaxed)).collect();
        ensure!(all == told, "there are {all:?} lines of {told:?}");
    }
    mounts.stop()
}

/// S6.
#[test]
fn file_of_a_crashed_mount_can_be_appended_to() -> Result<()> {
    require_fuse!();
    let env = test_env()?;
    let mut mounts = Mounts::start(&env, 1, 3)?;
    let [here, there] = mounts.files("log");
    let mut open = log(&here)?;
    open.write_all(b"synced\n")?;
    open.sync_all()?;
    mounts.kill(0)?;
    // Its session ends after 10 s of silence.
    eventually(MINUTE, "a line on the other mount", || {
        echo(&there, "next\n")
    })?;
    ensure!(std::fs::read_to_string(&there)? == "synced\nnext\n");
    mounts.stop()
}
