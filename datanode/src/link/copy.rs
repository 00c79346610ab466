//! Re-replication: copying a replica to another DataNode on a NameNode's command. Small replicas travel in batches,
//! and any other through a pipeline of its own.

use crate::body::Body;
use crate::context::Context;
use crate::errno::{EAGAIN, EBUSY, EIO, ETIMEDOUT, Res, fail};
use crate::metrics::count;
use crate::mutex::lock;
use crate::outgoing_copy::{OutgoingCopy, PACKET};
use crate::store::{MAX_PACKED, Replica};
use boomfs_wire::{
    BlockId, BlockToken, FromDataNode, Generation, MAX_READ, MAX_STORED, NewBlock, NodeAddr,
    NodeId, ToDataNode,
};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use tokio::sync::Semaphore;

/// Maximum concurrent pipelines and batches.
const PARALLEL: usize = 4;
/// Maximum queued copies. Further commands are dropped; the NameNode repeats them.
const MAX_WAITING: usize = 8192;
/// A third of the time after which the NameNode gives a copy up.
const REPORT_NS: u64 = 10_000_000_000;

/// The contents of [`boomfs_wire::Order::Copy`].
pub(crate) struct Job {
    pub block: BlockId,
    pub generation: Generation,
    pub length: u64,
    pub target: NodeAddr,
    pub grant: Option<BlockToken>,
}

/// Copies replicas to other DataNodes.
pub(crate) struct Copier {
    context: Arc<Context>,
    running: Semaphore,
    /// When a target last acknowledged data.
    progress_ns: AtomicU64,
    /// The pending copies, and when each was ordered or last reported, in monotonic ns.
    known: Mutex<BTreeMap<(BlockId, NodeId), u64>>,
    /// The small copies that wait for the next batch to each target. A target is listed while a task sends its batches.
    batches: Mutex<BTreeMap<NodeId, VecDeque<Job>>>,
}

impl Copier {
    pub(crate) fn new(context: Arc<Context>) -> Copier {
        Copier {
            context,
            running: Semaphore::new(PARALLEL),
            progress_ns: AtomicU64::new(0),
            known: Mutex::default(),
            batches: Mutex::default(),
        }
    }

    /// Starts a copy in the background, unless the same copy is already pending.
    pub(crate) fn start(self: &Arc<Self>, job: Job) {
        let target = job.target.node;
        {
            let mut known = lock(&self.known);
            if known.len() >= MAX_WAITING || known.contains_key(&(job.block, target)) {
                return;
            }
            known.insert((job.block, target), self.context.io.mono_ns());
        }
        // Before the cluster allows packing, the target may run a release without batches.
        if !(1..=MAX_PACKED).contains(&job.length) || !self.context.store.shared().packs() {
            return self.start_pipeline(job);
        }
        let mut batches = lock(&self.batches);
        if !batches.contains_key(&target) {
            boomfs_io::spawn(self.clone().send_batches(target));
        }
        batches.entry(target).or_default().push_back(job);
    }

    /// The pending copies that are due for a report, which keeps the NameNode from ordering others in their place.
    pub(crate) fn take_unreported(&self) -> Vec<(BlockId, NodeId)> {
        let (mut due, now_ns) = (Vec::new(), self.context.io.mono_ns());
        // Copies that only wait for a target that does not answer should be ordered elsewhere.
        if now_ns.saturating_sub(self.progress_ns.load(Ordering::Relaxed)) >= 3 * REPORT_NS {
            return due;
        }
        for (copy, since_ns) in lock(&self.known).iter_mut() {
            if now_ns.saturating_sub(*since_ns) >= REPORT_NS {
                *since_ns = now_ns;
                due.push(*copy);
            }
        }
        due
    }

    fn note_progress(&self) {
        self.progress_ns
            .store(self.context.io.mono_ns(), Ordering::Relaxed);
    }

    fn start_pipeline(self: &Arc<Self>, job: Job) {
        let copier = self.clone();
        boomfs_io::spawn(async move {
            let _place = copier.running.acquire().await;
            let outcome = copier.copy(&job).await;
            copier.finish(&job, outcome);
        });
    }

    fn finish(&self, Job { block, target, .. }: &Job, outcome: Res<()>) {
        let node = target.node;
        match outcome {
            Ok(()) => count(&self.context.metrics.copies_sent),
            Err(e) => tracing::warn!("cannot replicate block {block} to DataNode {node}: {e}"),
        }
        lock(&self.known).remove(&(*block, node));
    }

