//! Sends small new blocks in bundles, one message for many blocks.
//!
//! No block is delayed to fill a bundle. Blocks accumulate only while earlier messages to the same DataNodes are in
//! flight, so bundles grow with the load.

use crate::blocks::connection::{Failed, NodeError, has_failed};
use crate::blocks::pipeline::checksums;
use crate::blocks::pool::Pool;
use crate::limits;
use crate::retry::Deadline;
use crate::sync::Mutex;
use boomfs_wire::{FromDataNode, LocatedBlock, MAX_READ, NewBlock, NodeAddr, NodeId, ToDataNode};
use bytes::{Bytes, BytesMut};
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use tokio::sync::oneshot;

#[derive(Default)]
pub(crate) struct Bundles(Mutex<HashMap<Vec<NodeId>, Lane>>);

/// The queue for one set of DataNodes.
#[derive(Default)]
struct Lane {
    waiting: VecDeque<Waiting>,
    /// Running sender tasks.
    in_flight: usize,
}

struct Waiting {
    new: NewBlock,
    bytes: Bytes,
    nodes: Vec<NodeAddr>,
    sync: bool,
    /// Dropped when the block leaves the queue.
    queued: Option<oneshot::Sender<()>>,
    reply: oneshot::Sender<Failed>,
}

impl Bundles {
    /// Dequeues the next bundle. If it is empty, the calling sender task must exit.
    fn next(&self, lane: &[NodeId]) -> Vec<Waiting> {
        let mut lanes = self.0.lock();
        let mut next = Vec::new();
        let Some(queue) = lanes.get_mut(lane) else {
            return next;
        };
        let mut bytes = 0;
        let fits = |bytes: u64, count| bytes <= MAX_READ && count < limits::BUNDLE;
        while let Some(one) = queue.waiting.front_mut()
            && fits(bytes + one.new.length, next.len())
        {
            one.queued.take();
            bytes += one.new.length;
            next.extend(queue.waiting.pop_front());
        }
        if next.is_empty() {
            queue.in_flight -= 1;
            if queue.in_flight == 0 {
                lanes.remove(lane);
            }
        }
        next
    }

    /// Stores a complete new block of at most [`MAX_READ`] bytes, on disk if `sync` is set. Returns the members that
    /// failed. Time in the queue postpones `deadline`, and it restarts once a member has the block.
    pub(crate) async fn store(
        self: &Arc<Self>,
        pool: &Arc<Pool>,
        at: &LocatedBlock,
        block_size: u64,
        bytes: &Bytes,
        sync: bool,
        deadline: &mut Deadline,
    ) -> Failed {
        let (reply, outcome) = oneshot::channel();
        let (queued, dequeued) = oneshot::channel();
        let waiting = Waiting {
            new: NewBlock {
                block: at.block,
                generation: at.generation,
                block_size,
                length: bytes.len() as u64,
                checksums: checksums(0, bytes),
                grant: at.grant.clone(),
            },
            bytes: bytes.clone(),
            nodes: at.nodes.clone(),
            sync,
            queued: Some(queued),
            reply,
        };
        let mut lane: Vec<NodeId> = at.nodes.iter().map(|node| node.node).collect();
        lane.sort_unstable();
        let starts = {
            let mut lanes = self.0.lock();
            let queue = lanes.entry(lane.clone()).or_default();
            queue.waiting.push_back(waiting);
            let starts = queue.in_flight < limits::BUNDLES;
            queue.in_flight += usize::from(starts);
            starts
        };
        if starts {
            let (bundles, pool) = (Arc::clone(self), Arc::clone(pool));
            boomfs_io::spawn(async move {
                // Lets blocks that were allocated in the same batch join the bundle.
                tokio::task::yield_now().await;
                loop {
                    let _permit = pool.budgets.requests.take(1).await;
                    let next = bundles.next(&lane);
                    if next.is_empty() {
                        return;
                    }
                    send(&pool, next).await;
                }
            });
        }
        let dequeued = pool.unless_stalled(deadline.span(), dequeued);
        let mut postponed = *deadline;
        if postponed.suspended(&pool.io, dequeued).await.is_some() {
            *deadline = postponed;
        }
        let left = deadline.left(&pool.io).unwrap_or_default();
        match pool.unless_stalled(left, outcome).await {
            Some(Ok(failed)) => {
                if !at.nodes.iter().all(|node| has_failed(&failed, node)) {
                    deadline.restart(&pool.io);
                }
                failed
            }
            late => {
                let why = match late {
                    None => format!("timed out after {left:?}"),
                    _ => "the client is closed".to_owned(),
                };
                let failed = |node: &NodeAddr| (node.node, NodeError::Broken(why.clone()));
                at.nodes.iter().map(failed).collect()
            }
        }
    }
}

/// Sends a bundle to the first working DataNode, which forwards it to the others.
async fn send(pool: &Pool, bundle: Vec<Waiting>) {
    let nodes = bundle.first().map(|one| one.nodes.clone());
    let mut nodes = nodes.unwrap_or_default();
    // Without this, every bundle would wait for the same unresponsive DataNode.
    let silent = pool.excluded_among(&nodes);
    nodes.retain(|node| !silent.contains(&node.node));
    let excluded = silent.iter().map(|node| (*node, NodeError::excluded()));
    let mut failed: Vec<Failed> = vec![excluded.collect(); bundle.len()];
    let body = match bundle.as_slice() {
        [one] => one.bytes.clone(),
        all => {
            let mut body = BytesMut::with_capacity(all.iter().map(|one| one.bytes.len()).sum());
            all.iter()
                .for_each(|one| body.extend_from_slice(&one.bytes));
            body.freeze()
        }
    };
    while let Some((head, rest)) = nodes.split_first() {
        let message = ToDataNode::Store {
            cluster: pool.cluster,
            node: head.node,
            rest: rest.to_vec(),
            blocks: bundle.iter().map(|one| one.new.clone()).collect(),
            sync: bundle.iter().any(|one| one.sync),
        };
        let called = pool.call(&head.addr, &message, &body, limits::PIPELINE_DEADLINE);
        let (node, error) = match pool.health.unless_avoided(&nodes, called).await {
            Ok(Ok((conn, FromDataNode::Stored { failed: reported }, _))) => {
                pool.put_back(conn);
                for (block, node, failure) in reported {
                    let concerned = bundle.iter().zip(&mut failed);
                    for (_, failed) in concerned.filter(|(one, _)| one.new.block == block) {
                        failed.push((node, NodeError::Failed(failure.clone())));
                    }
                }
                break;
            }
            Ok(Ok((_, answer, _))) => (head.node, NodeError::unexpected(&answer)),
            Ok(Err(error)) => (head.node, error),
            Err(avoided) => (avoided, NodeError::excluded()),
        };
        for failed in &mut failed {
            failed.push((node, error.clone()));
        }
        nodes.retain(|other| other.node != node);
    }
    for (one, failed) in bundle.into_iter().zip(failed) {
        if one.nodes.iter().all(|node| has_failed(&failed, node)) {
            pool.readmit(&silent);
        }
        // Must be recorded before the next bundle is sent.
        pool.note_timeouts(&failed);
        let _ = one.reply.send(failed);
    }
}
