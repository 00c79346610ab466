//! First blocks that are allocated by a delegated `Create`, which saves an `AddBlock` round trip. No I/O.

use boomfs_wire::{Answer, Failure, Ino, LocatedBlock, Op};
use std::collections::HashMap;
use tokio::sync::oneshot;

#[derive(Debug)]
pub enum FirstBlock {
    Requested,
    Awaited(oneshot::Sender<LocatedBlock>),
    Allocated(LocatedBlock),
}

/// Whether a command may free an empty block of the file, or lets another client do so.
pub fn may_drop_block(op: &Op, file: Ino) -> bool {
    match op {
        Op::SetAttr {
            at, size: Some(_), ..
        } => at.base == file || !at.path.is_empty(),
        Op::Punch { ino, .. } | Op::ReleaseLease { ino } => *ino == file,
        Op::Commit { ino, release, .. } | Op::CommitSparse { ino, release, .. } => {
            *release && *ino == file
        }
        _ => false,
    }
}

#[derive(Debug, Default)]
pub struct FirstBlocks(pub HashMap<Ino, FirstBlock>);

impl FirstBlocks {
    /// Forgets the blocks that a command may free.
    pub(super) fn invalidate(&mut self, op: &Op) {
        let ino = match op {
            // A path may name any file.
            Op::SetAttr {
                at, size: Some(_), ..
            } if !at.path.is_empty() => return self.0.clear(),
            Op::SetAttr { at, .. } => at.base,
            Op::Punch { ino, .. } | Op::ReleaseLease { ino } | Op::Commit { ino, .. } => *ino,
            _ => return,
        };
        if may_drop_block(op, ino) {
            self.0.remove(&ino);
        }
    }

    /// Returns a receiver for a file's first block, unless none was requested or it was already taken.
    pub fn take(&mut self, ino: Ino) -> Option<oneshot::Receiver<LocatedBlock>> {
        let (sender, receiver) = oneshot::channel();
        match self.0.remove(&ino)? {
            FirstBlock::Allocated(block) => drop(sender.send(block)),
            FirstBlock::Requested | FirstBlock::Awaited(_) => {
                self.0.insert(ino, FirstBlock::Awaited(sender));
            }
        }
        Some(receiver)
    }

    /// Extracts the block from the reply to a `Create` and returns the rest.
    pub(super) fn deliver(
        &mut self,
        op: &Op,
        result: Result<Answer, Failure>,
    ) -> Result<Answer, Failure> {
        let Op::Create {
            ino, block: true, ..
        } = op
        else {
            return result;
        };
        // If the reply has no block, dropping the sender makes the waiter allocate one.
        let first = self.0.remove(ino);
        let Ok(Answer::Made(attr, block)) = result else {
            return result;
        };
        match first {
            Some(FirstBlock::Awaited(waits)) => drop(waits.send(block)),
            Some(_) => drop(self.0.insert(*ino, FirstBlock::Allocated(block))),
            // The file was closed without using the block.
            None => {}
        }
        Ok(Answer::Attr(attr))
    }
}
