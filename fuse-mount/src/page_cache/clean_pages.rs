//! Copies of the kernel's pages as they were before any store through a shared mapping.
//!
//! The kernel writes back whole pages. Comparing one with its copy shows which bytes a program has stored, so that the
//! others do not replace what another mount has written since (S14). FUSE does not report mappings, so the pages of all
//! files that have been open for both reading and writing are copied.
//!
//! **Invariant:** a page without a copy counts as stored in full, so losing a copy never loses a store.

use crate::hash::HashMap;
use boomfs_client::Ino;
use std::collections::{BTreeMap, VecDeque};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, PoisonError};

/// The limit for all copies. The oldest are dropped first.
pub(crate) const MAX_BYTES: u64 = 64 << 20;

fn page_size() -> u64 {
    page_size::get() as u64
}

/// Splits a range of a file into the offset of each page and the part of that page.
fn pieces(range: Range<u64>) -> impl Iterator<Item = (u64, Range<usize>)> {
    let size = page_size();
    (range.start / size..range.end.div_ceil(size)).map(move |index| {
        let page = index * size;
        let within =
            |at: u64| usize::try_from(at.saturating_sub(page).min(size)).unwrap_or_default();
        (page, within(range.start)..within(range.end))
    })
}

struct Page {
    bytes: Box<[u8]>,
    /// The page has all changes up to this content version.
    version: u64,
}

#[derive(Default)]
struct File {
    /// By offset.
    pages: BTreeMap<u64, Page>,
    /// All of the kernel's pages have the changes up to this content version.
    version: u64,
    /// The kernel may have pages without a copy.
    has_gaps: bool,
}

#[derive(Default)]
struct Table {
    files: HashMap<Ino, File>,
    /// Oldest first. Includes pages that have been removed.
    order: VecDeque<(Ino, u64)>,
}

impl Table {
    fn insert(&mut self, ino: Ino, offset: u64, data: &[u8], version: u64) {
        let Some(file) = self.files.get_mut(&ino) else {
            return;
        };
        let mut bytes = Vec::with_capacity(page_size::get());
        bytes.extend_from_slice(data);
        bytes.resize(page_size::get(), 0);
        let bytes = bytes.into_boxed_slice();
        if file.pages.insert(offset, Page { bytes, version }).is_none() {
            self.order.push_back((ino, offset));
        }
        if self.order.len() as u64 > MAX_BYTES / page_size()
            && let Some((ino, offset)) = self.order.pop_front()
            && let Some(file) = self.files.get_mut(&ino)
        {
            file.has_gaps |= file.pages.remove(&offset).is_some();
        }
    }

    fn part(&mut self, ino: Ino, page: u64, part: Range<usize>) -> Option<&mut [u8]> {
        self.files
            .get_mut(&ino)?
            .pages
            .get_mut(&page)?
            .bytes
            .get_mut(part)
    }
}

#[derive(Default)]
pub(crate) struct CleanPages(Mutex<Table>);

