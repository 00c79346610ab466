//! To a NameNode and back.

use super::{
    Answer, Caller, Failure, Grant, GrantKeys, NodeAddr, Op, QueryPage, QueryRequest, ReadOp, Site,
};
use crate::blob::Blob;
use crate::ids::{BlockId, ClusterId, Generation, Ino, NodeId, SessionId};
use serde::{Deserialize, Serialize};

/// Who connects to a NameNode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Peer {
    /// A client. A `session` of `None` asks for a new one; another resumes it.
    Client {
        /// The session to resume.
        session: Option<SessionId>,
        /// A number chosen at random for a new session, so that asking twice gives one session.
        nonce: u64,
        /// Name for people: host, process, purpose.
        name: String,
    },
    /// A reader of queries and status: no session.
    Observer {
        /// A NameNode that does not lead may answer, from what it has applied.
        stale: bool,
    },
    /// A DataNode. `node` 0 asks to be registered; `nonce` makes asking twice one registration.
    DataNode {
        /// Its id.
        node: NodeId,
        /// Chosen at random when the data folder was made.
        nonce: u64,
        /// Counts the starts of this data folder.
        incarnation: u64,
        /// Where it listens, `host:port`.
        addr: String,
        /// Where it stands.
        site: Site,
        /// Capacity, bytes.
        capacity: u64,
        /// Free space, bytes.
        free: u64,
    },
    /// Another NameNode, with messages of its rules. `Welcome` says who answers.
    NameNode {
        /// Chosen at random when its data folder was made.
        nonce: u64,
        /// Where it listens, `host:port`.
        addr: String,
        /// Hash of its rules: only the same rules understand one another's messages.
        rules: u64,
        /// The nonce of the one that this is meant for; 0: whoever it is.
        to: u64,
    },
    /// Somebody who asks for a certificate. Answered by [`FromNameNode::Admitted`], and an end.
    Newcomer {
        /// What lets it in, if it has no certificate that does.
        token: Vec<u8>,
        /// What it wants to be, as in [`part`].
        part: String,
        /// Its number, chosen at random: a NameNode's or DataNode's nonce.
        number: u64,
        /// Its public key (Ed25519).
        key: Vec<u8>,
    },
}

/// The parts of a cluster, as certificates name them.
pub mod part {
    /// Decides about metadata.
    pub const NAMENODE: &str = "namenode";
    /// Keeps blocks.
    pub const DATANODE: &str = "datanode";
    /// Administers the cluster and lets others in, and speaks for everybody: who has founded it.
    pub const ADMIN: &str = "admin";
    /// Speaks for all users of a machine.
    pub const MOUNT: &str = "mount";
    /// Speaks for all users of a machine, within limits: it sees a part of the tree, or changes nothing.
    pub const GUEST: &str = "guest";
    /// Speaks for one user.
    pub const USER: &str = "user";
    /// Parts whose certificates have limits.
    pub const LIMITED: [&str; 2] = [GUEST, USER];
}

/// To a NameNode. The first message of a connection is `Hello`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ToNameNode {
    /// Who connects. Answered by [`FromNameNode::Welcome`], or [`FromNameNode::Refused`] and an end.
    Hello {
        /// The cluster that the sender belongs to, where it knows.
        cluster: Option<ClusterId>,
        /// Who it is.
        peer: Peer,
    },
    /// A command of this connection's session. Commands of a session are applied in the order of `seq` (from 1, without gaps).
    Command {
        /// Its number.
        seq: u64,
        /// All answers up to this number have been received.
        ack: u64,
        /// Who asks.
        caller: Caller,
        /// What.
        op: Op,
        /// When it was, by the cluster's time, ns since the epoch: the sender has answered it by itself, in a directory that
        /// is lent to it.
        at_ns: Option<i64>,
    },
    /// A question.
    Read {
        /// Chosen by the sender; the answer carries it.
        req: u64,
        /// Who asks.
        caller: Caller,
        /// What.
        op: ReadOp,
    },
    /// Keeps this connection's session and its leases (every 3 s; they last 10 s).
    Renew {
        /// Inodes that the client has open. It is about files that lost their names, but of those it may not know.
        open: Vec<Ino>,
        /// The number of the renewal. One that names many inodes comes in parts, which have the same.
        number: u64,
        /// This is its last part, which is answered.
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
        /// Stay, and send changes.
        watch: bool,
    },
    /// Cancels a query.
    Cancel {
        /// Its number.
        req: u64,
    },
    /// A DataNode's sign of life, every second.
    Heartbeat {
        /// Capacity, bytes.
        capacity: u64,
        /// Free space, bytes.
        free: u64,
    },
    /// A DataNode's disk, after each `Welcome` and when something of this has changed, at most every second.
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
    /// Replicas that changed since: new, of a new generation, finished, or gone.
    Received {
        /// Replicas that are there.
        replicas: Vec<ReplicaInfo>,
        /// Replicas that are gone.
        gone: Vec<BlockId>,
    },
    /// What one run of another NameNode's rules says to this one.
    Tell {
        /// The messages.
        rows: Vec<PeerRow>,
        /// They go on in the next message: those of a run arrive together or not at all.
        more: bool,
    },
    /// Asks for the state as of a slot that is not before this one. Answered by [`FromNameNode::State`]s.
    FetchState {
        /// The slot.
        slot: u64,
    },
    /// What this session was called back for and is still bringing, with each renewal: it has not hung.
    Bringing {
        /// Files whose write leases it gives back.
        inodes: Vec<Ino>,
    },
    /// Starts a query with flow control. Answered by [`FromNameNode::QueryPage`]s; unless it is a subscription, the page
    /// that is up to date is the last. A failure arrives as [`FromNameNode::Rows`].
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
}

