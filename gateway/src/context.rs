//! The state that all connections of a gateway share.

use crate::accounts::Accounts;
use crate::cache::Cache;
use crate::exception::{Result, class};
use crate::metrics::Metrics;
use crate::peers::Peers;
use crate::topology::Topology;
use crate::writers::Writers;
use boomfs_client::{Answer, Caller, Client, Ino, Name, ReadOp, errno};
use boomfs_io::{Io, TaskThread, watch};
use boomfs_wire::GatewayInfo;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::{RwLock, Semaphore};

/// The time for a new connection to authenticate. It includes a failover of the NameNodes.
pub(crate) const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);

/// How long entering or leaving safe mode takes to reach all gateways.
pub(crate) const SAFE_MODE_DELAY: Duration = Duration::from_secs(1);

pub(crate) struct Context {
    pub io: Io,
    pub own: GatewayInfo,
    /// Runs commands and writes data.
    pub client: Client,
    /// Serves all reads. It has no writers, so it never shows the uncommitted data of a fenced one.
    pub reader: Client,
    /// Runs the RPC connections and both clients' connections to the NameNodes. Data transfers use the other threads.
    pub calls: TaskThread,
    pub accounts: Accounts,
    pub writers: Writers,
    pub topology: Mutex<Arc<Topology>>,
    pub peers: Peers,
    /// Whether an administrator has entered safe mode.
    pub safe_mode: Cache<(), bool>,
    /// The snapshottable directories of each partition.
    pub snapshottable: Cache<u32, Arc<BTreeSet<Ino>>>,
    /// The ID of the storage policy that a directory has or inherits, by its path.
    pub storage_policies: Cache<Vec<Name>, Option<u32>>,
    /// The storage class of each DataNode that has one, while the cluster has that many DataNodes.
    pub storage_classes: Cache<usize, Arc<BTreeMap<u64, String>>>,
    /// One permit for each piece that all transfers together may fetch ahead.
    pub readahead: Arc<Semaphore>,
    pub metrics: Arc<Metrics>,
    /// Where the gateway serves WebHDFS, if it does.
    pub webhdfs_url: OnceLock<String>,
    /// Each WebHDFS upload holds this for reading until it has closed its file.
    pub uploads: RwLock<()>,
    pub is_stopping: watch::Sender<bool>,
}

impl Context {
    pub(crate) fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.topology.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub(crate) fn set_topology(&self, topology: Topology) {
        self.reader
            .set_local_nodes(topology.nodes_on(&self.own.host));
        *self.topology.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(topology);
    }

    pub(crate) async fn is_read_only(&self) -> Result<bool> {
        let load = || async {
            match self
                .reader
                .read(&Caller::CHECKED, ReadOp::HdfsSafeMode)
                .await
            {
                Err(error) if error.errno() != errno::EOPNOTSUPP => Err(error.into()),
                answer => Ok(matches!(answer, Ok(Answer::Time(1..)))),
            }
        };
        self.safe_mode.get(&self.io, (), load).await
    }

    /// Completes when the gateway begins to shut down.
    pub(crate) async fn stopping(&self) {
        let _ = self.is_stopping.subscribe().wait_for(|is| *is).await;
    }

    /// Records a call that has just ended.
    pub(crate) fn count_call<T>(&self, method: &str, started_ns: u64, result: &Result<T>) {
        let error = result.as_ref().err();
        if let Some(error) = error {
            tracing::debug!(method, "HDFS call failed: {error}");
        }
        let is_known = error.is_none_or(|error| error.class != class::NO_SUCH_METHOD);
        let time_ns = self.io.mono_ns().saturating_sub(started_ns);
        self.metrics.count_call(
            if is_known { method } else { "unknown" },
            error.is_some(),
            time_ns,
        );
    }

    pub(crate) fn now_ms(&self) -> u64 {
        self.io.now_ns().unsigned_abs() / 1_000_000
    }
}
