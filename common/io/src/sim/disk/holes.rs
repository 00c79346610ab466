//! Holes in the files of a simulated disk.

use super::{Disk, PAGE, pages_of, piece};
use std::ops::Range;
use std::sync::Arc;

impl Disk {
    /// The unallocated byte ranges from an offset to the end of a file.
    pub(crate) fn holes(&self, ino: u64, mut at: u64) -> Vec<Range<u64>> {
        let mut holes = Vec::new();
        let Some(inode) = self.inodes.get(&ino) else {
            return holes;
        };
        let pages = inode.now.pages.range(at / PAGE as u64..);
        for start in pages
            .map(|(page, _)| page * PAGE as u64)
            .chain([inode.now.len])
        {
            if at < start {
                holes.push(at..start);
            }
            at = start + PAGE as u64;
        }
        holes
    }

    /// Frees the whole pages in a range and zeroes the rest of it.
    pub(crate) fn punch(&mut self, ino: u64, range: &Range<u64>) {
        let Some(inode) = self.inodes.get_mut(&ino) else {
            return;
        };
        let end = range.end.min(pages_of(inode.now.len) * PAGE as u64);
        let mut at = range.start;
        while at < end {
            let (page, from, till) = piece(at, end);
            if till - from == PAGE && inode.now.pages.remove(&page).is_some() {
                self.used = self.used.saturating_sub(PAGE as u64);
                inode.dirty.insert(page);
            } else if let Some(Some(bytes)) = inode.now.pages.get_mut(&page) {
                Arc::make_mut(bytes)
                    .get_mut(from..till)
                    .unwrap_or_default()
                    .fill(0);
                inode.dirty.insert(page);
            }
            at += (till - from) as u64;
        }
    }
}
