//! Client configuration.

use crate::limits;
use std::time::Duration;

/// The settings of a client.
#[derive(Clone, Debug)]
pub struct Config {
    /// NameNode addresses, as `host:port`. Redirects to other addresses are followed.
    pub namenodes: Vec<String>,
    /// A descriptive session name, such as host, process and purpose.
    pub name: String,
    /// How long one call may take before it fails with ETIMEDOUT. With [`Duration::MAX`], only the first connection
    /// has a time limit.
    pub deadline: Duration,
    /// Lets an observer read from a follower, whose state may be stale.
    pub stale: bool,
    /// Transfers block data in plaintext if the DataNodes allow it.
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
