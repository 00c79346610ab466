//! Copies of whole blocks, which DataNodes make by themselves.

use super::state::Block;
use super::{FileWriter, Shared, to_its_end};
use crate::Error;
use crate::layout::{Layout, Places};
use crate::pipeline::Pipeline;
use boomfs_io::Boxed;
use boomfs_wire::{Ino, LocatedBlock, Op};
use std::ops::Range;
use std::sync::Arc;

/// What one call copies at most, bytes, if that is more than a block: whoever waits can be interrupted in between.
const AT_A_TIME: u64 = 256 << 20;

/// What is to be copied.
#[derive(Clone, Copy, Debug)]
pub struct Original {
    /// The file.
    pub ino: Ino,
    /// Where in it, bytes.
    pub offset: u64,
    /// How many bytes.
    pub length: u64,
}

impl FileWriter {
    /// Copies from another file what its DataNodes can copy without the bytes coming here: whole blocks, to where this file
    /// has none. Answers how many bytes that were from the start on; the rest is for the caller to read and write.
    ///
    /// # Errors
    /// As [`write_at`](FileWriter::write_at).
    pub fn copy_blocks(&self, from: Original, to: u64) -> Boxed<'static, Result<u64, Error>> {
        let writer = self.clone();
        let done = async move {
            loop {
                let (shared, gate) = writer.take_turn().await?;
                drop(gate);
                if let Some(copied) = shared.copy_blocks(from, to).await? {
                    return Ok(copied);
                }
            }
        };
        to_its_end("copy", self.ino(), done)
    }
}

impl Shared {
    /// `None`: it has no lease any more, and nothing was done.
    async fn copy_blocks(
        self: &Arc<Shared>,
        from: Original,
        to: u64,
    ) -> Result<Option<u64>, Error> {
        let size = self.block_size;
        let is_whole = from.offset.is_multiple_of(size) && to.is_multiple_of(size);
        if !is_whole || from.ino == self.ino {
            return Ok(Some(0));
        }
        if let Some((_, writer)) = self.inner.files.writer(from.ino) {
            writer.flush().await?;
        }
        let _gate = self.gate.write().await;
        if self.has_ended() {
            return Ok(None);
        }
        self.flush().await?;
        let length = from.length.min(AT_A_TIME.max(size));
        let theirs = self.inner.files.layout(from.ino);
        theirs.forget();
        let theirs = self
            .places_of(&theirs, from.offset..from.offset.saturating_add(length))
            .await?;
        let mine = self
            .places_of(&self.layout, to..to.saturating_add(length))
            .await?;
        if theirs.block_size != size || !theirs.lost.is_empty() || !mine.lost.is_empty() {
            return Ok(Some(0));
        }
        let end = theirs.size.min(from.offset.saturating_add(length));
        let mut copied = 0;
        while from.offset + copied < end {
            let at = from.offset + copied;
            let part = size.min(end - at);
            // The rest of a block may only be left out where the file ends.
            let is_all = part == size || at + part == theirs.size;
            if !is_all || mine.blocks.contains_key(&(to + copied)) {
                break;
            }
            if let Some(original) = theirs.blocks.get(&at)
                && !self.copy_block(original, part, to + copied).await?
            {
                break;
            }
            copied += part;
        }
        if copied > 0 {
            self.state().copied(to + copied, self.inner.io.now_ns());
            self.flush().await?;
            self.layout.forget();
        }
        Ok(Some(copied))
    }

    async fn places_of(&self, layout: &Layout, range: Range<u64>) -> Result<Arc<Places>, Error> {
        layout.places(&self.inner.io, &self.inner.link, range).await
    }

    /// False: it cannot be copied there, and is to be written.
    async fn copy_block(&self, original: &LocatedBlock, part: u64, to: u64) -> Result<bool, Error> {
        let length = original.length.min(part);
        if length == 0 {
            return Ok(true);
        }
        let _place = self.inner.pool.budgets.transfers.take(1).await;
        let deadline = self.deadline();
        let op = Op::CopyBlock {
            ino: self.ino,
            offset: to,
            original: original.block,
        };
        let mut at = match self.block_command(op, deadline).await {
            Ok(at) if at.length == 0 => at,
            // Nobody has it, or has room: whoever writes it finds out what to do.
            Ok(_) | Err(Error::Refused(_)) => return Ok(false),
            Err(error) => return Err(error),
        };
        let (io, pool) = (&self.inner.io, &self.inner.pool);
        let opening = self.opening(&at, None);
        let (opened, failed) = Pipeline::open(io, pool, &opening, to, &at.nodes, deadline).await;
        let Some(mut pipeline) = opened.filter(|_| failed.is_empty()) else {
            return Ok(false);
        };
        let copied = pipeline.copy(io, original, length, deadline).await;
        let copied = match copied {
            Ok(()) => pipeline.close(io, deadline).await,
            failed => failed,
        };
        if let Err(failed) = copied {
            tracing::info!(ino = %self.ino, to, ?failed, "a block is not copied by its DataNodes");
            return Ok(false);
        }
        pool.give_back(pipeline.into_conn());
        pool.note_progress();
        at.length = length;
        let mut state = self.state();
        state.unsynced.insert(to, at.clone());
        let block = Block {
            committed_length: 0,
            needs_count: true,
            ..Block::new(at)
        };
        state.blocks.insert(to, block);
        Ok(true)
    }
}
