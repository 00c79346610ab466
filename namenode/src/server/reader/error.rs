//! Reasons to stop reading from a connection.

use crate::codec::errno;
use crate::server::queue::Closed;
use boomfs_wire::{Failure, FrameError};
use std::time::Duration;

/// Why reading ended.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Disconnect {
    #[error("{0}")]
    Frame(#[from] FrameError),
    #[error("timed out after {0:?}")]
    Silent(Duration),
    #[error("protocol error: unexpected message from {0}")]
    Unexpected(&'static str),
    #[error("{0}")]
    Refused(Failure),
    #[error("the NameNode is shutting down")]
    Stopping,
    #[error("this NameNode is not the leader")]
    NotLeader,
}

impl From<Closed> for Disconnect {
    fn from(_: Closed) -> Disconnect {
        Disconnect::Stopping
    }
}

/// The refusal of a NameNode that identifies its rules by a hash.
pub(super) fn predates_levels() -> Failure {
    let why = "a release without rolling upgrades cannot work with a later one; upgrade all NameNodes together";
    errno::failure(errno::EPROTO, why)
}

/// The error for an unknown kind of `what`.
pub(super) fn failure(what: &str) -> Failure {
    let why = format!(
        "this NameNode's release does not support the {what}; upgrade the NameNodes before their clients"
    );
    errno::failure(errno::EOPNOTSUPP, why)
}
