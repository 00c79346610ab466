//! The NameNode protocol.

use super::{
    Answer, BlockPosition, BlockToken, BlockTokenKeys, Caller, CodingState, CodingTask, Failure,
    LocatedStripe, NodeAddr, Op, PartitionAddresses, QueryPage, QueryRequest, ReadOp, ReplicaInfo,
    Site, Stripe,
};
use crate::blob::Blob;
use crate::frame::Message;
use crate::ids::{BlockId, ClusterId, Generation, Ino, NodeId, SessionId};
use serde::{Deserialize, Serialize};

/// The kind and identity of a connecting peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Peer {
    /// A client that opens a new session or resumes one.
    Client {
        /// The session to resume.
        session: Option<SessionId>,
        /// A random number that makes opening the session idempotent.
        nonce: u64,
        /// A human-readable name: host, process and purpose.
        name: String,
    },
    /// A reader of queries and status: no session.
    Observer {
        /// Allows a follower to answer from possibly stale state.
        stale: bool,
    },
    /// A DataNode. `node` 0 requests registration, which `nonce` makes idempotent.
    DataNode {
        /// Its id.
        node: NodeId,
        /// The random identifier of its data directory.
        nonce: u64,
        /// How often it has started on this directory.
        incarnation: u64,
        /// Where it listens, `host:port`.
        addr: String,
        /// Its host and rack.
        site: Site,
        /// Capacity, bytes.
        capacity: u64,
        /// Free space, bytes.
        free: u64,
    },
    /// A NameNode of rule level 0, which is refused; see [`Peer::Member`].
    NameNode {
        /// The random identifier of its data directory.
        nonce: u64,
        /// Where it listens, `host:port`.
        addr: String,
        /// Hash of its rules.
        rules: u64,
        /// The intended receiver's nonce, or 0 for any.
        to: u64,
    },
    /// A certificate request. Answered by [`FromNameNode::Admitted`], after which the connection closes.
    Enrolling {
        /// The join token, unless an existing certificate authorizes the request.
        token: Vec<u8>,
        /// The requested role; see [`role`](super::role).
        role: String,
        /// The requested certificate ID. For a NameNode or DataNode, this is its nonce.
        number: u64,
        /// Its public key (Ed25519).
        key: Vec<u8>,
    },
    /// Another NameNode, which sends Paxos messages. It may run an earlier or later release.
    Member {
        /// The random identifier of its data directory.
        nonce: u64,
        /// Where it listens, `host:port`. Empty if it only asks whether it could join.
        addr: String,
        /// The intended receiver's nonce, or 0 for any.
        to: u64,
        /// The highest rule level that it supports.
        level: u32,
        /// The events that it may send. The receiver drops those that its rules lack.
        events: Vec<PeerEvent>,
    },
}

/// An event that NameNodes send to each other.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerEvent {
    /// The sender's number for it in [`PeerRow::event`].
    pub number: u32,
    /// Its name in the rules.
    pub name: String,
    /// Its number of columns.
    pub columns: u32,
}

