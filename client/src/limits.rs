//! All limits and timeouts of the client.

use std::time::Duration;

/// How long one call may take when the [`Config`](crate::Config) does not say otherwise.
pub const CALL_DEADLINE: Duration = Duration::from_secs(30);
/// How long a TCP connection may take to stand.
pub const CONNECT_DEADLINE: Duration = Duration::from_secs(3);
/// How long a NameNode may take to answer `Hello`.
pub const HELLO_DEADLINE: Duration = Duration::from_secs(5);
/// How long one batch of messages may take to leave.
pub const SEND_DEADLINE: Duration = Duration::from_secs(10);
/// How often the session is renewed; its leases last 10 s.
pub const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// A NameNode that owes an answer and says nothing for this long is asked for a sign of life.
pub const PING_AFTER: Duration = Duration::from_millis(100);
/// After this silence the other NameNodes are asked whether one of them leads; the connection stays until one does.
pub const SUSPECT_AFTER: Duration = Duration::from_millis(200);
/// How often it is looked, while the others are asked, whether the silence is over.
pub const SUSPECT_POLL: Duration = Duration::from_millis(50);
/// A NameNode that owes an answer and says nothing for this long is given up.
pub const SILENCE_LIMIT: Duration = Duration::from_secs(8);
/// A NameNode of another cluster is warned of again after so long.
pub const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// A connection that lasted this long is replaced without a pause when it ends.
pub const STABLE_CONNECTION: Duration = Duration::from_secs(1);
/// NameNodes that the client was told of, beside those of its configuration.
pub const LEARNED: usize = 16;
/// Bytes of such an address.
pub const ADDRESS: usize = 300;
/// Commands that are queued, on their way, or answered but not yet acknowledged to the NameNode.
pub const COMMANDS_IN_FLIGHT: usize = 1024;
/// Questions and queries that wait for an answer.
pub const READS_IN_FLIGHT: usize = 1024;
/// Bytes of messages that go into one write to the socket.
pub const BATCH_BYTES: usize = 256 << 10;
/// Bytes of one query's pages that may be in transit or unread.
pub const QUERY_WINDOW: u64 = 2 << 20;
/// How often a query that collects its whole result is repeated after a lost connection.
pub const QUERY_RETRIES: usize = 8;
/// With more open inodes than this, a renewal is too expensive to send ahead of its time.
pub const CHEAP_RENEWAL: usize = 1024;
/// Open inodes that one message of a renewal names.
pub const RENEW_INODES: usize = 65_536;

