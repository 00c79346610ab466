//! Rows in the order of their arrival, stored compactly, and their conversion to a batch of an arrangement.

use crate::engine::spine::{Batch, BatchCapacity, Tick, build_batch};

/// The size of a chunk, in bytes. One growing buffer would be copied repeatedly.
const CHUNK: usize = 4 << 20;

#[derive(Default)]
pub(crate) struct RowLog {
    /// Rows, each after its length.
    chunks: Vec<Vec<u8>>,
    len: usize,
}

/// A chunk of a log and an offset in it.
#[derive(Clone, Copy, Default)]
pub(crate) struct Position(usize, usize);

impl RowLog {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn push(&mut self, row: &[u8]) {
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
        self.len += 1;
    }

    pub(crate) fn append(&mut self, other: RowLog) {
        self.chunks.extend(other.chunks);
        self.len += other.len;
    }

    /// The row at a position, which moves on to the next row.
    #[inline]
    pub(crate) fn read(&self, Position(index, offset): &mut Position) -> Option<&[u8]> {
        let chunk = self.chunks.get(*index)?;
        let (length, rest) = chunk.get(*offset..)?.split_first_chunk()?;
        let row = rest.get(..u32::from_ne_bytes(*length) as usize)?;
        *offset += length.len() + row.len();
        if *offset == chunk.len() {
            (*index, *offset) = (*index + 1, 0);
        }
        Some(row)
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let mut position = Position::default();
        std::iter::from_fn(move || self.read(&mut position))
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
            rows: self.len,
            hashed,
            ..BatchCapacity::default()
        };
        if let Some(key_length) = key_length
            && self.iter().is_sorted_by(|a, b| a < b)
        {
            let rows = self.iter().map(|row| row.split_at(key_length(row)));
            for (key, val) in rows.clone() {
                capacity.key_bytes += key.len();
                capacity.val_bytes += val.len();
            }
            return build_batch(rows.map(|(key, val)| (key, val, 1)), capacity, time);
        }
        let mut bytes = Vec::with_capacity(self.chunks.iter().map(Vec::len).sum());
        let mut entries = Vec::with_capacity(self.len);
        for row in self.iter() {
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
