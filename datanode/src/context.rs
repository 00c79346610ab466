//! What the parts of a DataNode share.

use crate::downstream::Idle;
use crate::errno::{EAGAIN, EINVAL, Res, fail};
use crate::grants::Grants;
use crate::metrics::Metrics;
use crate::reporter::Reporter;
use crate::scrub::{self, Scrubber};
use crate::store::Store;
use boomfs_io::{Io, Met, watch};
use boomfs_wire::{BlockId, ClusterId, DiskState, NodeAddr, NodeId};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, PoisonError};

/// Replicas that wait to be verified because someone suspects them.
const MAX_SUSPECTS: usize = 64;

/// DataNodes behind one that passes a message on: a block has 64 replicas at most.
const MAX_BEHIND: usize = 63;

/// Fails where a message would be passed on in circles.
fn check_rest(me: NodeId, rest: &[NodeAddr]) -> Res<()> {
    if rest.len() > MAX_BEHIND {
        let why = format!(
            "the pipeline has {} downstream DataNodes; the limit is {MAX_BEHIND}",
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

/// What the parts of a DataNode share.
pub(crate) struct Context {
    pub io: Io,
    pub store: Arc<Store>,
    pub metrics: Arc<Metrics>,
    pub reporter: Arc<Reporter>,
    pub scrubber: Scrubber,
    /// Who may read and write which blocks.
    pub grants: Grants,
    /// Blocks go in clear to other DataNodes, and to clients that ask for it.
    pub clear_data: bool,
    /// A NameNode has welcomed this DataNode.
    pub welcomed: watch::Sender<bool>,
    suspects: Mutex<BTreeSet<BlockId>>,
    /// Connections to other DataNodes that wait for their next pipeline.
    pub idle: Idle,
}

impl Context {
    /// The parts of a DataNode, put together.
    pub fn new(
        io: Io,
        store: Arc<Store>,
        metrics: Arc<Metrics>,
        reporter: Arc<Reporter>,
        scrubber: Scrubber,
        clear_data: bool,
    ) -> Context {
        Context {
            io,
            store,
            metrics,
            reporter,
            scrubber,
            grants: Grants::default(),
            clear_data,
            welcomed: watch::Sender::new(false),
            suspects: Mutex::new(BTreeSet::new()),
            idle: Idle::default(),
        }
    }

    /// Whether somebody may connect. What it may do, grants say.
    pub fn lets_in(&self, met: &Met) -> bool {
        match met {
            Met::Anybody => true,
            Met::Known(_) => !self.grants.is_revoked(met, None),
            Met::InClear => self.clear_data,
            Met::Stranger => false,
        }
    }

    /// Connections to other DataNodes are made with this.
    pub fn outward(&self) -> Io {
        match self.clear_data {
            true => self.io.in_clear(),
            false => self.io.clone(),
        }
    }

    /// Fails for a peer of another cluster. Answers this node's id.
    pub async fn check_cluster(&self, cluster: ClusterId) -> Res<NodeId> {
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

    /// Fails for who means another node, or would have the rest send a message in circles. Answers this one's id.
    pub async fn check_node(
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

    /// Verifies a replica in the background; one that is bad reports itself.
    pub fn suspect(self: &Arc<Self>, block: BlockId) {
        {
            let mut suspects = self.suspects.lock().unwrap_or_else(PoisonError::into_inner);
            if suspects.len() >= MAX_SUSPECTS || !suspects.insert(block) {
                return;
            }
        }
        let context = self.clone();
        tokio::spawn(async move {
            if let Ok(replica) = context.store.get(block)
                && let Err(e) = replica.verify().await
            {
                tracing::warn!("verification of a suspect replica failed: {e}");
            }
            let mut suspects = context
                .suspects
                .lock()
                .unwrap_or_else(PoisonError::into_inner);
            suspects.remove(&block);
        });
    }

    /// What NameNodes are told of the disk and the replicas on it.
    pub fn disk(&self) -> DiskState {
        let mut disk = self.store.shared().room.disk();
        self.scrubber.tell(scrub::size(&self.store), &mut disk);
        disk
    }
}
