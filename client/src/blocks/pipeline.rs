//! A write pipeline through the replicas of one block.

use crate::blocks::connection::{DataConn, Failed, NodeError, write_timeout};
use crate::blocks::pool::Pool;
use crate::limits;
use crate::retry::Deadline;
use boomfs_wire::{
    BlockId, BlockToken, CHUNK, Failure, FromDataNode, Generation, LocatedBlock, MAX_READ,
    NodeAddr, NodeId, PacketRange, ToDataNode, chunk_checksum,
};
use bytes::Bytes;
use std::sync::Arc;
use std::time::Duration;

/// The parameters of a new pipeline.
#[derive(Clone, Debug)]
pub(crate) struct PipelineParams {
    pub block: BlockId,
    pub generation: Generation,
    /// The generation and length that existing replicas must have; `None` for a new block.
    pub existing: Option<(Generation, u64)>,
    pub block_size: u64,
    pub grant: Option<BlockToken>,
}

impl PipelineParams {
    fn request(&self, pool: &Pool, head: &NodeAddr, rest: &[NodeAddr]) -> ToDataNode {
        ToDataNode::OpenPipeline {
            cluster: pool.cluster,
            block: self.block,
            generation: self.generation,
            existing: self.existing,
            block_size: self.block_size,
            node: head.node,
            rest: rest.to_vec(),
            copy: false,
            grant: self.grant.clone(),
        }
    }
}

/// An open pipeline. Dropping it without [`Pipeline::close`] breaks its connection.
pub(crate) struct Pipeline {
    pool: Arc<Pool>,
    conn: DataConn,
    /// The block's offset in the file.
    pub block_start: u64,
    /// In pipeline order.
    pub members: Vec<NodeAddr>,
    /// Existing data was overwritten under the current generation.
    pub has_overwritten: bool,
    /// The last packet of a stream ended at the end of the block.
    pub is_filled: bool,
    /// A generation that was reserved ahead of its use, with the monotonic time of that in ns.
    pub reserved: Option<(u64, LocatedBlock)>,
}

/// The options of one packet.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct PacketFlags {
    /// Sync on every member before acknowledging.
    pub sync: bool,
    /// Close the pipeline in the same round trip.
    pub close: bool,
}

impl PacketFlags {
    pub(crate) const SYNC: PacketFlags = PacketFlags {
        sync: true,
        close: false,
    };
    pub(crate) const CLOSE: PacketFlags = PacketFlags {
        sync: false,
        close: true,
    };
}

fn avoided(node: NodeId) -> Failed {
    vec![(node, NodeError::excluded())]
}

fn refusals(failed: Vec<(NodeId, Failure)>) -> Failed {
    let convert = |(node, failure)| (node, NodeError::Failed(failure));
    failed.into_iter().map(convert).collect()
}

impl Pipeline {
    /// Opens a pipeline through all working `targets`, and reports those that failed.
    pub(crate) async fn open(
        pool: &Arc<Pool>,
        opening: &PipelineParams,
        block_start: u64,
        targets: &[NodeAddr],
        deadline: Deadline,
    ) -> (Option<Pipeline>, Failed) {
        let mut errors = Failed::new();
        let mut targets = targets;
        while let Some((head, rest)) = targets.split_first() {
            targets = rest;
            let Ok(within) = write_timeout(&pool.io, deadline) else {
                break;
            };
            let message = opening.request(pool, head, rest);
            let began_ns = pool.io.mono_ns();
            let called = pool.call(&head.addr, &message, &[], within).await;
            if Duration::from_nanos(pool.io.mono_ns() - began_ns) >= limits::SLOW_WRITE {
                pool.health.note_wait();
            }
            match called {
                Ok((conn, FromDataNode::Opened { members, failed }, _))
                    if members.contains(&head.node) =>
                {
                    errors.extend(refusals(failed));
                    let asked = std::iter::once(head).chain(rest);
                    let joined = asked.filter(|node| members.contains(&node.node));
                    let pipeline = Pipeline {
                        pool: Arc::clone(pool),
                        conn,
                        block_start,
                        members: joined.cloned().collect(),
                        has_overwritten: false,
                        is_filled: false,
                        reserved: None,
                    };
                    return (Some(pipeline), errors);
                }
                Ok((_, answer, _)) => errors.push((head.node, NodeError::unexpected(&answer))),
                Err(error) => errors.push((head.node, error)),
            }
        }
        (None, errors)
    }

