//! First blocks that are allocated by `Create`, which saves an `AddBlock` round trip. No I/O.
//!
//! A delegated `Create` is still queued when the file is written, and requests the block then. Any other requests it if
//! the previous new file got data. If the `Create` is behind a barrier (`closes.rs`), `PrepareFile` gets the block sooner.

use crate::hash::HashMap;
use crate::limits;
use crate::retry::nanos;
use boomfs_wire::{Answer, Failure, Ino, LocatedBlock, Op};
use tokio::sync::oneshot;

#[derive(Debug)]
pub(crate) enum FirstBlock {
    Requested,
    Awaited(oneshot::Sender<LocatedBlock>),
    Allocated(LocatedBlock),
    /// Allocated before any write, at this monotonic time.
    Speculative(LocatedBlock, u64),
}

/// Whether a command may free an empty block of the file, or lets another client do so.
pub(crate) fn may_drop_block(op: &Op, file: Ino) -> bool {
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
pub(crate) struct FirstBlocks {
    pub blocks: HashMap<Ino, FirstBlock>,
    /// The next new file will probably be written.
    pub expects_data: bool,
    /// The leader of this connection has refused `PrepareFile`.
    pub cannot_prepare: bool,
}

impl FirstBlocks {
    pub(super) fn forget(&mut self, ino: Ino) {
        if let Some(FirstBlock::Speculative(..)) = self.blocks.remove(&ino) {
            self.expects_data = false;
        }
    }

    /// Forgets the blocks that a command may free.
    pub(super) fn invalidate(&mut self, op: &Op) {
        let ino = match op {
            // A path may name any file.
            Op::SetAttr {
                at, size: Some(_), ..
            } if !at.path.is_empty() => return self.blocks.clear(),
            Op::SetAttr { at, .. } => at.base,
            Op::Punch { ino, .. } | Op::ReleaseLease { ino } | Op::Commit { ino, .. } => *ino,
            _ => return,
        };
        if may_drop_block(op, ino) {
            self.forget(ino);
        }
    }

    /// Returns a receiver for a file's first block, unless none was requested or it was already taken.
    pub(crate) fn take(
        &mut self,
        ino: Ino,
        mono_ns: u64,
    ) -> Option<oneshot::Receiver<LocatedBlock>> {
        self.expects_data = true;
        let (sender, receiver) = oneshot::channel();
        match self.blocks.remove(&ino)? {
            FirstBlock::Speculative(_, since_ns)
                if mono_ns.saturating_sub(since_ns) > nanos(limits::FIRST_BLOCK_AGE) =>
            {
                return None;
            }
            FirstBlock::Allocated(block) | FirstBlock::Speculative(block, _) => {
                drop(sender.send(block))
            }
            FirstBlock::Requested | FirstBlock::Awaited(_) => {
                self.blocks.insert(ino, FirstBlock::Awaited(sender));
            }
        }
        Some(receiver)
    }

    /// Whether [`FirstBlocks::take`] would get a block without waiting.
    pub(crate) fn is_allocated(&self, ino: Ino) -> bool {
        matches!(self.blocks.get(&ino), Some(FirstBlock::Allocated(_)))
    }

    /// Handles the reply to a `PrepareFile`.
    pub(super) fn prepared(&mut self, ino: Ino, result: &Result<Answer, Failure>) {
        self.cannot_prepare |= result.is_err();
        if let (Some(first), Ok(Answer::Block(block))) = (self.blocks.remove(&ino), result) {
            self.allocated(ino, first, block.clone());
        }
    }

    fn allocated(&mut self, ino: Ino, first: FirstBlock, block: LocatedBlock) {
        match first {
            FirstBlock::Awaited(waits) => drop(waits.send(block)),
            _ => drop(self.blocks.insert(ino, FirstBlock::Allocated(block))),
        }
    }

    /// Extracts the block from the reply to a `Create` and returns the rest.
    pub(super) fn deliver(
        &mut self,
        op: &Op,
        result: Result<Answer, Failure>,
        mono_ns: u64,
    ) -> Result<Answer, Failure> {
        let Op::Create {
            ino, block: true, ..
        } = op
        else {
            return result;
        };
        // If the reply has no block, dropping the sender makes the waiter allocate one.
        let first = self.blocks.remove(ino);
        let Ok(Answer::Made(attr, block)) = result else {
            return result;
        };
        match first {
            Some(first) => self.allocated(*ino, first, block),
            None if *ino == Ino(0) => {
                let first = FirstBlock::Speculative(block, mono_ns);
                self.blocks.insert(attr.ino, first);
            }
            // The file was closed without using the block.
            None => {}
        }
        Ok(Answer::Attr(attr))
    }
}
