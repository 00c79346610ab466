//! The write buffer of an arrangement.
//!
//! Changes first go to a write buffer, which is hashed by key, and sorted only for scans of a range of keys or of a key
//! with many changes. The buffer becomes an immutable batch of the arrangement when it holds 1,536 rows and about three
//! ticks of changes, or when a view needs it. Larger batches would need less merging in total, but each would pause the
//! engine for longer. Building a batch per tick, or feeding each table through a dataflow operator, would each cost a
//! third as much as a whole file creation.

use crate::engine::gaps::Gaps;
use crate::engine::spine::{Diff, hash};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use std::cell::{OnceCell, RefCell};

/// Changes that are not in a batch yet. They are hashed by their unique prefix. Only when a scan needs it are they also
/// hashed by their key, or sorted.
#[derive(Clone, Default)]
pub struct Recent {
    /// Rows in the arrangement's column order.
    bytes: Vec<u8>,
    /// In arrival order. Changes that canceled out have a zero diff.
    changed: Vec<Changed>,
    /// The number of nonzero diffs.
    live: usize,
    /// The newest change for each hash of a unique prefix.
    newest: HashTable<usize>,
    by_key: RefCell<KeyChains>,
    /// The indexes of live changes in row order, computed on demand.
    order: OnceCell<Vec<usize>>,
    /// The previous `order`. It covers the first `ordered` changes, including those now in `gone`.
    before: RefCell<Vec<usize>>,
    ordered: usize,
    gone: Vec<usize>,
    /// They cover the batches too, and are kept here because the buffer is copied when a snapshot would see a change.
    pub(crate) gaps: Gaps,
}

#[derive(Clone, Copy)]
struct Changed {
    hash: u64,
    start: usize,
    /// The lengths of the key and of the whole row.
    val: usize,
    end: usize,
    /// The change in multiplicity.
    diff: i32,
    /// The previous change with the same hash.
    earlier: usize,
}

/// The first `earlier.len()` changes by the hash of their key, including those that canceled out.
#[derive(Clone, Default)]
struct KeyChains {
    /// Each hash, with its newest change and its number of changes.
    newest: HashTable<(u64, usize, usize)>,
    /// The previous change with the same hash.
    earlier: Vec<usize>,
}

impl KeyChains {
    fn push(&mut self, hash: u64) {
        let entry = self.newest.entry(hash, |c| c.0 == hash, |c| c.0);
        let (_, newest, count) = entry.or_insert((hash, NONE, 0)).into_mut();
        let earlier = std::mem::replace(newest, self.earlier.len());
        self.earlier.push(earlier);
        *count += 1;
    }
}

/// A key with more changes than this is looked up in the sorted order.
const LONGEST_CHAIN: usize = 8;

/// No earlier change.
const NONE: usize = usize::MAX;

/// Up to this many differences are patched into the previous order individually.
const FEW: usize = 16;

/// The number of canceled changes that is always tolerated before compaction.
const MANY_GONE: usize = 64;

/// A larger buffer is freed when it is flushed.
const MAX_REUSED_ROWS: usize = 4_096;
const MAX_REUSED_BYTES: usize = 256 << 10;

/// A lookup key that matches at most one row.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Point<'k> {
    /// Packed leading columns.
    pub prefix: &'k [u8],
    /// The byte length of the unique prefix.
    pub identity: usize,
    /// The byte length of the arrangement's key, or `None` if the key is longer than `prefix`.
    pub key: Option<usize>,
}

#[inline]
fn row_of<'r>(bytes: &'r [u8], change: &Changed) -> &'r [u8] {
    let end = change.start + change.end;
    bytes.get(change.start..end).unwrap_or_default()
}

