//! Records the revalidations that have followed each grant of a lock by the NameNode (S25).
//!
//! One grant can serve several processes, which have different files open and may lock at the same time.

use std::collections::HashSet;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Instant;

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
pub(crate) struct LockGrants {
    done: Mutex<HashSet<(u64, Scope)>>,
    names: Mutex<Option<Instant>>,
}

impl LockGrants {
    fn lock(&self) -> MutexGuard<'_, HashSet<(u64, Scope)>> {
        self.done.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// When the last completed revalidation of names began.
    pub(crate) fn names_revalidated(&self) -> Option<Instant> {
        *self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn set_names_revalidated(&self, began: Instant) {
        *self.names.lock().unwrap_or_else(PoisonError::into_inner) = Some(began);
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
