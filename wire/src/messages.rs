//! The messages, and what is in them: client and DataNode to NameNode and back, client and DataNode to DataNode.

mod caller;
mod datanode;
mod grant;
mod namenode;
mod query;

pub use caller::{Caller, Limits, Whom};
pub use datanode::{
    FromDataNode, MAX_PARTS, MAX_READ, MAX_STORED, MAX_SYNCED, NewBlock, Part, Seek, ToDataNode,
};
pub use grant::{GRANT_EXPIRED, Grant, GrantKeys};
pub use namenode::{
    DiskState, FromNameNode, OTHER_CLUSTER, Order, Peer, PeerRow, ReplicaInfo, ToNameNode, part,
};
pub use query::{QueryMode, QueryPage, QueryRequest};

use crate::ids::{BlockId, ClusterId, Generation, Ino, NodeId};
use serde::{Deserialize, Serialize};

/// A file name or a symlink's target: bytes, as the kernel hands them over.
pub type Name = Vec<u8>;

/// Bytes of a file covered by one checksum, on the way and on disk.
pub const CHUNK: usize = 4096;

/// A place in the tree, as `openat` names it: a directory or inode and a relative path from it.
/// An empty path is the base itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct At {
    /// Where the path starts.
    pub base: Ino,
    /// The path's components; none is empty, `.` or `/`.
    pub path: Vec<Name>,
}

/// What an inode is.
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
    /// What it is.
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
    /// Number of names.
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
    /// Wanted number of replicas.
    pub replication: u32,
    /// Tells the contents of a file from those that it had before: it grows with each decided change of its bytes, and
    /// nobody can set it.
    pub contents: u64,
    /// It has extended attributes, access lists among them.
    pub extended: bool,
}

/// Permission bits for a new inode, as a program asks for them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mode {
    /// The bits (07777).
    pub bits: u32,
    /// What the program's umask takes of them, where the directory has no default access list.
    pub umask: u32,
}

impl Mode {
    /// What the umask leaves.
    pub fn masked(self) -> u32 {
        self.bits & !(self.umask & 0o777)
    }
}

impl From<u32> for Mode {
    fn from(bits: u32) -> Mode {
        Mode { bits, umask: 0 }
    }
}

/// The access list of a file, or the one that new entries of a directory begin with: acl(5).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acl {
    /// What the owner may, the most that anybody else may who is named, and what all others may: 9 bits, as `stat` shows them.
    pub mode: u32,
    /// What the owning group may (3 bits), if the list has a mask; otherwise that is in `mode`.
    pub group: u32,
    /// It has a mask.
    pub masked: bool,
    /// Users who are named, and what they may.
    pub users: Vec<(u32, u32)>,
    /// Groups that are named, and what they may.
    pub groups: Vec<(u32, u32)>,
}

/// The value of an extended attribute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Xattr {
    /// Bytes.
    Bytes(Vec<u8>),
    /// An access list. Its name is [`Xattr::ACCESS`] or [`Xattr::DEFAULT`].
    Acl(Acl),
}

impl Xattr {
    /// Name of a file's access list.
    pub const ACCESS: &[u8] = b"system.posix_acl_access";
    /// Name of the list that new entries of a directory begin with.
    pub const DEFAULT: &[u8] = b"system.posix_acl_default";
}

/// A time in [`Op::SetAttr`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetTime {
    /// The stamp of the command.
    Now,
    /// This many nanoseconds since the epoch.
    At(i64),
}

