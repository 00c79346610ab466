//! Gives a block a new generation after it was overwritten.
//!
//! **Invariant:** a pipeline that has overwritten data is neither synced nor closed under the same generation. A replica
//! that misses an append is too short, but one that misses an overwrite would look intact, for example on a DataNode
//! that was started on a disk snapshot. The new generation makes it stale.

use crate::blocks::connection::Failed;
use crate::blocks::pipeline::{PacketFlags, Pipeline, PipelineParams};
use crate::error::Error;
use crate::files::writer::shared::Writer;
use crate::limits;
use crate::retry::{Deadline, nanos};
use boomfs_wire::{BlockId, LocatedBlock, NodeAddr, Op, errno};
use bytes::Bytes;
use std::sync::Arc;

/// Why a packet was not stored.
pub(super) enum SendError {
    /// The packet can be sent again on a new pipeline.
    Members(Failed),
    Fatal(Error),
}

impl From<Failed> for SendError {
    fn from(failed: Failed) -> SendError {
        SendError::Members(failed)
    }
}

impl From<Error> for SendError {
    fn from(error: Error) -> SendError {
        SendError::Fatal(error)
    }
}

impl Writer {
    /// Sends a packet with block-relative offsets. After an error the pipeline is unusable.
    pub(super) async fn send_packet(
        &self,
        pipeline: &mut Pipeline,
        packet: &[(u64, Bytes)],
        how: PacketFlags,
        mut deadline: Deadline,
    ) -> Result<(), SendError> {
        let overwritten = {
            let state = self.state();
            let at = state.blocks.get(&pipeline.block_start).map(|b| &b.at);
            let overwrites = |at: &LocatedBlock| packet.iter().any(|(start, _)| *start < at.length);
            pipeline.has_overwritten |= at.is_some_and(overwrites);
            at.filter(|_| pipeline.has_overwritten && (how.sync || how.close))
                .cloned()
        };
        let Some(mut at) = overwritten else {
            return Ok(pipeline.packet(packet, how, deadline).await?);
        };
        let Some(next) = self.next_generation(pipeline, at.block, deadline).await? else {
            if let Some(block) = self.state().blocks.get_mut(&pipeline.block_start) {
                block.overwrites.clear();
            }
            return Ok(pipeline.packet(packet, how, deadline).await?);
        };
        // Even an empty packet shows that no member has restarted, which DataNodes of earlier releases do not check.
        pipeline
            .packet(packet, PacketFlags::default(), deadline)
            .await?;
        deadline.postpone(pipeline.take_transfer_time());
        let ends = packet.iter().map(|(at, bytes)| at + bytes.len() as u64);
        at.length = ends.fold(at.length, u64::max);
        let opening = PipelineParams {
            generation: next.generation,
            grant: next.grant.clone(),
            ..self.opening(&at, Some((at.generation, at.length)))
        };
        pipeline.reopen(&opening, deadline).await?;
        pipeline.has_overwritten = false;
        let (start, members) = (pipeline.block_start, pipeline.members.clone());
        // A file that is synced after an overwrite is usually overwritten again.
        let reserve = async {
            match how.close {
                true => None,
                false => self
                    .reserve_generation(at.block, &members, deadline)
                    .await
                    .ok(),
            }
        };
        let nothing = [(at.length, Bytes::new())];
        let (committed, reserved, sent) = tokio::join!(
            biased;
            self.commit_generation(start, next, &members, deadline),
            reserve,
            pipeline.packet(&nothing, how, deadline)
        );
        pipeline.reserved = reserved.map(|reserved| (self.io.mono_ns(), reserved));
        committed?;
        Ok(sent?)
    }

    /// Leaves overwrites that no new generation covers to the NameNode. The command runs before the release of the
    /// lease, and a session that ends first has the same effect.
    pub(super) async fn request_fence(&self, deadline: Deadline) {
        let (ino, session) = (self.ino, Arc::clone(&self.meta.session));
        let op = Op::RequestFence { ino };
        let submitted = session.submit(&self.caller, op, Some(self.epoch()), deadline);
        let submitted = submitted.await;
        boomfs_io::spawn(async move {
            if let Err(error) = async { session.answer(submitted?).await }.await {
                tracing::warn!(%ino, "cannot have the replicas compared after a failed write: {error}");
            }
        });
    }

    /// A quota must not fail data that the DataNodes have accepted. `None` if the NameNodes cannot exempt it yet.
    async fn next_generation(
        &self,
        pipeline: &mut Pipeline,
        block: BlockId,
        deadline: Deadline,
    ) -> Result<Option<LocatedBlock>, Error> {
        // The block access token of an older reservation may expire.
        let oldest_ns = self
            .io
            .mono_ns()
            .saturating_sub(nanos(limits::PIPELINE_IDLE));
        if let Some((_, reserved)) = pipeline.reserved.take().filter(|(ns, _)| *ns >= oldest_ns) {
            return Ok(Some(reserved));
        }
        match self
            .reserve_generation(block, &pipeline.members, deadline)
            .await
        {
            Err(Error::Refused(failure)) if failure.errno == errno::EDQUOT => {}
            reserved => return reserved.map(Some),
        }
        let ino = self.ino;
        match self
            .block_command(Op::RenewGeneration { ino, block }, deadline)
            .await
        {
            Err(error) if error.errno() == errno::EOPNOTSUPP => Ok(None),
            renewed => renewed.map(Some),
        }
    }

    pub(super) async fn reserve_generation(
        &self,
        block: BlockId,
        members: &[NodeAddr],
        deadline: Deadline,
    ) -> Result<LocatedBlock, Error> {
        let op = Op::ReserveGeneration {
            ino: self.ino,
            block,
            nodes: members.iter().map(|node| node.node).collect(),
        };
        self.block_command(op, deadline).await
    }

    /// Records that exactly these members have adopted a reserved generation.
    pub(super) async fn commit_generation(
        &self,
        block_start: u64,
        reserved: LocatedBlock,
        members: &[NodeAddr],
        deadline: Deadline,
    ) -> Result<(), Error> {
        let op = Op::CommitGeneration {
            ino: self.ino,
            block: reserved.block,
            generation: reserved.generation,
            members: members.iter().map(|node| node.node).collect(),
        };
        self.command(op, deadline).await?;
        let state = &mut *self.state();
        if let Some(block) = state.blocks.get_mut(&block_start) {
            block.at.generation = reserved.generation;
            block.at.grant = reserved.grant;
            block.at.nodes = members.to_vec();
            block.committed = members.to_vec();
            block.overwrites.clear();
            if let Some(unsynced) = state.unsynced.get_mut(&block_start) {
                unsynced.clone_from(&block.at);
            }
        }
        Ok(())
    }
}
