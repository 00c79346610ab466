//! The messages between clients, NameNodes and DataNodes, and the types they carry.

mod caller;
mod command;
mod datanode;
mod gateway;
mod grant;
mod namenode;
mod partition;
mod query;
mod read;

pub use caller::{Caller, Limits, Whom};
pub use command::Op;
pub use datanode::{
    FromDataNode, MAX_PARTS, MAX_READ, MAX_STORED, MAX_SYNCED, NewBlock, Part, Seek, ToDataNode,
};
pub use gateway::{Account, Credential, CredentialSecrets, GatewayInfo, NameOrId};
pub use grant::{GRANT_EXPIRED, Grant, GrantKeys};
pub use namenode::{
    DiskState, FromNameNode, MAX_READ_RATES, OTHER_CLUSTER, Order, Peer, PeerEvent, PeerRow,
    ReplicaInfo, ToNameNode, part,
};
pub use partition::{Partition, PartitionAddresses};
pub use query::{QueryMode, QueryPage, QueryRequest};
pub use read::ReadOp;

use crate::blob::Blob;
use crate::ids::{BlockId, ClusterId, Generation, Ino, NodeId};
use serde::{Deserialize, Serialize};

/// A file name or symlink target, as raw bytes.
pub type Name = Vec<u8>;

/// Bytes of file data per checksum, in transit and on disk.
pub const CHUNK: usize = 4096;

/// A base inode and a relative path, as in `openat`. An empty path means the base itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct At {
    /// Where the path starts.
    pub base: Ino,
    /// The path's components; none is empty, `.` or `/`.
    pub path: Vec<Name>,
}

/// The type of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Dir,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Fifo,
    /// A UNIX socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

/// An inode's attributes. Times are nanoseconds since the epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attr {
    /// The inode.
    pub ino: Ino,
    /// The file type.
    pub kind: Kind,
    /// Permission bits, with set-id and sticky bits (07777).
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Length in bytes.
    pub size: u64,
    /// Bytes that blocks hold (holes do not count).
    pub allocated: u64,
    /// Number of hard links.
    pub nlink: u32,
    /// Device number of a device node. In a listing, a directory with a number other than 0 is a placeholder for the
    /// top directory of that partition.
    pub rdev: u64,
    /// Last access.
    pub atime_ns: i64,
    /// Last change of contents.
    pub mtime_ns: i64,
    /// Last change of attributes.
    pub ctime_ns: i64,
    /// Creation.
    pub crtime_ns: i64,
    /// Block size of the file, bytes.
    pub block_size: u64,
    /// Replication factor.
    pub replication: u32,
    /// The data version. It increases with every committed change of the contents and cannot be set.
    pub contents: u64,
    /// Whether it has extended attributes or ACLs.
    pub extended: bool,
}

/// The requested permissions of a new inode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mode {
    /// The bits (07777).
    pub bits: u32,
    /// The caller's umask, which applies unless the directory has a default ACL.
    pub umask: u32,
}

impl Mode {
    /// The bits after the umask is applied.
    pub fn masked(self) -> u32 {
        self.bits & !(self.umask & 0o777)
    }
}

impl From<u32> for Mode {
    fn from(bits: u32) -> Mode {
        Mode { bits, umask: 0 }
    }
}

/// An access ACL or a default ACL; see acl(5).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acl {
    /// The nine permission bits as `stat` shows them: owner, mask (or group) and other.
    pub mode: u32,
    /// The owning group's permissions if the ACL has a mask; otherwise they are in `mode`.
    pub group: u32,
    /// It has a mask.
    pub masked: bool,
    /// Named user entries: UID and permissions.
    pub users: Vec<(u32, u32)>,
    /// Named group entries: GID and permissions.
    pub groups: Vec<(u32, u32)>,
}

/// The value of an extended attribute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Xattr {
    /// Bytes.
    Bytes(Vec<u8>),
    /// An ACL, named [`Xattr::ACCESS`] or [`Xattr::DEFAULT`].
    Acl(Acl),
}

impl Xattr {
    /// The name of the access ACL.
    pub const ACCESS: &[u8] = b"system.posix_acl_access";
    /// The name of a directory's default ACL.
    pub const DEFAULT: &[u8] = b"system.posix_acl_default";
}

/// A time in [`Op::SetAttr`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetTime {
    /// The command's timestamp.
    Now,
    /// This many nanoseconds since the epoch.
    At(i64),
}

/// A locked byte range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileLock {
    /// The first byte.
    pub first: u64,
    /// The last byte; `i64::MAX` is the end of any file.
    pub last: u64,
    /// Whether the lock is exclusive or shared.
    pub exclusive: bool,
}

/// A block and its replica locations.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocatedBlock {
    /// The block.
    pub block: BlockId,
    /// Where it starts in the file, bytes.
    pub offset: u64,
    /// The generation that a reader must name and a writer's pipeline gets.
    pub generation: Generation,
    /// Its committed length, bytes; up to the block size it is followed by zeros.
    pub length: u64,
    /// Its replicas.
    pub nodes: Vec<NodeAddr>,
    /// The block access token, or `None` in a cluster without authentication.
    pub grant: Option<Grant>,
}