/// First wait of a retry; it doubles, or grows by an eighth while a new leader is looked for.
pub const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// Longest wait between two tries.
pub const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// First wait of a command that needs what another session has and was called back for. The next ones double.
pub const CONFLICT_BACKOFF_MIN: Duration = Duration::from_millis(2);
/// Longest wait of such a command.
pub const CONFLICT_BACKOFF_MAX: Duration = Duration::from_millis(100);
/// Beyond the time after which whoever wants a file asks again, it is left to others for so long: what the question and
/// its answer take.
pub const RECALL_GRACE: Duration = Duration::from_millis(10);
/// Commands that were answered already and that nobody waits for are held back so long, to leave together.
pub const BATCH_DELAY: Duration = Duration::from_millis(20);
/// So many are not held any longer.
pub const BATCH_COMMANDS: usize = 256;
/// What is lent to this session is answered here for so long after a renewal left that was confirmed. The NameNode ends a
/// session that it has not heard for 10 s.
pub const DELEGATION_VALID: Duration = Duration::from_secs(6);
/// How long nothing new is borrowed when others wanted to look at it.
pub const DELEGATION_PAUSE: Duration = Duration::from_secs(1);
/// Inodes in lent directories that are remembered; beyond these, all directories become ordinary ones.
pub const DELEGATED_INODES: usize = 200_000;
/// Inode numbers that are taken at a time.
pub const INODE_BATCH: u32 = 65_536;
/// Bytes of a page of the kernel, as most processors have them.
pub const PAGE: u64 = 4096;
/// Closed files of lent directories whose last page is remembered.
pub const TAILS: usize = 16_384;
/// With more writers than this, they do not keep their last page.
pub const OPEN_TAILS: usize = 4096;
/// Files of lent directories that may be closed behind their `close`.
pub const CLOSING: usize = 128;
/// Larger ones are brought to their replicas first, bytes.
pub const CLOSING_BYTES: u64 = 1 << 20;
/// Nobody waits for their bytes: a NameNode or a DataNode that is away for so long is waited for.
pub const BACKGROUND_DEADLINE: Duration = Duration::from_secs(120);
/// Who unlocks waits for what was written to any file, but no longer than this.
pub const UNLOCK_FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// Who wants to look at what is lent waits for their bytes, but no longer than this.
pub const RECALL_TIMEOUT: Duration = Duration::from_secs(45);
/// How long it is trusted that DataNodes have room for all of them.
pub const FREE_SPACE_TTL: Duration = Duration::from_secs(1);
/// How long is waited for the answer whether they have.
pub const FREE_SPACE_TIMEOUT: Duration = Duration::from_millis(200);
/// When one of these failed, the next ones are waited for so long, so that their programs are told.
pub const CLOSING_PAUSE: Duration = Duration::from_secs(10);
/// When the programs of a client have locked more parts of a file, all of it is locked for others.
pub const LOCKS: usize = 512;
/// When others wait for locks of a file, programs of this client that have none leave them alone for so long.
pub const LOCK_TURN: Duration = Duration::from_millis(50);
/// How often it is looked whether a program that waits for a lock still wants it.
pub const LOCK_CANCEL_POLL: Duration = Duration::from_millis(100);
/// Who waits for a lock is told when to ask again; without a word he does after so long.
pub const LOCK_RETRY: Duration = Duration::from_secs(1);
/// The locks of a file are not kept here for so long after others asked for them.
pub const LOCK_CONTENTION_TTL: Duration = Duration::from_secs(10);
/// Those of a file in which nothing is locked are given back after so long.
pub const LOCKS_IDLE: Duration = Duration::from_secs(10);
/// The longest name, bytes.
pub const NAME: usize = 255;
/// The longest target of a symbolic link, bytes.
pub const TARGET: usize = 4095;

/// How long a turn at writing a file is kept for the rest of a write that comes in parts, before whoever writes is asked
/// whether it still comes.
pub const APPEND_POLL: Duration = Duration::from_secs(1);

/// So often he is asked.
pub const APPEND_POLLS: u32 = 5;

/// Small blocks that leave with one message at most.
pub const BUNDLE: usize = 128;
/// Messages with small blocks that are under way to the same DataNodes at the same time.
pub const BUNDLES: usize = 2;

/// The largest size of each connection budget, and of the idle pool.
pub const MAX_CONNECTIONS: usize = 64;
/// The smallest size of each connection budget.
pub const MIN_CONNECTIONS: usize = 2;
/// `RLIMIT_NOFILE` divided by this is the size of each connection budget. There are six such shares, and a pipeline costs
/// nine descriptors when its three DataNodes run in the client's process.
pub const DESCRIPTORS_PER_CONNECTION: u64 = 80;
/// How long a packet waits for descriptors or memory when it cannot be written without them.
pub const SHORTAGE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long it waits for a member that lacks them when the other members work.
pub const MEMBER_SHORTAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long after a shortage no pipeline is cached.
pub const SHORTAGE_COOLDOWN: Duration = Duration::from_secs(5);
/// Files that an operation on all open files flushes at a time.
pub const PARALLEL_FLUSHES: usize = 128;
/// How often write-back is rescheduled while the dirty budget is low.
pub const RECLAIM_INTERVAL: Duration = Duration::from_millis(200);
/// How long an idle connection is kept.
pub const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a DataNode may take to open a pipeline, or to write and sync a packet.
pub const PIPELINE_DEADLINE: Duration = Duration::from_secs(15);
/// How long a writer waits for room when none is on its way back.
pub const NO_SPACE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long a DataNode may take to answer one read.
pub const READ_DEADLINE: Duration = Duration::from_secs(5);
/// How long a DataNode that failed is asked last.
pub const DEMOTION: Duration = Duration::from_secs(10);
/// How long one that did not answer in time is left out of what is written, if there are others: as long as
/// [`CALL_DEADLINE`], so that no such call waits for it twice.
pub const EXCLUSION: Duration = Duration::from_secs(30);

