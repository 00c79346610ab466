//! Request and byte counters.

use serde::{Deserialize, Serialize};

/// Counters since the client connected.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// Read requests and queries to NameNodes.
    pub questions: u64,
    /// Commands to NameNodes.
    pub commands: u64,
    /// Commands that are queued or awaiting their reply.
    pub undecided: u64,
    /// Requests to DataNodes.
    pub requests: u64,
    /// File bytes sent to DataNodes, not counting replication between them.
    pub written_bytes: u64,
    /// File bytes received from DataNodes.
    pub read_bytes: u64,
}
