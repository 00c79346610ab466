//! Records the revalidations that have followed each grant of a lock by the NameNode (S25).
//!
//! One grant can serve several processes, which have different files open and may lock at the same time.

use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// A forgotten record causes another revalidation.
const MAX_RECORDS: usize = 1 << 16;

/// What a revalidation covers.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) enum Scope {
    /// The locked file and all names.
    Mount,
    /// The other open files of a process.
    Process(u32),
}

#[derive(Default)]
pub(crate) struct LockGrants(Mutex<HashSet<(u64, Scope)>>);

impl LockGrants {
    fn lock(&self) -> MutexGuard<'_, HashSet<(u64, Scope)>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_revalidated(&self, grant: u64, scope: Scope) -> bool {
        self.lock().contains(&(grant, scope))
    }

    pub(crate) fn revalidated(&self, grant: u64, scope: Scope) {
        let mut records = self.lock();
        if records.len() >= MAX_RECORDS {
            records.clear();
        }
        records.insert((grant, scope));
    }
}
