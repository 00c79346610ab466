//! The commands that clients send to a NameNode.

#[cfg(doc)]
use super::{Answer, CHUNK, GatewayInfo, ToDataNode, role};
use super::{At, Caller, FileLock, Kind, Limits, Mode, Name, SetTime, Xattr};
use crate::ids::{BlockId, ClusterId, Generation, Ino, NodeId};
use serde::{Deserialize, Serialize};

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
        delegate: bool,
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
        /// Also allocate the first block, like [`Op::AddBlock`]. If that succeeds, the answer is [`Answer::Made`]. The
        /// leader may decline. If `ino` is 0, the release of the lease frees a block that is still empty.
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
        /// The nonce of its data directory; see [`ReadOp::Identify`](super::ReadOp::Identify).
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
        /// The role of the certificate; see [`role`].
        role: String,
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
        /// On a conflict, requests [`FromNameNode::Unlocked`](super::FromNameNode::Unlocked) when it is worth retrying.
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
    /// Requests delegations of existing directories. From then until [`Op::ReturnLoans`], all delegations of the
    /// session
    /// also cover the files in their directories. Answer: [`Answer::Delegated`].
    DelegateExisting {
        /// At most 256 inodes. A file stands for the directory that contains it.
        inodes: Vec<Ino>,
        /// Also requests up to this many directories below them (at most 256).
        descendants: u32,
    },
    /// Sets the policy of the trash. Requires UID 0. Answer: [`Answer::Done`].
    SetTrash {
        /// Whether further deletions go to the trash. Existing entries stay until they expire.
        enabled: bool,
        /// How long entries stay, in ns.
        keep_ns: u64,
        /// The oldest entries go earlier while less than this share of the cluster's space is free.
        min_free_percent: u32,
    },
    /// Deletes all entries of the trash, in the background. Requires UID 0. Answer: [`Answer::Done`].
    EmptyTrash,
    /// Restores one entry of the trash; see the relation `trash_entry`. A directory is restored without its entries,
    /// under a new inode number. Answer: [`Answer::Attr`].
    Undelete {
        /// The new name.
        at: At,
        /// The entry's inode.
        ino: Ino,
        /// The entry's `Id`.
        id: u64,
    },
    /// Ends a restore: blocks that are newer than the backup are deleted. Requires UID 0. Answer: [`Answer::Done`].
    FinishRestore {
        /// Does not wait for DataNodes that have not reported since the restore.
        force: bool,
    },
    /// Moves all replicas off a DataNode, which gets no new ones. Requires UID 0. Answer: [`Answer::Done`].
    DrainDataNode {
        /// The DataNode.
        node: NodeId,
    },
    /// Lets a DataNode be down for a while without re-replication. Requires UID 0. Answer: [`Answer::Done`].
    MaintainDataNode {
        /// The DataNode.
        node: NodeId,
        /// The time until the maintenance ends, in ns.
        duration_ns: u64,
    },
    /// Ends a DataNode's drain or maintenance. Requires UID 0. Answer: [`Answer::Done`].
    ResumeDataNode {
        /// The DataNode.
        node: NodeId,
    },
    /// Starts the balancer, or changes the settings of a running one. Requires UID 0. Answer: [`Answer::Done`].
    StartBalancer {
        /// Bytes per second, for all moves together.
        bandwidth: u64,
        /// How much fuller than the emptiest DataNode the fullest may stay.
        threshold_percent: u32,
    },
    /// Stops the balancer. Requires UID 0. Answer: [`Answer::Done`].
    StopBalancer,
    /// Installs or replaces a replication policy. Requires UID 0. Answer: [`Answer::Done`].
    SetPolicy {
        /// Its name.
        name: String,
        /// Overlog rules that define `replication(Ino, Replicas)`.
        text: String,
        /// The fewest replicas that the policy can assign.
        minimum: u32,
        /// The time between evaluations, in ns.
        interval_ns: u64,
    },
    /// Removes a replication policy and its overrides. Requires UID 0. Answer: [`Answer::Done`].
    RemovePolicy {
        /// Its name.
        name: String,
    },
    /// Tells replication policies about future reads. Requires UID 0. Answer: [`Answer::Done`].
    AnnounceDemand {
        /// The file, or the top of a directory tree.
        ino: Ino,
        /// The number of concurrent readers; 0 cancels all announcements for the inode.
        readers: u32,
        /// The start of the period, in ns since the epoch.
        start_ns: u64,
        /// Its end.
        end_ns: u64,
    },
    /// Ends the possibility of a rollback and starts to activate the newest rule level that the NameNodes support.
    /// Fails with EBUSY if one of them is down or lacks that level. Answer: [`Answer::Done`].
    FinishUpgrade,
    /// Hands an empty directory of the root partition to a new group of NameNodes. Requires UID 0. Answer:
    /// [`Answer::Done`].
    AddPartition {
        /// The directory.
        dir: Ino,
        /// The ID of the group.
        cluster: ClusterId,
        /// Where its first NameNode listens, `host:port`.
        addr: String,
    },
    /// Like [`Op::AddPartition`], for a group that has been a partition before and keeps its files.
    ReattachPartition {
        /// The empty directory that the group's top directory replaces.
        dir: Ino,
        /// The ID of the group.
        cluster: ClusterId,
        /// Where one of its NameNodes listens, `host:port`.
        addr: String,
        /// Its partition number.
        number: u32,
        /// Its top directory.
        top: Ino,
    },
    /// Keeps an empty partition empty for 20 s, so that it can be removed. Fails with ENOTEMPTY if it has files.
    /// Requires UID 0. Answer: [`Answer::Done`].
    SealPartition,
    /// Takes a partition out of the tree, whatever it contains. Requires UID 0. Answer: [`Answer::Done`].
    RemovePartition {
        /// Its number.
        number: u32,
        /// The ID of its group.
        cluster: ClusterId,
        /// DataNodes delete its replicas.
        discard: bool,
    },
    /// Like [`Op::ReserveGeneration`], for a pipeline that is already open, so no quota applies. Answer:
    /// [`Answer::Block`] without DataNodes.
    RenewGeneration {
        /// The file.
        ino: Ino,
        /// The block.
        block: BlockId,
    },
    /// Runs a command only if each path leads to its inode through directories that are not delegated, and otherwise
    /// fails with ESTALE. A restricted certificate gets EOPNOTSUPP. Answer: that of the command.
    IfPaths {
        /// Paths without symbolic links, with at most [`MAX_EXPECTED_NAMES`] components in all.
        paths: Vec<(At, Ino)>,
        /// The encoded command.
        command: Vec<u8>,
    },
    /// Stores the definition of a materialized view. Requires UID 0. Answer: [`Answer::Done`].
    CreateView {
        /// The name by which queries read it.
        name: String,
        /// Its Overlog program, which the sender has checked.
        text: String,
        /// The most memory that it may use on all observers together, in bytes.
        budget: u64,
        /// Replace a view of this name, instead of failing with EEXIST.
        replace: bool,
    },
    /// Removes a materialized view. Requires UID 0. Answer: [`Answer::Done`].
    DropView {
        /// Its name.
        name: String,
    },
    /// Like [`Op::Rename`], but may cross a quota boundary. The entry's usage moves to the quota of its new directory:
    /// that of a file at once, and that of a tree in the background. Fails with EDQUOT if it does not fit. Answer:
    /// [`Answer::Attr`].
    RenameAcrossQuotas {
        /// The old name.
        from: At,
        /// The new name.
        to: At,
        /// Fail with EEXIST if the new name exists.
        no_replace: bool,
        /// If the entry is a directory: the inodes in its tree, as the sender has counted them.
        files: u64,
        /// Their bytes before replication.
        bytes: u64,
    },
    /// Lets an account act for other HDFS users. Without users and groups, it removes that right. Requires UID 0.
    /// Answer: [`Answer::Done`].
    SetProxyUser {
        /// The account.
        name: String,
        /// The users that it may act for; `*` stands for all but superusers.
        users: Vec<String>,
        /// The groups whose members it may act for.
        groups: Vec<String>,
        /// The networks from which it may do so, as `ADDRESS/BITS`; empty for all.
        networks: Vec<String>,
    },
    /// Issues a credential that lasts a day, can be renewed for a week, and ends with its parent. Answer:
    /// [`Answer::Credential`], with the time until which it can be renewed.
    IssueDelegationToken {
        /// The credential with which the client authenticated.
        parent: u64,
        /// The account that the token acts as.
        account: String,
        /// The user that may renew it.
        renewer: String,
    },
    /// Extends a delegation token. Answer: [`Answer::Time`], its new expiry.
    RenewDelegationToken {
        /// Its ID.
        id: u64,
        /// The user that asks, who must be its renewer.
        user: String,
    },
    /// Ends a delegation token. Answer: [`Answer::Done`].
    CancelDelegationToken {
        /// Its ID.
        id: u64,
        /// The user that asks, who must be its owner or renewer.
        user: String,
    },
    /// Makes gateways refuse changes, or accept them again. Answer: [`Answer::Done`].
    SetHdfsSafeMode {
        /// Whether they refuse them.
        on: bool,
    },
    /// Counts an overwrite that a gateway has noticed before the NameNode.
    CountRewrite {
        /// The file.
        ino: Ino,
        /// The count that the gateway has seen. Nothing happens if it has changed since.
        rewrites: u64,
    },
    /// Takes a snapshot of a directory. Answer: [`Answer::Target`], with its name.
    CreateSnapshot {
        /// The directory.
        dir: Ino,
        /// The name, or none for the time.
        name: Name,
        /// Fail unless [`Op::AllowSnapshots`] has been used, even for root.
        if_allowed: bool,
    },
    /// Deletes a snapshot. Answer: [`Answer::Done`].
    DeleteSnapshot {
        /// The directory.
        dir: Ino,
        /// The snapshot.
        name: Name,
    },
    /// Renames a snapshot. Answer: [`Answer::Done`].
    RenameSnapshot {
        /// The directory.
        dir: Ino,
        /// The snapshot.
        name: Name,
        /// Its new name.
        new_name: Name,
    },
    /// Lets the owner of a directory manage its snapshots through a gateway. Answer: [`Answer::Done`].
    AllowSnapshots {
        /// The directory.
        dir: Ino,
        /// False withdraws the permit.
        allowed: bool,
    },
    /// Sets a schedule of snapshots. Answer: [`Answer::Done`].
    ScheduleSnapshots {
        /// The directory.
        dir: Ino,
        /// The schedule, which also starts the names of its snapshots.
        name: Name,
        /// The time between snapshots.
        interval_ns: u64,
        /// How many are kept; 0 removes the schedule.
        keep: u32,
    },
    /// Allocates a block for the copy of a shared block. Answer: [`Answer::Block`].
    UnshareBlock {
        /// The file, whose lease the session holds.
        ino: Ino,
        /// The shared block.
        original: BlockId,
        /// DataNodes that must not get the copy.
        exclude: Vec<NodeId>,
        /// Use the DataNodes of the original.
        local: bool,
    },
    /// Puts a complete and synced copy in the place of its original. Answer: [`Answer::Done`].
    ReplaceBlock {
        /// The file, whose lease the session holds.
        ino: Ino,
        /// The copy.
        block: BlockId,
        /// Its length, bytes.
        length: u64,
    },
    /// Makes [`CLONE_STEP`] blocks of a file those of another. Answer: [`Answer::Attr`] of the source.
    CloneBlocks {
        /// The file to change.
        ino: Ino,
        /// A file of the same partition and block size, which may be in a snapshot.
        source: Ino,
        /// The source's [`Attr::contents`](super::Attr::contents) as of the first step, which ignores it.
        contents: u64,
        /// The position of the first block.
        first: u64,
    },
    /// Keeps a snapshot from being deleted until the session ends. Answer: [`Answer::Done`].
    HoldSnapshot {
        /// Any inode of the snapshot.
        ino: Ino,
    },
    /// Reopens a session of the same certificate that has timed out. Answer: [`Answer::Reclaimed`].
    ReclaimSession {
        /// The expired session.
        session: crate::SessionId,
        /// The nonce with which it was opened.
        nonce: u64,
        /// The highest sequence number that has had a reply in it.
        answered: u64,
        /// The highest sequence number that was sent in it. The session continues after this one.
        sent: u64,
    },
    /// Allocates the first block of a file ahead of its delegated [`Op::Create`]. Answer: [`Answer::Block`], or
    /// [`Answer::Done`] if no DataNode has space.
    PrepareFile {
        /// The number that the file will have, from a reserved range.
        ino: Ino,
    },
    /// Creates all missing directories of a path at once. Answer: [`Answer::Done`].
    MakeDirectories {
        /// The last directory, which may exist.
        at: At,
        /// Its mode; by default that of the nearest existing directory. The owner can also write and search the others.
        mode: Option<Mode>,
    },
    /// Creates a copy of an inode, with its attributes and blocks but without entries. Answer: [`Answer::Attr`].
    CloneInode {
        /// Its name.
        at: At,
        /// An inode of the same partition, which may be in a snapshot.
        source: Ino,
        /// Replaces an existing entry other than a directory.
        replace: bool,
    },
    /// Like [`Op::CloneInode`], without a name. A file lasts while it is open, and a directory until the session ends.
    CloneUnnamed {
        /// The directory whose quota applies.
        dir: Ino,
        /// A regular file or a directory.
        source: Ino,
    },
    /// Names a directory from [`Op::CloneUnnamed`]. Answer: [`Answer::Done`].
    AttachDirectory {
        /// Its name.
        at: At,
        /// The directory.
        dir: Ino,
    },
    /// Gives an inode the attributes and blocks of another. Answer: [`Answer::Done`].
    RestoreInode {
        /// The inode to change.
        ino: Ino,
        /// An inode of the same partition, type and block size, which may be in a snapshot.
        source: Ino,
    },
    /// Gives a file the blocks of another and unlinks its parts, unless any has changed. Answer: [`Answer::Done`].
    Concat {
        /// The file to change.
        ino: Ino,
        /// Its [`Attr::contents`](super::Attr::contents).
        contents: u64,
        /// The file from [`Op::CloneUnnamed`] to which the parts were appended.
        result: Ino,
        /// The directory of the parts.
        dir: Ino,
        /// The name, inode and data version of each part.
        parts: Vec<(Name, Ino, u64)>,
    },
    /// Starts, stops or configures the change log. Answer: [`Answer::Done`].
    SetChangeLog {
        /// Whether changes are recorded. Stopping deletes the records.
        enabled: bool,
        /// How long a record is kept.
        keep_ns: u64,
        /// The size of the records that each NameNode keeps.
        max_bytes: u64,
    },
    /// Like [`Op::SetPolicy`], for a policy that moves files to the trash. Answer: [`Answer::Done`].
    SetExpiryPolicy {
        /// Its name.
        name: String,
        /// Overlog rules that define `expire(Path)`.
        text: String,
        /// The most files in one run.
        max_files: u64,
        /// The time between runs.
        interval_ns: u64,
    },
    /// Chooses how a file, or all that is below a directory, is stored. Answer: [`Answer::Done`].
    SetErasureCode {
        /// The file or directory.
        ino: Ino,
        /// The code, which may stand for replicas, or `None` to inherit it.
        code: Option<super::ErasureCode>,
    },
    /// The writer has given up an overwrite, which may have reached only some replicas. Needs the write lease. Answer:
    /// [`Answer::Done`].
    RequestFence {
        /// The file.
        ino: Ino,
    },
    /// Replaces the share of its quota that a file holds for uncommitted writes. Needs the write lease, and ends with it.
    /// Answer: [`Answer::Reserved`].
    ReserveSpace {
        /// The file.
        ino: Ino,
        /// The least number of bytes that is of use.
        needed: u64,
    },
    /// Lets the session create an inode with a number that a session which has ended had reserved. Answer:
    /// [`Answer::Done`].
    AdoptInode {
        /// The number.
        ino: Ino,
    },
}

/// The blocks that one [`Op::CloneBlocks`] covers.
pub const CLONE_STEP: u64 = 1024;

/// The longest source of an [`Op::CloneInode`] and the like, in blocks. A longer one gets E2BIG.
pub const MAX_CLONED_BLOCKS: u64 = 16_384;

/// The most path components in an [`Op::IfPaths`].
pub const MAX_EXPECTED_NAMES: usize = 512;
