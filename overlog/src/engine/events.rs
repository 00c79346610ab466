//! The events of one tick: rows in a slab, sets by hash, hash indexes by column.

use crate::packed;
use hashbrown::hash_table::Entry;
use hashbrown::{DefaultHashBuilder, HashTable};
use std::cell::RefCell;
use std::hash::BuildHasher;

/// Rows in one slab.
#[derive(Default)]
pub struct RowBuf {
    bytes: Vec<u8>,
    ends: Vec<usize>,
}

impl RowBuf {
    #[inline]
    pub fn get(&self, at: usize) -> &[u8] {
        let start = if at == 0 {
            0
        } else {
            self.ends.get(at - 1).copied().unwrap_or_default()
        };
        let end = self.ends.get(at).copied().unwrap_or(start);
        self.bytes.get(start..end).unwrap_or_default()
    }

    pub fn len(&self) -> usize {
        self.ends.len()
    }

    pub fn is_empty(&self) -> bool {
        self.ends.is_empty()
    }

    pub fn push(&mut self, row: &[u8]) {
        self.bytes.extend_from_slice(row);
        self.ends.push(self.bytes.len());
    }

    /// The buffer to which a new row is appended. [`RowBuf::seal`] completes the row.
    pub fn writer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Ends the row that was written.
    pub fn seal(&mut self) {
        self.ends.push(self.bytes.len());
    }

    /// Drops what was written since the last row.
    pub fn abandon(&mut self) {
        let end = self.ends.last().copied().unwrap_or_default();
        self.bytes.truncate(end);
    }

    /// Removes the contents and retains the allocations.
    pub fn clear(&mut self) {
        self.bytes.clear();
        self.ends.clear();
    }

    pub fn iter(&self) -> impl Iterator<Item = &[u8]> {
        (0..self.len()).map(|i| self.get(i))
    }
}

/// The distinct values of a column in this tick, up to `FEW`.
struct Distinct {
    column: usize,
    /// One row for each value.
    rows: Vec<u32>,
    many: bool,
}

/// Tracking stops beyond this many distinct values.
const FEW: usize = 16;

/// A hash index on an event. It is filled lazily, because most ticks do not use it.
struct HashIndex {
    columns: Vec<usize>,
    keys: RowBuf,
    /// First and last row of each key.
    table: HashTable<(u32, u32)>,
    /// The next row with the same key.
    next: Vec<u32>,
}

const NONE: u32 = u32::MAX;

/// The rows of one event in this tick.
#[derive(Default)]
pub struct EventRows {
    rows: RowBuf,
    /// Where each column of each row ends, from the start of its row.
    ends: Vec<u32>,
    columns: usize,
    set: HashTable<u32>,
    indexes: Vec<RefCell<HashIndex>>,
    distinct: Vec<Distinct>,
    hasher: DefaultHashBuilder,
}

impl EventRows {
    /// Creates an empty event with the given hash indexes. `distinct` lists the columns to track for guards.
    pub fn new(columns: usize, indexes: &[Vec<usize>], distinct: &[usize]) -> EventRows {
        EventRows {
            columns,
            distinct: distinct
                .iter()
                .map(|c| Distinct {
                    column: *c,
                    rows: Vec::new(),
                    many: false,
                })
                .collect(),
            indexes: indexes
                .iter()
                .map(|c| {
                    RefCell::new(HashIndex {
                        columns: c.clone(),
                        keys: RowBuf::default(),
                        table: HashTable::new(),
                        next: Vec::new(),
                    })
                })
                .collect(),
            ..EventRows::default()
        }
    }

    /// The rows in insertion order.
    pub fn rows(&self) -> &RowBuf {
        &self.rows
    }

    /// Adds a row. Returns false for a duplicate.
    pub fn insert(&mut self, row: &[u8]) -> bool {
        self.insert_columns(Columns { row, ends: &[] })
    }

    /// Like [`EventRows::insert`]. If the row comes with the ends of its columns, it is not parsed.
    pub(crate) fn insert_columns(&mut self, Columns { row, ends }: Columns<'_>) -> bool {
        let (rows, hasher) = (&self.rows, &self.hasher);
        let entry = self.set.entry(
            hasher.hash_one(row),
            |at| rows.get(*at as usize) == row,
            |at| hasher.hash_one(rows.get(*at as usize)),
        );
        let (Entry::Vacant(entry), Ok(at)) = (entry, u32::try_from(rows.len())) else {
            return false;
        };
        entry.insert(at);
        self.rows.push(row);
        if ends.len() == self.columns {
            self.ends.extend_from_slice(ends);
        } else {
            let mut end = 0;
            for _ in 0..self.columns {
                end += packed::skip(row.get(end..).unwrap_or_default());
                self.ends.push(u32::try_from(end).unwrap_or(u32::MAX));
            }
        }
        if !self.distinct.is_empty() {
            self.track(at);
        }
        true
    }