impl CleanPages {
    fn table(&self) -> MutexGuard<'_, Table> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn is_tracked(&self, ino: Ino) -> bool {
        self.table().files.contains_key(&ino)
    }

    /// Starts to copy a file's pages. `has_gaps`: the kernel may have some already.
    pub(crate) fn track(&self, ino: Ino, has_gaps: bool) {
        self.table().files.entry(ino).or_default().has_gaps |= has_gaps;
    }

    pub(crate) fn forget(&self, ino: Ino) {
        self.table().files.remove(&ino);
    }

    /// Whether the kernel may have pages without a copy.
    pub(crate) fn has_gaps(&self, ino: Ino) -> bool {
        self.table()
            .files
            .get(&ino)
            .is_none_or(|file| file.has_gaps)
    }

    /// Records that the kernel's pages are current at this content version.
    pub(crate) fn confirm(&self, ino: Ino, version: u64) {
        if let Some(file) = self.table().files.get_mut(&ino) {
            file.version = version;
        }
    }

    /// Records the reply to a read of these pages. The kernel pads it with zeros.
    pub(crate) fn filled(&self, ino: Ino, requested: Range<u64>, data: &[u8], version: u64) {
        let mut table = self.table();
        if table.files.contains_key(&ino) {
            let mut chunks = data.chunks(page_size::get());
            for (page, _) in pieces(requested) {
                table.insert(ino, page, chunks.next().unwrap_or_default(), version);
            }
        }
    }

    /// Records data that has been written from the kernel's pages. A partly written page is valid only if it was before.
    pub(crate) fn written(&self, ino: Ino, offset: u64, mut data: &[u8], version: u64) {
        let mut table = self.table();
        for (page, part) in pieces(offset..offset + data.len() as u64) {
            let piece = data.split_off(..part.len()).unwrap_or_default();
            if piece.len() == page_size::get() {
                table.insert(ino, page, piece, version);
            } else if let Some(bytes) = table.part(ino, page, part) {
                bytes.copy_from_slice(piece);
            }
        }
    }

    /// Records a truncation or a hole. The kernel drops the pages in the range, and zeroes the parts of others.
    pub(crate) fn zeroed(&self, ino: Ino, range: Range<u64>) {
        let mut table = self.table();
        let Some(file) = table.files.get_mut(&ino).filter(|_| !range.is_empty()) else {
            return;
        };
        let overlapping = range.start / page_size() * page_size()..range.end;
        let is_dropped = |page: &u64, copy: &mut Page| {
            let part = range.start.max(*page)..range.end.min(page + page_size());
            let (_, part) = pieces(part).next().unwrap_or_default();
            let bytes = copy.bytes.get_mut(part).unwrap_or_default();
            bytes.fill(0);
            bytes.len() == page_size::get()
        };
        file.pages
            .extract_if(overlapping, is_dropped)
            .for_each(drop);
    }

    /// The ranges of a writeback's data that must be written. A page is written in full if it is at least as new as the
    /// content version `since`, from which only this mount has written the file.
    pub(crate) fn stored(
        &self,
        ino: Ino,
        offset: u64,
        data: &[u8],
        since: u64,
    ) -> Vec<Range<usize>> {
        let (table, mut ranges, mut start) = (self.table(), Vec::<Range<usize>>::new(), 0);
        let mut add = |new: Range<usize>| match ranges.last_mut() {
            Some(last) if last.end == new.start => last.end = new.end,
            _ => ranges.push(new),
        };
        let file = table.files.get(&ino).filter(|file| file.version < since);
        for (page, part) in pieces(offset..offset + data.len() as u64) {
            let piece = start..start + part.len();
            start = piece.end;
            let outdated = file
                .and_then(|file| file.pages.get(&page))
                .filter(|copy| copy.version < since);
            match outdated.and_then(|copy| copy.bytes.get(part)) {
                Some(old) => (piece.zip(old))
                    .filter(|(at, old)| data.get(*at) != Some(*old))
                    .for_each(|(at, _)| add(at..at + 1)),
                None => add(piece),
            }
        }
        ranges
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INO: Ino = Ino(2);

    /// The start and end of each range.
    fn stored(pages: &CleanPages, data: &[u8], since: u64) -> Vec<(usize, usize)> {
        let ranges = pages.stored(INO, 0, data, since).into_iter();
        ranges.map(|range| (range.start, range.end)).collect()
    }

    fn with_page(data: &[u8]) -> CleanPages {
        let pages = CleanPages::default();
        pages.track(INO, false);
        pages.filled(INO, 0..page_size(), data, 1);
        pages
    }

    #[test]
    fn only_the_stores_to_an_outdated_page_are_written() {
        let pages = with_page(b"......");
        assert_eq!(stored(&pages, b"ab..c.", 1), [(0, 6)]);
        assert_eq!(stored(&pages, b"ab..c.", 2), [(0, 2), (4, 5)]);
        pages.written(INO, 0, b"ab", 2);
        pages.zeroed(INO, 5..u64::MAX);
        assert_eq!(stored(&pages, b".b....", 2), [(0, 1), (5, 6)]);
    }

    #[test]
    fn a_page_without_a_copy_is_written_in_full() {
        let pages = with_page(b"..");
        pages.filled(INO, page_size()..page_size() + MAX_BYTES, b"", 1);
        assert!(pages.has_gaps(INO));
        assert_eq!(stored(&pages, b"a.", 2), [(0, 2)]);
        assert_eq!(stored(&CleanPages::default(), b"a.", 2), [(0, 2)]);
    }
}
