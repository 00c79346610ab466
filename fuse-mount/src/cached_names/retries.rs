//! Recognizes the kernel's retry of a call that failed with ESTALE.
//!
//! After ESTALE, the kernel resolves the path again without its cache, but only once, so the retry must not be refused.
//! It either looks the name up, and then takes effect just before any further replacement (S16). Or it reaches the same
//! inode without a lookup, through `/proc/PID/fd`, a working directory or a file handle.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::hash::HashMap;
use crate::procfs::{Paths, SystemCall, Target};
use boomfs_client::Ino;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

/// A retry that ends in the kernel, for example at a permission check, is forgotten after this long.
const EXPIRY: Duration = Duration::from_secs(10);
/// Maximum lookups that are recorded for one retry.
const MAX_LOOKUPS: usize = 256;

/// The inodes that a request names.
pub(crate) type Subject = [Option<Ino>; 2];

/// A retry that is expected or in progress.
#[derive(Clone, Debug)]
pub(crate) struct Retry {
    since: Instant,
    /// The call that failed, if its thread is visible.
    pub call: Option<SystemCall>,
    /// Programs reuse their buffers, so equal arguments do not mean equal paths.
    pub paths: Paths,
    refused: Subject,
    /// What the retry has looked up. `None` if the thread's lookups may belong to a later call.
    found: Option<Vec<Ino>>,
    /// What it had looked up when `found` ended.
    passed: Vec<Ino>,
    /// An unknown call has found a file, so later lookups belong to other calls.
    is_resolved: bool,
    /// The kernel is about to repeat the refused lookup, as part of the first attempt.
    awaits_repetition: bool,
    /// Only a repetition of the last lookup can follow.
    has_ended: bool,
}

impl Retry {
    /// Whether the retry has just looked the inode up.
    pub(crate) fn has_found(&self, ino: Ino) -> bool {
        self.found.iter().flatten().any(|found| *found == ino)
    }

    /// Whether a request in this directory can belong to the retry. Equal arguments do not identify
    /// an unknown call, because its paths have not been compared.
    pub(crate) fn continues_in(&self, dir: Ino) -> bool {
        !self.call.as_ref().is_some_and(SystemCall::is_unknown)
            || self.has_found(dir)
            || self.passed.contains(&dir)
    }

    /// Whether the thread's lookups still belong to the retry.
    pub(crate) fn is_resolving(&self) -> bool {
        self.found.is_some()
    }

    /// Whether the first attempt was refused for this inode.
    pub(crate) fn was_refused(&self, ino: Ino) -> bool {
        self.refused.contains(&Some(ino))
    }
}

/// Threads outside the mount's PID namespace all have the ID 0, so their retries are told apart by their inodes.
type Key = (u32, Subject);

fn key(thread: u32, subject: Subject) -> Key {
    (thread, if thread == 0 { subject } else { [None; 2] })
}

#[derive(Default)]
pub(crate) struct Retries(Mutex<HashMap<Key, Retry>>);

impl Retries {
    fn table(&self) -> MutexGuard<'_, HashMap<Key, Retry>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records that a request fails with ESTALE. `follow`: the thread's next lookups are known to be those of the retry.
    pub(crate) fn expect(
        &self,
        thread: u32,
        refused: Subject,
        call: Option<(SystemCall, Paths)>,
        follow: bool,
    ) {
        let (call, paths) = call.unzip();
        let mut table = self.table();
        table.retain(|_, retry| retry.since.elapsed() < EXPIRY);
        let earlier = table.get(&key(thread, refused));
        let retry = Retry {
            since: Instant::now(),
            call,
            paths: paths.unwrap_or_default(),
            refused,
            found: follow.then(Vec::new),
            passed: Vec::new(),
            is_resolved: false,
            awaits_repetition: earlier.is_some_and(|retry| retry.awaits_repetition),
            has_ended: false,
        };
        table.insert(key(thread, refused), retry);
    }

    /// Precedes [`Retries::expect`] for a lookup that checks a cached entry. The kernel takes any error for a changed
    /// name, and sends the lookup again before it gives up the attempt.
    pub(crate) fn expect_repetition(&self, thread: u32, refused: Subject) {
        self.expect(thread, refused, None, false);
        if let Some(retry) = self.table().get_mut(&key(thread, refused)) {
            retry.awaits_repetition = true;
        }
    }

    /// Whether a lookup is that repetition.
    pub(crate) fn take_repetition(&self, thread: u32, refused: Subject) -> bool {
        let mut table = self.table();
        let retry = table.get_mut(&key(thread, refused));
        retry.is_some_and(|retry| {
            std::mem::take(&mut retry.awaits_repetition) && retry.refused == refused
        })
    }