/// A DataNode and where it listens.
#[derive(Clone, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct NodeAddr {
    /// The node.
    pub node: NodeId,
    /// `host:port`.
    pub addr: String,
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its stable readdir position.
    pub cookie: u64,
    /// The name.
    pub name: Name,
    /// The inode's attributes.
    pub attr: Attr,
}

/// Space and counts of the filesystem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatFs {
    /// Raw capacity over all live DataNodes, bytes; a disk that several share counts once.
    pub capacity: u64,
    /// Raw free bytes over all live DataNodes; a shared disk counts once.
    pub free: u64,
    /// Inodes in use.
    pub inodes: u64,
    /// Blocks.
    pub blocks: u64,
    /// Default replication.
    pub replication: u32,
    /// Default block size, bytes.
    pub block_size: u64,
    /// Deleted files and replicas whose space is about to be freed.
    pub returning: u64,
}

/// A DataNode's failure domains. Replicas are spread across them where possible.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// Its machine.
    pub host: String,
    /// The rack of that machine.
    pub rack: String,
}

/// One DataNode in [`Status`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node.
    pub node: NodeId,
    /// Where it listens.
    pub addr: String,
    /// Its host and rack.
    pub site: Site,
    /// Whether it sent a heartbeat in the last 10 seconds.
    pub live: bool,
    /// Capacity, bytes.
    pub capacity: u64,
    /// Free space, bytes.
    pub free: u64,
    /// Replicas reported.
    pub blocks: u64,
    /// Start of the last completed scrub, in ns since the epoch, or 0.
    pub scrubbed_ns: i64,
    /// Progress of the current scrub, in percent.
    pub scrub_percent: u32,
    /// Corrupt replicas found since the data directory was created.
    pub bad: u64,
}

/// Health of the cluster, as the NameNode sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// All registered DataNodes.
    pub nodes: Vec<NodeStatus>,
    /// Space and counts.
    pub space: StatFs,
    /// Under-replicated blocks, including missing ones.
    pub under_replicated: u64,
    /// Blocks without a live replica.
    pub missing: u64,
    /// Recorded data losses that have not been dismissed.
    pub lost: u64,
    /// Open sessions.
    pub sessions: u64,
    /// Safe mode: the leader is waiting, for at most 30 s, for block reports from all DataNodes.
    pub starting: bool,
    /// Last slot of the log that is applied.
    pub applied_slot: u64,
    /// The NameNodes.
    pub namenodes: Vec<NameNodeStatus>,
    /// The ballot of the leader, `[round, node]`; `None` while there is none.
    pub ballot: Option<(u64, NodeId)>,
}

impl Status {
    /// Adds the counts of another partition. The NameNodes, the ballot and the DataNodes' states stay those of this one.
    pub fn absorb(&mut self, other: &Status) {
        self.space.inodes += other.space.inodes;
        self.space.blocks += other.space.blocks;
        self.under_replicated += other.under_replicated;
        self.missing += other.missing;
        self.lost += other.lost;
        self.sessions += other.sessions;
        self.starting |= other.starting;
        let blocks: std::collections::BTreeMap<_, _> = other
            .nodes
            .iter()
            .map(|node| (node.node, node.blocks))
            .collect();
        for node in &mut self.nodes {
            node.blocks += blocks.get(&node.node).unwrap_or(&0);
        }
    }
}

/// One NameNode in [`Status`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameNodeStatus {
    /// Its id.
    pub node: NodeId,
    /// Where it listens, `host:port`.
    pub addr: String,
    /// It has a vote.
    pub votes: bool,
    /// The commit index that it last reported.
    pub slot: u64,
    /// Whether it is the leader or answered the leader in the last second.
    pub live: bool,
}

/// A NameNode's identity and state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its id; 0 while it is not admitted.
    pub node: NodeId,
    /// The nonce of its data directory.
    pub nonce: u64,
    /// It leads.
    pub leads: bool,
    /// The last slot that it has applied.
    pub slot: u64,
}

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
    /// The result of [`Op::SetLocks`].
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
    Unlent(Attr),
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
    /// The result of [`Op::DelegateExisting`].
    Delegated {
        /// The requested directories that the session now holds.
        dirs: Vec<Ino>,
        /// The cluster time, in ns since the epoch.
        now_ns: i64,
    },
    /// Entries of a delegated directory.
    DelegatedPage(Box<DelegatedPage>),
    /// The result of [`ReadOp::Partitions`].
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
    /// The result of [`ReadOp::SyncPartition`]: a packed row for the rules of the partition that asked.
    SharedState(Blob),
    /// The result of [`ReadOp::ClusterTime`], in nanoseconds since the Unix epoch.
    Time(i64),
}

/// The result of [`ReadOp::ReadDelegated`].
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