    /// Has all members adopt a new generation over the open connections. After an error the pipeline is unusable.
    pub(crate) async fn reopen(
        &mut self,
        opening: &PipelineParams,
        deadline: Deadline,
    ) -> Result<(), Failed> {
        let (head, rest) = self.members.split_first().ok_or_else(Failed::new)?;
        let request = opening.request(&self.pool, head, rest);
        match self.exchange(&[(request, Bytes::new())], deadline).await? {
            FromDataNode::Opened { failed, .. } if failed.is_empty() => Ok(()),
            FromDataNode::Opened { failed, .. } => Err(refusals(failed)),
            answer => Err(head_failed(&self.members, NodeError::unexpected(&answer))),
        }
    }

    /// Writes extents at block offsets and waits until every member acknowledges. After an error the pipeline is
    /// unusable.
    pub(crate) async fn packet(
        &mut self,
        packet: &[(u64, Bytes)],
        how: PacketFlags,
        deadline: Deadline,
    ) -> Result<(), Failed> {
        let mut requests = vec![packet_request(packet, how.sync)];
        requests.extend(how.close.then(|| (ToDataNode::ClosePipeline, Bytes::new())));
        self.write(&requests, deadline).await
    }

    /// Sends the packets of a window without waiting for each acknowledgment, until the window is empty. After an error
    /// the pipeline is unusable.
    pub(crate) async fn stream(
        &mut self,
        window: &(impl Window + Sync),
        deadline: &mut Deadline,
    ) -> Result<(), Failed> {
        let (pool, members) = (&self.pool, &self.members);
        let DataConn { sender, receiver } = &mut self.conn;
        let sending = async {
            loop {
                let (request, body) = packet_request(&window.next().await, false);
                if let Err(error) = sender.send(&request, &body).await {
                    return Err(head_failed(members, error));
                }
            }
        };
        let receiving = async {
            loop {
                let answer = async { receiver.answer(write_timeout(&pool.io, *deadline)?).await };
                let answer = pool
                    .health
                    .unless_avoided(members, answer)
                    .await
                    .map_err(avoided)?;
                let (answer, _) = answer.map_err(|e| head_failed(members, e))?;
                acknowledged(members, answer)?;
                deadline.restart(&pool.io);
                receiver.transfer_time = Duration::ZERO;
                if !window.advance() {
                    return Ok(());
                }
            }
        };
        tokio::select! {
            biased;
            failed = sending => failed,
            outcome = receiving => outcome,
        }
    }

    /// The time since the last call in which data was moving. It does not count against a deadline.
    pub(crate) fn take_transfer_time(&mut self) -> Duration {
        std::mem::take(&mut self.conn.receiver.transfer_time)
    }

    /// Has every member copy a prefix of another block from its own disk.
    pub(crate) async fn copy(
        &mut self,
        original: &LocatedBlock,
        length: u64,
        deadline: Deadline,
    ) -> Result<(), Failed> {
        for offset in (0..length).step_by(usize::try_from(MAX_READ).unwrap_or(usize::MAX)) {
            let copy = ToDataNode::Copy {
                from: original.block,
                generation: original.generation,
                offset,
                length: MAX_READ.min(length - offset),
                checksums: Vec::new(),
                grant: original.grant.clone(),
            };
            self.write(&[(copy, Bytes::new())], deadline).await?;
        }
        Ok(())
    }

    /// Like [`Pipeline::copy`] for a whole block that no longer changes. The members share its storage.
    pub(crate) async fn clone_block(
        &mut self,
        original: &LocatedBlock,
        deadline: Deadline,
    ) -> Result<(), Failed> {
        let clone = ToDataNode::Clone {
            from: original.block,
            generation: original.generation,
            length: original.length,
            grant: original.grant.clone(),
        };
        self.write(&[(clone, Bytes::new())], deadline).await
    }

    /// Closes the pipeline, which finalizes its replicas.
    pub(crate) async fn close(&mut self, deadline: Deadline) -> Result<(), Failed> {
        self.write(&[(ToDataNode::ClosePipeline, Bytes::new())], deadline)
            .await
    }

    /// Recovers the connection after a clean close.
    pub(crate) fn into_conn(self) -> DataConn {
        self.conn
    }

