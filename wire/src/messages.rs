//! The messages between clients, NameNodes and DataNodes, and the types they carry.

mod caller;
mod datanode;
mod gateway;
mod grant;
mod namenode;
mod query;

pub use caller::{Caller, Limits, Whom};
pub use datanode::{
    FromDataNode, MAX_PARTS, MAX_READ, MAX_STORED, MAX_SYNCED, NewBlock, Part, Seek, ToDataNode,
};
pub use gateway::{Account, Credential, CredentialSecrets, GatewayInfo, NameOrId};
pub use grant::{GRANT_EXPIRED, Grant, GrantKeys};
pub use namenode::{
    DiskState, FromNameNode, OTHER_CLUSTER, Order, Peer, PeerRow, ReplicaInfo, ToNameNode, part,
};
pub use query::{QueryMode, QueryPage, QueryRequest};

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
    /// Device number of a device node.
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

/// A command: a logged request that changes replicated state and executes exactly once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Ends the session and releases its leases. Answer: [`Answer::Done`].
    CloseSession,
    /// Reserves inode numbers for [`Op::Create`], [`Op::Mkdir`] and [`Op::Symlink`]. Answer: [`Answer::Inodes`].
    ReserveInodes {
        /// How many; at most 65,536.
        count: u32,
    },
    /// Makes a directory. Answer: [`Answer::Attr`].
    Mkdir {
        /// Its name.
        at: At,
        /// Permission bits.
        mode: Mode,
        /// A number from a reserved range, or 0: the NameNode chooses.
        ino: Ino,
        /// Requests a delegation, under which the client completes operations locally until another client needs
        /// access.
        lend: bool,
    },
    /// Makes a file, pipe, socket or device node. Answer: [`Answer::Attr`].
    Create {
        /// Its name.
        at: At,
        /// Any type except a directory or symlink.
        kind: Kind,
        /// Permission bits.
        mode: Mode,
        /// Device number.
        rdev: u64,
        /// Fail with EEXIST if the name exists, instead of returning an existing regular file.
        exclusive: bool,
        /// Also acquire the write lease.
        lease: bool,
        /// Block size in bytes (a multiple of [`CHUNK`]), or 0 for the cluster's default.
        block_size: u64,
        /// Replication factor, or 0 for the cluster's default.
        replication: u32,
        /// A number from a reserved range, or 0.
        ino: Ino,
        /// Also allocate the first block, like [`Op::AddBlock`]. If that succeeds, the answer is [`Answer::Made`].
        block: bool,
    },
    /// Makes a symbolic link. Answer: [`Answer::Attr`].
    Symlink {
        /// Its name.
        at: At,
        /// Where it points.
        target: Name,
        /// A number from a reserved range, or 0.
        ino: Ino,
    },
    /// Creates a hard link. Answer: [`Answer::Attr`].
    Link {
        /// The inode.
        ino: Ino,
        /// The new name.
        at: At,
    },
    /// Removes a non-directory entry. Answer: the inode's new [`Answer::Attr`].
    Unlink {
        /// The name.
        at: At,
    },
    /// Removes an empty directory. Answer: [`Answer::Done`].
    Rmdir {
        /// The name.
        at: At,
    },
    /// Removes a directory's name at once, and its contents in the background. A directory inside it that the caller
    /// may not empty ends up in `/lost+found`. Answer: [`Answer::Done`].
    RemoveTree {
        /// The name.
        at: At,
    },
    /// Renames an entry. Answer: [`Answer::Attr`] of the moved inode.
    Rename {
        /// The old name.
        from: At,
        /// The new name.
        to: At,
        /// Fail with EEXIST if the new name exists.
        no_replace: bool,
        /// Swap both names.
        exchange: bool,
    },
    /// Changes attributes. Answer: [`Answer::Attr`].
    SetAttr {
        /// The inode.
        at: At,
        /// New mode bits.
        mode: Option<u32>,
        /// New owner.
        uid: Option<u32>,
        /// New group.
        gid: Option<u32>,
        /// New length: truncates the file or extends it with a hole.
        size: Option<u64>,
        /// New access time.
        atime: Option<SetTime>,
        /// New modification time.
        mtime: Option<SetTime>,
    },
    /// Sets or removes an extended attribute or ACL. Answer: [`Answer::Attr`].
    SetXattr {
        /// The inode.
        ino: Ino,
        /// Its name.
        name: Name,
        /// `None` removes the attribute.
        value: Option<Xattr>,
        /// Whether the attribute must exist (else ENODATA) or must not exist (else EEXIST).
        there: Option<bool>,
    },
    /// Acquires a file's write lease. If another session holds it, the lease is recalled and the command fails with
    /// EAGAIN; the client must retry, as for any command that needs the lease. Answer: [`Answer::Attr`].
    AcquireLease {
        /// The file.
        ino: Ino,
    },
    /// Releases the write lease. Answer: [`Answer::Done`].
    ReleaseLease {
        /// The file.
        ino: Ino,
    },
    /// Allocates a block, or returns the existing one at that offset. Requires the write lease. Answer:
    /// [`Answer::Block`] with the chosen targets as `nodes`.
    AddBlock {
        /// The file.
        ino: Ino,
        /// Where the block starts, a multiple of the file's block size.
        offset: u64,
        /// Nodes that failed.
        exclude: Vec<NodeId>,
    },
    /// Reserves a block's next generation for a new pipeline. Answer: [`Answer::Block`] with that generation, listing
    /// the requested DataNodes and any others that have the block.
    ReserveGeneration {
        /// The file.
        ino: Ino,
        /// The block.
        block: BlockId,
        /// The DataNodes on which the writer continues. They may not have reported the block yet.
        nodes: Vec<NodeId>,
    },
    /// Commits a reserved generation with the members that adopted it. Answer: [`Answer::Done`].
    CommitGeneration {
        /// The file.
        ino: Ino,
        /// The block.
        block: BlockId,
        /// The generation.
        generation: Generation,
        /// The DataNodes that adopted it.
        members: Vec<NodeId>,
    },
    /// Commits lengths at fsync and close. Answer: [`Answer::Attr`].
    Commit {
        /// The file.
        ino: Ino,
        /// Its length.
        size: u64,
        /// Length of each block that changed, with the generation it was written under.
        blocks: Vec<(BlockId, Generation, u64)>,
        /// Modification time; `None` leaves it.
        mtime: Option<SetTime>,
        /// Also release the write lease.
        release: bool,
    },
    /// Adds a NameNode, which votes once the window of open slots has passed. Requires UID 0. Answer:
    /// [`Answer::NameNode`].
    AddNameNode {
        /// Where it listens, `host:port`.
        addr: String,
        /// The nonce of its data directory; see [`ReadOp::Identify`].
        nonce: u64,
        /// The NameNode that it replaces, or 0.
        replaces: NodeId,
    },
    /// Removes a NameNode from the members. Requires UID 0. Answer: [`Answer::Done`].
    RemoveNameNode {
        /// The NameNode.
        node: NodeId,
    },
    /// Transfers leadership. Requires UID 0. Answer: [`Answer::Done`] when the transfer starts.
    Transfer {
        /// The new leader.
        node: NodeId,
    },
    /// Permanently removes a dead DataNode. Requires UID 0. Answer: [`Answer::Done`].
    RemoveDataNode {
        /// The DataNode.
        node: NodeId,
        /// Remove it even if it may have the last replica of a block.
        force: bool,
    },
    /// Dismisses a recorded data loss. A lost range followed by other data becomes a hole. Requires UID 0. Answer:
    /// [`Answer::Done`].
    ForgetLoss {
        /// Its number.
        loss: u64,
    },
    /// Revokes a certificate and closes its connections. Requires UID 0. Answer: [`Answer::Done`].
    Revoke {
        /// The certificate ID.
        number: u64,
    },
    /// Registers a single-use join token. Requires UID 0. Answer: [`Answer::Done`].
    MakeToken {
        /// The token's SHA-256 in hexadecimal. NameNodes never store the token itself.
        digest: String,
        /// The role of the certificate; see [`part`].
        part: String,
        /// The token's lifetime in ns.
        life_ns: u64,
        /// The certificate's restrictions, if any.
        limits: Option<Limits>,
    },
    /// Returns all of this session's directory delegations. Answer: [`Answer::Done`].
    ReturnLoans,
    /// Replaces all of this session's locks on a file. Fails with EAGAIN while another session holds the lock
    /// delegation. Answer: [`Answer::Locks`].
    SetLocks {
        /// The file.
        ino: Ino,
        /// The locked ranges.
        locks: Vec<FileLock>,
        /// Requests the lock delegation, which is granted if no other session locks the file.
        keep: bool,
        /// On a conflict, requests [`FromNameNode::Unlocked`] when it is worth retrying.
        waits: bool,
    },
    /// Creates an unnamed file and acquires its write lease. The file is deleted after its last close unless
    /// [`Op::Link`] names it. Answer: [`Answer::Attr`].
    TmpFile {
        /// The directory whose permissions, group and default ACL apply.
        dir: Ino,
        /// Permission bits.
        mode: Mode,
    },
    /// Punches a hole. Blocks entirely within it are deleted, a block that ends in it is shortened, and others are
    /// unchanged. Requires the write lease. Answer: [`Answer::Attr`].
    Punch {
        /// The file.
        ino: Ino,
        /// The first byte.
        from: u64,
        /// The end, exclusive.
        to: u64,
    },
    /// Like [`Op::AddBlock`], but places the block on the DataNodes of `original`, so that they can copy it locally.
    CopyBlock {
        /// The file that the new block is for.
        ino: Ino,
        /// Where the new block starts.
        offset: u64,
        /// The block that is to be copied.
        original: BlockId,
    },
    /// Sets a subtree's quota. Requires UID 0. Answer: [`Answer::Done`].
    SetQuota {
        /// The directory.
        dir: Ino,
        /// Maximum inodes, including the directory; 0 for no limit.
        files: u64,
        /// Maximum bytes before replication; 0 for no limit.
        bytes: u64,
    },
    /// Like [`Op::Rename`], and atomically creates a whiteout (a character device 0:0) under the old name.
    RenameWhiteout {
        /// The old name.
        from: At,
        /// The new name.
        to: At,
        /// Fail with EEXIST if the new name exists.
        no_replace: bool,
    },
    /// [`Op::Commit`] for blocks that have holes.
    CommitSparse {
        /// The file.
        ino: Ino,
        /// Its length.
        size: u64,
        /// Length of each block that changed, with the generation it was written under.
        blocks: Vec<(BlockId, Generation, u64)>,
        /// Modification time; `None` leaves it.
        mtime: Option<SetTime>,
        /// Also release the write lease.
        release: bool,
        /// Bytes of holes in those of `blocks` that have any; see [`ToDataNode::CountHoles`].
        holes: Vec<(BlockId, u64)>,
    },
    /// Sets the replication factor of a file. Answer: [`Answer::Attr`].
    SetReplication {
        /// The file.
        ino: Ino,
        /// The new factor, from 1 to 16.
        replication: u32,
    },
    /// Runs a command at most once per caller and key, in any session; see [`Op::once`]. Answer: that of the first
    /// successful attempt.
    Once {
        /// At most 64 bytes.
        key: Vec<u8>,
        /// The encoded command.
        command: Vec<u8>,
    },
    /// Creates a file and opens a stream on it: an HDFS lease, which excludes all other writers. The stream's first
    /// epoch is the inode number. Answer: [`Answer::Attr`].
    CreateStream {
        /// Its name.
        at: At,
        /// Permission bits.
        mode: Mode,
        /// The HDFS client's name. The caller's UID and this name identify the holder.
        client: String,
        /// Replace an existing file instead of failing with EEXIST.
        overwrite: bool,
        /// Block size in bytes (a multiple of [`CHUNK`]), or 0 for the cluster's default.
        block_size: u64,
        /// Replication factor, or 0 for the cluster's default.
        replication: u32,
    },
    /// Opens a stream on an existing file. Fails with EBUSY if it has one that was renewed in the last 60 s. Answer:
    /// [`Answer::Stream`].
    OpenStream {
        /// The file.
        ino: Ino,
        /// The HDFS client's name.
        client: String,
    },
    /// Starts a new epoch of the holder's stream, which stops writes under earlier ones. Fails with ENOLCK for anyone
    /// else. Answer: [`Answer::Stream`].
    FenceStream {
        /// The file.
        ino: Ino,
        /// The HDFS client's name.
        client: String,
    },
    /// [`Op::AcquireLease`] for a stream's data. Fails with ENOLCK once the epoch has ended.
    AcquireStreamLease {
        /// The file.
        ino: Ino,
        /// The stream's epoch.
        epoch: u64,
    },
    /// Ends the holder's stream. Answer: [`Answer::Done`].
    CloseStream {
        /// The file.
        ino: Ino,
        /// The HDFS client's name.
        client: String,
        /// Fail with ENOLCK unless the file has this length.
        size: Option<u64>,
    },
    /// Ends a file's stream, whoever holds it. Requires write permission. Answer: [`Answer::Done`].
    RecoverStream {
        /// The file.
        ino: Ino,
    },
    /// Renews all streams of a holder. Answer: [`Answer::Done`].
    RenewStreams {
        /// The HDFS client's name.
        client: String,
    },
    /// Announces this session as an HDFS gateway. Answer: [`Answer::Done`].
    RegisterGateway {
        /// See [`GatewayInfo::addr`].
        addr: String,
        /// See [`GatewayInfo::host`].
        host: String,
        /// See [`GatewayInfo::simple`].
        simple: bool,
    },
    /// Names a user for HDFS clients. Requires UID 0. Answer: [`Answer::Done`].
    SetAccount {
        /// The user name.
        name: String,
        /// `None` removes the account and revokes its credentials.
        identity: Option<Caller>,
    },
    /// Names a group for HDFS clients. Requires UID 0. Answer: [`Answer::Done`].
    SetGroup {
        /// The group name.
        name: String,
        /// `None` removes the name.
        gid: Option<u32>,
    },
    /// Issues a credential for HDFS clients. Requires UID 0. Answer: [`Answer::Credential`].
    IssueCredential {
        /// The user name.
        account: String,
        /// Its lifetime in ns.
        life_ns: u64,
    },
    /// Revokes a credential. Requires UID 0. Answer: [`Answer::Done`].
    RevokeCredential {
        /// Its ID.
        id: u64,
    },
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

