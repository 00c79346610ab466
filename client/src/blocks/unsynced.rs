//! Tracks blocks whose replicas may not be on disk yet. No I/O.

use crate::limits;
use boomfs_wire::{Ino, LocatedBlock};
use std::collections::BTreeMap;

/// A file's unsynced blocks by offset, as last written.
pub(crate) type Unsynced = BTreeMap<u64, LocatedBlock>;

/// Closed files with unsynced blocks.
#[derive(Debug, Default)]
pub(crate) struct ClosedFiles {
    files: BTreeMap<Ino, Closed>,
    /// How many more small files to sync while they are closed.
    early_syncs: u8,
}

#[derive(Debug)]
struct Closed {
    blocks: Unsynced,
    /// Monotonic time of the next check.
    due_ns: u64,
}

impl ClosedFiles {
    /// Whether further files must be synced on close.
    pub(crate) fn is_full(&self) -> bool {
        self.files.len() >= limits::UNSYNCED_FILES
    }

    /// Records that a rename had to wait for a sync. A program that replaces one file tends to replace more.
    pub(crate) fn note_replacement(&mut self) {
        self.early_syncs = limits::EARLY_SYNCS;
    }

    /// Whether to sync the small file that is being closed. That overlaps with its commit, unlike a sync at its rename.
    pub(crate) fn take_early_sync(&mut self) -> bool {
        let left = self.early_syncs.checked_sub(1);
        self.early_syncs = left.unwrap_or(0);
        left.is_some()
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Tracks the unsynced blocks of a finished writer.
    pub(crate) fn insert(&mut self, ino: Ino, blocks: Unsynced, due_ns: u64) {
        if !blocks.is_empty() {
            self.files.insert(ino, Closed { blocks, due_ns });
        }
    }

    pub(crate) fn get(&self, ino: Ino) -> Option<&Unsynced> {
        self.files.get(&ino).map(|closed| &closed.blocks)
    }

    /// Hands a file's blocks over to a new writer.
    pub(crate) fn take(&mut self, ino: Ino) -> Unsynced {
        self.files
            .remove(&ino)
            .map(|closed| closed.blocks)
            .unwrap_or_default()
    }

    /// Records a truncation.
    pub(crate) fn resized(&mut self, ino: Ino, size: u64) {
        if let Some(closed) = self.files.get_mut(&ino) {
            cut(&mut closed.blocks, size);
            if closed.blocks.is_empty() {
                self.files.remove(&ino);
            }
        }
    }

    pub(crate) fn all(&self) -> Vec<(Ino, Unsynced)> {
        self.files
            .iter()
            .map(|(ino, closed)| (*ino, closed.blocks.clone()))
            .collect()
    }

    /// Returns the files that are due for a check, and reschedules them for `again_ns`.
    pub(crate) fn due(&mut self, now_ns: u64, again_ns: u64) -> Vec<(Ino, Unsynced)> {
        let due = self
            .files
            .iter_mut()
            .filter(|(_, closed)| closed.due_ns <= now_ns);
        due.map(|(ino, closed)| {
            closed.due_ns = again_ns;
            (*ino, closed.blocks.clone())
        })
        .collect()
    }

    /// Stops tracking synced blocks, unless they were written again since.
    pub(crate) fn forget(&mut self, ino: Ino, synced: &Unsynced) {
        if let Some(closed) = self.files.get_mut(&ino) {
            closed
                .blocks
                .retain(|start, at| synced.get(start) != Some(at));
            if closed.blocks.is_empty() {
                self.files.remove(&ino);
            }
        }
    }
}

/// Truncates a block list to a file length.
pub(crate) fn cut(blocks: &mut Unsynced, size: u64) {
    blocks.retain(|start, at| {
        at.length = at.length.min(size.saturating_sub(*start));
        *start < size
    });
}