/// A command: it changes the replicated state, goes through the log and is answered once.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Op {
    /// Ends the session; its leases go with it. Answer: [`Answer::Done`].
    CloseSession,
    /// Takes a range of inode numbers for [`Op::Create`], [`Op::Mkdir`] and [`Op::Symlink`]. Answer: [`Answer::Inodes`].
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
        /// Lend it to this session: until somebody else looks there, the session may answer by itself what is done in it.
        lend: bool,
    },
    /// Makes a file, pipe, socket or device node. Answer: [`Answer::Attr`].
    Create {
        /// Its name.
        at: At,
        /// What to make: not a directory, not a symlink.
        kind: Kind,
        /// Permission bits.
        mode: Mode,
        /// Device number.
        rdev: u64,
        /// An existing name is an error (EEXIST); otherwise an existing regular file is answered.
        exclusive: bool,
        /// Take the write lease with it.
        lease: bool,
        /// Block size in bytes (a multiple of [`CHUNK`]), or 0 for the cluster's default.
        block_size: u64,
        /// Wanted replicas, or 0 for the cluster's default.
        replication: u32,
        /// A number from a reserved range, or 0.
        ino: Ino,
        /// Allocate the first block of the new file with it; see [`Op::AddBlock`]. Answer: [`Answer::Made`], if there was room.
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
    /// Gives an inode another name. Answer: [`Answer::Attr`].
    Link {
        /// The inode.
        ino: Ino,
        /// The new name.
        at: At,
    },
    /// Removes a name that is no directory. Answer: [`Answer::Attr`] of the inode as it is now.
    Unlink {
        /// The name.
        at: At,
    },
    /// Removes an empty directory. Answer: [`Answer::Done`].
    Rmdir {
        /// The name.
        at: At,
    },
    /// Removes a whole tree. Answer: [`Answer::Done`]. Not served yet: EOPNOTSUPP.
    RemoveTree {
        /// The name.
        at: At,
    },
    /// Moves a name. Answer: [`Answer::Attr`] of what was moved.
    Rename {
        /// The old name.
        from: At,
        /// The new name.
        to: At,
        /// Fail with EEXIST where the new name exists.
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
        /// New length: cuts blocks off, or leaves a hole at the end.
        size: Option<u64>,
        /// New access time.
        atime: Option<SetTime>,
        /// New modification time.
        mtime: Option<SetTime>,
    },
    /// Sets an extended attribute or an access list, or takes it away. Answer: [`Answer::Attr`].
    SetXattr {
        /// The inode.
        ino: Ino,
        /// Its name.
        name: Name,
        /// `None` takes it away.
        value: Option<Xattr>,
        /// Whether it must be there already (ENODATA), or must not (EEXIST).
        there: Option<bool>,
    },
    /// Takes the write lease of a file. While another session holds it, that one is called back, and this fails with
    /// EAGAIN: it is to be asked again, as every command that needs the lease. Answer: [`Answer::Attr`].
    AcquireLease {
        /// The file.
        ino: Ino,
    },
    /// Gives the write lease back. Answer: [`Answer::Done`].
    ReleaseLease {
        /// The file.
        ino: Ino,
    },
    /// Allocates a block of a file that this session holds the lease of; the block that is there is answered if there is one.
    /// Answer: [`Answer::Block`] with the chosen targets as `nodes`.
    AddBlock {
        /// The file.
        ino: Ino,
        /// Where the block starts, a multiple of the file's block size.
        offset: u64,
        /// Nodes that failed.
        exclude: Vec<NodeId>,
    },
    /// Reserves the next generation of a block, for a new pipeline on it. Answer: [`Answer::Block`] with the reserved
    /// generation, and as `nodes` those that were asked for and others that have the block.
    ReserveGeneration {
        /// The file.
        ino: Ino,
        /// The block.
        block: BlockId,
        /// Where the writer goes on: they may not have said yet that they have it.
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
        /// Who adopted it.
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
        /// The write lease is given back with it.
        release: bool,
    },
    /// Admits a NameNode, which has a vote once the window of open slots has passed. Only for uid 0. Answer:
    /// [`Answer::NameNode`].
    AddNameNode {
        /// Where it listens, `host:port`.
        addr: String,
        /// Chosen at random when its data folder was made; see [`ReadOp::Identify`].
        nonce: u64,
        /// The NameNode whose place it takes, or 0.
        replaces: NodeId,
    },
    /// Takes a NameNode's vote away. Only for uid 0. Answer: [`Answer::Done`].
    RemoveNameNode {
        /// Which.
        node: NodeId,
    },
    /// Asks the leader to hand over to another NameNode. Only for uid 0. Answer: [`Answer::Done`], when it begins to.
    Transfer {
        /// To whom.
        node: NodeId,
    },
    /// Takes a DataNode that will not come back out of the cluster. Only for uid 0. Answer: [`Answer::Done`].
    RemoveDataNode {
        /// Which.
        node: NodeId,
        /// Also if it may have the last replica of a block.
        force: bool,
    },
    /// Takes a loss of bytes off the list. Where other bytes follow them the lost ones are a hole from then on. Only for
    /// uid 0. Answer: [`Answer::Done`].
    ForgetLoss {
        /// Its number.
        loss: u64,
    },
    /// Makes a certificate worth nothing, and cuts off who shows it. Only for uid 0. Answer: [`Answer::Done`].
    Revoke {
        /// The number in it.
        number: u64,
    },
    /// Lets somebody new ask for a certificate, once. Only for uid 0. Answer: [`Answer::Done`].
    MakeToken {
        /// The SHA-256 of the token, in hexadecimal digits: nobody learns the token itself from what NameNodes keep.
        digest: String,
        /// What it will be, as in [`part`].
        part: String,
        /// How long the token is good, ns.
        life_ns: u64,
        /// What the certificate is good for, where that is less than everything.
        limits: Option<Limits>,
    },
    /// Returns all directories that are lent to this session. Answer: [`Answer::Done`].
    ReturnLoans,
    /// Says which parts of a file the programs of this session have locked, in all. EAGAIN while another session keeps the
    /// file's locks. Answer: [`Answer::Locks`].
    SetLocks {
        /// The file.
        ino: Ino,
        /// What they have locked.
        locks: Vec<FileLock>,
        /// Decide alone from now on, if nobody else locks the file.
        keep: bool,
        /// If others are in the way, a program waits: [`FromNameNode::Unlocked`] tells when to ask again.
        waits: bool,
    },
    /// Makes a file without a name, and takes its write lease. It goes when nobody has it open, unless [`Op::Link`] gives it
    /// one. Answer: [`Answer::Attr`].
    TmpFile {
        /// The directory whose group, access list and right to write count for it.
        dir: Ino,
        /// Permission bits.
        mode: Mode,
    },
    /// Makes a hole in a file that this session holds the lease of: blocks with bytes only in it are dropped, one that ends in
    /// it becomes shorter, and others stay as they are. Answer: [`Answer::Attr`].
    Punch {
        /// The file.
        ino: Ino,
        /// The first byte.
        from: u64,
        /// The byte behind the last one.
        to: u64,
    },
    /// Allocates a block as [`Op::AddBlock`] does, on the DataNodes that have another one, so that they can copy it.
    CopyBlock {
        /// The file that the new block is for.
        ino: Ino,
        /// Where the new block starts.
        offset: u64,
        /// The block that is to be copied.
        original: BlockId,
    },
    /// Says how much a directory may hold with all that is below it; for both 0: any amount. Only for uid 0. Answer:
    /// [`Answer::Done`].
    SetQuota {
        /// The directory.
        dir: Ino,
        /// Inodes, itself included; 0: any number.
        files: u64,
        /// Bytes of files, each counted once, whatever its replication; 0: any number.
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
}

/// A part of a file that is locked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileLock {
    /// The first byte.
    pub first: u64,
    /// The last byte; `i64::MAX` is the end of any file.
    pub last: u64,
    /// Nobody else may lock any of it; if not, others may share it.
    pub exclusive: bool,
}

