//! A workload that writes and verifies small directory trees through a FUSE mount.

use crate::process::Process;
use crate::supervised::Supervised;
use crate::workload::{OPERATION_TIMEOUT, Shared, pattern};
use anyhow::{Context, Result, ensure};
use rustix::process::Signal;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

const MOUNT: Duration = Duration::from_secs(60);
/// Directories per tree.
const DIRECTORIES: u64 = 4;
const FILES: u64 = 12;
/// The longest file, bytes.
const LONGEST: u64 = 64 << 10;

/// A mount in a process of its own; unmounted when it is dropped.
pub struct Mount {
    process: Process,
    place: PathBuf,
    is_stopped: bool,
}

impl Mount {
    /// Creates the mount point and mounts the filesystem.
    ///
    /// # Errors
    /// The mount fails. The error includes the process's output.
    pub fn start(boomfs: Command, place: &Path, namenodes: &[String]) -> Result<Mount> {
        Mount::start_with(boomfs, place, namenodes, OPERATION_TIMEOUT, &[])
    }

    /// Like [`Mount::start`], with a timeout for calls and further arguments of `boomfs mount`.
    pub(crate) fn start_with(
        mut boomfs: Command,
        place: &Path,
        namenodes: &[String],
        timeout: Duration,
        args: &[&str],
    ) -> Result<Mount> {
        fs::create_dir_all(place).with_context(|| format!("cannot create {}", place.display()))?;
        boomfs.arg("mount").arg(place);
        boomfs.args(["--namenodes", &namenodes.join(",")]);
        boomfs
            .args(["--timeout", &timeout.as_secs().to_string()])
            .args(args);
        let mut process = Process::start("mount", &mut boomfs)?;
        process.ready(MOUNT)?;
        Ok(Mount {
            process,
            place: place.to_owned(),
            is_stopped: false,
        })
    }

    /// A handle for killing its worker.
    pub(crate) fn supervised(&self) -> Supervised {
        let (supervisor, place) = (self.process.pid(), self.place.clone());
        Supervised { supervisor, place }
    }

    /// Kills the mount process, which fails any blocked system calls.
    pub(crate) fn give_up(&self) {
        // The process may have exited already.
        let _ = self.process.signal(Signal::KILL);
        self.detach();
    }

    /// Unmounts. An error can mean that buffered changes were lost.
    pub(crate) fn stop(&mut self) -> Result<()> {
        if std::mem::replace(&mut self.is_stopped, true) {
            return Ok(());
        }
        self.process.stop(MOUNT).inspect_err(|_| self.detach())
    }

    fn detach(&self) {
        // Remove the stale mount, if there is one.
        let _ = Command::new("umount").arg("-l").arg(&self.place).output();
    }

    /// Runs the workload until the drill stops.
    ///
    /// # Errors
    /// A system call fails, or the data read differs from the data written.
    pub fn work(&self, ground: &str, shared: &Arc<Shared>) -> Result<()> {
        let ground = self.place.join(ground);
        let mut round = 0;
        while !shared.stop.load(Ordering::Relaxed) {
            round += 1;
            let top = ground.join(format!("tree.{round}"));
            write(&top, round, shared)?;
            let moved = ground.join(format!("kept.{round}"));
            let what = || format!("rename {} to {}", top.display(), moved.display());
            fs::rename(&top, &moved).with_context(what)?;
            compare(&moved, round)?;
            if round > 1 {
                let old = ground.join(format!("kept.{}", round - 1));
                compare(&old, round - 1)?;
                fs::remove_dir_all(&old).with_context(|| format!("remove {}", old.display()))?;
            }
        }
        Ok(())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        // The mount is gone in either case.
        let _ = self.stop();
    }
}

fn directory(top: &Path, number: u64) -> PathBuf {
    top.join(format!("d{number}"))
}

/// The seed and length of a file's contents.
fn contents(round: u64, directory: u64, file: u64) -> (u64, usize) {
    let seed = (round * DIRECTORIES + directory) * FILES + file;
    // Some are empty, most are short.
    let len = (seed.wrapping_mul(0x9e37_79b9) % LONGEST) * (file % 4) / 3;
    (seed, usize::try_from(len).unwrap_or(0))
}

fn write(top: &Path, round: u64, shared: &Arc<Shared>) -> Result<()> {
    for number in 0..DIRECTORIES {
        let place = directory(top, number);
        fs::create_dir_all(&place).with_context(|| format!("mkdir {}", place.display()))?;
        for file in 0..FILES {
            let (seed, len) = contents(round, number, file);
            let path = place.join(format!("f{file}"));
            fs::write(&path, pattern(seed, len))
                .with_context(|| format!("write {}", path.display()))?;
            shared.files.fetch_add(1, Ordering::Relaxed);
            shared.bytes.fetch_add(len as u64, Ordering::Relaxed);
        }
    }
    Ok(())
}

fn compare(top: &Path, round: u64) -> Result<()> {
    for number in 0..DIRECTORIES {
        let place = directory(top, number);
        let listed = fs::read_dir(&place).with_context(|| format!("list {}", place.display()))?;
        let count = listed.count() as u64;
        ensure!(
            count == FILES,
            "{} has {count} entries, expected {FILES}",
            place.display()
        );
        for file in 0..FILES {
            let (seed, len) = contents(round, number, file);
            let path = place.join(format!("f{file}"));
            let got = fs::read(&path).with_context(|| format!("read {}", path.display()))?;
            ensure!(
                got == pattern(seed, len),
                "{}: the {} bytes read differ from the {len} bytes written",
                path.display(),
                got.len()
            );
        }
    }
    Ok(())
}