/// Blocks of a file: the NameNode adds no more.
pub const FILE_BLOCKS: u64 = 262_144;
/// The largest file offset: what a signed 64-bit `off_t` holds.
pub const FILE_SIZE: u64 = i64::MAX as u64;
/// Bytes of one packet of a pipeline.
pub const PACKET: u64 = boomfs_wire::MAX_READ;
/// Bytes a writer holds at most that have not reached their replicas. From half of it on, it sends parts that are not
/// full packets, too.
pub const DIRTY_BYTES: usize = 8 << 20;
/// Unacknowledged bytes of all writers of a client. Once half are in use, each writer is limited to an equal share, but
/// no less than `DIRTY_LEAST`.
pub const DIRTY_TOTAL: usize = 256 << 20;
/// See [`DIRTY_IN_ALL`].
pub const DIRTY_MIN: usize = 256 << 10;
/// What a piece of dirty bytes costs beside its bytes.
pub const PIECE_OVERHEAD: usize = 96;
/// After this time the NameNode is told when a file was written last, if that is all that is new after an `fdatasync`.
pub const MTIME_DELAY: Duration = Duration::from_millis(100);
/// Dirty bytes are sent after this time even when nobody flushes.
pub const DIRTY_AGE: Duration = Duration::from_secs(5);
/// Pipelines that one writer keeps open, the least where there are many writers, and about all that there are then. To open
/// one again takes two commands.
pub const PIPELINES: usize = 16;
/// See [`PIPELINES`].
pub const PIPELINES_MIN: usize = 4;
/// See [`PIPELINES`].
pub const PIPELINES_TOTAL: usize = 64;
/// A pipeline that was not used for this long is closed, before its DataNodes grow tired of it.
pub const PIPELINE_IDLE: Duration = Duration::from_secs(10);
/// How often a client looks after its writers.
pub const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// A DataNode has what it acknowledged on its disk after this time (5 s, and a margin): then it is asked.
pub const UNSYNCED_AGE: Duration = Duration::from_secs(7);
/// When it is asked again if it was not so, or did not answer.
pub const UNSYNCED_AGAIN: Duration = Duration::from_secs(30);
/// Closed files whose last bytes may not be on disk yet that the client remembers; the next ones are synced when they
/// are closed.
pub const UNSYNCED_FILES: usize = 65_536;

/// How long the places of blocks are trusted before the NameNode is asked again.
pub const LAYOUT_AGE: Duration = Duration::from_secs(3);
/// Blocks that one question for places covers at least.
pub const LAYOUT_BLOCKS: u64 = 16;
/// Bytes of one step of readahead.
pub const WINDOW: u64 = 1 << 20;
/// Steps of readahead that are on their way at most.
pub const WINDOWS_AHEAD: u64 = 4;
/// Bytes of readahead of all readers of a client.
pub const READAHEAD_BYTES: usize = 128 << 20;
/// Steps of readahead that a reader keeps.
pub const WINDOWS_KEPT: usize = 8;
/// Rounds over all replicas, each with fresh places, before bytes that all replicas answered wrongly are given up.
pub const READ_ROUNDS: u32 = 3;
