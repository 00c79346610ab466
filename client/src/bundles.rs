//! New blocks that are small, on their way to DataNodes: those that are written at the same time go together.
//!
//! Nobody waits for company. While messages to the same DataNodes are under way, what comes gathers for the next one: the
//! more there is to do, the less each block costs.

use crate::client::Inner;
use crate::limits;
use crate::pipeline::{Failed, checksums, unexpected};
use crate::pool::Trouble;
use crate::retry::Deadline;
use boomfs_wire::{FromDataNode, LocatedBlock, MAX_READ, NewBlock, NodeAddr, NodeId, ToDataNode};
use bytes::{Bytes, BytesMut};
use std::collections::{HashMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::oneshot;

/// See the module.
#[derive(Default)]
pub struct Bundles(Mutex<HashMap<Vec<NodeId>, Lane>>);

/// What is on its way to the same DataNodes.
#[derive(Default)]
struct Lane {
    waiting: VecDeque<Waiting>,
    /// Messages that are under way.
    under_way: usize,
}

/// A block that has not left, and who waits for it.
struct Waiting {
    new: NewBlock,
    bytes: Bytes,
    nodes: Vec<NodeAddr>,
    sync: bool,
    /// Dropped when the block leaves the queue.
    queued: Option<oneshot::Sender<()>>,
    told: oneshot::Sender<Failed>,
}

impl Bundles {
    fn lanes(&self) -> MutexGuard<'_, HashMap<Vec<NodeId>, Lane>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// What the next message to these DataNodes takes along; nothing: the lane has one sender less.
    fn next(&self, lane: &[NodeId]) -> Vec<Waiting> {
        let mut lanes = self.lanes();
        let mut next = Vec::new();
        let Some(here) = lanes.get_mut(lane) else {
            return next;
        };
        let mut bytes = 0;
        let fits = |bytes: u64, count| bytes <= MAX_READ && count < limits::BUNDLE;
        while let Some(one) = here.waiting.front_mut()
            && fits(bytes + one.new.length, next.len())
        {
            one.queued.take();
            bytes += one.new.length;
            next.extend(here.waiting.pop_front());
        }
        if next.is_empty() {
            here.under_way -= 1;
            if here.under_way == 0 {
                lanes.remove(lane);
            }
        }
        next
    }
}

/// Makes a block with all its bytes, at most [`MAX_READ`], on the DataNodes where it is to be. `sync`: on their disks.
/// Returns the members that failed. Time in the queue postpones `deadline`.
pub async fn store(
    inner: &Arc<Inner>,
    at: &LocatedBlock,
    block_size: u64,
    bytes: &Bytes,
    sync: bool,
    deadline: &mut Deadline,
) -> Failed {
    let (told, hears) = oneshot::channel();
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
        told,
    };
    let mut lane: Vec<NodeId> = at.nodes.iter().map(|node| node.node).collect();
    lane.sort_unstable();
    let starts = {
        let mut lanes = inner.bundles.lanes();
        let here = lanes.entry(lane.clone()).or_default();
        here.waiting.push_back(waiting);
        let starts = here.under_way < limits::BUNDLES;
        here.under_way += usize::from(starts);
        starts
    };
    if starts {
        let inner = Arc::clone(inner);
        tokio::spawn(async move {
            // Others may have got their blocks at the same time.
            tokio::task::yield_now().await;
            loop {
                let _place = inner.pool.budgets.requests.take(1).await;
                let next = inner.bundles.next(&lane);
                if next.is_empty() {
                    return;
                }
                send(&inner, next).await;
            }
        });
    }
    let dequeued = inner.pool.unless_stalled(deadline.span(), dequeued);
    let mut postponed = *deadline;
    if postponed.suspended(&inner.io, dequeued).await.is_some() {
        *deadline = postponed;
    }
    let left = deadline.left(&inner.io).unwrap_or_default();
    match inner.io.timeout(left, hears).await {
        Ok(Ok(failed)) => failed,
        late => {
            let why = match late {
                Err(late) => late.to_string(),
                _ => "the client is closed".to_owned(),
            };
            let failed = |node: &NodeAddr| (node.node, Trouble::Broken(why.clone()));
            at.nodes.iter().map(failed).collect()
        }
    }
}

/// Sends blocks to the first of their DataNodes that works, which passes them on.
async fn send(inner: &Inner, bundle: Vec<Waiting>) {
    let nodes = bundle.first().map(|one| one.nodes.clone());
    let mut nodes = nodes.unwrap_or_default();
    // Who did not answer a moment ago is left out: else each message of a lane would wait for it anew.
    let silent = inner.pool.silent_of(&nodes);
    nodes.retain(|node| !silent.contains(&node.node));
    let left_out = silent.iter().map(|node| (*node, Trouble::left_out()));
    let mut failed: Vec<Failed> = vec![left_out.collect(); bundle.len()];
    let mut targets = nodes.as_slice();
    let body = match bundle.as_slice() {
        [one] => one.bytes.clone(),
        all => {
            let mut body = BytesMut::with_capacity(all.iter().map(|one| one.bytes.len()).sum());
            all.iter()
                .for_each(|one| body.extend_from_slice(&one.bytes));
            body.freeze()
        }
    };
    while let Some((head, rest)) = targets.split_first() {
        targets = rest;
        let message = ToDataNode::Store {
            cluster: inner.link.cluster(),
            node: head.node,
            rest: rest.to_vec(),
            blocks: bundle.iter().map(|one| one.new.clone()).collect(),
            sync: bundle.iter().any(|one| one.sync),
        };
        let called = inner
            .pool
            .call(&head.addr, &message, &body, limits::PIPELINE_DEADLINE);
        let trouble = match called.await {
            Ok((conn, FromDataNode::Stored { failed: theirs }, _)) => {
                inner.pool.give_back(conn);
                for (block, node, failure) in theirs {
                    let concerned = bundle.iter().zip(&mut failed);
                    for (_, failed) in concerned.filter(|(one, _)| one.new.block == block) {
                        failed.push((node, Trouble::Failed(failure.clone())));
                    }
                }
                break;
            }
            Ok((_, answer, _)) => Trouble::Corrupt(unexpected(&answer)),
            Err(trouble) => trouble,
        };
        for failed in &mut failed {
            failed.push((head.node, trouble.clone()));
        }
    }
    for (one, failed) in bundle.into_iter().zip(failed) {
        let has_failed = |node: &NodeAddr| failed.iter().any(|(out, _)| *out == node.node);
        if one.nodes.iter().all(has_failed) {
            inner.pool.ask_again(&silent);
        }
        // Before the next message is taken, which is to leave them out.
        inner.pool.note_silent(&failed);
        // Who does not wait any more has given up.
        let _ = one.told.send(failed);
    }
}