    /// The replica to copy, and its present generation.
    fn source(&self, job: &Job) -> Res<(Arc<Replica>, Generation)> {
        let Job {
            block,
            generation,
            length,
            ..
        } = *job;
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
        Ok((replica, info.generation))
    }

    async fn send_batches(self: Arc<Self>, target: NodeId) {
        loop {
            let _place = self.running.acquire().await;
            let jobs = self.next_batch(target);
            if jobs.is_empty() {
                return;
            }
            self.send_batch(jobs).await;
        }
    }

    /// Takes the copies that fit into one message. If there are none, the target's task must end.
    fn next_batch(&self, target: NodeId) -> Vec<Job> {
        let (mut batches, mut jobs, mut bytes) = (lock(&self.batches), Vec::new(), 0);
        let waiting = batches.entry(target).or_default();
        // A replica that is longer than its block is read to the end of a chunk.
        let size = |job: &Job| job.length.next_multiple_of(boomfs_wire::CHUNK as u64);
        while jobs.len() < MAX_STORED
            && let Some(job) = waiting.pop_front_if(|job| bytes + size(job) <= MAX_READ)
        {
            bytes += size(&job);
            jobs.push(job);
        }
        if jobs.is_empty() {
            batches.remove(&target);
        }
        jobs
    }

    async fn read_whole(&self, job: &Job) -> Res<(NewBlock, Vec<u8>)> {
        let (replica, generation) = self.source(job)?;
        let chunks = replica.read(job.generation, 0, job.length).await?;
        check_unchanged(&replica, generation)?;
        let new = NewBlock {
            block: job.block,
            generation: job.generation,
            block_size: replica.layout.block_size,
            length: chunks.data.len() as u64,
            checksums: chunks.crcs,
            grant: job.grant.clone(),
        };
        Ok((new, chunks.data))
    }

    /// What the target does not store is sent again through a pipeline, which can replace a stale or bad replica.
    async fn send_batch(self: &Arc<Self>, jobs: Vec<Job>) {
        let (mut sent, mut blocks, mut body) = (Vec::new(), Vec::new(), Vec::new());
        for job in jobs {
            match self.read_whole(&job).await {
                Ok((new, mut data)) => {
                    blocks.push(new);
                    body.append(&mut data);
                    sent.push(job);
                }
                Err(failure) => self.finish(&job, Err(failure)),
            }
        }
        let Some(target) = sent.last().map(|job| job.target.clone()) else {
            return;
        };
        let context = &self.context;
        let message = ToDataNode::StoreCopies {
            cluster: context.store.identity().await.cluster,
            node: target.node,
            blocks,
        };
        context.copy_pacer.admit(&context.io, body.len()).await;
        let body = Body::from(Bytes::from(body));
        let refused: BTreeSet<BlockId> =
            match context.ask_peer(&target, &message, &body, PACKET).await {
                Ok((FromDataNode::Stored { failed }, _)) => {
                    self.note_progress();
                    failed.iter().map(|(block, ..)| *block).collect()
                }
                // Each pipeline would wait as long, while other targets have work.
                Err(failure) if failure.errno == ETIMEDOUT => {
                    return sent
                        .iter()
                        .for_each(|job| self.finish(job, Err(failure.clone())));
                }
                _ => sent.iter().map(|job| job.block).collect(),
            };
        for job in sent {
            match refused.contains(&job.block) {
                true => self.start_pipeline(job),
                false => self.finish(&job, Ok(())),
            }
        }
    }

    async fn copy(&self, job: &Job) -> Res<()> {
        let Job {
            block,
            generation,
            length,
            ..
        } = *job;
        let (replica, found) = self.source(job)?;
        let (size, grant) = (replica.layout.block_size, job.grant.clone());
        let mut copy =
            OutgoingCopy::open(&self.context, &job.target, (block, generation), size, grant)
                .await?;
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
            copy.write(chunks.start, chunks.data.into(), chunks.crcs)
                .await?;
            self.note_progress();
        }
        // Disconnecting without ClosePipeline makes the target discard the copy.
        check_unchanged(&replica, found)?;
        copy.close().await
    }
}

fn check_unchanged(replica: &Replica, generation: Generation) -> Res<()> {
    if replica.info().map(|now| now.generation) == Some(generation) {
        return Ok(());
    }
    let block = replica.block;
    let why = format!("block {block}: a write pipeline was opened during replication");
    Err(fail(EBUSY, why))
}
