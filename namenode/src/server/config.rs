//! NameNode settings.

use std::path::PathBuf;
use std::time::Duration;

#[derive(Clone, Debug)]
pub struct Config {
    /// The data directory.
    pub data: PathBuf,
    /// The listen address, `host:port`. Port 0 picks a free port.
    pub listen: String,
    /// NameNodes of the cluster to join if the data directory is unformatted; without any, it needs [`format`](crate::format()) first.
    /// On later starts, this NameNode announces its address to them.
    pub join: Vec<String>,
    /// The address given to peers, `host:port`. Defaults to the listen address.
    pub advertise: Option<String>,
    /// Maximum slots between checkpoints. Above 4,000,000 rows, it grows with the state.
    pub checkpoint_slots: u64,
    /// Maximum log bytes between checkpoints. It grows likewise.
    pub checkpoint_bytes: u64,
    /// Size of a log segment, bytes.
    pub segment_bytes: u64,
    /// How the leader verifies its leadership before it answers a read.
    pub reads: Reads,
    /// Maximum open connections, not counting unauthenticated ones.
    pub max_connections: usize,
    /// Rotation period of the keys for block access tokens. A token is valid for up to two periods, which bounds block
    /// access after a certificate is revoked.
    pub grant_period: Duration,
    /// The audit log: one JSON line per answered command.
    pub audit: Option<PathBuf>,
}

/// How the leader verifies its leadership before it answers a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reads {
    /// By a lease, which assumes that monotonic clock rates differ by at most 10%.
    #[default]
    Lease,
    /// By a majority's acknowledgment after the read arrived. This does not depend on clocks, and costs one round trip
    /// shared by all waiting reads.
    Confirm,
}

impl Config {
    /// Defaults: a checkpoint every 5,000 slots or 32 MiB.
    pub fn new(data: impl Into<PathBuf>, listen: impl Into<String>) -> Config {
        Config {
            data: data.into(),
            listen: listen.into(),
            join: Vec::new(),
            advertise: None,
            checkpoint_slots: 5_000,
            checkpoint_bytes: 32 << 20,
            segment_bytes: 16 << 20,
            reads: Reads::default(),
            max_connections: 4_096,
            grant_period: Duration::from_secs(300),
            audit: None,
        }
    }
}

/// How a NameNode serves queries.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct QueryOptions {
    /// Steps for one query or one update of a subscription. The default grows with the metadata.
    pub steps: Option<u64>,
    /// Bytes of memory for the queries of one certificate. The default grows with the metadata.
    pub memory: Option<u64>,
    /// The capacity of the trace; `None` disables tracing.
    pub trace: Option<std::num::NonZeroUsize>,
    /// Returns the text of `/etc/passwd` or `/etc/group`. Without it, queries know only the cluster's own accounts.
    pub account_file: Option<fn(&str) -> String>,
}
