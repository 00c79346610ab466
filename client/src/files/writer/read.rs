//! Reads that see the writer's uncommitted data.

use crate::blocks::fetch::{Fetch, LocalBlocks, Written};
use crate::blocks::layout::{Locations, read_end};
use crate::error::Error;
use crate::files::writer::shared::Writer;
use crate::files::writer::state::{covers, overlay};
use boomfs_wire::{Caller, ReadOp};
use bytes::Bytes;

impl LocalBlocks for Writer {
    fn written(&self) -> Written {
        self.state().written()
    }

    fn update_tokens(&self, locations: &Locations) {
        let mut state = self.state();
        for (start, located) in &locations.blocks {
            if let Some(block) = state.blocks.get_mut(start)
                && block.at.block == located.block
                && block.at.generation == located.generation
                && !located.nodes.is_empty()
            {
                block.at.grant.clone_from(&located.grant);
            }
        }
    }
}

impl Writer {
    /// Replaces the block access token of a block, which may have expired.
    pub(super) async fn renew_token(&self, start: u64) -> Result<(), Error> {
        let op = ReadOp::Locate {
            ino: self.ino,
            offset: start,
            length: 1,
        };
        // An ordinary read request would wait for a queued rename of the file, which waits for this data.
        let answer = self
            .meta
            .session
            .ask(&Caller::CHECKED, &op, self.deadline())
            .await?;
        let locations = Locations::of(self.ino, answer)?;
        self.update_tokens(&locations);
        Ok(())
    }

    /// Returns `None` if the read must be repeated, because a truncation may have removed blocks meanwhile. They would
    /// look like holes.
    pub(crate) async fn read(
        &self,
        offset: u64,
        len: usize,
        seed: u64,
    ) -> Option<Result<Bytes, Error>> {
        let truncations = self.state().truncations;
        if self.state().is_truncating {
            // A truncation holds the gate until it has succeeded or failed.
            let _gate = self.gate.read().await;
            self.state().is_truncating = false;
            return None;
        }
        let read = self.read_overlaid(offset, len, seed).await;
        (self.state().truncations == truncations).then_some(read)
    }

    /// Reads from the replicas and overlays buffered data.
    async fn read_overlaid(&self, offset: u64, len: usize, seed: u64) -> Result<Bytes, Error> {
        let range = {
            let end = read_end(self.ino, offset, len)?;
            offset..end.min(self.state().size)
        };
        if range.is_empty() {
            return Ok(Bytes::new());
        }
        // The buffer is read first, so that data which is sent meanwhile is not missed.
        let (waiting, tail) = {
            let state = self.state();
            (state.waiting(&range), state.tail.read(&range))
        };
        if let Some(tail) = tail.filter(|_| waiting.is_empty()) {
            return Ok(tail);
        }
        if let [(start, bytes)] = waiting.as_slice()
            && *start == range.start
            && bytes.len() as u64 == range.end - range.start
        {
            return Ok(bytes.clone());
        }
        if covers(&waiting, &range) {
            return Ok(overlay(Bytes::new(), &waiting, &range));
        }
        let fetch = Fetch {
            chunks: None,
            meta: &self.meta,
            pool: &self.pool,
            layout: &self.layout,
            writer: Some(self),
            seed,
            deadline: self.deadline(),
        };
        let base = fetch.range(range.clone()).await?;
        Ok(overlay(base, &waiting, &range))
    }
}
