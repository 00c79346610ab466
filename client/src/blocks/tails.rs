//! Caches the last partial page of recently written files. The kernel keeps the full pages of a write, but reads the
//! partial one again.

use crate::limits;
use boomfs_wire::{Attr, Ino};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::ops::Range;

/// A file's last partial page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Tail {
    start: u64,
    bytes: Bytes,
}

impl Tail {
    /// Records an acknowledged write, after which the file's length is `size`.
    pub(crate) fn wrote(&mut self, offset: u64, bytes: &[u8], size: u64) {
        let end = offset + bytes.len() as u64;
        let page = size - size % limits::PAGE;
        if end == size && offset <= page {
            let kept = usize::try_from(page - offset).map(|at| bytes.get(at..));
            *self = Tail {
                start: page,
                bytes: Bytes::copy_from_slice(kept.ok().flatten().unwrap_or_default()),
            };
        } else if end > self.start {
            *self = Tail::default();
        }
    }

    /// Reads a range if it is fully cached.
    pub(crate) fn read(&self, range: &Range<u64>) -> Option<Bytes> {
        let at = |offset: u64| usize::try_from(offset.checked_sub(self.start)?).ok();
        let (from, to) = (at(range.start)?, at(range.end)?);
        (from < to && to <= self.bytes.len()).then(|| self.bytes.slice(from..to))
    }
}

/// The tails of closed files, with their [`Attr::contents`]. The oldest inodes are evicted first.
#[derive(Default)]
pub(crate) struct Tails(BTreeMap<Ino, (u64, Tail)>);

impl Tails {
    /// Caches the tail of a closed file.
    pub(crate) fn keep(&mut self, ino: Ino, contents: u64, tail: Tail) {
        if tail.bytes.is_empty() {
            self.0.remove(&ino);
            return;
        }
        self.0.insert(ino, (contents, tail));
        while self.0.len() > limits::TAILS {
            self.0.pop_first();
        }
    }

    /// Reads a range if it is fully cached and the file is unchanged.
    pub(crate) fn read(&self, attr: &Attr, range: &Range<u64>) -> Option<Bytes> {
        let (contents, tail) = self.0.get(&attr.ino)?;
        if *contents == attr.contents {
            tail.read(range)
        } else {
            None
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The contents and the cached tail after these writes.
    fn written(writes: &[(u64, usize)]) -> (Vec<u8>, Tail) {
        let (mut file, mut tail) = (Vec::new(), Tail::default());
        for (nth, (offset, len)) in writes.iter().enumerate() {
            let bytes = vec![nth as u8 + 1; *len];
            let from = usize::try_from(*offset).unwrap();
            file.resize(file.len().max(from + len), 0);
            file[from..from + len].copy_from_slice(&bytes);
            tail.wrote(*offset, &bytes, file.len() as u64);
        }
        (file, tail)
    }

    #[test]
    fn tail_cache_keeps_last_partial_page() {
        for (writes, kept) in [
            (&[(0, 10)][..], Some(0)),
            (&[(0, 5000)], Some(4096)),
            (&[(0, 100), (100, 9000)], Some(8192)),
            (&[(0, 9000), (0, 4096)], Some(8192)),
            // The last page was written in parts, overwritten, or is full.
            (&[(0, 100), (100, 100)], None),
            (&[(0, 9000), (8000, 500)], None),
            (&[(0, 100), (5000, 100)], None),
            (&[(0, 8192)], None),
        ] {
            let (file, tail) = written(writes);
            let size = file.len() as u64;
            let from = size - size % limits::PAGE;
            let expected = kept.map(|start| Bytes::from(file[start..].to_vec()));
            assert_eq!(tail.read(&(from..size)), expected, "{writes:?}");
            assert_eq!(tail.read(&(from..size + 1)), None);
            assert_eq!(tail.read(&(size..size)), None);
            if from > 0 {
                assert_eq!(tail.read(&(from - 1..size)), None);
            }
        }
    }
}
