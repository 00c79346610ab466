//! The read requests that clients send to a NameNode.

use super::{Account, At, Name, NameOrId, Proxy};
#[cfg(doc)]
use super::{Answer, Op};
use super::{ObserverInfo, ViewReport};
use crate::ids::{BlockId, ClusterId, Ino, NodeId};
use serde::{Deserialize, Serialize};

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
    /// Entries of a directory that is delegated to this session, for its cache; see [`Op::DelegateExisting`]. Answer:
    /// [`Answer::DelegatedPage`].
    ReadDelegated {
        /// The directory.
        ino: Ino,
        /// The only entry to return. If empty, a page is returned as by [`ReadOp::ReadDir`].
        name: Name,
        /// Entries after this cookie; 0 is the start.
        after: u64,
        /// At most this many (at most 1,024).
        limit: u32,
    },
    /// The partitions of the namespace. Answer: [`Answer::Partitions`].
    Partitions,
    /// Like [`ReadOp::Lookup`], but a path that leaves the partition gives [`Answer::Location`] instead of EREMOTE.
    Resolve {
        /// The path.
        at: At,
        /// Follow a symlink at the end of the path.
        follow: bool,
    },
    /// The leader of a partition reports to the root partition, and asks for the state that they share. Answer:
    /// [`Answer::SharedState`].
    SyncPartition {
        /// The ID of its group.
        cluster: ClusterId,
        /// The version of the shared state that it has.
        copied: u64,
        /// Its next command number, which orders its reports.
        counter: u64,
        /// Where its NameNodes listen.
        namenodes: Vec<String>,
        /// Its number of inodes.
        inodes: u64,
        /// Its number of blocks.
        blocks: u64,
        /// While a DataNode is to be removed: the live DataNodes, and the number of blocks without a live replica.
        health: Option<(Vec<NodeId>, u64)>,
    },
    /// The clock from which the leader takes timestamps. Answer: [`Answer::Time`].
    ClusterTime,
    /// Like [`ReadOp::StatFs`], from a writer that has found no space. The trash gives way to it.
    ReclaimSpace,
    /// Like [`ReadOp::Lookup`] of one name, without following it. A missing name gives ESTALE instead of ENOENT, unless
    /// `via` is known to lead to its directory. Not for restricted certificates.
    LookupVia {
        /// The directory and the name.
        at: At,
        /// The path under which the client has cached the directory.
        via: At,
    },
    /// The first page of [`ReadOp::ReadDir`], or ESTALE unless `via` is known to lead to the directory. Not for restricted
    /// certificates.
    ReadDirVia {
        /// The directory, with an empty path.
        dir: At,
        /// At most this many entries (at most 1,024).
        limit: u32,
        /// The path under which the client has cached the directory.
        via: At,
    },
    /// An observer says that it is running, at least once per second. Answer: [`Answer::Observers`].
    AnnounceObserver {
        /// The sender.
        observer: ObserverInfo,
        /// The memory of its arrangements, in bytes.
        bytes: u64,
        /// The views, if it coordinates the observers.
        views: Vec<ViewReport>,
    },
    /// An observer asks whether a certificate may run queries. Answer: [`Answer::Done`].
    AuthorizeQuery {
        /// The role that the certificate names.
        role: String,
        /// Its ID.
        certificate: u64,
    },
    /// A gateway asks whether an HDFS client may act as an account. Answer: [`Answer::Group`], with the supergroup if the
    /// account is a member.
    AuthorizeLogin {
        /// The account.
        account: Account,
        /// The user that authenticated, if it is another.
        proxy: Option<Proxy>,
    },
    /// Keeps the replicas of blocks for 30 s even if the blocks are deleted, so that a reader can finish them. Answer:
    /// [`Answer::Version`].
    PinBlocks {
        /// The file that had the blocks.
        ino: Ino,
        /// At most 64 blocks.
        blocks: Vec<BlockId>,
    },
    /// Like [`ReadOp::ListNames`], for a gateway. Answer: [`Answer::PackedNames`].
    ListPacked {
        /// The directory.
        ino: Ino,
        /// Entries after this name; empty for the start.
        after: Name,
        /// At most this many (at most 1,024).
        limit: u32,
    },
    /// Since when gateways refuse changes; see [`Op::SetHdfsSafeMode`]. Answer: [`Answer::Time`], which is 0 if they do not.
    HdfsSafeMode,
    /// The nodes that are live but do not complete their work. Answer: [`Answer::Impairments`].
    Impairments,
    /// The partition's directories with [`Op::AllowSnapshots`]. Answer: [`Answer::Directories`].
    SnapshottableDirs,
    /// Reads the change log. Answer: [`Answer::Changes`].
    Changes {
        /// Where to start.
        from: super::ChangePosition,
        /// Fails with ESTALE if any record of the log has expired.
        needs_all: bool,
        /// The records to return.
        filter: super::ChangeFilter,
    },
    /// Names files that were read. The new reads are logged after the reply. Answer: [`Answer::Unrecorded`].
    ReportReads {
        /// At most 256 files, each with the time of its read.
        reads: Vec<(Ino, i64)>,
        /// Also updates their `atime`, as `relatime` does.
        sets_atime: bool,
    },
    /// The limits of the quota that an inode is charged to. Answer: [`Answer::Quota`].
    EffectiveQuota {
        /// The inode.
        ino: Ino,
    },
    /// The sequence number of the next command that this session can run. Answer: [`Answer::Cookie`].
    NextSequence,
    /// When a file last lost data in a crash, or 0. Answer: [`Answer::Time`].
    LastLoss {
        /// The file.
        ino: Ino,
    },
}
