//! Write leases that no writer holds, and recalls in progress. No I/O.
//!
//! **Invariant:** a granted lease is recorded here from the moment its reply arrives until a writer takes it or it is
//! released. A recall therefore finds the lease either here or with its writer.

use crate::limits;
use crate::retry::nanos;
use boomfs_wire::{Attr, Ino};
use std::collections::{BTreeMap, BTreeSet, HashMap};

/// See the module.
#[derive(Debug, Default)]
pub struct Leases {
    /// With the file as it is under the lease; `None`: it may have been given back, for nobody heard whether it was.
    spare: HashMap<Ino, Option<Attr>>,
    /// Returns that were answered before a command ahead of them, by their numbers.
    returned: BTreeMap<u64, Ino>,
    /// Files that others want and nobody here has looked at yet.
    recalled: BTreeSet<Ino>,
    /// Files that are being brought, and since when, ns.
    returning: BTreeMap<Ino, u64>,
    /// Files whose locks are being given back.
    unlocking: BTreeSet<Ino>,
    /// Files that others are to have first, and until when, ns.
    yield_until_ns: HashMap<Ino, u64>,
}

impl Leases {
    /// The NameNode gave a lease, by the command of this number: perhaps one that a writer here has already.
    pub fn granted(&mut self, attr: &Attr, seq: u64) {
        let mut later = self.returned.range(seq..);
        if !later.any(|(_, ino)| *ino == attr.ino) {
            self.spare.insert(attr.ino, Some(attr.clone()));
        }
    }

    /// A lease was given back by the command of this number: whatever gave it before is void. All answers up to `acked`
    /// have come.
    pub fn returned(&mut self, ino: Ino, seq: u64, acked: u64) {
        self.spare.remove(&ino);
        self.returned.insert(seq, ino);
        self.returned = self.returned.split_off(&(acked + 1));
    }

    /// The NameNode told of a file. Under the lease that is how it stays until a writer takes it.
    pub fn refresh(&mut self, attr: &Attr) {
        if let Some(Some(known)) = self.spare.get_mut(&attr.ino) {
            known.clone_from(attr);
        }
    }

    /// Nobody knows whether a lease was given back.
    pub fn mark_in_doubt(&mut self, ino: Ino) {
        self.spare.insert(ino, None);
    }

    /// Takes a lease for a writer.
    pub fn take(&mut self, ino: Ino) -> Option<Attr> {
        self.spare.remove(&ino).flatten()
    }

    /// Takes a lease that no writer has, to give it back.
    pub fn take_spare(&mut self, ino: Ino) -> bool {
        self.spare.remove(&ino).is_some()
    }

    /// The session ended, and all that it had.
    pub fn lose(&mut self) {
        self.spare.clear();
        self.returned.clear();
        self.recalled.clear();
    }

    /// Somebody else wants a file.
    pub fn recall(&mut self, ino: Ino) {
        if !self.returning.contains_key(&ino) {
            self.recalled.insert(ino);
        }
    }

    /// The next file that is wanted; [`Leases::brought`] is to follow.
    pub fn start_recall(&mut self, now_ns: u64) -> Option<Ino> {
        let ino = self.recalled.pop_first()?;
        self.returning.insert(ino, now_ns);
        Some(ino)
    }

    /// What was wanted of a file is done. Whoever asked for it asks again after about as long as it waited until now:
    /// until then nobody here takes the file again.
    pub fn finish_recall(&mut self, ino: Ino, now_ns: u64) {
        let since_ns = self.returning.remove(&ino).unwrap_or(now_ns);
        let waited_ns = now_ns.saturating_sub(since_ns);
        let pause_ns = waited_ns
            .saturating_mul(2)
            .min(nanos(limits::CONFLICT_BACKOFF_MAX))
            .saturating_add(nanos(limits::RECALL_GRACE));
        self.yield_until_ns
            .insert(ino, now_ns.saturating_add(pause_ns));
    }

    /// How long others are to have a file first, ns.
    pub fn yield_for_ns(&mut self, ino: Ino, now_ns: u64) -> u64 {
        let left_ns = self
            .yield_until_ns
            .get(&ino)
            .map_or(0, |until_ns| until_ns.saturating_sub(now_ns));
        if left_ns == 0 {
            self.yield_until_ns.remove(&ino);
        }
        left_ns
    }

    /// Notes that the locks of a file are being given back, or, if that is not under way any more, forgets it.
    pub fn set_returning_locks(&mut self, ino: Ino, in_progress: bool) {
        if in_progress {
            self.unlocking.insert(ino);
        } else {
            self.unlocking.remove(&ino);
        }
    }

    /// Files whose bytes are being brought, or whose locks are being given back; forgets what is of no use any more.
    pub fn returning(&mut self, now_ns: u64) -> Vec<Ino> {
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
        // Called again while it is on its way.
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
