//! Copy on write: replaces a block that a snapshot or a clone shares by a copy that only this file has.
//!
//! **Invariant:** the copy joins the file only once it is complete and on the disk of all its members.

use crate::blocks::connection::Failed;
use crate::blocks::pipeline::{PacketFlags, Pipeline};
use crate::blocks::replica::read_replica;
use crate::error::Error;
use crate::files::writer::attempt::Attempt;
use crate::files::writer::shared::Writer;
use crate::files::writer::state::Block;
use crate::limits;
use boomfs_wire::{LocatedBlock, MAX_READ, Op, errno};
use bytes::Bytes;
use std::ops::Range;

/// A shorter block is copied, so that the copy can be packed.
const MIN_CLONED: u64 = 128 << 10;

/// How a copy gets its data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Clone,
    LocalCopy,
    ThroughClient,
}

impl Writer {
    /// Returns false if DataNodes failed, so that the caller must try again. The DataNodes of the original clone it, or
    /// else copy it. If they are full or all fail, the data passes through the client to others.
    pub(super) async fn unshare(
        &self,
        block_start: u64,
        known: &LocatedBlock,
        attempt: &mut Attempt,
    ) -> Result<bool, Error> {
        self.layout.forget();
        let range = block_start..block_start + 1;
        let located = self.layout.locations(&self.meta, range).await?;
        let original = located.blocks.get(&block_start).unwrap_or(known);
        let is_full = attempt.errnos.contains(&errno::ENOSPC);
        let mut nodes = original.nodes.iter();
        let local = !is_full && nodes.any(|node| !attempt.exclude.contains(&node.node));
        let op = Op::UnshareBlock {
            ino: self.ino,
            original: original.block,
            exclude: attempt.exclude.clone(),
            local,
        };
        let mut copy = match self.block_command(op, attempt.deadline).await {
            Err(Error::Refused(failure)) if failure.errno == errno::ENOSPC && !is_full => {
                attempt.exclude.clear();
                attempt.add_reason(failure.message);
                return Ok(false);
            }
            copy => copy?,
        };
        let method = match local {
            true if original.length > MIN_CLONED && !attempt.must_copy => Method::Clone,
            true => Method::LocalCopy,
            false => Method::ThroughClient,
        };
        if let Err(mut failed) = self.fill(&copy, original, method, attempt).await {
            if method == Method::Clone && attempt.must_copy {
                // Their release, format or filesystem may only lack clones.
                failed.retain(|(_, error)| error.is_timeout());
            }
            attempt.note(&failed);
            self.pool.note_timeouts(&failed);
            let gone = failed.iter().filter(|(_, error)| !error.is_shortage());
            attempt.exclude.extend(gone.map(|(node, _)| *node));
            return Ok(false);
        }
        // The time that the copy took does not count against the write.
        attempt.deadline = self.deadline();
        copy.length = original.length;
        let op = Op::ReplaceBlock {
            ino: self.ino,
            block: copy.block,
            length: copy.length,
        };
        self.command(op, attempt.deadline).await?;
        self.layout.forget();
        let mut state = self.state();
        state.unsynced.remove(&block_start);
        state.blocks.insert(block_start, Block::new(copy));
        Ok(true)
    }

    async fn fill(
        &self,
        copy: &LocatedBlock,
        original: &LocatedBlock,
        method: Method,
        attempt: &mut Attempt,
    ) -> Result<(), Failed> {
        let (pool, opening) = (&self.pool, self.opening(copy, None));
        let (opened, failed) =
            Pipeline::open(pool, &opening, copy.offset, &copy.nodes, self.deadline()).await;
        let mut pipeline = opened.filter(|_| failed.is_empty()).ok_or(failed)?;
        let length = original.length;
        if method == Method::Clone {
            let cloned = pipeline.clone_block(original, self.deadline()).await;
            cloned.inspect_err(|_| attempt.must_copy = true)?;
        } else if method == Method::LocalCopy {
            pipeline.copy(original, length, self.deadline()).await?;
        } else {
            for start in (0..length).step_by(MAX_READ as usize) {
                let range = start..length.min(start + MAX_READ);
                let packet = [(start, self.read_original(original, range).await?)];
                let flags = PacketFlags::default();
                pipeline.packet(&packet, flags, self.deadline()).await?;
            }
        }
        let end = PacketFlags {
            sync: true,
            close: true,
        };
        let nothing = [(length, Bytes::new())];
        pipeline.packet(&nothing, end, self.deadline()).await?;
        pool.put_back(pipeline.into_conn());
        pool.note_progress();
        Ok(())
    }

    async fn read_original(&self, at: &LocatedBlock, range: Range<u64>) -> Result<Bytes, Failed> {
        let mut failed = Failed::new();
        let mut nodes = Vec::from_iter(&at.nodes);
        if let Some(part) = self.pool.part_at(at, range.start) {
            nodes.sort_by_key(|node| !part.holders.contains(&node.node));
        }
        for node in nodes {
            match read_replica(&self.pool, node, at, range.clone(), limits::READ_DEADLINE).await {
                Ok((bytes, length)) if length >= range.end => return Ok(bytes),
                Ok(_) => {}
                Err(error) => failed.push((node.node, error)),
            }
        }
        Err(failed)
    }
}
