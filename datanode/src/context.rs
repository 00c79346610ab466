//! State shared by a DataNode's tasks.

use crate::block_tokens::Authorizer;
use crate::body::Body;
use crate::coding_queue::CodingQueue;
use crate::downstream::{Downstream, IdlePool};
use crate::errno::{EAGAIN, EHOSTUNREACH, EINVAL, ETIMEDOUT, Res, fail};
use crate::metrics::Metrics;
use crate::mutex::lock;
use crate::namenodes::NameNodes;
use crate::network_meter::NetworkMeter;
use crate::pacer::Pacer;
use crate::partitions::Partitions;
use crate::read_rates::ReadRates;
use crate::reporter::Reporter;
use crate::scrub::{self, Scrubber};
use crate::store::Store;
use crate::stripe_cache::StripeCache;
use boomfs_io::{DiskProbe, Io, PeerAuth, watch};
use boomfs_wire::{
    BlockId, ClusterId, DiskState, FromDataNode, NodeAddr, NodeId, ToDataNode, ToNameNode,
};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// Bytes per second that a DataNode sends as copies, unless it is told otherwise.
const DEFAULT_COPY_RATE: u64 = 128 << 20;

/// Maximum suspect replicas awaiting verification.
const MAX_SUSPECTS: usize = 64;

/// Maximum downstream DataNodes in a pipeline. A block has at most 64 replicas.
const MAX_DOWNSTREAM: usize = 63;

/// Rejects a pipeline that is too long or contains a cycle.
fn check_rest(me: NodeId, rest: &[NodeAddr]) -> Res<()> {
    if rest.len() > MAX_DOWNSTREAM {
        let why = format!(
            "the pipeline has {} downstream DataNodes; the limit is {MAX_DOWNSTREAM}",
            rest.len()
        );
        return Err(fail(EINVAL, why));
    }
    let mut named = BTreeSet::from([me]);
    match rest.iter().find(|next| !named.insert(next.node)) {
        Some(again) => {
            let why = format!("the pipeline lists DataNode {} more than once", again.node);
            Err(fail(EINVAL, why))
        }
        None => Ok(()),
    }
}

pub(crate) struct Context {
    pub io: Io,
    pub store: Arc<Store>,
    pub metrics: Arc<Metrics>,
    pub reporter: Arc<Reporter>,
    pub scrubber: Scrubber,
    pub reads: ReadRates,
    pub namenodes: NameNodes,
    pub partitions: Partitions,
    /// Held from the ballot check of a command to its end. A new leader's block report thus reflects every deletion
    /// by a former leader, and it does not delete a different replica of the same block.
    pub executing: tokio::sync::Mutex<()>,
    /// Verifies block access tokens.
    pub authorizer: Authorizer,
    /// Use plaintext connections to other DataNodes, and accept them from clients.
    pub plaintext_data: bool,
    /// Set after the first registration with a NameNode.
    pub is_registered: watch::Sender<bool>,
    suspects: Mutex<BTreeSet<BlockId>>,
    /// Pooled connections to other DataNodes.
    pub idle: IdlePool,
    /// Limits the bandwidth of re-replication, drains and balancing.
    pub copy_pacer: Pacer,
    pub disk_probe: DiskProbe,
    pub network: Arc<NetworkMeter>,
    /// Held while the link is measured.
    pub measuring: tokio::sync::Mutex<()>,
    /// The last result in bytes per second, or 0.
    pub link_rate: AtomicU64,
    /// The advertised `host:port`.
    pub address: String,
    pub stripes: StripeCache,
    pub coding: CodingQueue,
    /// [`ToNameNode::Labels`], if the DataNode has any.
    pub labels: Mutex<Option<ToNameNode>>,
}

impl Context {
    pub(crate) fn new(
        io: Io,
        store: Arc<Store>,
        metrics: Arc<Metrics>,
        reporter: Arc<Reporter>,
        scrubber: Scrubber,
        plaintext_data: bool,
        address: String,
    ) -> Context {
        Context {
            disk_probe: DiskProbe::start(&io, store.shared().names.lock()),
            network: Arc::new(NetworkMeter::new(io.clone())),
            measuring: tokio::sync::Mutex::new(()),
            link_rate: AtomicU64::new(0),
            address,
            stripes: StripeCache::default(),
            coding: CodingQueue::default(),
            labels: Mutex::default(),
            io,
            store,
            metrics,
            reporter,
            scrubber,
            reads: ReadRates::default(),
            copy_pacer: Pacer::new(DEFAULT_COPY_RATE),
            namenodes: NameNodes::default(),
            partitions: Partitions::default(),
            executing: tokio::sync::Mutex::new(()),
            authorizer: Authorizer::default(),
            plaintext_data,
            is_registered: watch::Sender::new(false),
            suspects: Mutex::new(BTreeSet::new()),
            idle: IdlePool::default(),
        }
    }

