//! Request and byte counters.

use serde::{Deserialize, Serialize};

/// Counts since the client began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Traffic {
    /// Questions to NameNodes.
    pub questions: u64,
    /// Commands to NameNodes.
    pub commands: u64,
    /// Commands that are not decided yet.
    pub undecided: u64,
    /// Requests to DataNodes.
    pub requests: u64,
    /// Bytes of files that went to DataNodes; each passes them on to the other replicas.
    pub written_bytes: u64,
    /// Bytes of files that came from DataNodes.
    pub read_bytes: u64,
}