/// To a NameNode. The first message of a connection is `Hello`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToNameNode {
    /// The handshake. Answered by [`FromNameNode::Welcome`] or [`FromNameNode::Refused`].
    Hello {
        /// The sender's cluster, if known.
        cluster: Option<ClusterId>,
        /// The sender.
        peer: Peer,
    },
    /// A command. A session's commands are applied in the order of `seq`, which counts from 1 without gaps.
    Command {
        /// Its number.
        seq: u64,
        /// All answers up to this number have been received.
        ack: u64,
        /// The caller's credentials.
        caller: Caller,
        /// The operation.
        op: Op,
        /// If the client completed it under a delegation: the cluster time of that, in ns since the epoch.
        at_ns: Option<i64>,
    },
    /// A read request.
    Read {
        /// Chosen by the sender; the answer carries it.
        req: u64,
        /// The caller's credentials.
        caller: Caller,
        /// The operation.
        op: ReadOp,
    },
    /// Renews the session and its leases. Sent every 3 s; they expire after 10 s.
    Renew {
        /// The client's open inodes. Only unlinked ones matter, but the client may not know which those are.
        open: Vec<Ino>,
        /// The renewal number, shared by all parts of a long renewal.
        number: u64,
        /// Marks the last part, which is the only one answered.
        ends: bool,
    },
    /// An Overlog query. Answered by [`FromNameNode::Rows`].
    Query {
        /// Chosen by the sender.
        req: u64,
        /// `? head(..) :- body;`
        text: String,
        /// At most this many rows.
        limit: u64,
        /// Subscribes to changes of the result.
        watch: bool,
    },
    /// Cancels a query.
    Cancel {
        /// Its number.
        req: u64,
    },
    /// A DataNode's heartbeat, sent every second.
    Heartbeat {
        /// Capacity, bytes.
        capacity: u64,
        /// Free space, bytes.
        free: u64,
    },
    /// A DataNode's disk state, sent after each `Welcome` and on changes, at most once per second.
    Disk(DiskState),
    /// Part of a full block report; sent after each `Welcome` and every hour.
    Report {
        /// Replicas.
        replicas: Vec<ReplicaInfo>,
        /// The first part.
        first: bool,
        /// The last part.
        last: bool,
    },
    /// An incremental block report.
    Received {
        /// Replicas that were created, finished or given a new generation.
        replicas: Vec<ReplicaInfo>,
        /// Replicas that are gone.
        gone: Vec<BlockId>,
    },
    /// The Paxos messages from one run of another NameNode.
    Tell {
        /// The messages.
        rows: Vec<PeerRow>,
        /// More rows follow. The messages of a run are delivered atomically.
        more: bool,
    },
    /// Requests a checkpoint of this slot or later. Answered by [`FromNameNode::State`] messages.
    FetchState {
        /// The slot.
        slot: u64,
    },
    /// Reports, with each renewal, that the session is still flushing in response to recalls.
    Bringing {
        /// The files whose write leases it is returning.
        inodes: Vec<Ino>,
    },
    /// Starts a query with flow control. Answered by [`FromNameNode::QueryPage`]s; unless it is a subscription, the
    /// page that is up to date is the last. A failure arrives as [`FromNameNode::Rows`].
    OpenQuery {
        /// Chosen by the sender.
        req: u64,
        /// The query.
        request: QueryRequest,
        /// Initial credit. Pages are sent while their total [`QueryPage::cost`] is below the credit granted.
        credit: u64,
    },
    /// Grants a query more credit.
    QueryCredit {
        /// The query.
        req: u64,
        /// The amount to add.
        credit: u64,
    },
    /// Acknowledges every [`FromNameNode::Flush`] of this connection up to a number.
    Flushed {
        /// The number. A client that uses delegations first sends 0, to announce that it understands `Flush`.
        number: u64,
    },
    /// An administrator, as an observer, requests a backup. Answered by [`FromNameNode::Backup`] messages.
    Backup {
        /// Includes the CA's private key.
        key: bool,
    },
    /// A DataNode's reply to an empty [`FromNameNode::Revoked`].
    Revoked {
        /// All revocations that it has stored.
        numbers: Vec<u64>,
    },
    /// The space that a DataNode's replicas take, sent after each `Welcome` and on changes, at most once per second.
    Used {
        /// Bytes, without the trash.
        bytes: u64,
    },
    /// The blocks that clients read most from a DataNode. Each message replaces the previous one.
    ReadRates {
        /// At most [`MAX_READ_RATES`] blocks, each with its recent bytes per second.
        rates: Vec<(BlockId, u64)>,
    },
    /// A client or observer asks for [`FromNameNode::NameNodes`], now and after each change.
    WatchNameNodes,
    /// The position of a DataNode's journal, sent after each `Welcome` and on changes, at most once per second. It goes
    /// backward only if the data directory is replaced with an older copy.
    JournalPosition {
        /// A random number that identifies the process.
        run: u64,
        /// The number of the next record when the process opened the journal.
        opened: u64,
        /// The number of the last durable record.
        durable: u64,
    },
    /// Tells the root partition which other partitions a DataNode knows, because a restore may have made it forget
    /// some. Sent before the first block report unless there are none, and then on changes.
    Partitions {
        /// The number of each, the ID of its group, and whether the DataNode has replicas of it.
        partitions: Vec<(u32, ClusterId, bool)>,
    },
    /// A DataNode's throughput since its previous heartbeat, sent on changes.
    Throughput {
        /// Bytes per second that were read from replicas.
        read: u64,
        /// Bytes per second that were written to replicas.
        written: u64,
    },
    /// How well a DataNode's disk and link work, sent after each `Welcome` and on changes, at most once per second.
    Vitals {
        /// How long the current probe of the disk has taken so far.
        disk_wait_ns: u64,
        /// The least time that one of the recent probes took.
        disk_latency_ns: u64,
        /// Bytes per second while transfers were waiting for the network; 0 if they hardly were.
        transfer_rate: u64,
        /// Bytes per second after the last [`FromNameNode::MeasureLink`], or 0.
        link_rate: u64,
    },
    /// The [`Order::Copy`]s of this NameNode on which a DataNode has been working for a while.
    Copying {
        /// The block and target of each.
        copies: Vec<(BlockId, NodeId)>,
    },
    /// Bytes for the leader, from an observer that can reach only this follower. The first such message opens a
    /// connection, in which the sender authenticates as on any other. From then on, it may send no other message.
    Relay {
        /// The next bytes.
        bytes: Blob,
    },
    /// The release of a client or DataNode, sent first after each `Welcome`.
    Release {
        /// Its version.
        version: String,
        /// The newest rule level whose requests and orders it knows.
        level: u32,
    },
    /// Acknowledges every [`FromNameNode::WriteBack`] of this connection up to a number.
    WrittenBack {
        /// The number.
        number: u64,
    },
    /// Part of what a DataNode has kept of [`Order::NotePositions`].
    Positions {
        /// The blocks.
        positions: Vec<BlockPosition>,
    },
    /// Lets the leader answer the next [`ToNameNode::OpenQuery`] with [`FromNameNode::QueryReferral`].
    AllowReferral {
        /// The ID of that query.
        req: u64,
    },
    /// Like [`ToNameNode::OpenQuery`], for the follower that a referral names.
    OpenReferredQuery {
        /// The ID of the query.
        req: u64,
        /// The query.
        request: QueryRequest,
        /// The initial credit.
        credit: u64,
        /// The query starts once this log slot is applied, and fails with EAGAIN if that takes long.
        slot: u64,
    },
    /// From another NameNode: asks for the first file of the change log that has any of these slots.
    FetchChanges {
        /// The first slot.
        first: u64,
        /// The last slot.
        last: u64,
    },
    /// The labels of a DataNode that has any, sent after each `Welcome`.
    Labels {
        /// Its storage class.
        class: Option<String>,
        /// Stripes treat it as a host of its own, as in a cluster for tests.
        is_own_host: bool,
    },
    /// A DataNode asks where the parts of a block are. Answered by [`FromNameNode::Stripe`].
    LocateStripe {
        /// The block.
        block: BlockId,
    },
    /// The progress of an [`Order::Code`].
    Coding {
        /// The ID of the order.
        id: BlockId,
        /// Its task.
        task: CodingTask,
        /// How far it is.
        state: CodingState,
    },
    /// Some of the stripes of which a DataNode has parts, after [`Order::ReportPositions`]. An empty list ends the
    /// answer to that order.
    Stripes {
        /// The stripes, as their labels describe them.
        stripes: Vec<Stripe>,
    },
    /// A replica did not adopt the generation of a [`ConditionalFence`].
    ReplicaChecksum {
        /// The block.
        block: BlockId,
        /// The generation in the order.
        generation: Generation,
        /// The checksum of the replica, up to the length in the order.
        checksum: u32,
    },
    /// Answers [`Order::Hash`], or [`Order::FenceIfHashEqual`] if the replica did not adopt the generation.
    ReplicaHash {
        /// The block, and the generation and length in the order.
        replica: ReplicaInfo,
        /// The hash of the data up to that length, or 0 if the replica is shorter.
        hash: u64,
    },
    /// A [`CodingTask::Rebuild`] has found ranges that no source has.
    Damage {
        /// The block or part.
        block: BlockId,
        /// Its length, bytes.
        length: u64,
        /// The offset and length of each range, bytes.
        ranges: Vec<(u64, u64)>,
    },
}

