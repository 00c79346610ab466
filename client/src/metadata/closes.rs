//! Orders the data of background closes before the commands that publish it under a name. No I/O.
//!
//! A close is *pending* until the commit of its data is queued. A rename, link or symlink is a *barrier*: it stays in the
//! queue, with everything behind it, while an earlier close is pending. Only the commands that store data overtake it.
//!
//! **Invariant:** a pending close needs nothing that waits for a later barrier. Its file was created earlier, its
//! commands overtake the barrier and need no window permit, and a file that was created behind a barrier holds no
//! connection budget while it waits for a command.
//!
//! A later `Create` does not overtake a barrier, because a crash must leave a prefix of the operations. Its first block
//! is allocated ahead of it in an unnamed inode, so that the files are still stored in parallel
//! (`namenode/rules/ops/writing/prepare_file.olg`).

use crate::hash::HashMap;
use crate::limits;
use boomfs_wire::{Ino, Op};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use tokio::sync::Notify;

/// Whether a command gives existing data a new name.
pub(crate) fn is_barrier(op: &Op) -> bool {
    matches!(
        op,
        Op::Rename { .. }
            | Op::RenameWhiteout { .. }
            | Op::RenameAcrossQuotas { .. }
            | Op::Link { .. }
            | Op::Symlink { .. }
    )
}

/// The file whose data a command stores. Such commands overtake barriers.
pub(crate) fn stores_data(op: &Op) -> Option<Ino> {
    match op {
        Op::AddBlock { ino, .. }
        | Op::CopyBlock { ino, .. }
        | Op::UnshareBlock { ino, .. }
        | Op::ReplaceBlock { ino, .. }
        | Op::ReserveGeneration { ino, .. }
        | Op::RenewGeneration { ino, .. }
        | Op::RequestFence { ino }
        | Op::ReserveSpace { ino, .. }
        | Op::CommitGeneration { ino, .. }
        | Op::Commit { ino, .. }
        | Op::CommitSparse { ino, .. } => Some(*ino),
        _ => None,
    }
}

/// Whether later commands that store data of `file` must stay behind this one.
pub(crate) fn precedes_data(op: &Op, file: Ino) -> bool {
    match op {
        Op::Create { ino, .. } | Op::Punch { ino, .. } => *ino == file,
        Op::SetAttr { at, size, .. } => size.is_some() && at.base == file,
        op => stores_data(op) == Some(file),
    }
}

/// The background closes of a session, numbered from 1 in the order in which they began.
#[derive(Debug, Default)]
pub(crate) struct Closes {
    last: u64,
    pending: BTreeMap<u64, Ino>,
    /// For each file whose commit has no reply yet, the first close that it has ended.
    committing: HashMap<Ino, u64>,
    /// The last close that the newest barrier waits for.
    awaited: u64,
    /// For each file that was created behind a barrier, the last close that its `Create` waits for.
    held_creates: HashMap<Ino, u64>,
    /// Notified when a barrier may have been released.
    pub released: Arc<Notify>,
    /// How often the data of a close could not be stored, for lack of space or because of a conflict.
    pub losses: u64,
    /// Those files, until a rename or link has reported that.
    incomplete: BTreeSet<Ino>,
    /// Neither a sync nor the rename of a directory has reported the last loss.
    pub has_unreported_loss: bool,
}

impl Closes {
    /// Registers a close and returns its number.
    pub(crate) fn begin(&mut self, file: Ino) -> u64 {
        self.last += 1;
        self.pending.insert(self.last, file);
        self.last
    }

    /// Ends the pending closes of a file up to this number. Returns the first of them.
    pub(crate) fn end(&mut self, file: Ino, last: u64) -> Option<u64> {
        let was_holding = self.is_holding();
        let ended = self.pending.extract_if(..=last, |_, ino| *ino == file);
        let first = ended.map(|(number, _)| number).min();
        if was_holding {
            self.release();
        }
        first
    }

    /// Like [`Closes::end`], for closes whose commit is queued. They are pending again if it is discarded.
    pub(crate) fn commit(&mut self, file: Ino, last: u64) {
        if let Some(first) = self.end(file, last) {
            self.committing.entry(file).or_insert(first);
        }
    }

    pub(crate) fn committed(&mut self, file: Ino) {
        self.committing.remove(&file);
    }

    /// The commits of these files are discarded with their leases.
    pub(crate) fn reopen(&mut self, is_lost: impl Fn(&Ino) -> bool) {
        let lost = self.committing.extract_if(|file, _| is_lost(file));
        self.pending.extend(lost.map(|(file, first)| (first, file)));
    }

    /// The last pending close of a file.
    pub(crate) fn last_of(&self, file: Ino) -> Option<u64> {
        let mut pending = self.pending.iter().rev();
        pending.find_map(|(number, ino)| (*ino == file).then_some(*number))
    }

    fn release(&mut self) {
        if !self.is_holding() {
            self.held_creates.clear();
        }
        self.released.notify_waiters();
    }

    /// Registers a barrier and returns the last close that it waits for.
    pub(crate) fn add_barrier(&mut self) -> u64 {
        self.awaited = self.last;
        self.last
    }

    /// Whether a close up to this number is pending.
    pub(crate) fn is_pending(&self, last: u64) -> bool {
        let first = self.pending.first_key_value();
        first.is_some_and(|(first, _)| *first <= last)
    }

    /// Whether a barrier is waiting.
    pub(crate) fn is_holding(&self) -> bool {
        self.is_pending(self.awaited)
    }

    /// Records a `Create` that is queued while a barrier is waiting.
    pub(crate) fn hold_create(&mut self, file: Ino) {
        self.held_creates.insert(file, self.awaited);
    }

    pub(crate) fn forget_create(&mut self, file: Ino) {
        self.held_creates.remove(&file);
    }

    /// Whether the file's `Create` is behind a waiting barrier.
    pub(crate) fn is_create_held(&self, file: Ino) -> bool {
        let awaited = self.held_creates.get(&file);
        awaited.is_some_and(|last| self.is_pending(*last))
    }

    /// Records that the data of a close could not be stored.
    pub(crate) fn note_loss(&mut self, file: Ino) {
        self.losses += 1;
        self.has_unreported_loss = true;
        self.incomplete.insert(file);
        if self.incomplete.len() > limits::INCOMPLETE_FILES {
            self.incomplete.pop_first();
        }
    }

    pub(crate) fn has_incomplete_files(&self) -> bool {
        !self.incomplete.is_empty() || self.has_unreported_loss
    }

    pub(crate) fn is_incomplete(&self, file: Ino) -> bool {
        self.incomplete.contains(&file)
    }

    /// Forgets that a file is incomplete, and returns whether it was.
    pub(crate) fn take_incomplete(&mut self, file: Ino) -> bool {
        self.incomplete.remove(&file)
    }

    /// The client is closed, so no barrier is sent any more.
    pub(crate) fn clear(&mut self) {
        self.pending.clear();
        self.release();
    }
}