    /// Records the result of a lookup. `displaced` is the inode that the kernel had cached under the name instead.
    pub(crate) fn looked_up(&self, thread: u32, found: Option<Ino>, displaced: Option<Ino>) {
        let mut table = self.table();
        let own = key(thread, [displaced, None]);
        let Some(mut retry) = table.remove(&own) else {
            return;
        };
        let was_refused = found.is_some_and(|ino| retry.was_refused(ino));
        match (&mut retry.found, found) {
            (Some(_), Some(_)) if retry.is_resolved => {}
            (Some(all), Some(ino)) if all.len() < MAX_LOOKUPS => all.push(ino),
            // The inode has a cached name again, so the next request for it need not be the retry.
            (None, _) if was_refused => return,
            // The call may end here.
            _ => retry
                .passed
                .extend(retry.found.take().into_iter().flatten()),
        }
        if thread != 0 || retry.found.is_some() {
            table.insert(key(thread, [found, None]), retry);
        }
    }

    /// Whether the thread's retry is that of an unknown call, whose end [`Retries::end_at`] cannot predict.
    pub(crate) fn is_unknown(&self, thread: u32) -> bool {
        let table = self.table();
        let call = table
            .get(&key(thread, [None; 2]))
            .and_then(|retry| retry.call.as_ref());
        call.is_some_and(SystemCall::is_unknown)
    }

    /// Records that the thread's retry has reached the end of its path.
    pub(crate) fn resolved(&self, thread: u32) {
        if let Some(retry) = self.table().get_mut(&key(thread, [None; 2])) {
            retry.is_resolved = true;
        }
    }

    /// Records that the thread has gone on to another call.
    pub(crate) fn discard(&self, thread: u32) {
        self.table().remove(&key(thread, [None; 2]));
    }

    /// Notes if the kernel ends a retry after this lookup. The thread's next call would otherwise pass unchecked if
    /// it has the same arguments. `is_repeated`: the lookup contradicts a cached entry, so the kernel sends it again.
    pub(crate) fn end_at(&self, thread: u32, name: &[u8], exists: bool, is_repeated: bool) {
        let (mut table, key) = (self.table(), key(thread, [None; 2]));
        let ends = |Retry { call, paths, .. }: &Retry| match (
            call.as_ref().map(SystemCall::target),
            exists,
        ) {
            (None, _) => false,
            (Some(target), true) => {
                target == Target::New && paths.is_target(name) && paths.is_unique(name)
            }
            (Some(Target::Existing), false) => true,
            (Some(_), false) => paths.contains(name) && !paths.is_target(name),
        };
        if let Some(retry) = table.get_mut(&key).filter(|retry| ends(retry)) {
            retry.has_ended = true;
            if !is_repeated {
                table.remove(&key);
            }
        }
    }

    /// The retry that a request may belong to. With `last`, it ends there.
    pub(crate) fn get(&self, thread: u32, subject: Subject, last: bool) -> Option<Retry> {
        let (mut table, key) = (self.table(), key(thread, subject));
        let retry = match last {
            true => table.remove(&key).filter(|retry| !retry.has_ended),
            false => table.get(&key).cloned(),
        };
        retry.filter(|retry| retry.since.elapsed() < EXPIRY)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const OLD: Ino = Ino(8);
    const NEW: Ino = Ino(9);

    /// What the next request of a thread for `ino` is: (looked up, refused before).
    fn next(retries: &Retries, thread: u32, ino: Ino) -> Option<(bool, bool)> {
        let retry = retries.get(thread, [Some(ino), None], true)?;
        Some((retry.has_found(ino), retry.was_refused(ino)))
    }

    #[test]
    fn a_retry_is_recognized_once() {
        let retries = Retries::default();
        for thread in [0, 7] {
            retries.expect(thread, [Some(OLD), None], None, true);
            retries.looked_up(thread, Some(Ino(2)), None);
            retries.looked_up(thread, Some(NEW), Some(OLD));
            assert_eq!(next(&retries, 8, NEW), None);
            assert_eq!(next(&retries, thread, NEW), Some((true, false)));
            assert_eq!(next(&retries, thread, NEW), None);
            // Through a descriptor, there is no lookup.
            retries.expect(thread, [Some(OLD), None], None, true);
            assert_eq!(next(&retries, thread, OLD), Some((false, true)));
            assert_eq!(next(&retries, thread, OLD), None);
        }
    }

    #[test]
    fn lookups_after_a_missing_name_belong_to_another_call() {
        let retries = Retries::default();
        for (ino, expected) in [(NEW, Some((false, false))), (OLD, None)] {
            retries.expect(7, [Some(OLD), None], None, true);
            retries.looked_up(7, None, Some(OLD));
            retries.looked_up(7, Some(ino), None);
            assert_eq!(next(&retries, 7, ino), expected);
        }
    }
}
