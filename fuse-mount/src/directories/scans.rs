//! Detects programs that read the files of directories in listing order, as `grep -r`, `tar` and `cp -r` do.
//!
//! A file of up to 128 KiB is read while its open is checked. If a program reads files in listing order, up to 16 more,
//! or 2 MiB, are read ahead. While it reads them to their end, this includes files of up to 1 MiB. Prefetched contents
//! are used only if the open finds the version that the file had before they were read
//! (`client/src/files/prefetch.rs`).

use crate::hash::HashMap;
use boomfs_client::{Entry, Ino, Kind};

/// Maximum files whose order is kept.
const CAPACITY: usize = 65_536;
/// The most files that are read ahead of a scan.
const MAX_AHEAD: usize = 16;
/// The most bytes. A slow link must deliver them before they expire.
const MAX_BYTES_AHEAD: u64 = 2 << 20;
/// A file of up to this size is worth prefetching even for a program that reads only its start.
const SMALL: u64 = 128 << 10;
/// A file of up to this size is prefetched if the previous one above [`SMALL`] was read to its end.
const MEDIUM: u64 = 1 << 20;

/// A file as it was listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Listed {
    pub ino: Ino,
    pub contents: u64,
    pub size: u64,
}

#[derive(Debug)]
struct Position {
    file: Listed,
    /// The next file with contents in the same page of the directory.
    next: Option<Ino>,
    /// The file before it has been read.
    is_expected: bool,
    is_prefetched: bool,
}

#[derive(Debug, Default)]
pub(crate) struct Scans {
    files: HashMap<Ino, Position>,
    /// How far to read ahead. It grows with each expected read and halves with any other, so it survives the step to
    /// another directory.
    depth: usize,
    /// The last file above [`SMALL`] whose start was read, until its end is read too.
    unfinished: Option<Listed>,
    reads_whole_files: bool,
}

impl Scans {
    /// Records the order of a page of a directory.
    pub(crate) fn listed(&mut self, entries: &[Entry]) {
        if self.files.len() + entries.len() > CAPACITY {
            self.files.clear();
        }
        let mut next = None;
        let files = entries.iter().rev().map(|entry| &entry.attr);
        for attr in files.filter(|attr| attr.kind == Kind::File && attr.size > 0) {
            let position = Position {
                file: Listed {
                    ino: attr.ino,
                    contents: attr.contents,
                    size: attr.size,
                },
                next: next.replace(attr.ino),
                is_expected: false,
                is_prefetched: false,
            };
            self.files.insert(attr.ino, position);
        }
    }

    /// The size of the largest file that is worth prefetching now.
    pub(crate) fn max_prefetch(&self) -> u64 {
        if self.reads_whole_files {
            MEDIUM
        } else {
            SMALL
        }
    }

    /// Records a read, and returns the files to prefetch.
    pub(crate) fn read(&mut self, ino: Ino, offset: u64, len: u64) -> Vec<Listed> {
        let due = if offset == 0 {
            self.begin(ino)
        } else {
            Vec::new()
        };
        let is_finished =
            |file: &mut Listed| file.ino == ino && offset.saturating_add(len) >= file.size;
        self.reads_whole_files |= self.unfinished.take_if(is_finished).is_some();
        due
    }

    fn begin(&mut self, ino: Ino) -> Vec<Listed> {
        let position = self.files.remove(&ino);
        self.reads_whole_files &= position.is_some() && self.unfinished.is_none();
        self.unfinished = position
            .as_ref()
            .map(|position| position.file)
            .filter(|file| file.size > SMALL);
        self.depth = match &position {
            Some(position) if position.is_expected => (self.depth + 2).min(MAX_AHEAD),
            _ => self.depth / 2,
        };
        let mut next = position.and_then(|position| position.next);
        if let Some(position) = next.and_then(|ino| self.files.get_mut(&ino)) {
            position.is_expected = true;
        }
        let (mut due, mut bytes, max_size) = (Vec::new(), 0, self.max_prefetch());
        for distance in 0..self.depth {
            let Some(position) = next.and_then(|ino| self.files.get_mut(&ino)) else {
                break;
            };
            // Waiting until half of the files are used lets the servers handle the others as a batch.
            if due.is_empty() && distance > self.depth / 2 {
                break;
            }
            if position.file.size <= max_size {
                bytes += position.file.size;
                if bytes > MAX_BYTES_AHEAD {
                    break;
                }
                if !std::mem::replace(&mut position.is_prefetched, true) {
                    due.push(position.file);
                }
            }
            next = position.next;
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::directories::dirs::tests::entry;
    use std::collections::HashSet;

    /// Lists 1,000 files in directories of `size`, and reads them in this order. Returns how many of the reads were
    /// prefetched, and how many files were in all.
    fn scan(size: usize, order: impl Iterator<Item = usize>) -> (usize, usize) {
        scan_files(size, order, 1, 1)
    }

    /// Like [`scan`], and reads `len` bytes of files of `bytes`.
    fn scan_files(
        size: usize,
        order: impl Iterator<Item = usize>,
        bytes: u64,
        len: u64,
    ) -> (usize, usize) {
        let mut entries: Vec<Entry> = (0..1000).map(entry).collect();
        entries.iter_mut().for_each(|entry| entry.attr.size = bytes);
        let (mut scans, mut prefetched, mut hits) = (Scans::default(), HashSet::new(), 0);
        entries.chunks(size).for_each(|page| scans.listed(page));
        for ino in order.map(|at| entries[at].attr.ino) {
            hits += usize::from(prefetched.contains(&ino));
            for file in scans.read(ino, 0, len) {
                assert!(prefetched.insert(file.ino), "{file:?} twice");
            }
        }
        (hits, prefetched.len())
    }

    #[test]
    fn a_scan_misses_only_the_first_file_of_later_directories() {
        assert_eq!(scan(1000, 0..1000), (998, 998));
        assert_eq!(scan(10, 0..1000), (899, 899));
    }

    #[test]
    fn medium_files_are_prefetched_only_for_a_program_that_reads_them_whole() {
        assert_eq!(scan_files(1000, 0..100, 400_000, 400_000), (98, 103));
        assert_eq!(scan_files(1000, 0..100, 400_000, 4096), (0, 0));
    }

    #[test]
    fn reads_in_another_order_prefetch_nothing() {
        assert_eq!(scan(1000, (0..1000).rev()), (0, 0));
        assert_eq!(scan(1000, (0..1000).step_by(7)), (0, 0));
    }
}
