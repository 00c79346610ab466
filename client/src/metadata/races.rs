//! Detects commands that run concurrently with a read of delegated entries. No I/O.
//!
//! A read request is not ordered with the session's commands. Its reply may or may not reflect a command that was
//! uncommitted at any time while it ran, so nothing that such a command changes may be cached from the reply.

use boomfs_wire::{At, Ino, Name, Op};
use std::collections::{HashMap, HashSet};

/// What a command may change.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Touch {
    /// An inode's attributes, or a directory's entries.
    Inode(Ino),
    /// The inode behind a name.
    Entry(Ino, Name),
    Everything,
}

impl Touch {
    /// The one list of the effects that commands have on cached state.
    pub(crate) fn of(op: &Op) -> Vec<Touch> {
        let named = |at: &At| match at.path.as_slice() {
            [] => vec![Touch::Inode(at.base)],
            [name] => vec![Touch::Inode(at.base), Touch::Entry(at.base, name.clone())],
            // Only the NameNode can resolve a longer path.
            _ => vec![Touch::Everything],
        };
        match op {
            Op::Mkdir { at, .. }
            | Op::Create { at, .. }
            | Op::Symlink { at, .. }
            | Op::Unlink { at }
            | Op::Rmdir { at }
            | Op::RemoveTree { at }
            | Op::SetAttr { at, .. } => named(at),
            Op::Rename { from, to, .. }
            | Op::RenameWhiteout { from, to, .. }
            | Op::RenameAcrossQuotas { from, to, .. } => [named(from), named(to)].concat(),
            Op::Link { ino, at } => [vec![Touch::Inode(*ino)], named(at)].concat(),
            Op::Commit { ino, .. }
            | Op::CommitSparse { ino, .. }
            | Op::SetXattr { ino, .. }
            | Op::Punch { ino, .. } => vec![Touch::Inode(*ino)],
            Op::ReserveInodes { .. }
            | Op::DelegateExisting { .. }
            | Op::PrepareFile { .. }
            | Op::TmpFile { .. }
            | Op::AcquireLease { .. }
            | Op::ReleaseLease { .. }
            | Op::AddBlock { .. }
            | Op::CopyBlock { .. }
            | Op::UnshareBlock { .. }
            | Op::ReplaceBlock { .. }
            | Op::ReserveGeneration { .. }
            | Op::RenewGeneration { .. }
            | Op::RequestFence { .. }
            | Op::ReserveSpace { .. }
            | Op::CommitGeneration { .. }
            | Op::SetLocks { .. }
            | Op::SetQuota { .. } => Vec::new(),
            _ => vec![Touch::Everything],
        }
    }
}

/// For each read in progress, what was touched while it ran.
#[derive(Debug, Default)]
pub(crate) struct Races {
    reads: HashMap<u64, HashSet<Touch>>,
    last: u64,
}

impl Races {
    /// Starts a read and returns its number. `pending` is what uncommitted commands touch.
    pub(crate) fn begin(&mut self, pending: HashSet<Touch>) -> u64 {
        self.last += 1;
        self.reads.insert(self.last, pending);
        self.last
    }

    pub(crate) fn note(&mut self, touch: &Touch) {
        for touched in self.reads.values_mut() {
            touched.insert(touch.clone());
        }
    }

    pub(crate) fn end(&mut self, read: u64) -> Option<HashSet<Touch>> {
        self.reads.remove(&read)
    }
}