/// A question: answered from the state as it stands; changes nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ReadOp {
    /// Attributes of a place. Answer: [`Answer::Attr`].
    Lookup {
        /// The place.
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
    /// Extended attributes and access lists. Answer: [`Answer::Xattrs`].
    Xattrs {
        /// The inode.
        ino: Ino,
    },
    /// Space and counts. Answer: [`Answer::StatFs`].
    StatFs,
    /// The blocks of a range of a file and who has them, nearest first. A block that no DataNode has reported since the NameNode started is waited for. Answer: [`Answer::Blocks`].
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
    /// Who this NameNode is; also one that is no member yet answers. Answer: [`Answer::Identity`].
    Identify,
    /// Calls back every directory that is lent, for who is about to look at the tables. EAGAIN while there are any.
    /// Answer: [`Answer::Done`].
    CallBack,
    /// A cookie above those of a directory's present entries, and not above that of any future entry.
    /// Answer: [`Answer::Cookie`].
    NextCookie {
        /// The directory.
        ino: Ino,
    },
}

/// A block and who has it.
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
    /// What lets who asked read it there, or write it; `None` in a cluster that is open to everybody.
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

/// One name in a directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its stable place in the directory's order.
    pub cookie: u64,
    /// The name.
    pub name: Name,
    /// What it names.
    pub attr: Attr,
}

