//! Handles that have been closed (FLUSH) but not yet released (RELEASE).
//!
//! The kernel reports every `close`, but not whether it was the last one, and it sends RELEASE in the background. A
//! handle in this state may therefore have no descriptor left: only a mapping, or nothing at all.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use boomfs_client::Ino;
use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// If no RELEASE follows a `close` within this time, the handle is assumed to have other descriptors.
const RELEASE_DELAY: Duration = Duration::from_millis(100);

struct Closed {
    at: Instant,
    writable: bool,
    locked: bool,
}

/// The handles, by inode and handle number.
#[derive(Default)]
pub(crate) struct Unreleased(Mutex<BTreeMap<(Ino, u64), Closed>>);

impl Unreleased {
    fn table(&self) -> MutexGuard<'_, BTreeMap<(Ino, u64), Closed>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn any(&self, ino: Ino, test: impl Fn(&Closed) -> bool) -> bool {
        self.table()
            .range((ino, 0)..=(ino, u64::MAX))
            .any(|(_, closed)| test(closed))
    }

    /// Records a `close`. `locked`: the handle holds locks that end with its release.
    pub(crate) fn closed(&self, ino: Ino, handle: u64, writable: bool, locked: bool) {
        if writable || locked {
            let at = Instant::now();
            self.table().insert(
                (ino, handle),
                Closed {
                    at,
                    writable,
                    locked,
                },
            );
        }
    }

    pub(crate) fn released(&self, ino: Ino, handle: u64) {
        self.table().remove(&(ino, handle));
    }

    /// Whether a writable mapping of the file may have outlived its descriptor.
    pub(crate) fn may_be_mapped(&self, ino: Ino) -> bool {
        self.any(ino, |closed| closed.writable)
    }

    /// Whether a RELEASE that frees locks on the file may be on its way.
    pub(crate) fn may_unlock(&self, ino: Ino) -> bool {
        self.any(ino, |closed| {
            closed.locked && closed.at.elapsed() < RELEASE_DELAY
        })
    }

    /// Waits for those requests.
    pub(crate) async fn unlocked(&self, ino: Ino) {
        let since = Instant::now();
        while self.may_unlock(ino) && since.elapsed() < RELEASE_DELAY {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    }
}