/// Maximum blocks per [`ToNameNode::ReadRates`].
pub const MAX_READ_RATES: usize = 256;

impl ToNameNode {
    /// The [`ToNameNode::Release`] of this process.
    pub fn release() -> ToNameNode {
        let version = env!("CARGO_PKG_VERSION").to_owned();
        ToNameNode::Release { version, level: 4 }
    }
}

/// A Paxos message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRow {
    /// The [`PeerEvent::number`] that the sender announced in its handshake.
    pub event: u32,
    /// The packed row.
    pub row: Blob,
}

/// A DataNode's disk space and scrub progress.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskState {
    /// Identifies the filesystem. DataNodes with the same value share its space.
    pub disk: u64,
    /// Its capacity, bytes.
    pub capacity: u64,
    /// Bytes available to all DataNodes on the disk.
    pub free: u64,
    /// Bytes in this DataNode's trash, which is emptied when space is needed.
    pub trash: u64,
    /// Start of the last completed scrub, in ns since the epoch, or 0.
    pub scrubbed_ns: i64,
    /// Progress of the current scrub, in percent.
    pub scrub_percent: u32,
    /// Corrupt replicas found since the data directory was created.
    pub bad: u64,
}

/// EXDEV: the peer belongs to another cluster.
pub const OTHER_CLUSTER: i32 = 18;