    async fn write(
        &mut self,
        requests: &[(ToDataNode, Bytes)],
        deadline: Deadline,
    ) -> Result<(), Failed> {
        let answer = self.exchange(requests, deadline).await?;
        acknowledged(&self.members, answer)
    }

    /// Sends requests in one round trip and returns the last answer. The others must be acknowledgments.
    async fn exchange(
        &mut self,
        requests: &[(ToDataNode, Bytes)],
        deadline: Deadline,
    ) -> Result<FromDataNode, Failed> {
        let (pool, members) = (&self.pool, &self.members);
        let failed = |error| head_failed(members, error);
        let DataConn { sender, receiver } = &mut self.conn;
        let within = write_timeout(&pool.io, deadline).map_err(failed)?;
        let sending = async {
            for (request, body) in requests {
                sender.send(request, body).await.map_err(failed)?;
            }
            Ok(())
        };
        let receiving = async {
            for _ in 1..requests.len() {
                acknowledged(members, receiver.answer(within).await.map_err(failed)?.0)?;
            }
            Ok(receiver.answer(within).await.map_err(failed)?.0)
        };
        tokio::select! {
            biased;
            Err(failed) = sending => Err(failed),
            outcome = pool.health.unless_avoided(members, receiving) => outcome.map_err(avoided)?,
        }
    }
}

/// The packets of [`Pipeline::stream`]. There is at least one.
pub(crate) trait Window {
    /// Waits for the next packet to send, as extents at block offsets.
    fn next(&self) -> impl Future<Output = Vec<(u64, Bytes)>> + Send;

    /// All members have the oldest packet. Returns whether another one follows.
    fn advance(&self) -> bool;
}

fn packet_request(packet: &[(u64, Bytes)], sync: bool) -> (ToDataNode, Bytes) {
    let part = |(offset, bytes): &(u64, Bytes)| PacketRange {
        offset: *offset,
        length: bytes.len() as u64,
        checksums: checksums(*offset, bytes),
    };
    let parts = packet.iter().map(part).collect();
    let body = match packet {
        [(_, bytes)] => bytes.clone(),
        many => many
            .iter()
            .flat_map(|(_, bytes)| bytes.iter().copied())
            .collect(),
    };
    (ToDataNode::Packet { parts, sync }, body)
}

fn acknowledged(members: &[NodeAddr], answer: FromDataNode) -> Result<(), Failed> {
    match answer {
        FromDataNode::Written { failed } if failed.is_empty() => Ok(()),
        FromDataNode::Written { failed } => Err(refusals(failed)),
        answer => Err(head_failed(members, NodeError::unexpected(&answer))),
    }
}

/// Attributes a connection failure to the first member, to which the client is connected.
fn head_failed(members: &[NodeAddr], error: NodeError) -> Failed {
    Vec::from_iter(members.first().map(|head| (head.node, error)))
}

/// Checksums data at a block offset, split at the block's chunk boundaries.
pub(crate) fn checksums(offset: u64, bytes: &[u8]) -> Vec<u32> {
    let chunk = CHUNK as u64;
    let to_boundary = usize::try_from((chunk - offset % chunk) % chunk).unwrap_or(0);
    let (first, rest) = bytes.split_at(to_boundary.min(bytes.len()));
    let first = (!first.is_empty()).then_some(first);
    first
        .into_iter()
        .chain(rest.chunks(CHUNK))
        .map(chunk_checksum)
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pieces_align_with_checksum_chunks() {
        let bytes: Vec<u8> = (0..9000_u32).map(|n| (n % 251) as u8).collect();
        let sums = |parts: &[&[u8]]| {
            parts
                .iter()
                .map(|part| chunk_checksum(part))
                .collect::<Vec<_>>()
        };
        assert_eq!(
            checksums(0, &bytes),
            sums(&[&bytes[..4096], &bytes[4096..8192], &bytes[8192..]])
        );
        assert_eq!(
            checksums(4000, &bytes),
            sums(&[
                &bytes[..96],
                &bytes[96..4192],
                &bytes[4192..8288],
                &bytes[8288..]
            ])
        );
        assert_eq!(checksums(4000, &bytes[..50]), sums(&[&bytes[..50]]));
        assert_eq!(checksums(8192, &[]), Vec::<u32>::new());
    }
}
