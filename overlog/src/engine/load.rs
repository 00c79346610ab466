//! Bulk loading: a stored table becomes one batch per arrangement, without passing through the write buffers.

use crate::api::{RunError, check_input};
use crate::engine::spine::{Batch, BatchCapacity, Tick, build_batch};
use crate::ir::{Program, RelId};
use crate::packed::Row;
use std::sync::Arc;

/// The size of a loader's chunks, in bytes. One growing buffer would be copied repeatedly.
const CHUNK: usize = 4 << 20;

/// A dataflow needs many times the size of a batch while it processes it.
const ROWS_FOR_VIEWS: usize = 200_000;

/// Collects the rows of a table for [`Node::load`](crate::node::Node::load).
pub struct Loader {
    program: Arc<Program>,
    pub(crate) rel: RelId,
    feeds_views: bool,
    /// Rows, each after its length.
    chunks: Vec<Vec<u8>>,
    rows: usize,
}

impl Loader {
    pub(crate) fn new(program: Arc<Program>, rel: RelId, feeds_views: bool) -> Loader {
        Loader {
            program,
            rel,
            feeds_views,
            chunks: Vec::new(),
            rows: 0,
        }
    }

    /// Adds a row whose key the table does not have yet. Rows in key order load fastest.
    ///
    /// # Errors
    /// The row does not match the table's schema.
    pub fn add(&mut self, row: &Row) -> Result<(), RunError> {
        check_input(&self.program, self.rel, row)?;
        let row = row.as_bytes();
        let needed = row.len() + size_of::<u32>();
        let is_full = |chunk: &Vec<u8>| chunk.len() + needed > CHUNK;
        if self.chunks.last().is_none_or(is_full) {
            let capacity = if self.chunks.is_empty() { 0 } else { CHUNK };
            self.chunks.push(Vec::with_capacity(capacity));
        }
        if let Some(chunk) = self.chunks.last_mut() {
            chunk.extend_from_slice(&(row.len() as u32).to_ne_bytes());
            chunk.extend_from_slice(row);
        }
        self.rows += 1;
        Ok(())
    }

    /// Whether to load these rows before adding more, to bound the memory that kept views need.
    pub fn is_full(&self) -> bool {
        self.feeds_views && self.rows >= ROWS_FOR_VIEWS
    }

    pub(crate) fn rows(&self) -> impl Iterator<Item = &[u8]> + Clone {
        self.chunks.iter().flat_map(|chunk| {
            let mut rest = chunk.as_slice();
            std::iter::from_fn(move || {
                let (length, after) = rest.split_first_chunk()?;
                let row;
                (row, rest) = after.split_at_checked(u32::from_ne_bytes(*length) as usize)?;
                Some(row)
            })
        })
    }

    /// The batch of one arrangement. `write` appends a row in its column order and returns the length of the key.
    /// `key_length` is given if that order is the declared one.
    pub(crate) fn batch(
        &self,
        write: impl Fn(&[u8], &mut Vec<u8>) -> usize,
        key_length: Option<impl Fn(&[u8]) -> usize>,
        hashed: bool,
        time: Tick,
    ) -> Option<Batch<Tick>> {
        let mut capacity = BatchCapacity {
            rows: self.rows,
            hashed,
            ..BatchCapacity::default()
        };
        if let Some(key_length) = key_length
            && self.rows().is_sorted_by(|a, b| a < b)
        {
            let rows = self.rows().map(|row| row.split_at(key_length(row)));
            for (key, val) in rows.clone() {
                capacity.key_bytes += key.len();
                capacity.val_bytes += val.len();
            }
            return build_batch(rows.map(|(key, val)| (key, val, 1)), capacity, time);
        }
        let mut bytes = Vec::with_capacity(self.chunks.iter().map(Vec::len).sum());
        let mut entries = Vec::with_capacity(self.rows);
        for row in self.rows() {
            let start = bytes.len();
            let key = write(row, &mut bytes);
            entries.push(Entry::new(&bytes, start, key));
            capacity.key_bytes += key;
        }
        capacity.val_bytes = bytes.len() - capacity.key_bytes;
        entries.sort_unstable_by(|a, b| {
            let whole = || a.row(&bytes).cmp(b.row(&bytes));
            a.head.cmp(&b.head).then_with(whole)
        });
        entries.dedup_by(|a, b| a.head == b.head && a.row(&bytes) == b.row(&bytes));
        let rows = entries.iter();
        let rows = rows.map(|entry| entry.row(&bytes).split_at(entry.key as usize));
        build_batch(rows.map(|(key, val)| (key, val, 1)), capacity, time)
    }
}

/// A row to sort. Its first bytes decide most comparisons without a cache miss.
struct Entry {
    head: u128,
    start: usize,
    key: u32,
    length: u32,
}

impl Entry {
    /// The entry for the last row of `bytes`.
    fn new(bytes: &[u8], start: usize, key: usize) -> Entry {
        let (row, mut head) = (bytes.get(start..).unwrap_or_default(), [0; 16]);
        head.iter_mut().zip(row).for_each(|(to, from)| *to = *from);
        Entry {
            head: u128::from_be_bytes(head),
            start,
            key: key as u32,
            length: row.len() as u32,
        }
    }

    fn row<'b>(&self, bytes: &'b [u8]) -> &'b [u8] {
        let end = self.start + self.length as usize;
        bytes.get(self.start..end).unwrap_or_default()
    }
}
