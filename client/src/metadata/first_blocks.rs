//! First blocks that are allocated by a delegated `Create`, which saves an `AddBlock` round trip. No I/O.

use boomfs_wire::{Answer, Failure, Ino, LocatedBlock, Op};
use std::collections::HashMap;
use tokio::sync::oneshot;

#[derive(Debug)]
pub enum First {
    /// It was asked for.
    Requested,
    /// Somebody waits for it.
    Awaited(oneshot::Sender<LocatedBlock>),
    /// Nobody has taken it yet.
    Allocated(LocatedBlock),
}

/// Whether a command may drop an empty block of a file, or lets others do so.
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
pub struct FirstBlocks(pub HashMap<Ino, First>);

impl FirstBlocks {
    /// A command is put in line behind which a new file may have its first block no more: who needs one asks for it.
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

    /// The first block of a new file, when it has come. `None`: none comes, or somebody has taken it.
    pub fn take(&mut self, ino: Ino) -> Option<oneshot::Receiver<LocatedBlock>> {
        let (sender, receiver) = oneshot::channel();
        match self.0.remove(&ino)? {
            First::Allocated(block) => drop(sender.send(block)),
            First::Requested | First::Awaited(_) => {
                self.0.insert(ino, First::Awaited(sender));
            }
        }
        Some(receiver)
    }

    /// Gives the first block of a new file to who waits for it. The rest is an answer as any other.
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
        // Without a block this is dropped: who waits asks for one.
        let first = self.0.remove(ino);
        let Ok(Answer::Made(attr, block)) = result else {
            return result;
        };
        match first {
            Some(First::Awaited(waits)) => drop(waits.send(block)),
            Some(_) => drop(self.0.insert(*ino, First::Allocated(block))),
            // The file was closed without it.
            None => {}
        }
        Ok(Answer::Attr(attr))
    }
}