/// From a NameNode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromNameNode {
    /// The handshake succeeded.
    Welcome {
        /// The cluster.
        cluster: ClusterId,
        /// The client's session (0 for others).
        session: SessionId,
        /// The DataNode's id (0 for others).
        node: NodeId,
        /// The sender's leader ballot. A DataNode obeys only the highest ballot.
        ballot: u64,
        /// Default block size of the cluster, bytes.
        block_size: u64,
        /// Default replication of the cluster.
        replication: u32,
    },
    /// The connection is refused, and ends.
    Refused {
        /// The cause and remedy. ESTALE means that the session is unknown or has expired. After [`OTHER_CLUSTER`], the
        /// peer may retry in case the correct NameNode returns to this address.
        failure: Failure,
    },
    /// The answer to a command.
    Answered {
        /// Its number.
        seq: u64,
        /// The answer.
        result: Result<Answer, Failure>,
    },
    /// The answer to a read request.
    ReadAnswered {
        /// Its number.
        req: u64,
        /// The answer.
        result: Result<Answer, Failure>,
    },
    /// The session was renewed.
    Renewed,
    /// Rows of a query, each a JSON array.
    Rows {
        /// The query.
        req: u64,
        /// Names of the columns.
        columns: Vec<String>,
        /// The run of the rules that these rows reflect.
        run: u64,
        /// New rows.
        added: Vec<String>,
        /// Rows that left the result of a subscription.
        removed: Vec<String>,
        /// Nothing follows.
        end: bool,
        /// Why the query ended early.
        failure: Option<Failure>,
    },
    /// An order to a DataNode.
    Order {
        /// The ballot of the leader that gives it.
        ballot: u64,
        /// What to do.
        order: Order,
    },
    /// This NameNode is not the leader, and closes the connection.
    NotLeader {
        /// The leader's address, if known.
        leader: Option<String>,
    },
    /// Tells a DataNode that this NameNode is the leader, and requests a full block report.
    Leads {
        /// Its ballot.
        ballot: u64,
    },
    /// Part of the replicated state.
    State {
        /// The slot whose effects it holds.
        slot: u64,
        /// Name of the table.
        table: String,
        /// Its number of columns.
        columns: u32,
        /// How many rows are in this part.
        count: u64,
        /// The packed rows, one after the other.
        rows: Blob,
        /// In the last message: the total row count and the digest.
        end: Option<(u64, u64)>,
    },
    /// Recalls a write lease, or all of the session's directory delegations. The client must flush and return them.
    /// Repeated until it does.
    Recall {
        /// The file, or the directory.
        ino: Ino,
        /// Recalls the file's lock delegation instead of its write lease.
        locks: bool,
    },
    /// The locks have changed on a file that this session is waiting to lock.
    Unlocked {
        /// The file.
        ino: Ino,
    },
    /// The requested certificate.
    Admitted {
        /// The certificate and the CA certificate (PEM).
        certificate: String,
        /// For a NameNode, which also issues certificates: the CA with its private key (PEM).
        authority: Option<String>,
    },
    /// The keys for block access tokens, sent to a DataNode before `Welcome` and on each rotation.
    GrantKeys(BlockTokenKeys),
    /// Revoked certificates, sent to a DataNode after `Welcome` and on each revocation. After a restore, an empty
    /// list requests [`ToNameNode::Revoked`].
    Revoked {
        /// The certificate IDs. That of a removed DataNode lacks its last bit.
        numbers: Vec<u64>,
    },
    /// Part of the result of [`ToNameNode::OpenQuery`].
    QueryPage {
        /// The query.
        req: u64,
        /// The rows.
        page: QueryPage,
    },
    /// A query from [`ToNameNode::OpenQuery`] is still running.
    QueryProgress {
        /// The query.
        req: u64,
        /// A message for the user.
        warning: Option<String>,
    },
    /// Asks a client to commit what it has completed under its delegations so far. It keeps the delegations.
    /// Asks a DataNode to sync all data that it has received.
    Flush {
        /// Returned in [`ToNameNode::Flushed`].
        number: u64,
    },
    /// The next part of a backup file.
    Backup {
        /// Its bytes; none at the end of the file.
        bytes: Blob,
    },
    /// Tells a DataNode that has sent [`ToNameNode::Used`] which other partitions to serve.
    Partitions {
        /// A list with a lower version is outdated.
        version: u64,
        /// All partitions but the root partition.
        partitions: Vec<PartitionAddresses>,
    },
    /// The NameNodes of the sender's partition, as far as it knows. Sent after [`ToNameNode::WatchNameNodes`] or a
    /// DataNode's first [`ToNameNode::Used`], and on each change. A follower also sends it before `Welcome` to a new
    /// DataNode, which only the leader can register.
    NameNodes {
        /// The nonce of the sender's data directory.
        sender: u64,
        /// The sender's ballot if it is the leader, otherwise 0.
        ballot: u64,
        /// The nonce of each member, and where it listens.
        members: Vec<(u64, String)>,
    },
    /// Orders a DataNode to move some replicas of a removed partition to its trash. The root partition repeats it until
    /// [`ToNameNode::Partitions`] reports none.
    DiscardPartition {
        /// The ballot of the leader that gives the order.
        ballot: u64,
        /// The number of the partition.
        number: u32,
        /// The ID of its group.
        cluster: ClusterId,
    },
    /// Lets a DataNode raise the format of its data directory, because the cluster can no longer be rolled back.
    UpgradeFormat {
        /// The highest format that the active rule level allows.
        format: u64,
    },
    /// Asks a DataNode that has sent [`ToNameNode::Vitals`] to measure its link.
    MeasureLink {
        /// The DataNodes to exchange data with.
        peers: Vec<NodeAddr>,
    },
    /// Bytes from the leader, after [`ToNameNode::Relay`].
    Relayed {
        /// The next bytes.
        bytes: Blob,
    },
    /// Asks a client to write the pages that programs have changed through shared mappings, before a snapshot.
    WriteBack {
        /// Returned in [`ToNameNode::WrittenBack`].
        number: u64,
    },
    /// Ends a query before its first page, because a follower should answer it.
    QueryReferral {
        /// The ID of the query.
        req: u64,
        /// The follower, as `host:port`.
        addr: String,
        /// The leader's last applied log slot.
        slot: u64,
    },
    /// The next part of the reply to [`ToNameNode::FetchChanges`].
    Changes {
        /// Bytes of the file; empty at its end.
        bytes: Blob,
    },
    /// The answer to [`ToNameNode::LocateStripe`].
    Stripe {
        /// The block.
        block: BlockId,
        /// `None` unless the block is coded and the DataNode has one of its parts.
        located: Option<LocatedStripe>,
    },
}

