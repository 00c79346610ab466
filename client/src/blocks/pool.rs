//! The pool of DataNode connections, and the health of each DataNode.

use crate::blocks::budget::Budgets;
use crate::blocks::connection::{Counters, DataConn, NodeError};
use crate::blocks::health::Health;
use crate::blocks::hedging::Hedging;
use crate::blocks::stripes::{DataPart, Stripes};
use crate::limits;
use crate::retry::nanos;
use crate::sync::Mutex;
use boomfs_io::{Boxed, Io, Meter};
use boomfs_wire::{ClusterId, FromDataNode, Ino, NodeAddr, NodeId, ToDataNode};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

/// A way to read that does not work with every DataNode.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Feature {
    Chunks,
    ShortCircuit,
}

pub(crate) struct Pool {
    pub io: Io,
    pub cluster: ClusterId,
    /// Callers hold a permit from one of these while they use a connection.
    pub budgets: Budgets,
    pub health: Health,
    pub hedging: Mutex<Hedging>,
    /// The traffic with each DataNode that has been used.
    meters: Mutex<HashMap<String, Meter>>,
    /// Until when a recent shortage keeps pipelines from being cached.
    short_until_ns: AtomicU64,

    /// Idle connections with the time of their last use, oldest first.
    idle: Mutex<VecDeque<(u64, DataConn)>>,
    /// DataNodes that reads try last, with the expiry time.
    demoted: Mutex<HashMap<String, u64>>,
    /// DataNodes that are excluded from writes, with the expiry time.
    silent: Mutex<BTreeMap<NodeId, u64>>,
    /// The features that have failed, with the time of the next attempt.
    lacking: Mutex<BTreeMap<(NodeId, Feature), u64>>,
    /// DataNodes that reads try first.
    pub local: Mutex<BTreeSet<NodeId>>,
    pub stripes: Stripes,
    pub traffic: Arc<Counters>,
    seed: OnceLock<u64>,
}

impl Pool {
    pub(crate) fn new(io: Io, cluster: ClusterId) -> Pool {
        Pool {
            budgets: Budgets::new(io.descriptor_limit().unwrap_or(u64::MAX)),
            meters: Mutex::default(),
            hedging: Mutex::default(),
            health: Health::new(io.clone()),
            short_until_ns: AtomicU64::new(0),
            io,
            cluster,
            idle: Mutex::default(),
            demoted: Mutex::default(),
            silent: Mutex::default(),
            lacking: Mutex::default(),
            local: Mutex::default(),
            stripes: Stripes::default(),
            traffic: Arc::default(),
            seed: OnceLock::new(),
        }
    }

    /// Records that the write path is not stalled.
    pub(crate) fn note_progress(&self) {
        self.traffic
            .progress_ns
            .fetch_max(self.io.mono_ns(), Ordering::Relaxed);
    }

    /// Awaits something that is queued behind other writes. `None` if no write of this client makes progress for
    /// `span`.
    pub(crate) async fn unless_stalled<F: Future>(
        &self,
        span: Duration,
        future: F,
    ) -> Option<F::Output> {
        tokio::pin!(future);
        let mut left = span;
        loop {
            if let Ok(output) = self.io.timeout(left, &mut future).await {
                return Some(output);
            }
            let progress_ns = self.traffic.progress_ns.load(Ordering::Relaxed);
            let stalled = Duration::from_nanos(self.io.mono_ns().saturating_sub(progress_ns));
            left = span.checked_sub(stalled).filter(|left| !left.is_zero())?;
        }
    }

    /// Frees descriptors after a shortage. One connection per DataNode stays, since a new one may be impossible.
    pub(crate) fn note_shortage(&self, cause: &NodeError) {
        if !self.had_shortage() {
            tracing::warn!(
                "waiting for file descriptors or memory: {cause}; if this persists, raise the limit (ulimit -n)"
            );
        }
        let until_ns = self.io.mono_ns() + nanos(limits::SHORTAGE_COOLDOWN);
        self.short_until_ns.store(until_ns, Ordering::Relaxed);
        let mut kept = BTreeSet::new();
        self.idle
            .lock()
            .retain(|(_, conn)| kept.insert(conn.sender.addr.clone()));
    }

    /// Whether descriptors or memory were short a moment ago.
    pub(crate) fn had_shortage(&self) -> bool {
        self.io.mono_ns() < self.short_until_ns.load(Ordering::Relaxed)
    }

