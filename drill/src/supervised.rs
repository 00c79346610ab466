//! The worker of a mount, as a drill finds and kills it.

use anyhow::{Context, Result, ensure};
use rustix::process::{Pid, Signal, kill_process};
use std::path::PathBuf;
use std::time::{Duration, Instant};

const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(60);

/// The newest worker of a `boomfs mount`.
pub(crate) fn worker_of(supervisor: u32) -> Option<u32> {
    let children =
        std::fs::read_to_string(format!("/proc/{supervisor}/task/{supervisor}/children")).ok()?;
    let is_worker = |child: &&str| {
        let words = std::fs::read(format!("/proc/{child}/cmdline")).unwrap_or_default();
        words
            .split(|byte| *byte == 0)
            .any(|word| word == b"--worker")
    };
    children.split_whitespace().rfind(is_worker)?.parse().ok()
}

/// A running `boomfs mount`.
#[derive(Clone, Debug)]
pub struct Supervised {
    /// The process that was started.
    pub supervisor: u32,
    /// The mount point.
    pub place: PathBuf,
}

impl Supervised {
    /// Kills the worker. Returns the time until its successor has answered a call that needs the NameNode.
    ///
    /// # Errors
    /// There is no worker, or the call fails or takes a minute.
    pub fn kill_worker(&self) -> Result<Duration> {
        let place = self.place.clone();
        let worker = worker_of(self.supervisor)
            .with_context(|| format!("{} has no worker", place.display()))?;
        let pid = Pid::from_raw(worker.cast_signed()).context("no such process")?;
        let killed = Instant::now();
        kill_process(pid, Signal::KILL).context("cannot kill the mount's worker")?;
        while worker_of(self.supervisor).is_none_or(|next| next == worker) {
            ensure!(
                killed.elapsed() < TAKEOVER_TIMEOUT,
                "{} got no new worker",
                place.display()
            );
            std::thread::sleep(Duration::from_millis(1));
        }
        let look = move || Ok(rustix::fs::statvfs(&place).map(drop)?);
        crate::within(TAKEOVER_TIMEOUT, "a call on the mount", look)?;
        Ok(killed.elapsed())
    }
}