/// A message of the rules of one NameNode to those of another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerRow {
    /// The number of the event in the program; both have the same.
    pub event: u32,
    /// The packed row.
    pub row: Blob,
}

/// The disk under a DataNode, which other DataNodes may share, and what is known of the replicas on it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct DiskState {
    /// Which filesystem of which machine: DataNodes that say the same share its space.
    pub disk: u64,
    /// Its capacity, bytes.
    pub capacity: u64,
    /// What is free for replicas of any of them, bytes.
    pub free: u64,
    /// What this DataNode's trash takes, bytes: it goes when room is needed.
    pub trash: u64,
    /// Every replica was read, and was right or is reported as gone, after this moment, ns since the epoch; 0: not yet.
    pub scrubbed_ns: i64,
    /// How much of them has been read again since, in hundredths.
    pub scrub_percent: u32,
    /// Replicas that were found bad since the data folder was made.
    pub bad: u64,
}

/// A replica, as its DataNode reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaInfo {
    /// The block.
    pub block: BlockId,
    /// The generation adopted; 0 for a replica that is there and has rotted: nobody is served from it, but somebody who
    /// repairs it by hand may have use for it.
    pub generation: Generation,
    /// Its length on this node, bytes.
    pub length: u64,
}

/// How a NameNode refuses whoever belongs to another cluster: EXDEV.
pub const OTHER_CLUSTER: i32 = 18;

/// From a NameNode.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum FromNameNode {
    /// The connection stands.
    Welcome {
        /// The cluster.
        cluster: ClusterId,
        /// The client's session (0 for others).
        session: SessionId,
        /// The DataNode's id (0 for others).
        node: NodeId,
        /// The ballot of the leader that speaks; a DataNode obeys the highest only.
        ballot: u64,
        /// Default block size of the cluster, bytes.
        block_size: u64,
        /// Default replication of the cluster.
        replication: u32,
    },
    /// The connection is refused, and ends.
    Refused {
        /// Why and what to do. ESTALE: the session is unknown or has expired. [`OTHER_CLUSTER`]: it is at the wrong
        /// door, and may try again when the right NameNode is back.
        failure: Failure,
    },
    /// The answer to a command.
    Answered {
        /// Its number.
        seq: u64,
        /// The answer.
        result: Result<Answer, Failure>,
    },
    /// The answer to a question.
    ReadAnswered {
        /// Its number.
        req: u64,
        /// The answer.
        result: Result<Answer, Failure>,
    },
    /// The session is kept.
    Renewed,
    /// Rows of a query. Values are JSON, one array a row.
    Rows {
        /// The query.
        req: u64,
        /// Names of the columns.
        columns: Vec<String>,
        /// The run after which this holds.
        run: u64,
        /// Rows that came.
        added: Vec<String>,
        /// Rows that went (queries that stay).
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
    /// This NameNode does not lead; the connection ends.
    NotLeader {
        /// Where the leader listens, as far as is known.
        leader: Option<String>,
    },
    /// To a DataNode: this NameNode leads now, and wants a full report.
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
        /// After the last part: number of all rows, and their digest.
        end: Option<(u64, u64)>,
    },
    /// Somebody else needs the write lease that this session holds, or looks into a directory that is lent to it: it is to
    /// bring what it has not sent, and to give the lease back, or all that is lent. Said again until it has.
    Recall {
        /// The file, or the directory.
        ino: Ino,
        /// Somebody else wants to lock the file: the locks are wanted, not the lease.
        locks: bool,
    },
    /// Others have changed their locks of a file that this session waits to lock.
    Unlocked {
        /// The file.
        ino: Ino,
    },
    /// Somebody new has a certificate.
    Admitted {
        /// It, and that of the cluster's authority (PEM).
        certificate: String,
        /// For a NameNode, which is to give certificates too: the authority with its key (PEM).
        authority: Option<String>,
    },
    /// To a DataNode, before its `Welcome` and whenever they change: with what the grants are sealed that it is shown.
    GrantKeys(GrantKeys),
    /// To a DataNode, after its `Welcome` and when there are more: certificates that are worth nothing any more.
    Revoked {
        /// Their numbers; of a DataNode's that was removed, its number without the last bit.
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
    Flush {
        /// Returned in [`ToNameNode::Flushed`].
        number: u64,
    },
}

/// What a NameNode tells a DataNode to do. All may be repeated.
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
        /// Where to.
        target: NodeAddr,
        /// What lets it be written there.
        grant: Option<Grant>,
    },
    /// Move these replicas to the trash, where their generation is at most this.
    Delete {
        /// Blocks and generations.
        blocks: Vec<(BlockId, Generation)>,
    },
}
