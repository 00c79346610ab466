//! What a DataNode remembers while it reads stripes: their locations, and the peers that have failed.

use crate::mutex::lock;
use crate::part_label::Label;
use boomfs_wire::{BlockId, LocatedBlock, LocatedStripe, NodeId};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use tokio::sync::{OnceCell, Semaphore, oneshot};

const KEPT_NS: u64 = 10_000_000_000;
const MAX_STRIPES: usize = 256;
/// The memory for the input of decoders.
const BUFFER_KIB: usize = 96 << 10;

/// A stripe whose label has been read.
pub(crate) struct OpenStripe {
    pub label: Label,
    pub parts: Vec<LocatedBlock>,
}

/// Concurrent readers of a block share one request to the leader.
type Slot = Arc<OnceCell<Arc<OpenStripe>>>;

pub(crate) struct StripeCache {
    /// With the time of the request.
    stripes: Mutex<BTreeMap<BlockId, (u64, Slot)>>,
    requests: Mutex<BTreeMap<BlockId, Vec<oneshot::Sender<Option<LocatedStripe>>>>>,
    /// With the time of the failure.
    failed: Mutex<BTreeMap<NodeId, u64>>,
    /// One permit per KiB.
    pub buffers: Semaphore,
}

impl Default for StripeCache {
    fn default() -> StripeCache {
        StripeCache {
            stripes: Mutex::default(),
            requests: Mutex::default(),
            failed: Mutex::default(),
            buffers: Semaphore::new(BUFFER_KIB),
        }
    }
}

impl StripeCache {
    pub(crate) fn slot(&self, block: BlockId, now_ns: u64) -> Slot {
        let mut stripes = lock(&self.stripes);
        stripes.retain(|_, (at_ns, _)| now_ns < *at_ns + KEPT_NS);
        if stripes.len() >= MAX_STRIPES && !stripes.contains_key(&block) {
            stripes.pop_first();
        }
        stripes
            .entry(block)
            .or_insert((now_ns, Slot::default()))
            .1
            .clone()
    }

    pub(crate) fn forget(&self, block: BlockId) {
        lock(&self.stripes).remove(&block);
    }

    /// Resolves with the leader's next reply about a block.
    pub(crate) fn expect_reply(&self, block: BlockId) -> oneshot::Receiver<Option<LocatedStripe>> {
        let (sender, receiver) = oneshot::channel();
        let mut requests = lock(&self.requests);
        requests.retain(|_, waiting| {
            waiting.retain(|sender| !sender.is_closed());
            !waiting.is_empty()
        });
        requests.entry(block).or_default().push(sender);
        receiver
    }

    pub(crate) fn receive_reply(&self, block: BlockId, located: &Option<LocatedStripe>) {
        for sender in lock(&self.requests).remove(&block).unwrap_or_default() {
            // The reader may have given up.
            let _ = sender.send(located.clone());
        }
    }

    pub(crate) fn note_failure(&self, node: NodeId, now_ns: u64) {
        lock(&self.failed).insert(node, now_ns);
    }

    pub(crate) fn has_failed(&self, node: NodeId, now_ns: u64) -> bool {
        lock(&self.failed)
            .get(&node)
            .is_some_and(|at_ns| now_ns < at_ns + KEPT_NS)
    }
}
