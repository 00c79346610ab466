//! Recognizes the kernel's retry of an `open` that failed with ESTALE.
//!
//! An open of an unlinked file fails with ESTALE, because its name may have come from the cache. The kernel then looks
//! the path up again, but only once. If the file is replaced again meanwhile, the retry must succeed: its lookup was
//! current, so the open takes effect just before the replacement (S16).
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use boomfs_client::Ino;
use std::collections::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A retry that ends in the kernel, for example at a permission check, is forgotten after this long.
const EXPIRY: Duration = Duration::from_secs(10);

/// For each thread that is retrying: since when, and the inode that it has looked up last.
type Table = HashMap<u32, (Instant, Option<Ino>)>;

#[derive(Default)]
pub(crate) struct Retries(Mutex<Table>);

impl Retries {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that an open fails with ESTALE. Threads outside the mount's PID namespace all have the ID 0.
    pub(crate) fn expect(&self, thread: u32) {
        let mut table = self.table();
        table.retain(|_, (since, _)| since.elapsed() < EXPIRY);
        if thread != 0 {
            table.insert(thread, (Instant::now(), None));
        }
    }

    /// Records the result of a lookup. A failure ends the retry.
    pub(crate) fn looked_up(&self, thread: u32, found: Option<Ino>) {
        let mut table = self.table();
        match (table.get_mut(&thread), found) {
            (Some((_, last)), Some(_)) => *last = found,
            (Some(_), None) => drop(table.remove(&thread)),
            (None, _) => {}
        }
    }

    /// Ends the thread's retry. `None` if this open is not one; otherwise whether the retry has just looked `ino` up.
    pub(crate) fn finish(&self, thread: u32, ino: Ino) -> Option<bool> {
        let (since, last) = self.table().remove(&thread)?;
        (since.elapsed() < EXPIRY).then_some(last == Some(ino))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_open_after_a_repeated_lookup_is_current() {
        let (retries, file) = (Retries::default(), Ino(9));
        for (lookups, expected) in [
            (vec![Some(Ino(2)), Some(file)], Some(true)),
            // A file handle is opened without a lookup.
            (vec![], Some(false)),
            (vec![None, Some(file)], None),
        ] {
            retries.expect(7);
            lookups
                .into_iter()
                .for_each(|found| retries.looked_up(7, found));
            assert_eq!(retries.finish(8, file), None);
            assert_eq!(retries.finish(7, file), expected);
            assert_eq!(retries.finish(7, file), None);
        }
    }
}
