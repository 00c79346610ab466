//! Metered collections of packed rows. They grow without rehashing, so no single operation is long.

use super::meter::{Meter, Reservation};
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::ops::Deref;
use std::rc::Rc;

/// Packed columns.
pub(super) type Key = Box<[u8]>;

/// Maps with more entries are freed in slices.
const FREED_AT_ONCE: usize = 256;

/// The size of a log's buffers.
const CHUNK: usize = 1 << 20;

/// An ordered map from packed rows.
pub(super) struct Map<V: 'static> {
    entries: BTreeMap<Key, V>,
    memory: Reservation,
}

impl<V> Map<V> {
    /// Bytes of an entry besides its key. B-tree nodes are at least half full.
    const OVERHEAD: usize = 8 + 2 * size_of::<(Key, V)>();

    pub(crate) fn new(meter: &Rc<Meter>) -> Map<V> {
        Map {
            entries: BTreeMap::new(),
            memory: Reservation::new(meter),
        }
    }

    /// Changes the value of a key, which starts as `new()`. The entry stays if `change` returns true.
    pub(crate) fn update(
        &mut self,
        key: &[u8],
        new: impl FnOnce() -> V,
        change: impl FnOnce(&mut V) -> bool,
    ) {
        self.memory.meter.charge(4 + key.len() / 64);
        match self.entries.entry(key.into()) {
            Entry::Occupied(mut entry) => {
                if !change(entry.get_mut()) {
                    entry.remove();
                    self.memory.shrink(key.len() + Self::OVERHEAD);
                }
            }
            Entry::Vacant(entry) => {
                let mut value = new();
                if change(&mut value) {
                    entry.insert(value);
                    self.memory.grow(key.len() + Self::OVERHEAD);
                }
            }
        }
    }

    /// Adds an entry unless the key is present. Returns whether it was added.
    pub(crate) fn insert(&mut self, key: &[u8], value: V) -> bool {
        let before = self.len();
        self.update(key, || value, |_| true);
        self.len() > before
    }

    pub(crate) fn remove(&mut self, key: &[u8]) -> Option<V> {
        let entry = self.entries.remove_entry(key);
        self.released(entry).map(|(_, value)| value)
    }

    pub(crate) fn pop_first(&mut self) -> Option<(Key, V)> {
        let entry = self.entries.pop_first();
        self.released(entry)
    }

    pub(crate) fn pop_last(&mut self) -> Option<(Key, V)> {
        let entry = self.entries.pop_last();
        self.released(entry)
    }

    fn released(&mut self, entry: Option<(Key, V)>) -> Option<(Key, V)> {
        entry.inspect(|(key, _)| self.memory.shrink(key.len() + Self::OVERHEAD))
    }
}

impl Map<i64> {
    /// Adds to the multiplicity of a row. Rows with multiplicity zero are not stored.
    pub(crate) fn add(&mut self, row: &[u8], diff: i64) {
        self.update(
            row,
            || 0,
            |count| {
                *count += diff;
                *count != 0
            },
        );
    }
}

impl<V> Deref for Map<V> {
    type Target = BTreeMap<Key, V>;

    fn deref(&self) -> &Self::Target {
        &self.entries
    }
}

impl<V> Drop for Map<V> {
    fn drop(&mut self) {
        if self.len() > FREED_AT_ONCE {
            let entries = std::mem::take(&mut self.entries);
            self.memory.meter.discard(entries.into_iter());
        }
    }
}

/// Changes of rows in the order of their arrival.
pub(super) struct Log {
    /// Each record is a length, a change of multiplicity and a row.
    chunks: Vec<Vec<u8>>,
    memory: Reservation,
}

impl Log {
    pub(crate) fn new(meter: &Rc<Meter>) -> Log {
        Log {
            chunks: Vec::new(),
            memory: Reservation::new(meter),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(crate) fn push(&mut self, row: &[u8], diff: i64) {
        if self
            .chunks
            .last()
            .is_none_or(|chunk| chunk.len() + row.len() + 8 > CHUNK)
        {
            self.chunks.push(Vec::new());
        }
        if let Some(chunk) = self.chunks.last_mut() {
            chunk.extend((row.len() as u32).to_le_bytes());
            chunk.extend((diff as i32).to_le_bytes());
            chunk.extend_from_slice(row);
        }
        self.memory.grow(row.len() + 8);
    }

    pub(crate) fn take(&mut self) -> Log {
        let empty = Log::new(&self.memory.meter);
        std::mem::replace(self, empty)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = (&[u8], i64)> {
        self.chunks.iter().flat_map(|chunk| {
            let mut rest = chunk.as_slice();
            std::iter::from_fn(move || {
                let (length, after) = rest.split_first_chunk()?;
                let (diff, after) = after.split_first_chunk()?;
                let (row, after) = after.split_at_checked(u32::from_le_bytes(*length) as usize)?;
                rest = after;
                Some((row, i64::from(i32::from_le_bytes(*diff))))
            })
        })
    }
}

/// The least keys of a multiset.
pub(super) struct Least {
    pub keys: Map<i64>,
    /// Set once keys have been left out. All keys up to this one are present.
    bound: Option<Key>,
}

impl Least {
    pub(crate) fn new(meter: &Rc<Meter>) -> Least {
        Least {
            keys: Map::new(meter),
            bound: None,
        }
    }

    #[inline]
    pub(crate) fn add(&mut self, key: &[u8], diff: i64, capacity: usize) {
        if self.bound.as_deref().is_some_and(|bound| key > bound) {
            return;
        }
        self.keys.add(key, diff);
        if self.keys.len() > capacity {
            self.keys.pop_last();
            self.truncate();
        }
    }

    /// Records that keys beyond the present ones are unknown.
    pub(crate) fn truncate(&mut self) {
        self.bound = self.keys.keys().next_back().cloned();
    }

    /// Whether the `count` least keys are known.
    pub(crate) fn covers(&self, count: usize) -> bool {
        self.bound.is_none() || self.keys.len() >= count
    }
}

/// Reverses the order of packed values. This works because no packed value is a prefix of another.
pub(super) fn invert(bytes: &mut [u8]) {
    bytes.iter_mut().for_each(|byte| *byte = !*byte);
}

/// The given columns of a row, in the given order.
pub(super) fn project(row: &[u8], columns: &[usize]) -> Vec<u8> {
    let values = crate::engine::tables::columns_of(row);
    let mut out = Vec::with_capacity(row.len());
    for value in columns.iter().filter_map(|c| values.get(*c)) {
        out.extend_from_slice(value);
    }
    out
}