    /// Sends a request and reads its reply. If a pooled connection turns out to be broken, retries once on a new one. A
    /// timeout is not retried.
    pub(crate) fn call<'a>(
        &'a self,
        addr: &'a str,
        message: &'a ToDataNode,
        body: &'a [u8],
        within: Duration,
    ) -> Boxed<'a, Result<(DataConn, FromDataNode, Bytes), NodeError>> {
        Box::pin(async move {
            let mut idle = self.take_idle(addr);
            loop {
                let was_idle = idle.is_some();
                let mut conn = match idle.take() {
                    Some(conn) => conn,
                    None => {
                        DataConn::connect(&self.io, addr, &self.traffic, self.meter(addr).child())
                            .await
                            .map_err(|error| self.note_failure(addr, error))?
                    }
                };
                conn.receiver.transfer_time = Duration::ZERO;
                match conn.call(message, body, within).await {
                    Ok((answer, body)) => return Ok((conn, answer, body)),
                    Err(NodeError::Broken(_)) if was_idle => {}
                    Err(error) => {
                        if matches!(error, NodeError::Failed(_)) {
                            self.put_back(conn);
                        }
                        return Err(self.note_failure(addr, error));
                    }
                }
            }
        })
    }

    /// The data part at an offset, if the block is known to be erasure-coded.
    pub(crate) fn part_at(&self, at: &boomfs_wire::LocatedBlock, offset: u64) -> Option<DataPart> {
        self.stripes.part_at(at.block, offset, self.io.mono_ns())
    }

    /// The traffic of all connections to a DataNode.
    pub(crate) fn meter(&self, addr: &str) -> Meter {
        self.meters
            .lock()
            .entry(addr.to_owned())
            .or_default()
            .clone()
    }

    fn note_failure(&self, addr: &str, error: NodeError) -> NodeError {
        if error.is_unanswered() {
            self.demote(addr);
        } else if error.is_shortage() {
            self.note_shortage(&error);
        }
        error
    }

    /// Closes connections that have been idle for too long.
    pub(crate) fn expire_idle(&self) {
        let now_ns = self.io.mono_ns();
        let mut idle = self.idle.lock();
        idle.retain(|(since_ns, _)| since_ns + nanos(limits::IDLE_TIMEOUT) >= now_ns);
    }

    fn take_idle(&self, addr: &str) -> Option<DataConn> {
        self.expire_idle();
        let mut idle = self.idle.lock();
        // The most recently used connection is the most likely to work.
        let at = idle
            .iter()
            .rposition(|(_, conn)| conn.sender.addr == addr)?;
        idle.remove(at).map(|(_, conn)| conn)
    }

    /// Pools a connection whose replies were all read.
    pub(crate) fn put_back(&self, conn: DataConn) {
        let now_ns = self.io.mono_ns();
        let mut idle = self.idle.lock();
        if idle.len() >= self.budgets.transfers.capacity() {
            idle.pop_front();
        }
        idle.push_back((now_ns, conn));
    }

    /// Makes reads try a DataNode last for a while.
    pub(crate) fn demote(&self, addr: &str) {
        let now_ns = self.io.mono_ns();
        let mut demoted = self.demoted.lock();
        demoted.retain(|_, until_ns| *until_ns > now_ns);
        demoted.insert(addr.to_owned(), now_ns + nanos(limits::DEMOTION));
    }

    /// Orders the replicas of a block. It differs between clients, which spreads their load, but not between the
    /// reads of one client, which therefore find the block in the page cache.
    pub(crate) fn seed_of(&self, ino: Ino, block_start: u64) -> u64 {
        let mut hasher = DefaultHasher::new();
        (
            self.seed.get_or_init(|| self.io.random_u64()),
            ino,
            block_start,
        )
            .hash(&mut hasher);
        hasher.finish()
    }

    /// Keeps reads from using a feature of a DataNode for a while.
    pub(crate) fn note_lack(&self, node: NodeId, feature: Feature) {
        let until_ns = self.io.mono_ns() + nanos(limits::FEATURE_RETRY);
        self.lacking.lock().insert((node, feature), until_ns);
    }

    pub(crate) fn lacks(&self, node: NodeId, feature: Feature) -> bool {
        let until_ns = self.lacking.lock().get(&(node, feature)).copied();
        until_ns.is_some_and(|until_ns| until_ns > self.io.mono_ns())
    }

    /// Whether a DataNode failed recently.
    pub(crate) fn is_demoted(&self, addr: &str) -> bool {
        let demoted = self.demoted.lock();
        demoted
            .get(addr)
            .is_some_and(|until_ns| *until_ns > self.io.mono_ns())
    }

    /// Excludes a DataNode that timed out, so that later blocks do not wait for it. Fast failures delay nothing and are
    /// ignored. Only the first timeout counts, since it may have used up the time of the members after it.
    pub(crate) fn note_timeouts(&self, failed: &[(NodeId, NodeError)]) {
        let first = failed.iter().find(|(_, error)| error.is_timeout());
        if let Some((node, _)) = first {
            self.exclude(*node);
        }
    }

    /// Excludes a DataNode from writes for a while.
    pub(crate) fn exclude(&self, node: NodeId) {
        let now_ns = self.io.mono_ns();
        let mut silent = self.silent.lock();
        silent.retain(|_, until_ns| *until_ns > now_ns);
        silent.insert(node, now_ns + nanos(limits::EXCLUSION));
    }

    /// Ends the exclusion of these DataNodes, because all alternatives failed.
    pub(crate) fn readmit(&self, nodes: &[NodeId]) {
        self.health.readmit(nodes);
        let mut silent = self.silent.lock();
        silent.retain(|node, _| !nodes.contains(node));
    }

    /// The DataNodes that are excluded from writes.
    pub(crate) fn silent(&self) -> Vec<NodeId> {
        let now_ns = self.io.mono_ns();
        let silent = self.silent.lock();
        let still = silent.iter().filter(|(_, until_ns)| **until_ns > now_ns);
        let all: BTreeSet<_> = still
            .map(|(node, _)| *node)
            .chain(self.health.avoided())
            .collect();
        all.into_iter().collect()
    }

    /// The excluded members of a block. Empty if no member would remain.
    pub(crate) fn excluded_among(&self, members: &[NodeAddr]) -> Vec<NodeId> {
        let mut silent = self.silent();
        silent.retain(|out| members.iter().any(|member| member.node == *out));
        if silent.len() == members.len() {
            silent.clear();
        }
        silent
    }
}
