//! Frees a test that waits in a hung mount. A system call has no timeout, so another thread must abort the connection.

use rustix::mount::{UnmountFlags, unmount};
use std::path::{Path, PathBuf};
use std::sync::mpsc::{RecvTimeoutError, Sender, channel};
use std::thread::{self, JoinHandle};
use std::time::Duration;

/// After a deadline, aborts each FUSE mount below a directory, including later ones.
pub(crate) struct Watchdog {
    deadlines: Sender<Duration>,
    thread: JoinHandle<Vec<PathBuf>>,
}

impl Watchdog {
    pub(crate) fn start(directory: PathBuf, mut deadline: Duration) -> Watchdog {
        let (deadlines, changes) = channel();
        let thread = thread::spawn(move || {
            let mut aborted = Vec::new();
            loop {
                deadline = match changes.recv_timeout(deadline) {
                    Ok(changed) => changed,
                    Err(RecvTimeoutError::Timeout) => {
                        aborted.extend(abort_mounts(&directory));
                        Duration::from_secs(1)
                    }
                    Err(RecvTimeoutError::Disconnected) => return aborted,
                }
            }
        });
        Watchdog { deadlines, thread }
    }

    pub(crate) fn set_deadline(&self, from_now: Duration) {
        let _ = self.deadlines.send(from_now);
    }

    /// Returns the mounts that it has aborted.
    pub(crate) fn stop(self) -> Vec<PathBuf> {
        drop(self.deadlines);
        self.thread.join().unwrap_or_default()
    }
}

fn abort_mounts(directory: &Path) -> Vec<PathBuf> {
    let mounts = std::fs::read_to_string("/proc/self/mountinfo").unwrap_or_default();
    mounts
        .lines()
        .filter(|line| line.contains(" - fuse"))
        .filter_map(|line| line.split(' ').nth(4).map(PathBuf::from))
        .filter(|path| path.starts_with(directory))
        .filter(|path| unmount(path, UnmountFlags::DETACH | UnmountFlags::FORCE).is_ok())
        .collect()
}
