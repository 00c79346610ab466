//! Client configuration.

use crate::limits;
use std::time::Duration;

/// Where the NameNodes are and how long a call may take.
#[derive(Clone, Debug)]
pub struct Config {
    /// `host:port` of NameNodes; all are asked at once which of them leads, and who they name is asked too.
    pub namenodes: Vec<String>,
    /// Name of the session for people: host, process, purpose.
    pub name: String,
    /// How long one call may take before it fails with ETIMEDOUT.
    pub deadline: Duration,
    /// An observer takes answers from a NameNode that does not lead, too, from what that one has applied.
    pub stale: bool,
    /// Blocks come and go in clear, where the DataNodes allow it.
    pub clear_data: bool,
}

impl Config {
    /// A configuration with the default deadline, 30 s.
    pub fn new(namenodes: Vec<String>, name: impl Into<String>) -> Self {
        Config {
            namenodes,
            name: name.into(),
            deadline: limits::CALL_DEADLINE,
            stale: false,
            clear_data: false,
        }
    }
}