/// An order from the leader to a DataNode. Orders are idempotent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Order {
    /// Copy a replica of this generation to another node.
    Copy {
        /// The block.
        block: BlockId,
        /// The generation.
        generation: Generation,
        /// Committed length, bytes.
        length: u64,
        /// The destination.
        target: NodeAddr,
        /// The access token for writing to the destination.
        grant: Option<BlockToken>,
    },
    /// Move these replicas to the trash, unless they have a newer generation.
    Delete {
        /// Blocks and generations.
        blocks: Vec<(BlockId, Generation)>,
    },
    /// Have replicas adopt a new generation, which ends their pipelines.
    Fence {
        /// Each block with its new generation, and the generation and length that its replica must have.
        blocks: Vec<(BlockId, Generation, Generation, u64)>,
    },
    /// Truncate replicas to these lengths, if they have exactly these generations.
    Shorten {
        /// The replicas as they should be.
        replicas: Vec<ReplicaInfo>,
    },
    /// Remember where blocks belong, in case the metadata is restored from an earlier backup.
    NotePositions {
        /// The blocks.
        positions: Vec<BlockPosition>,
    },
    /// Send [`ToNameNode::Positions`] and [`ToNameNode::Stripes`].
    ReportPositions,
    /// Work on a stripe, and report the progress with [`ToNameNode::Coding`].
    Code {
        /// The part to rebuild, the block to decode, or else the first part.
        id: BlockId,
        /// What to do.
        task: CodingTask,
        /// The stripe. For encoding, the locations are those to write to.
        located: LocatedStripe,
    },
    /// Like [`Order::Fence`], for replicas with the expected contents. The others are reported with
    /// [`ToNameNode::ReplicaChecksum`].
    FenceIfEqual {
        /// The blocks.
        blocks: Vec<ConditionalFence>,
    },
    /// Like [`Order::FenceIfEqual`], which it replaces from rule level 4 on, with a hash of the data.
    FenceIfHashEqual {
        /// The blocks.
        blocks: Vec<ConditionalFence<u64>>,
    },
    /// Sync replicas, and report them with [`ToNameNode::ReplicaHash`].
    Hash {
        /// The blocks, each with its committed generation and length.
        replicas: Vec<ReplicaInfo>,
    },
}

/// A block of an [`Order::FenceIfEqual`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionalFence<Checksum = u32> {
    /// The block.
    pub block: BlockId,
    /// The generation to adopt.
    pub generation: Generation,
    /// The generation that the replica must have at least.
    pub committed: Generation,
    /// Committed length, bytes.
    pub length: u64,
    /// The checksum that the replica must have. `None` only asks for it.
    pub checksum: Option<Checksum>,
    /// Replicas differ, so this one must be read and verified before it outdates the others.
    pub verify: bool,
}

impl Message for ToNameNode {
    const KIND: u16 = 1;
}

impl Message for FromNameNode {
    const KIND: u16 = 2;
}