impl Recent {
    /// Adds a change. `write` appends the row and returns the lengths of its key and its unique prefix.
    pub fn add(&mut self, diff: i32, write: impl FnOnce(&mut Vec<u8>) -> (usize, usize)) {
        if let Some(order) = self.order.take() {
            (self.before, self.ordered) = (RefCell::new(order), self.changed.len());
            self.gone.clear();
        }
        let start = self.bytes.len();
        let (val, identity) = write(&mut self.bytes);
        let end = self.bytes.len() - start;
        let hash = hash(self.bytes.get(start..start + identity).unwrap_or_default());
        let new = Changed {
            hash,
            start,
            val,
            end,
            diff,
            earlier: NONE,
        };
        if diff > 0 {
            self.gaps.insert(row_of(&self.bytes, &new).split_at(val));
        }
        if !self.put(new) {
            self.bytes.truncate(start);
        }
        if self.changed.len() > 2 * self.live + MANY_GONE {
            self.tidy();
        }
    }

    /// Inserts a change. Returns false if it was merged with an earlier change of the same row.
    fn put(&mut self, mut new: Changed) -> bool {
        let changed = &self.changed;
        let get = |at: usize| changed.get(at);
        let hash_of = |at: &usize| get(*at).map_or(0, |c| c.hash);
        let place = changed.len();
        let newest = self
            .newest
            .entry(new.hash, |at| hash_of(at) == new.hash, hash_of);
        let mut newest = match newest {
            Entry::Occupied(newest) => newest,
            Entry::Vacant(none) => {
                none.insert(place);
                self.changed.push(new);
                self.live += 1;
                return true;
            }
        };
        let (mut later, mut at) = (NONE, *newest.get());
        while let Some(c) = get(at) {
            if row_of(&self.bytes, c) == row_of(&self.bytes, &new) {
                break;
            }
            (later, at) = (at, c.earlier);
        }
        let Some(same) = self.changed.get_mut(at) else {
            new.earlier = std::mem::replace(newest.get_mut(), place);
            self.changed.push(new);
            self.live += 1;
            return true;
        };
        same.diff += new.diff;
        if same.diff != 0 {
            return false;
        }
        let earlier = same.earlier;
        self.live -= 1;
        self.gone.push(at);
        match (self.changed.get_mut(later), earlier) {
            (Some(later), _) => later.earlier = earlier,
            (None, NONE) => {
                newest.remove();
            }
            (None, earlier) => *newest.get_mut() = earlier,
        }
        false
    }

    /// Empties the buffer. A buffer of the usual size keeps its allocations, because it would soon grow back.
    pub(crate) fn clear(&mut self) {
        let mut old = self.take();
        if old.changed.capacity() <= MAX_REUSED_ROWS && old.bytes.capacity() <= MAX_REUSED_BYTES {
            old.bytes.clear();
            old.changed.clear();
            old.newest.clear();
            old.by_key.get_mut().newest.clear();
            old.by_key.get_mut().earlier.clear();
            (self.bytes, self.changed) = (old.bytes, old.changed);
            (self.newest, self.by_key) = (old.newest, old.by_key);
        }
    }

    /// Empties the buffer and returns its changes.
    fn take(&mut self) -> Recent {
        let mut old = std::mem::take(self);
        self.gaps = std::mem::take(&mut old.gaps);
        old
    }

    /// Removes canceled changes.
    fn tidy(&mut self) {
        let old = self.take();
        for change in old.changed.iter().filter(|c| c.diff != 0) {
            let (start, earlier) = (self.bytes.len(), NONE);
            self.bytes.extend_from_slice(old.bytes_of(change));
            self.put(Changed {
                start,
                earlier,
                ..*change
            });
        }
    }

    /// The approximate memory in use.
    pub(crate) fn size(&self) -> usize {
        self.bytes.len() + self.changed.len() * size_of::<Changed>()
    }

    /// How many rows changed.
    pub fn rows(&self) -> usize {
        self.live
    }

    #[inline]
    fn bytes_of(&self, change: &Changed) -> &[u8] {
        row_of(&self.bytes, change)
    }

