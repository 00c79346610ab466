//! The state that all connections of a gateway share.

use crate::accounts::Accounts;
use crate::topology::Topology;
use crate::writers::Writers;
use boomfs_client::Client;
use boomfs_io::Io;
use boomfs_wire::GatewayInfo;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The time for a new connection to authenticate. It includes a failover of the NameNodes.
pub const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(60);

pub struct Context {
    pub io: Io,
    pub own: GatewayInfo,
    /// Runs commands and writes data.
    pub client: Client,
    /// Serves all reads. It has no writers, so it never shows the uncommitted data of a fenced one.
    pub reader: Client,
    pub accounts: Accounts,
    pub writers: Writers,
    pub topology: Mutex<Arc<Topology>>,
}

impl Context {
    pub fn topology(&self) -> Arc<Topology> {
        Arc::clone(&self.topology.lock().unwrap_or_else(PoisonError::into_inner))
    }

    pub fn set_topology(&self, topology: Topology) {
        self.reader
            .set_local_nodes(topology.nodes_on(&self.own.host));
        *self.topology.lock().unwrap_or_else(PoisonError::into_inner) = Arc::new(topology);
    }

    pub fn now_ms(&self) -> u64 {
        self.io.now_ns().unsigned_abs() / 1_000_000
    }
}
