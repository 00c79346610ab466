//! Write leases that no writer holds, and recalls in progress. No I/O.
//!
//! **Invariant:** a granted lease is recorded here from the moment its reply arrives until a writer takes it or it is
//! released. A recall therefore finds the lease either here or with its writer.

use crate::hash::HashMap;
use crate::limits;
use crate::retry::nanos;
use boomfs_wire::{Attr, Ino};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Default)]
pub(crate) struct Leases {
    /// Leases without a writer, with the file's attributes. `None` if a release got no reply.
    spare: HashMap<Ino, Option<Attr>>,
    /// Releases whose replies overtook those of earlier commands, by sequence number.
    returned: BTreeMap<u64, Ino>,
    /// Recalls that have not been started.
    recalled: BTreeSet<Ino>,
    /// Recalls in progress, with their start times.
    returning: BTreeMap<Ino, u64>,
    /// Files whose lock delegation is being returned.
    unlocking: BTreeSet<Ino>,
    /// Recalled leases must not be reacquired before these times.
    yield_until_ns: HashMap<Ino, u64>,
}

impl Leases {
    /// Records a lease granted by command `seq`. A writer may already hold it.
    pub(crate) fn granted(&mut self, attr: &Attr, seq: u64) {
        let mut later = self.returned.range(seq..);
        if !later.any(|(_, ino)| *ino == attr.ino) {
            self.spare.insert(attr.ino, Some(attr.clone()));
        }
    }

    /// Records a release by command `seq`, which voids earlier grants. All replies up to `acked` have arrived.
    pub(crate) fn returned(&mut self, ino: Ino, seq: u64, acked: u64) {
        self.spare.remove(&ino);
        self.returned.insert(seq, ino);
        self.returned = self.returned.split_off(&(acked + 1));
    }

    /// Updates the attributes stored with a spare lease.
    pub(crate) fn refresh(&mut self, attr: &Attr) {
        if let Some(Some(known)) = self.spare.get_mut(&attr.ino) {
            known.clone_from(attr);
        }
    }

    /// Records a release whose outcome is unknown.
    pub(crate) fn mark_in_doubt(&mut self, ino: Ino) {
        self.spare.insert(ino, None);
    }

    /// Takes a lease for a writer.
    pub(crate) fn take(&mut self, ino: Ino) -> Option<Attr> {
        self.spare.remove(&ino).flatten()
    }

    /// Takes a spare lease in order to release it.
    pub(crate) fn take_spare(&mut self, ino: Ino) -> bool {
        self.spare.remove(&ino).is_some()
    }

    /// Drops the state of an expired session.
    pub(crate) fn lose(&mut self) {
        self.spare.clear();
        self.returned.clear();
        self.recalled.clear();
    }

    /// Queues a recall unless it is in progress.
    pub(crate) fn recall(&mut self, ino: Ino) {
        if !self.returning.contains_key(&ino) {
            self.recalled.insert(ino);
        }
    }

    /// Starts the next recall. [`Leases::finish_recall`] must follow.
    pub(crate) fn start_recall(&mut self, now_ns: u64) -> Option<Ino> {
        let ino = self.recalled.pop_first()?;
        self.returning.insert(ino, now_ns);
        Some(ino)
    }

    /// Ends a recall. The other client's backoff is about as long as the recall took, so the lease is not reacquired
    /// before its next retry.
    pub(crate) fn finish_recall(&mut self, ino: Ino, now_ns: u64) {
        let since_ns = self.returning.remove(&ino).unwrap_or(now_ns);
        let waited_ns = now_ns.saturating_sub(since_ns);
        let pause_ns = waited_ns
            .saturating_mul(2)
            .min(nanos(limits::CONFLICT_BACKOFF_MAX))
            .saturating_add(nanos(limits::RECALL_GRACE));
        self.yield_until_ns
            .insert(ino, now_ns.saturating_add(pause_ns));
    }

    /// The time until the lease may be reacquired.
    pub(crate) fn yield_for_ns(&mut self, ino: Ino, now_ns: u64) -> u64 {
        let left_ns = self
            .yield_until_ns
            .get(&ino)
            .map_or(0, |until_ns| until_ns.saturating_sub(now_ns));
        if left_ns == 0 {
            self.yield_until_ns.remove(&ino);
        }
        left_ns
    }

    /// Marks the start or end of a lock recall.
    pub(crate) fn set_returning_locks(&mut self, ino: Ino, in_progress: bool) {
        if in_progress {
            self.unlocking.insert(ino);
        } else {
            self.unlocking.remove(&ino);
        }
    }

    /// The inodes with a recall in progress. Also prunes expired yield times.
    pub(crate) fn returning(&mut self, now_ns: u64) -> Vec<Ino> {
        self.yield_until_ns.retain(|_, until_ns| *until_ns > now_ns);
        let locks = self.unlocking.iter();
        let locks = locks.filter(|ino| !self.returning.contains_key(*ino));
        self.returning.keys().chain(locks).copied().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INO: Ino = Ino(7);

    #[test]
    fn a_recalled_lease_is_not_retaken_before_the_other_client_retries() {
        let mut leases = Leases::default();
        let ms = 1_000_000;
        leases.recall(INO);
        assert_eq!(leases.start_recall(0), Some(INO));
        // A repeated recall is ignored while the first is in progress.
        leases.recall(INO);
        assert_eq!(leases.start_recall(ms), None);
        assert_eq!(leases.returning(ms), [INO]);
        leases.finish_recall(INO, 5 * ms);
        let pause = nanos(limits::RECALL_GRACE) + 10 * ms;
        assert_eq!(leases.yield_for_ns(INO, 5 * ms), pause);
        assert_eq!(leases.yield_for_ns(INO, 5 * ms + pause), 0);
        assert_eq!(leases.returning(0), []);
    }
}