    /// Adds the values of a new row to those of the tracked columns.
    fn track(&mut self, at: u32) {
        let mut all = std::mem::take(&mut self.distinct);
        let row = self.columns(at as usize);
        for distinct in &mut all {
            let new = row.get(distinct.column);
            let old = |at: &u32| self.columns(*at as usize).get(distinct.column);
            if !distinct.many && !distinct.rows.iter().any(|at| old(at) == new) {
                distinct.many = distinct.rows.len() == FEW;
                distinct.rows.push(at);
            }
        }
        self.distinct = all;
    }

    /// The columns of the row at an index.
    #[inline]
    pub fn columns(&self, at: usize) -> Columns<'_> {
        let from = at * self.columns;
        Columns {
            row: self.rows.get(at),
            ends: self.ends.get(from..from + self.columns).unwrap_or_default(),
        }
    }

    /// Returns false only if no value of the tracked column `at` satisfies `wanted`.
    pub(crate) fn may_have(&self, at: usize, wanted: impl Fn(&[u8]) -> bool) -> bool {
        let Some(distinct) = self.distinct.get(at).filter(|d| !d.many) else {
            return true;
        };
        let value = |row: &u32| self.columns(*row as usize).get(distinct.column);
        distinct.rows.iter().any(|row| wanted(value(row)))
    }

    /// Whether the row is present.
    pub fn contains(&self, row: &[u8]) -> bool {
        let hash = self.hasher.hash_one(row);
        self.set
            .find(hash, |i| self.rows.get(*i as usize) == row)
            .is_some()
    }

    /// The first row with this key in a hash index.
    pub fn first(&self, index: usize, key: &[u8]) -> Option<usize> {
        let mut index = self.indexes.get(index)?.borrow_mut();
        for at in index.next.len()..self.rows.len() {
            index.add(self.columns(at), u32::try_from(at).ok()?, &self.hasher);
        }
        let hash = self.hasher.hash_one(key);
        let found = index
            .table
            .find(hash, |(first, _)| index.keys.get(*first as usize) == key)?;
        Some(found.0 as usize)
    }

    /// The next row with the same key.
    pub fn next(&self, index: usize, at: usize) -> Option<usize> {
        self.after(Some(index), at)
    }

    /// The next row with the same key in a hash index or, without one, the next row.
    #[inline]
    pub(crate) fn after(&self, index: Option<usize>, at: usize) -> Option<usize> {
        let Some(index) = index else {
            return (at + 1 < self.rows.len()).then_some(at + 1);
        };
        let next = *self.indexes.get(index)?.borrow().next.get(at)?;
        (next != NONE).then_some(next as usize)
    }

    /// Removes the contents and retains the allocations.
    pub fn clear(&mut self) {
        if self.rows.is_empty() {
            return;
        }
        self.rows.clear();
        self.ends.clear();
        self.set.clear();
        for distinct in &mut self.distinct {
            distinct.rows.clear();
            distinct.many = false;
        }
        for index in &mut self.indexes {
            let index = index.get_mut();
            index.keys.clear();
            index.table.clear();
            index.next.clear();
        }
    }
}

/// A row with constant-time access to its columns.
#[derive(Clone, Copy)]
pub struct Columns<'a> {
    row: &'a [u8],
    ends: &'a [u32],
}

impl<'a> Columns<'a> {
    /// `ends` has the end of each column, or is empty if they are unknown.
    pub(crate) fn new(row: &'a [u8], ends: &'a [u32]) -> Self {
        Columns { row, ends }
    }

    /// A column's packed value.
    #[inline]
    pub fn get(&self, column: usize) -> &'a [u8] {
        let (start, end) = self.span(column);
        self.bytes(start, end)
    }

    /// Where a column starts and ends in the row.
    #[inline]
    pub fn span(&self, column: usize) -> (usize, usize) {
        let end = |column| self.ends.get(column).copied().unwrap_or(u32::MAX) as usize;
        (column.checked_sub(1).map_or(0, end), end(column))
    }

    /// A part of the row's bytes.
    #[inline]
    pub fn bytes(&self, from: usize, to: usize) -> &'a [u8] {
        self.row.get(from..to).unwrap_or_default()
    }
}

impl HashIndex {
    fn add(&mut self, row: Columns<'_>, at: u32, hasher: &DefaultHashBuilder) {
        for column in &self.columns {
            self.keys.writer().extend_from_slice(row.get(*column));
        }
        self.keys.seal();
        self.next.push(NONE);
        let keys = &self.keys;
        let key = keys.get(at as usize);
        let hash = hasher.hash_one(key);
        match self
            .table
            .find_mut(hash, |(first, _)| keys.get(*first as usize) == key)
        {
            Some((_, last)) => {
                if let Some(link) = self.next.get_mut(*last as usize) {
                    *link = at;
                }
                *last = at;
            }
            None => {
                self.table.insert_unique(hash, (at, at), |(first, _)| {
                    hasher.hash_one(keys.get(*first as usize))
                });
            }
        }
    }
}
