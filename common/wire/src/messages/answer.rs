//! The results of commands and read requests.

use super::{
    Account, At, Attr, Credential, Entry, FileLock, GatewayInfo, Identity, Impairment, ObserverInfo,
};
use super::{LocatedBlock, Name, Partition, Site, StatFs, Status, Xattr};
use crate::{Blob, Ino, NodeId};
use serde::{Deserialize, Serialize};

/// The result of a command or read request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// Success without a value.
    Done,
    /// Attributes.
    Attr(Attr),
    /// A range of inode numbers.
    Inodes {
        /// The first.
        first: Ino,
        /// How many.
        count: u32,
    },
    /// A block to write to.
    Block(LocatedBlock),
    /// A new file, and its first block.
    Made(Attr, LocatedBlock),
    /// Blocks of a range.
    Blocks {
        /// Length of the file, bytes.
        size: u64,
        /// Block size of the file, bytes.
        block_size: u64,
        /// The blocks; holes are absent.
        blocks: Vec<LocatedBlock>,
        /// Offset and length of the ranges lost in a crash. Unlike holes, they cannot be read.
        lost: Vec<(u64, u64)>,
    },
    /// A page of a directory.
    Entries {
        /// The directory's parent (the root's is itself).
        parent: Ino,
        /// The names.
        entries: Vec<Entry>,
        /// No more after these.
        end: bool,
    },
    /// A symlink's target.
    Target(Name),
    /// All extended attributes of an inode, by name.
    Xattrs(Vec<(Name, Xattr)>),
    /// Space and counts.
    StatFs(StatFs),
    /// Health.
    Status(Status),
    /// The id of a NameNode.
    NameNode(NodeId),
    /// A NameNode's identity.
    Identity(Identity),
    /// The result of [`Op::SetLocks`](super::Op::SetLocks).
    Locks {
        /// Whether the locks were granted. On a conflict, nothing changes.
        taken: bool,
        /// Whether this session holds the lock delegation.
        kept: bool,
        /// The locks of other sessions.
        others: Vec<FileLock>,
        /// The file as it is now.
        attr: Attr,
    },
    /// A new directory for which the requested delegation was declined.
    Undelegated(Attr),
    /// A position in a directory.
    Cookie(u64),
    /// A page of a directory in name order.
    Names {
        /// The name, readdir cookie and attributes of each entry.
        entries: Vec<(Name, u64, Attr)>,
        /// No more after these.
        end: bool,
    },
    /// The limits of a quota; 0 means unlimited.
    Quota {
        /// Maximum inodes.
        files: u64,
        /// Maximum bytes before replication.
        bytes: u64,
    },
    /// A file's stream.
    Stream {
        /// The file.
        attr: Attr,
        /// The current epoch, or 0 if the file has no stream.
        epoch: u64,
    },
    /// Where gateways and DataNodes run.
    Gateways {
        /// The gateways.
        gateways: Vec<GatewayInfo>,
        /// The DataNodes.
        sites: Vec<(NodeId, Site)>,
    },
    /// A user, if it exists.
    Account(Option<Account>),
    /// A group's name and GID, if it exists.
    Group(Option<(String, u32)>),
    /// A credential.
    Credential(Credential),
    /// The result of [`Op::DelegateExisting`](super::Op::DelegateExisting).
    Delegated {
        /// The requested directories that the session now holds.
        dirs: Vec<Ino>,
        /// The cluster time, in ns since the epoch.
        now_ns: i64,
    },
    /// Entries of a delegated directory.
    DelegatedPage(Box<DelegatedPage>),
    /// The result of [`ReadOp::Partitions`](super::ReadOp::Partitions).
    Partitions {
        /// The partition of the NameNode that answers, or `None` if its group has not been attached yet.
        own: Option<u32>,
        /// All partitions by number, the root partition included.
        partitions: Vec<Partition>,
    },
    /// A path continues in another partition.
    Location {
        /// That partition.
        partition: u32,
        /// The rest of the path. It may have empty and `.` components, which come from symbolic links.
        at: At,
    },
    /// The result of [`ReadOp::SyncPartition`](super::ReadOp::SyncPartition): a packed row for the rules of the
    /// partition that asked.
    SharedState(Blob),
    /// A time of the cluster, in nanoseconds since the Unix epoch.
    Time(i64),
    /// The other observers that are running.
    Observers(Vec<ObserverInfo>),
    /// The result of [`ReadOp::PinBlocks`](super::ReadOp::PinBlocks).
    Version {
        /// The file.
        attr: Attr,
        /// How often its data was truncated or overwritten. Appends do not count.
        rewrites: u64,
        /// Whether the file still has one of the blocks.
        has_block: bool,
        /// Whether a client holds its write lease.
        is_leased: bool,
        /// The cluster time, which is the clock of [`Attr::contents`]; 0 if it is unknown.
        now_ns: i64,
    },
    /// A page of a directory as the rules have packed it (`namenode/rules/reads/list_names.olg`). Converting it would take
    /// longer than making it.
    PackedNames(Blob),
    /// The result of [`ReadOp::Impairments`](super::ReadOp::Impairments).
    Impairments {
        /// The impaired NameNodes of the partition.
        namenodes: Vec<Impairment>,
        /// The impaired DataNodes.
        datanodes: Vec<Impairment>,
    },
    /// The result of [`Op::ReclaimSession`](super::Op::ReclaimSession).
    Reclaimed(Reclaimed),
    /// A set of directories.
    Directories(Vec<Ino>),
    /// The result of [`ReadOp::Changes`](super::ReadOp::Changes).
    Changes(Box<super::ChangePage>),
    /// The result of [`ReadOp::ReportReads`](super::ReadOp::ReportReads): how many of the reads were new.
    Unrecorded(u64),
    /// The result of [`Op::ReserveSpace`](super::Op::ReserveSpace), in bytes.
    Reserved(u64),
}

/// What a reclaimed session has missed, and lost to other clients.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Reclaimed {
    /// The sequence number of the first command that has not run.
    pub next: u64,
    /// The files whose write leases are lost.
    pub lost_leases: Vec<Ino>,
    /// The files whose locks are lost.
    pub lost_locks: Vec<Ino>,
    /// All directory delegations are lost.
    pub lost_delegations: bool,
}

/// The result of [`ReadOp::ReadDelegated`](super::ReadOp::ReadDelegated).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DelegatedPage {
    /// The directory's attributes.
    pub dir: Attr,
    /// Its parent and its name there, unless it is the root or is being deleted.
    pub place: Option<(Ino, Name)>,
    /// The quota root that it counts against.
    pub quota_root: Option<Ino>,
    /// The entries, in cookie order.
    pub entries: Vec<Entry>,
    /// No more after these.
    pub end: bool,
    /// The files among the entries whose attributes must not be cached, because they can change without a recall.
    pub shared: Vec<Ino>,
}

/// A POSIX error with a human-readable message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message} (errno {errno})")]
pub struct Failure {
    /// The POSIX error number (Linux's values).
    pub errno: i32,
    /// What failed, why, and what to do.
    pub message: String,
}