/// A read request, answered from the current state without going through the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadOp {
    /// The attributes at a path. Answer: [`Answer::Attr`].
    Lookup {
        /// The path.
        at: At,
        /// Follow a symlink at the end of the path.
        follow: bool,
    },
    /// A page of a directory, in cookie order. Answer: [`Answer::Entries`].
    ReadDir {
        /// The directory.
        ino: Ino,
        /// Entries after this cookie; 0 is the start.
        after: u64,
        /// At most this many (at most 1,024).
        limit: u32,
    },
    /// A symlink's target. Answer: [`Answer::Target`].
    ReadLink {
        /// The link.
        ino: Ino,
    },
    /// Extended attributes and ACLs. Answer: [`Answer::Xattrs`].
    Xattrs {
        /// The inode.
        ino: Ino,
    },
    /// Space and counts. Answer: [`Answer::StatFs`].
    StatFs,
    /// The blocks in a byte range and their replicas. A block that no DataNode has reported since the NameNode started
    /// is waited for. Answer: [`Answer::Blocks`].
    Locate {
        /// The file.
        ino: Ino,
        /// Start, bytes.
        offset: u64,
        /// Length, bytes.
        length: u64,
    },
    /// The DataNodes and counts. Answer: [`Answer::Status`].
    Status,
    /// This NameNode's identity. Non-members answer too. Answer: [`Answer::Identity`].
    Identify,
    /// Recalls all directory delegations before a query. Fails with EAGAIN while any remain. Answer: [`Answer::Done`].
    CallBack,
    /// A cookie above those of a directory's present entries, and not above that of any future entry.
    /// Answer: [`Answer::Cookie`].
    NextCookie {
        /// The directory.
        ino: Ino,
    },
    /// A page of a directory, in name order. Answer: [`Answer::Names`].
    ListNames {
        /// The directory.
        ino: Ino,
        /// Entries after this name; empty for the start.
        after: Name,
        /// At most this many (at most 1,024).
        limit: u32,
        /// Fail unless the caller may remove these entries.
        removing: bool,
    },
    /// Checks permissions, like access(2). Answer: [`Answer::Done`].
    Access {
        /// The inode.
        ino: Ino,
        /// A sum of 4 (read), 2 (write) and 1 (execute or search).
        mode: u32,
    },
    /// A directory's own quota. Answer: [`Answer::Quota`].
    Quota {
        /// The directory.
        ino: Ino,
    },
    /// A file's stream; see [`Op::CreateStream`]. Answer: [`Answer::Stream`].
    Stream {
        /// The file.
        ino: Ino,
        /// Fail with ENOLCK unless this client holds the stream, and with EDQUOT if it cannot add a block.
        client: Option<String>,
    },
    /// The answer to an [`Op::Once`] that succeeded in the last 10 minutes, or ENOENT.
    Outcome {
        /// Its key.
        key: Vec<u8>,
    },
    /// The live HDFS gateways. Answer: [`Answer::Gateways`].
    Gateways,
    /// Looks up a user. Answer: [`Answer::Account`].
    FindAccount {
        /// Its name or UID.
        by: NameOrId,
    },
    /// Looks up a group. Answer: [`Answer::Group`].
    FindGroup {
        /// Its name or GID.
        by: NameOrId,
    },
    /// A credential that is still valid, or EACCES. Answer: [`Answer::Credential`].
    Credential {
        /// Its ID.
        id: u64,
    },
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
