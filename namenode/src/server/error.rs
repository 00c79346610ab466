//! Errors that stop a NameNode.

use crate::codec::RulesMismatch;
use crate::store::StoreError;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// Pause before a step that failed with a resource shortage is repeated.
pub(super) const SHORTAGE_PAUSE: Duration = Duration::from_secs(1);

/// Why a NameNode did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The data directory is unusable, or the disk failed.
    #[error(transparent)]
    Store(#[from] Arc<StoreError>),
    /// The address cannot be listened on.
    #[error("NameNode: {0}; choose another address, or stop the process that uses it")]
    Listen(io::Error),
    /// The rules have errors.
    #[error("the NameNode's rules do not compile:\n{0}")]
    Rules(String),
    /// The rules lack a declaration that the server needs.
    #[error(transparent)]
    Misfit(#[from] RulesMismatch),
    /// The stored state does not fit the rules.
    #[error(
        "the NameNode cannot load {what}: {why}; check whether a different release wrote the data directory"
    )]
    Apply {
        /// A checkpoint's table, or a slot of the log.
        what: String,
        why: String,
    },
    /// The local state has diverged from the leader's.
    #[error(
        "state diverged after log slot {slot}: this NameNode has digest {mine:016x}, but the leader has \
         {leaders:016x}; if the other NameNodes keep running, replace this one using an empty data directory \
         (`boomfs namenode replace`); please report this error"
    )]
    Differs {
        slot: u64,
        /// The local digest.
        mine: u64,
        /// The leader's digest.
        leaders: u64,
    },
    /// No NameNode of the cluster to join is reachable.
    #[error(
        "cannot join the cluster: no NameNode accepted a connection ({0}); check the --join addresses and that the \
         cluster is running"
    )]
    Join(String),
    /// The thread or runtime failed to start, or ended unexpectedly.
    #[error("NameNode thread: {0}")]
    Thread(String),
    /// A restore derives its IDs from the time, and would reuse some.
    #[error(
        "cannot restore: this machine's clock is behind the metadata; nothing was changed; set the clock and try again"
    )]
    Clock,
    /// The stored or received state needs a later release.
    #[error(
        "the cluster is at rule level {active}, but this release supports only levels up to {supported}; start this \
         NameNode with the cluster's release"
    )]
    NewerLevel {
        /// The active rule level.
        active: i64,
        /// The newest level of this release.
        supported: u16,
    },
    /// The cluster to join cannot work with this release.
    #[error("cannot join the cluster at {0}")]
    Incompatible(String),
    /// A new partition cannot use these NameNodes as its root partition.
    #[error(
        "cannot create a partition ({0}); check that --partition-of names the running NameNodes of the root partition"
    )]
    Root(String),
}

impl From<StoreError> for ServerError {
    fn from(e: StoreError) -> ServerError {
        ServerError::Store(Arc::new(e))
    }
}
