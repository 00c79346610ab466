//! Errors of lookups that were answered with the kernel's cached entry.
//!
//! The kernel invalidates a name whose lookup fails, which unmounts what is mounted on or below it. So a lookup that
//! times out succeeds, and the call fails at its next request for the inode. A call that enters a nested mount has none.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use boomfs_client::Ino;
use fuser::Errno;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A later request is assumed to belong to another call.
const EXPIRY: Duration = Duration::from_secs(1);

struct Deferred {
    /// 0 for all threads outside the mount's PID namespace.
    thread: u32,
    ino: Ino,
    errno: Errno,
    since: Instant,
}

#[derive(Default)]
pub(crate) struct LookupErrors(Mutex<Vec<Deferred>>);

impl LookupErrors {
    fn current(&self) -> MutexGuard<'_, Vec<Deferred>> {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.retain(|error| error.since.elapsed() < EXPIRY);
        all
    }

    pub(crate) fn defer(&self, thread: u32, ino: Ino, errno: Errno) {
        let since = Instant::now();
        self.current().push(Deferred {
            thread,
            ino,
            errno,
            since,
        });
    }

    /// Fails once for each error that was deferred for the thread and one of the inodes.
    pub(crate) fn take(&self, thread: u32, inodes: &[Option<Ino>]) -> Result<(), Errno> {
        let mut all = self.current();
        let found = all
            .iter()
            .position(|error| error.thread == thread && inodes.contains(&Some(error.ino)));
        found.map_or(Ok(()), |index| Err(all.swap_remove(index).errno))
    }
}