/// Space and counts of the filesystem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatFs {
    /// Raw capacity over all live DataNodes, bytes; a disk that several share counts once.
    pub capacity: u64,
    /// Raw free space over all live DataNodes, bytes; the same.
    pub free: u64,
    /// Inodes in use.
    pub inodes: u64,
    /// Blocks.
    pub blocks: u64,
    /// Default replication.
    pub replication: u32,
    /// Default block size, bytes.
    pub block_size: u64,
    /// Removed files and replicas whose space is on its way back.
    pub returning: u64,
}

/// What a DataNode fails together with: replicas of a block share neither while there is a choice.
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
    /// Where it stands.
    pub site: Site,
    /// Heard of within the last 10 seconds.
    pub live: bool,
    /// Capacity, bytes.
    pub capacity: u64,
    /// Free space, bytes.
    pub free: u64,
    /// Replicas reported.
    pub blocks: u64,
    /// Every replica was read, and was right or is replaced, after this moment, ns since the epoch; 0: not yet.
    pub scrubbed_ns: i64,
    /// How much of them has been read again since, in hundredths.
    pub scrub_percent: u32,
    /// Replicas that were found bad since its data folder was made.
    pub bad: u64,
}

/// Health of the cluster, as the NameNode sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// All registered DataNodes.
    pub nodes: Vec<NodeStatus>,
    /// Space and counts.
    pub space: StatFs,
    /// Blocks with fewer live replicas than wanted, those with none included.
    pub under_replicated: u64,
    /// Blocks without a live replica.
    pub missing: u64,
    /// Losses of bytes that nobody has taken off the list.
    pub lost: u64,
    /// Open sessions.
    pub sessions: u64,
    /// True until all known DataNodes have reported after a start, at most 30 s.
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
    /// The last slot of which it has told that it knows it.
    pub slot: u64,
    /// The leader has heard of it within the last second; always true of the leader itself.
    pub live: bool,
}

/// What a NameNode says of itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its id; 0 while it is not admitted.
    pub node: NodeId,
    /// Chosen at random when its data folder was made.
    pub nonce: u64,
    /// It leads.
    pub leads: bool,
    /// The last slot that it has applied.
    pub slot: u64,
}

/// What a command or a question gets.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Answer {
    /// Nothing more to say.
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
        /// Bytes of the file that were lost in a crash, offset and length: they are no hole, and cannot be read.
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
    /// Who a NameNode is.
    Identity(Identity),
    /// What became of [`Op::SetLocks`].
    Locks {
        /// This session has them. If not, those of others are in the way, and nothing has changed.
        taken: bool,
        /// This session decides alone who locks the file, until it is called back.
        kept: bool,
        /// What other sessions have locked.
        others: Vec<FileLock>,
        /// The file as it is now.
        attr: Attr,
    },
    /// A new directory that is not lent, although that was asked for.
    Unlent(Attr),
    /// A position in a directory.
    Cookie(u64),
}

/// Why something failed: a POSIX error and a sentence for a person.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[error("{message} (errno {errno})")]
pub struct Failure {
    /// The POSIX error number (Linux's values).
    pub errno: i32,
    /// What failed, why, and what to do.
    pub message: String,
}
