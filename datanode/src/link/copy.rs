//! Re-replication: copying a replica to another DataNode on a NameNode's command.

use crate::context::Context;
use crate::downstream::Downstream;
use crate::errno::{EAGAIN, EBUSY, EIO, Res, fail};
use crate::metrics::count;
use crate::mutex::lock;
use boomfs_wire::{
    BlockId, BlockToken, FromDataNode, Generation, MAX_READ, NodeAddr, NodeId, PacketRange,
    ToDataNode,
};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::Semaphore;

/// Maximum concurrent copies.
const PARALLEL: usize = 4;
/// Maximum queued copies. Further commands are dropped; the NameNode repeats them.
const MAX_WAITING: usize = 1024;
const OPEN: Duration = Duration::from_secs(5);
const PACKET: Duration = Duration::from_secs(10);
const CLOSE: Duration = Duration::from_secs(35);

/// Copies replicas to other DataNodes.
pub(crate) struct Copier {
    context: Arc<Context>,
    running: Arc<Semaphore>,
    known: Mutex<BTreeSet<(BlockId, NodeId)>>,
}

impl Copier {
    pub fn new(context: Arc<Context>) -> Copier {
        Copier {
            context,
            running: Arc::new(Semaphore::new(PARALLEL)),
            known: Mutex::new(BTreeSet::new()),
        }
    }

    /// Starts a copy in the background, unless the same copy is already pending.
    pub fn start(
        self: &Arc<Self>,
        block: BlockId,
        generation: Generation,
        length: u64,
        target: NodeAddr,
        grant: Option<BlockToken>,
    ) {
        let key = (block, target.node);
        {
            let mut known = lock(&self.known);
            if known.len() >= MAX_WAITING || !known.insert(key) {
                return;
            }
        }
        let copier = self.clone();
        boomfs_io::spawn(async move {
            if let Ok(_place) = copier.running.clone().acquire_owned().await {
                match copier.copy(block, generation, length, &target, grant).await {
                    Ok(()) => count(&copier.context.metrics.copies_sent),
                    Err(e) => {
                        tracing::warn!(
                            "cannot replicate block {block} to DataNode {}: {e}",
                            target.node
                        )
                    }
                }
            }
            lock(&copier.known).remove(&key);
        });
    }

    async fn copy(
        &self,
        block: BlockId,
        generation: Generation,
        length: u64,
        target: &NodeAddr,
        grant: Option<BlockToken>,
    ) -> Res<()> {
        let io = &self.context.io;
        let replica = self.context.store.get(block)?;
        let info = replica
            .info()
            .ok_or_else(|| fail(EIO, format!("block {block}: the replica is marked bad")))?;
        // A newer generation stays uncommitted if its writer dies. The copy gets the requested generation, because it
        // may miss writes of the newer one.
        if info.generation < generation || info.length < length {
            let why = format!(
                "block {block}: replication requires generation {generation} with {length} bytes, but the replica has generation {} with {} bytes",
                info.generation, info.length
            );
            return Err(fail(EAGAIN, why));
        }
        let mut downstream = Downstream::connect(&self.context.outward(), target, OPEN).await?;
        let open = ToDataNode::OpenPipeline {
            cluster: self.context.store.identity().await.cluster,
            block,
            generation,
            existing: None,
            block_size: replica.layout.block_size,
            node: target.node,
            rest: Vec::new(),
            copy: true,
            grant,
        };
        downstream.ask(io, &open, &[], OPEN).await?;
        let mut offset = 0;
        while offset < length {
            let chunks = replica
                .read(generation, offset, MAX_READ.min(length - offset))
                .await?;
            if chunks.data.is_empty() {
                return Err(fail(
                    EAGAIN,
                    format!("block {block}: the replica was truncated during replication"),
                ));
            }
            offset = chunks.start + chunks.data.len() as u64;
            let part = PacketRange {
                offset: chunks.start,
                length: chunks.data.len() as u64,
                checksums: chunks.crcs,
            };
            let packet = ToDataNode::Packet {
                parts: vec![part],
                sync: false,
            };
            written(downstream.ask(io, &packet, &chunks.data, PACKET).await?)?;
        }
        let now = replica.info().map(|i| i.generation);
        if now != Some(info.generation) {
            // Disconnecting without ClosePipeline makes the target discard the copy.
            return Err(fail(
                EBUSY,
                format!("block {block}: a write pipeline was opened during replication"),
            ));
        }
        written(
            downstream
                .ask(io, &ToDataNode::ClosePipeline, &[], CLOSE)
                .await?,
        )
    }
}

fn written(answer: FromDataNode) -> Res<()> {
    match answer {
        FromDataNode::Written { failed } => {
            failed.into_iter().next().map_or(Ok(()), |(_, f)| Err(f))
        }
        _ => Err(fail(
            EIO,
            "the target DataNode sent an unexpected reply to a write",
        )),
    }
}
