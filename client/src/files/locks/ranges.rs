//! The byte ranges that this client's processes have locked in one file. No I/O.

use boomfs_wire::FileLock;
use std::collections::{BTreeMap, BTreeSet};

/// The owner of a lock: a process for `fcntl`, an open file for `flock`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LockOwner {
    /// An ID that is unique within the client.
    pub owner: u64,
    /// The process ID.
    pub pid: u32,
}

/// A lock and its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldLock {
    /// The owner.
    pub by: LockOwner,
    /// The range and mode.
    pub lock: FileLock,
}

fn overlap(a: &FileLock, b: &FileLock) -> bool {
    a.first <= b.last && b.first <= a.last
}

fn touch(a: &FileLock, b: &FileLock) -> bool {
    a.first <= b.last.saturating_add(1) && b.first <= a.last.saturating_add(1)
}

/// Whether two locks of different owners conflict.
pub(crate) fn exclude(a: &FileLock, b: &FileLock) -> bool {
    overlap(a, b) && (a.exclusive || b.exclusive)
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Table(Vec<HeldLock>);

impl Table {
    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn has(&self, owner: u64) -> bool {
        self.0.iter().any(|held| held.by.owner == owner)
    }

    pub(crate) fn owners(&self) -> BTreeSet<u64> {
        self.0.iter().map(|held| held.by.owner).collect()
    }

    pub(crate) fn pids(&self) -> BTreeSet<u32> {
        self.0.iter().map(|held| held.by.pid).collect()
    }

    /// Finds a conflicting lock of another owner.
    pub(crate) fn conflict(&self, owner: u64, lock: &FileLock) -> Option<HeldLock> {
        let others = self.0.iter().filter(|held| held.by.owner != owner);
        others.copied().find(|held| exclude(&held.lock, lock))
    }

    /// Whether `lock` turns part of the owner's exclusive lock into a shared one.
    pub(crate) fn downgrades(&self, owner: u64, lock: &FileLock) -> bool {
        let mut own = self.0.iter().filter(|held| held.by.owner == owner);
        !lock.exclusive && own.any(|held| exclude(&held.lock, lock))
    }

    /// Replaces the owner's locks in the range, merging adjacent locks of the same mode.
    pub(crate) fn lock(&mut self, by: LockOwner, lock: FileLock) {
        let mut new = lock;
        self.0.retain(|held| {
            let joins = held.by.owner == by.owner
                && held.lock.exclusive == lock.exclusive
                && touch(&held.lock, &lock);
            if joins {
                new.first = new.first.min(held.lock.first);
                new.last = new.last.max(held.lock.last);
            }
            !joins
        });
        self.unlock(by.owner, lock.first, lock.last);
        self.0.push(HeldLock { by, lock: new });
    }

    /// Releases the owner's locks on `first..=last`.
    pub(crate) fn unlock(&mut self, owner: u64, first: u64, last: u64) {
        let cut = |held: HeldLock| {
            let FileLock {
                first: from,
                last: to,
                ..
            } = held.lock;
            if held.by.owner != owner || to < first || from > last {
                return [Some(held), None];
            }
            let part = |first: u64, last: u64| HeldLock {
                lock: FileLock {
                    first,
                    last,
                    ..held.lock
                },
                ..held
            };
            let before = (from < first).then(|| part(from, first - 1));
            let behind = (to > last).then(|| part(last + 1, to));
            [before, behind]
        };
        let old = std::mem::take(&mut self.0);
        self.0 = old.into_iter().flat_map(cut).flatten().collect();
    }

    /// The union of all owners' locks, sorted by offset.
    pub(crate) fn summary(&self) -> Vec<FileLock> {
        let mut locks: Vec<FileLock> = self.0.iter().map(|held| held.lock).collect();
        locks.sort_unstable_by_key(|lock| (lock.first, lock.last));
        let mut all: Vec<FileLock> = Vec::with_capacity(locks.len());
        for lock in locks {
            match all.last_mut() {
                Some(last) if last.exclusive == lock.exclusive && touch(last, &lock) => {
                    last.last = last.last.max(lock.last);
                }
                _ => all.push(lock),
            }
        }
        all
    }
}

/// For each open file handle, the ranges that were most recently locked through it.
#[derive(Debug, Default)]
pub(crate) struct Origins(BTreeMap<u64, Table>);

impl Origins {
    /// Each lock with its handle.
    pub(crate) fn all(&self) -> impl Iterator<Item = (u64, HeldLock)> {
        let tables = self.0.iter();
        tables.flat_map(|(handle, table)| table.0.iter().map(|held| (*handle, *held)))
    }

    /// Records a lock; `None` if it belongs to no handle.
    pub(crate) fn lock(&mut self, handle: Option<u64>, by: LockOwner, lock: FileLock) {
        self.unlock(by.owner, lock.first, lock.last);
        if let Some(handle) = handle {
            self.0.entry(handle).or_default().lock(by, lock);
        }
    }

    /// Removes an owner's range from all handles.
    pub(crate) fn unlock(&mut self, owner: u64, first: u64, last: u64) {
        self.0.retain(|_, table| {
            if table.has(owner) {
                table.unlock(owner, first, last);
            }
            !table.is_empty()
        });
    }

    /// The handles that hold locks.
    pub(crate) fn handles(&self) -> BTreeSet<u64> {
        self.0.keys().copied().collect()
    }

    /// Removes and returns the locks of a handle.
    pub(crate) fn take(&mut self, handle: u64) -> Vec<HeldLock> {
        self.0.remove(&handle).unwrap_or_default().0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const BYTES: u64 = 24;

    /// For each owner and byte, `Some(exclusive)` if it is locked.
    type Model = [[Option<bool>; BYTES as usize]; 3];

    fn step() -> impl Strategy<Value = (u64, u64, u64, Option<bool>)> {
        (0..3_u64, 0..BYTES, 0..BYTES, any::<Option<bool>>())
            .prop_map(|(owner, a, b, kind)| (owner, a.min(b), a.max(b), kind))
    }

    proptest! {
        #[test]
        fn range_locks_match_per_byte_model(steps in proptest::collection::vec(step(), 1..40)) {
            let mut table = Table::default();
            let mut model: Model = Default::default();
            for (owner, first, last, kind) in steps {
                let bytes = first as usize..=last as usize;
                if let Some(exclusive) = kind {
                    let lock = FileLock { first, last, exclusive };
                    let barred = (0..3).filter(|other| *other != owner as usize).any(|other| {
                        model[other][bytes.clone()].iter().flatten().any(|theirs| *theirs || exclusive)
                    });
                    prop_assert_eq!(table.conflict(owner, &lock).is_some(), barred);
                    if barred {
                        continue;
                    }
                    table.lock(LockOwner { owner, pid: 1 }, lock);
                } else {
                    table.unlock(owner, first, last);
                }
                model[owner as usize][bytes].fill(kind);
                let mut shown: Model = Default::default();
                for held in &table.0 {
                    for byte in held.lock.first..=held.lock.last {
                        let place = &mut shown[held.by.owner as usize][byte as usize];
                        prop_assert_eq!(place.replace(held.lock.exclusive), None, "twice");
                    }
                }
                prop_assert_eq!(shown, model);
                let in_all = |byte: usize| model.iter().filter_map(|of| of[byte]).max();
                let mut summary = [None; BYTES as usize];
                for lock in table.summary() {
                    for byte in lock.first..=lock.last {
                        prop_assert_eq!(summary[byte as usize].replace(lock.exclusive), None, "twice");
                    }
                }
                let wanted: Vec<_> = (0..BYTES as usize).map(in_all).collect();
                prop_assert_eq!(summary.to_vec(), wanted);
            }
        }
    }

    #[test]
    fn adjacent_locks_of_same_type_merge() {
        let by = LockOwner { owner: 1, pid: 7 };
        let mut table = Table::default();
        for first in [0, 20, 10] {
            let last = first + 9;
            table.lock(
                by,
                FileLock {
                    first,
                    last,
                    exclusive: true,
                },
            );
        }
        let whole = FileLock {
            first: 0,
            last: 29,
            exclusive: true,
        };
        assert_eq!(table.0, [HeldLock { by, lock: whole }]);
        table.unlock(1, 0, i64::MAX as u64);
        assert!(table.is_empty());
    }
}