    /// The indexes of live changes in row order. Reuses the previous order.
    fn order(&self) -> &[usize] {
        self.order.get_or_init(|| {
            let change = |at: usize| self.changed.get(at);
            let is_live = |at: &usize| change(*at).is_some_and(|c| c.diff != 0);
            let row = |at: usize| change(at).map_or(&[][..], |c| self.bytes_of(c));
            let mut all = self.before.take();
            let place = |all: &[usize], at: usize| all.partition_point(|b| row(*b) < row(at));
            if self.gone.len() > FEW {
                all.retain(is_live);
            } else {
                for at in &self.gone {
                    let place = place(&all, *at);
                    if all.get(place) == Some(at) {
                        all.remove(place);
                    }
                }
            }
            let new = self.ordered..self.changed.len();
            let mut new: Vec<usize> = new.filter(is_live).collect();
            if new.len() <= FEW {
                for at in new {
                    all.insert(place(&all, at), at);
                }
                return all;
            }
            new.sort_unstable_by(|a, b| row(*a).cmp(row(*b)));
            let mut merged = Vec::with_capacity(all.len() + new.len());
            let mut rest = all.as_slice();
            for at in new {
                let (less, more) = rest.split_at(place(rest, at));
                merged.extend_from_slice(less);
                merged.push(at);
                rest = more;
            }
            merged.extend_from_slice(rest);
            merged
        })
    }

    /// The keys, values and diffs, in row order.
    pub(crate) fn in_order(&self) -> impl Iterator<Item = (&[u8], &[u8], Diff)> {
        let changes = self.order().iter();
        let changes = changes.filter_map(|at| self.changed.get(*at));
        changes.map(|c| {
            let (key, val) = self.bytes_of(c).split_at(c.val);
            (key, val, c.diff as Diff)
        })
    }

    /// Looks up the change that inserted a row. `None` means unchanged, and `Some(None)` means that no row matches anymore.
    #[inline]
    pub(crate) fn point(&self, hash: u64, point: &Point<'_>) -> Option<Option<usize>> {
        let get = |at: usize| self.changed.get(at);
        let same = |at: &usize| get(*at).is_some_and(|c| c.hash == hash);
        let mut next = *self.newest.find(hash, same)?;
        let identity = point.prefix.get(..point.identity)?;
        let mut gone = None;
        while let Some(c) = get(next) {
            let row = self.bytes_of(c);
            if row.starts_with(identity) {
                if c.diff > 0 {
                    return Some(row.starts_with(point.prefix).then_some(next));
                }
                gone = Some(None);
            }
            next = c.earlier;
        }
        gone
    }

    /// Calls `each` for the live changes of a key, in no order. Returns false instead if the key has many.
    pub(crate) fn of_key(&self, key_hash: u64, key: &[u8], mut each: impl FnMut(usize)) -> bool {
        let mut chains = self.by_key.borrow_mut();
        for at in chains.earlier.len()..self.changed.len() {
            chains.push(hash(self.change(at).0));
        }
        let chain = chains.newest.find(key_hash, |c| c.0 == key_hash);
        let Some(&(_, mut at, count)) = chain else {
            return true;
        };
        if count > LONGEST_CHAIN {
            return false;
        }
        while let Some(earlier) = chains.earlier.get(at) {
            if self.diff(at) != 0 && self.change(at).0 == key {
                each(at);
            }
            at = *earlier;
        }
        true
    }

    /// The diff of a change.
    pub(crate) fn diff(&self, at: usize) -> Diff {
        self.changed.get(at).map_or(0, |c| c.diff as Diff)
    }

    /// The key and value of a change.
    #[inline]
    pub fn change(&self, at: usize) -> (&[u8], &[u8]) {
        let change = self.changed.get(at);
        change.map_or((&[], &[]), |c| self.bytes_of(c).split_at(c.val))
    }

    /// The key and value at a position in row order.
    pub fn row(&self, at: usize) -> (&[u8], &[u8]) {
        self.change(self.order().get(at).copied().unwrap_or(NONE))
    }

    /// The diff at a position in row order.
    pub(crate) fn multiplicity(&self, at: usize) -> Diff {
        self.diff(self.order().get(at).copied().unwrap_or(NONE))
    }
}
