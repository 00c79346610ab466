//! Tracks blocks whose replicas may not be on disk yet. No I/O.

use crate::limits;
use boomfs_wire::{Ino, LocatedBlock};
use std::collections::BTreeMap;

/// Blocks of one file by where they start, as the one who wrote them last knows them.
pub type Unsynced = BTreeMap<u64, LocatedBlock>;

/// Closed files with such blocks.
#[derive(Debug, Default)]
pub struct ClosedFiles {
    files: BTreeMap<Ino, Closed>,
}

#[derive(Debug)]
struct Closed {
    blocks: Unsynced,
    /// When their DataNodes are asked, monotonic ns.
    due_ns: u64,
}

impl ClosedFiles {
    /// No more can be remembered: the bytes of what is closed now have to be on disk.
    pub fn is_full(&self) -> bool {
        self.files.len() >= limits::UNSYNCED_FILES
    }

    /// No file has any.
    pub fn is_empty(&self) -> bool {
        self.files.is_empty()
    }

    /// Notes what a writer left, to be asked for later.
    pub fn insert(&mut self, ino: Ino, blocks: Unsynced, due_ns: u64) {
        if !blocks.is_empty() {
            self.files.insert(ino, Closed { blocks, due_ns });
        }
    }

    /// What is known of a file.
    pub fn get(&self, ino: Ino) -> Option<&Unsynced> {
        self.files.get(&ino).map(|closed| &closed.blocks)
    }

    /// The same, for who takes care of it from now on.
    pub fn take(&mut self, ino: Ino) -> Unsynced {
        self.files
            .remove(&ino)
            .map(|closed| closed.blocks)
            .unwrap_or_default()
    }

    /// The file was cut.
    pub fn resized(&mut self, ino: Ino, size: u64) {
        if let Some(closed) = self.files.get_mut(&ino) {
            cut(&mut closed.blocks, size);
            if closed.blocks.is_empty() {
                self.files.remove(&ino);
            }
        }
    }

    /// All that is known.
    pub fn all(&self) -> Vec<(Ino, Unsynced)> {
        self.files
            .iter()
            .map(|(ino, closed)| (*ino, closed.blocks.clone()))
            .collect()
    }

    /// The blocks of files whose time has come; they are due again later.
    pub fn due(&mut self, now_ns: u64, again_ns: u64) -> Vec<(Ino, Unsynced)> {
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

    /// These blocks of a file are on disk; what was written since is not among them.
    pub fn forget(&mut self, ino: Ino, synced: &Unsynced) {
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

/// A file was cut to a length: so are its blocks.
pub fn cut(blocks: &mut Unsynced, size: u64) {
    blocks.retain(|start, at| {
        at.length = at.length.min(size.saturating_sub(*start));
        *start < size
    });
}