    /// Whether a peer may connect. Each request is authorized separately.
    pub(crate) fn allows_peer(&self, met: &PeerAuth) -> bool {
        match met {
            PeerAuth::Anybody => true,
            PeerAuth::Known(_) => !self.authorizer.is_revoked(met, None),
            PeerAuth::InClear => self.plaintext_data,
            PeerAuth::Stranger => false,
        }
    }

    /// Sends an idempotent request to another DataNode, on a pooled connection if there is one.
    pub(crate) async fn ask_peer(
        &self,
        peer: &NodeAddr,
        message: &ToDataNode,
        body: &Body,
        left: Duration,
    ) -> Res<(FromDataNode, Bytes)> {
        let io = &self.io;
        let mut answer = Err(fail(EHOSTUNREACH, "no idle connection is available"));
        let mut kept = self.idle.take(io, peer);
        if let Some(downstream) = &mut kept {
            answer = downstream.exchange(io, message, body, left).await;
        }
        // The pooled connection may be dead.
        if matches!(&answer, Err(e) if e.errno == EHOSTUNREACH) {
            let mut new = self.connect(peer, left).await?;
            answer = new.exchange(io, message, body, left).await;
            kept = Some(new);
        }
        let is_of_use = !matches!(&answer, Err(e) if matches!(e.errno, EHOSTUNREACH | ETIMEDOUT));
        if let Some(downstream) = kept.filter(|_| is_of_use) {
            self.idle.keep(io, downstream);
        }
        answer
    }

    /// Connects to another DataNode, for block data.
    pub(crate) async fn connect(&self, peer: &NodeAddr, deadline: Duration) -> Res<Downstream> {
        let io = match self.plaintext_data {
            true => self.io.in_clear(),
            false => self.io.clone(),
        };
        Downstream::connect(&io, peer, &self.network.bytes, deadline).await
    }

    /// Rejects a request for another cluster. Returns this node's ID.
    pub(crate) async fn check_cluster(&self, cluster: ClusterId) -> Res<NodeId> {
        let identity = self.store.identity().await;
        if identity.cluster.0 == 0 {
            return Err(fail(
                EAGAIN,
                "this DataNode has not registered with a NameNode yet; try again",
            ));
        }
        if identity.cluster != cluster {
            let why = format!(
                "this DataNode belongs to cluster {}, but the request is for cluster {cluster}",
                identity.cluster
            );
            return Err(fail(EINVAL, why));
        }
        Ok(identity.node)
    }

    /// Rejects a request for another node or with an invalid pipeline. Returns this node's ID.
    pub(crate) async fn check_node(
        &self,
        cluster: ClusterId,
        node: NodeId,
        rest: &[NodeAddr],
    ) -> Res<NodeId> {
        let me = self.check_cluster(cluster).await?;
        if me != node {
            return Err(fail(
                EINVAL,
                format!("a request for DataNode {node} reached DataNode {me}"),
            ));
        }
        check_rest(me, rest).map(|()| me)
    }

    /// Verifies a replica in the background. Corruption is reported to the NameNodes.
    pub(crate) fn suspect(self: &Arc<Self>, block: BlockId) {
        {
            let mut suspects = lock(&self.suspects);
            if suspects.len() >= MAX_SUSPECTS || !suspects.insert(block) {
                return;
            }
        }
        let context = self.clone();
        boomfs_io::spawn(async move {
            if let Ok(replica) = context.store.get(block)
                && let Err(e) = replica.verify().await
            {
                tracing::warn!("verification of a suspect replica failed: {e}");
            }
            let mut suspects = lock(&context.suspects);
            suspects.remove(&block);
        });
    }

    /// Disk usage and scrub progress, as reported to the NameNodes.
    pub(crate) fn disk(&self) -> DiskState {
        let mut disk = self.store.shared().disk_space.disk();
        self.scrubber
            .fill_disk_state(scrub::size(&self.store), &mut disk);
        disk
    }
}
