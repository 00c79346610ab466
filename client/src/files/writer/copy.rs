//! Server-side copies of whole blocks.

use crate::blocks::pipeline::Pipeline;
use crate::error::Error;
use crate::files::writer::shared::Writer;
use crate::files::writer::state::Block;
use boomfs_wire::{Ino, LocatedBlock, Op};
use std::sync::Arc;

/// One call copies at most this much, or one block if that is larger, so that the caller can be interrupted.
const MAX_COPY_BYTES: u64 = 256 << 20;

/// The source range of a copy.
#[derive(Clone, Copy, Debug)]
pub struct CopySource {
    /// The source file.
    pub ino: Ino,
    /// The offset in bytes.
    pub offset: u64,
    /// The length in bytes.
    pub length: u64,
}

impl Writer {
    /// Returns the number of bytes copied. Both offsets must be block-aligned, and the caller must hold the gate
    /// exclusively.
    pub(crate) async fn copy_blocks(
        self: &Arc<Writer>,
        from: CopySource,
        to: u64,
    ) -> Result<u64, Error> {
        let size = self.block_size;
        self.flush().await?;
        let length = from.length.min(MAX_COPY_BYTES.max(size));
        let source = self.blocks.layout(from.ino);
        source.forget();
        let range = |start: u64| start..start.saturating_add(length);
        let source = match source.locations(&self.meta, range(from.offset)).await {
            // The source is in another partition, whose blocks this one cannot name.
            Err(error) if error.errno() == boomfs_wire::errno::EREMOTE => return Ok(0),
            source => source?,
        };
        let mut target = self.layout.locations(&self.meta, range(to)).await?;
        // The block that `Create` has allocated need not be on the DataNodes that store the source.
        let is_empty = target.blocks.get(&0).is_some_and(|first| first.length == 0);
        if is_empty && !self.state().blocks.contains_key(&0) {
            self.deallocate(&(0..1)).await?;
            target = self.layout.locations(&self.meta, range(to)).await?;
        }
        if source.block_size != size || !source.lost.is_empty() || !target.lost.is_empty() {
            return Ok(0);
        }
        let end = source.size.min(from.offset.saturating_add(length));
        let mut copied = 0;
        while from.offset + copied < end {
            let at = from.offset + copied;
            let part = size.min(end - at);
            // A partial block can be copied only at the end of the source.
            let is_all = part == size || at + part == source.size;
            if !is_all || target.blocks.contains_key(&(to + copied)) {
                break;
            }
            if let Some(original) = source.blocks.get(&at)
                && !self.copy_block(original, part, to + copied).await?
            {
                break;
            }
            copied += part;
        }
        if copied > 0 {
            let now_ns = self.meta.timestamp();
            self.state().copied(to + copied, now_ns);
            self.flush().await?;
            self.layout.forget();
        }
        Ok(copied)
    }

    /// Returns false if the caller must copy the block by reading and writing it.
    async fn copy_block(&self, original: &LocatedBlock, part: u64, to: u64) -> Result<bool, Error> {
        let length = original.length.min(part);
        if length == 0 {
            return Ok(true);
        }
        let _permit = self.pool.budgets.transfers.take(1).await;
        let deadline = self.deadline();
        let op = Op::CopyBlock {
            ino: self.ino,
            offset: to,
            original: original.block,
        };
        let mut at = match self.block_command(op, deadline).await {
            Ok(at) if at.length == 0 => at,
            // No DataNode has both the source and free space. The ordinary write path handles that.
            Ok(_) | Err(Error::Refused(_)) => return Ok(false),
            Err(error) => return Err(error),
        };
        let pool = &self.pool;
        let opening = self.opening(&at, None);
        let (opened, failed) = Pipeline::open(pool, &opening, to, &at.nodes, deadline).await;
        let Some(mut pipeline) = opened.filter(|_| failed.is_empty()) else {
            return Ok(false);
        };
        let copied = pipeline.copy(original, length, deadline).await;
        let copied = match copied {
            Ok(()) => pipeline.close(deadline).await,
            failed => failed,
        };
        if let Err(failed) = copied {
            tracing::info!(ino = %self.ino, to, ?failed, "server-side block copy failed");
            return Ok(false);
        }
        pool.put_back(pipeline.into_conn());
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
