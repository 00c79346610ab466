//! Decides when delegations of existing directories are worth requesting. No I/O.
//!
//! With `delegate=all`, a mount requests directories during a burst of changes, and their subdirectories ahead of a
//! tree walk. A command grants the delegation, and the mount then reads the entries in pages; the first pages of up to
//! 32 directories that were requested ahead share one round trip.

use crate::limits;
use crate::retry::nanos;
use boomfs_wire::Ino;
use std::collections::HashMap;

/// A request is made from this change of a burst on.
const BURST: i32 = 3;
/// Changes that must pass after a request that did not help, and after a recall.
const FAILURE_PENALTY: i32 = 16;
const RECALL_PENALTY: i32 = 64;
/// Each directory that a burst changes allows this many others to be requested ahead of use.
const CREDIT_PER_DIRECTORY: usize = 32;
/// The credit of the first two directories is withheld, so that only a tree walk requests ahead.
const CREDIT_WITHHELD: usize = 2 * CREDIT_PER_DIRECTORY;
/// The NameNode's limit on directories per request.
const REQUEST: usize = 256;
/// Expired backoffs are dropped when there are this many.
const BACKOFFS: usize = 4096;

#[derive(Debug)]
struct Backoff {
    until_ns: u64,
    span_ns: u64,
}

#[derive(Debug, Default)]
pub(crate) struct Policy {
    /// The changes of the current burst, or the remaining penalty if negative.
    changes: i32,
    last_change_ns: u64,
    credit: usize,
    backoffs: HashMap<Ino, Backoff>,
}

impl Policy {
    pub(crate) fn note_change(&mut self, now_ns: u64) {
        if self.is_idle(now_ns) {
            (self.changes, self.credit) = (0, 0);
        }
        self.changes = (self.changes + 1).min(BURST);
        self.last_change_ns = now_ns;
    }

    fn is_idle(&self, now_ns: u64) -> bool {
        now_ns.saturating_sub(self.last_change_ns) > nanos(limits::BURST_GAP)
    }

    /// Records the first change to a directory that was read from the NameNode.
    pub(crate) fn note_directory(&mut self) {
        self.credit = (self.credit + CREDIT_PER_DIRECTORY).min(CREDIT_WITHHELD + REQUEST);
    }

    /// A request did not let the change complete locally.
    pub(crate) fn note_failure(&mut self) {
        self.changes = self.changes.min(-FAILURE_PENALTY);
    }

    /// Another client needed `dir`. It is left alone for a time that doubles with each recall.
    pub(crate) fn note_recall(&mut self, dir: Ino, now_ns: u64) {
        self.changes = -RECALL_PENALTY;
        let is_recent = |backoff: &Backoff| now_ns < backoff.until_ns + backoff.span_ns;
        if self.backoffs.len() >= BACKOFFS {
            self.backoffs.retain(|_, backoff| is_recent(backoff));
        }
        let span_ns = match self.backoffs.get(&dir) {
            Some(last) if is_recent(last) => {
                (2 * last.span_ns).min(nanos(limits::RECALL_BACKOFF_MAX))
            }
            _ => nanos(limits::RECALL_BACKOFF),
        };
        let until_ns = now_ns + span_ns;
        self.backoffs.insert(dir, Backoff { until_ns, span_ns });
    }

    pub(crate) fn may_request(&self, ino: Ino, now_ns: u64) -> bool {
        self.changes >= BURST && !self.avoids(ino, now_ns)
    }

    pub(crate) fn avoids(&self, dir: Ino, now_ns: u64) -> bool {
        self.backoffs
            .get(&dir)
            .is_some_and(|backoff| now_ns < backoff.until_ns)
    }

    /// How many directories may be requested ahead of use.
    pub(crate) fn ahead(&self, now_ns: u64) -> usize {
        match self.is_idle(now_ns) {
            true => 0,
            false => self.credit.saturating_sub(CREDIT_WITHHELD),
        }
    }

    /// Takes as many of `dirs` as may be requested ahead of use, in listing order.
    pub(crate) fn take_ahead(&mut self, dirs: &mut Vec<Ino>, now_ns: u64) -> Vec<Ino> {
        let count = dirs.len().min(self.ahead(now_ns));
        self.credit -= count;
        dirs.drain(..count).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;
    const DIR: Ino = Ino(7);

    fn burst(policy: &mut Policy, changes: i32, now_ns: u64) -> bool {
        (0..changes).for_each(|_| policy.note_change(now_ns));
        policy.may_request(DIR, now_ns)
    }

    #[test]
    fn occasional_changes_request_nothing() {
        let mut policy = Policy::default();
        assert!((1..10).all(|round| !burst(&mut policy, 2, round * 2 * SECOND)));
        assert!(burst(&mut policy, 3, 30 * SECOND));
    }

    #[test]
    fn the_backoff_doubles_while_recalls_continue() {
        let mut policy = Policy::default();
        for (recalled, allowed) in [(0, 10), (11, 31), (32, 72), (1000, 1010)] {
            policy.note_recall(DIR, recalled * SECOND);
            assert!(!burst(&mut policy, 100, allowed * SECOND - 1));
            assert!(burst(&mut policy, 1, allowed * SECOND));
        }
    }

    #[test]
    fn only_a_tree_walk_requests_directories_ahead() {
        let (mut policy, mut dirs) = (Policy::default(), vec![DIR; 100]);
        for expected in [0, 0, 32] {
            policy.note_change(0);
            policy.note_directory();
            assert_eq!(policy.take_ahead(&mut dirs, 0).len(), expected);
        }
        policy.note_directory();
        assert_eq!(policy.take_ahead(&mut dirs, 2 * SECOND), []);
    }
}
