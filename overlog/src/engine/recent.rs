//! What was changed of an arrangement since its last batch.

use crate::engine::spine::{Diff, hash};
use hashbrown::HashTable;
use hashbrown::hash_table::Entry;
use std::cell::{OnceCell, RefCell};

/// Changes of an arrangement that are in no batch yet: they are found by the columns that identify a row, and sorted only
/// when somebody goes over them.
#[derive(Clone, Default)]
pub struct Recent {
    /// Rows in the arrangement's column order.
    bytes: Vec<u8>,
    /// In the order in which they came. What came and went again has no multiplicity.
    changed: Vec<Changed>,
    /// How many have a multiplicity.
    live: usize,
    /// The newest of those that are of the same row.
    newest: HashTable<usize>,
    /// Places of those with a multiplicity in the order of their rows, once somebody goes over them.
    order: OnceCell<Vec<usize>>,
    /// What that was before the last changes: of the first `ordered` of them, also those that went since.
    before: RefCell<Vec<usize>>,
    ordered: usize,
    gone: Vec<usize>,
}

/// A change of a row.
#[derive(Clone, Copy)]
struct Changed {
    hash: u64,
    start: usize,
    /// How long its key is, and how long it is itself.
    val: usize,
    end: usize,
    /// What is added to its multiplicity.
    diff: i32,
    /// An earlier change of what the row was before.
    earlier: usize,
}

/// No earlier change.
const NONE: usize = usize::MAX;

/// So many differences from an order are mended one by one.
const FEW: usize = 16;

/// So many changes that are none any more are kept.
const MANY_GONE: usize = 64;

/// A row of an arrangement by its columns, of which those that identify it are all there.
#[derive(Clone, Copy, Debug)]
pub struct Point<'k> {
    /// Packed leading columns.
    pub prefix: &'k [u8],
    /// So many bytes of them identify the row.
    pub identity: usize,
    /// So many bytes of them are the arrangement's key; `None` if that has more columns.
    pub key: Option<usize>,
}

#[inline]
fn row_of<'r>(bytes: &'r [u8], change: &Changed) -> &'r [u8] {
    let end = change.start + change.end;
    bytes.get(change.start..end).unwrap_or_default()
}

impl Recent {
    /// Adds a change of a row that `write` appends; it gives where the value starts and where the columns end that
    /// identify the row.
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
        if !self.put(new) {
            self.bytes.truncate(start);
        }
        if self.changed.len() > 2 * self.live + MANY_GONE {
            self.tidy();
        }
    }

    /// Takes in a change; false if it was added to one of the same row.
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

    /// Forgets what came and went again.
    fn tidy(&mut self) {
        let old = std::mem::take(self);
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

    /// Places of the changes in the order of their rows: mostly the order before, with few differences.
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

    /// Keys and values in order, with what is added to their multiplicities.
    pub fn in_order(&self) -> impl Iterator<Item = (&[u8], &[u8], Diff)> {
        let changes = self.order().iter();
        let changes = changes.filter_map(|at| self.changed.get(*at));
        changes.map(|c| {
            let (key, val) = self.bytes_of(c).split_at(c.val);
            (key, val, c.diff as Diff)
        })
    }

    /// What was changed of a row: nothing, that it went, or what it is now.
    #[inline]
    pub fn point(&self, hash: u64, point: &Point<'_>) -> Option<Option<(&[u8], &[u8])>> {
        let get = |at: usize| self.changed.get(at);
        let same = |at: &usize| get(*at).is_some_and(|c| c.hash == hash);
        let mut next = *self.newest.find(hash, same)?;
        let identity = point.prefix.get(..point.identity)?;
        let mut gone = None;
        while let Some(c) = get(next) {
            let row = self.bytes_of(c);
            if row.starts_with(identity) {
                if c.diff > 0 {
                    let found = row.starts_with(point.prefix);
                    return Some(found.then(|| row.split_at(c.val)));
                }
                gone = Some(None);
            }
            next = c.earlier;
        }
        gone
    }

    /// The row at a place of their order: key and value.
    pub fn row(&self, at: usize) -> (&[u8], &[u8]) {
        let change = self.order().get(at);
        let change = change.and_then(|at| self.changed.get(*at));
        change.map_or((&[], &[]), |c| self.bytes_of(c).split_at(c.val))
    }

    /// What is added to its multiplicity.
    pub fn multiplicity(&self, at: usize) -> Diff {
        let change = self.order().get(at);
        let change = change.and_then(|at| self.changed.get(*at));
        change.map_or(0, |c| c.diff as Diff)
    }
}
