//! All limits and timeouts of the client.

use std::time::Duration;

/// Default time limit of one call.
pub(crate) const CALL_DEADLINE: Duration = Duration::from_secs(30);
/// Timeout for establishing a connection.
pub(crate) const CONNECT_DEADLINE: Duration = Duration::from_secs(3);
/// Timeout for a NameNode's handshake reply.
pub(crate) const HELLO_DEADLINE: Duration = Duration::from_secs(5);
/// A NameNode connection is dropped if it accepts no data for this long.
pub(crate) const SEND_DEADLINE: Duration = Duration::from_secs(10);
/// The NameNode expires a session after 10 s without a renewal.
pub(crate) const RENEW_INTERVAL: Duration = Duration::from_secs(3);
/// The leader is pinged after this much silence while a reply is pending.
pub(crate) const PING_AFTER: Duration = Duration::from_millis(100);
/// After this much silence the client also looks for another leader.
pub(crate) const SUSPECT_AFTER: Duration = Duration::from_millis(200);
/// How often the client checks whether a suspected leader has responded.
pub(crate) const SUSPECT_POLL: Duration = Duration::from_millis(50);
/// How long followers must have named a leader that does not answer before the client connects through one of them.
/// A leader that has failed is replaced sooner.
pub(crate) const RELAY_AFTER: Duration = Duration::from_secs(1);
/// How often a relayed session tries to reach the leader directly.
pub(crate) const DIRECT_RETRY: Duration = Duration::from_secs(30);
/// After this much silence the connection is dropped.
pub(crate) const SILENCE_LIMIT: Duration = Duration::from_secs(8);
/// The leader answers a query itself if the follower to which it has referred it takes longer to connect.
pub(crate) const REFERRAL_CONNECT: Duration = Duration::from_secs(1);
/// It also does if that follower is silent for this long before the first page.
pub(crate) const REFERRAL_SILENCE: Duration = Duration::from_secs(2);
/// The client then accepts no referrals for this long.
pub(crate) const REFERRAL_PAUSE: Duration = Duration::from_secs(30);
/// Minimum interval between warnings about a NameNode of another cluster.
pub(crate) const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// If a connection lasted this long, the client reconnects without backoff.
pub(crate) const STABLE_CONNECTION: Duration = Duration::from_secs(1);
/// Maximum number of NameNode addresses learned from redirects, and from the leader's list of members.
pub(crate) const MAX_LEARNED_ADDRESSES: usize = 16;
/// Maximum length of a learned address, in bytes.
pub(crate) const ADDRESS: usize = 300;
/// Commands that are queued, in flight, or answered ahead of an earlier command. Those that overtake a held command may
/// exceed this while they are queued.
pub(crate) const COMMANDS_IN_FLIGHT: usize = 1024;
/// Read requests and queries in progress.
pub(crate) const READS_IN_FLIGHT: usize = 1024;
/// Bytes per write to the NameNode's socket.
pub(crate) const BATCH_BYTES: usize = 256 << 10;

/// With up to this many requests in flight, each caller sends its own. Beyond that, one task sends them in batches.
pub(crate) const UNBATCHED_REQUESTS: usize = 8;
/// Bytes of one query's pages that may be in transit or unread.
pub(crate) const QUERY_WINDOW: u64 = 2 << 20;
/// How often a query that collects its whole result is repeated after a lost connection.
pub(crate) const QUERY_RETRIES: usize = 8;
/// With more open inodes than this, renewals are too expensive to send early.
pub(crate) const CHEAP_RENEWAL: usize = 1024;
/// Open inodes per renewal message.
pub(crate) const RENEW_INODES: usize = 65_536;

/// Initial retry delay.
pub(crate) const BACKOFF_MIN: Duration = Duration::from_millis(20);
/// Maximum retry delay.
pub(crate) const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// Initial retry delay of a request that waits for a recall from another session.
pub(crate) const CONFLICT_BACKOFF_MIN: Duration = Duration::from_millis(2);
/// Maximum retry delay of such a request.
pub(crate) const CONFLICT_BACKOFF_MAX: Duration = Duration::from_millis(100);
/// Round-trip allowance for another client's retry before a recalled lease may be reacquired.
pub(crate) const RECALL_GRACE: Duration = Duration::from_millis(10);
/// How long commands without a waiting caller are delayed to form a batch.
pub(crate) const BATCH_DELAY: Duration = Duration::from_millis(20);
/// A batch of this many commands is sent at once.
pub(crate) const BATCH_COMMANDS: usize = 256;
/// Up to this many commands at the end of a batch may be left for the next.
pub(crate) const AMENDABLE_COMMANDS: usize = 64;
/// Delegations are used for this long after a confirmed renewal was sent. Must be below the 10 s session timeout.
pub(crate) const DELEGATION_VALID: Duration = Duration::from_secs(6);
/// How long after a recall no new delegations are requested.
pub(crate) const DELEGATION_PAUSE: Duration = Duration::from_secs(1);
/// The delegation cache is evicted when it holds this many inodes.
pub(crate) const DELEGATED_INODES: usize = 200_000;
/// A larger delegated directory is not read whole; only the names that are used are cached.
pub(crate) const DELEGATED_ENTRIES: u64 = 100_000;
/// A file with more links is not covered by a delegation (`namenode/rules/sessions/delegated_files.olg`).
pub(crate) const DELEGATED_LINKS: u32 = 8;
/// Entries per read of a delegated directory.
pub(crate) const PAGE_ENTRIES: u32 = 1024;
/// A tree walk reads the first entries of this many further delegated directories with each one that it enters.
pub(crate) const DIRECTORIES_AHEAD: usize = 32;
/// Entries that are read of each of them. The call that enters a directory waits for them all.
pub(crate) const ENTRIES_AHEAD: u32 = 128;
/// After a directory is evicted, this many operations go to the NameNode before it is read again, and one more for every
/// 32 evicted entries.
pub(crate) const RELOAD_DELAY: usize = 4;
/// How long a read of a delegated directory waits for the commands that change it.
pub(crate) const DRAIN_TIMEOUT: Duration = Duration::from_secs(1);
/// Changes that are at most this far apart form a burst, which makes a delegation worth requesting.
pub(crate) const BURST_GAP: Duration = Duration::from_secs(1);
/// How long a recalled directory is not requested again, at first and at most.
pub(crate) const RECALL_BACKOFF: Duration = Duration::from_secs(10);
pub(crate) const RECALL_BACKOFF_MAX: Duration = Duration::from_secs(640);
/// Minimum interval between requests for the leader's clock, which accompany renewals.
pub(crate) const CLOCK_INTERVAL: Duration = Duration::from_secs(1);
/// A reading of the leader's clock is replaced at this age, even by one that was delayed more.
pub(crate) const CLOCK_SAMPLE_AGE: Duration = Duration::from_secs(10);
/// Timestamps are ordered across partitions whose clocks differ by at most this much.
pub(crate) const CLOCK_SKEW: Duration = Duration::from_millis(100);
/// A command takes longer than this to reach a NameNode, so it need not wait for a clock that lags by less.
pub(crate) const CLOCK_SLACK: Duration = Duration::from_micros(10);
/// Inode numbers reserved at a time.
pub(crate) const INODE_BATCH: u32 = 65_536;
/// A block that was allocated before the first write is used only this long, because DataNodes come and go.
pub(crate) const FIRST_BLOCK_AGE: Duration = Duration::from_secs(2);
/// The usual kernel page size, in bytes.
pub(crate) const PAGE: u64 = 4096;
/// Closed files whose last page is cached.
pub(crate) const TAILS: usize = 16_384;
/// With more writers than this, their last pages are not cached.
pub(crate) const OPEN_TAILS: usize = 4096;
/// The total size of the files that are being closed in the background.
pub(crate) const CLOSING_TOTAL: u64 = 128 * CLOSING_BYTES;
/// What a smaller file counts toward that total. The commands of so many closes fit [`COMMANDS_IN_FLIGHT`].
pub(crate) const CLOSING_MIN_BYTES: u64 = CLOSING_TOTAL / 512;
/// Maximum size of a file that is closed in the background.
pub(crate) const CLOSING_BYTES: u64 = 1 << 20;
/// How long the attributes of a commit are kept, for replies that were requested before it.
pub(crate) const COMMIT_AGE: Duration = Duration::from_secs(120);
/// The size of the journal, and the number of writes in it, at which further writes wait.
pub(crate) const JOURNAL_BYTES: u64 = 1 << 30;
pub(crate) const JOURNAL_WRITES: u64 = 1 << 20;
/// The size from which its writes are committed and synced early. A stream then reuses the same memory for the page cache.
pub(crate) const JOURNAL_FILLING: u64 = 48 << 20;
/// The size at which they wait if its disk is almost full.
pub(crate) const JOURNAL_MIN_BYTES: u64 = 8 << 20;
/// The size of one of its segments.
pub(crate) const JOURNAL_SEGMENT: u64 = 16 << 20;
/// A journal without writes to store starts a new segment beyond this size.
pub(crate) const JOURNAL_IDLE: u64 = 64 << 10;
/// The pause before another attempt to store a file.
pub(crate) const STORE_RETRY: Duration = Duration::from_secs(1);
/// A flush keeps new writes waiting only until no data has moved for this long.
pub(crate) const PAUSE_LIMIT: Duration = Duration::from_secs(1);
/// What a file that is known to be far from its quota may grow by before the NameNode is asked.
pub(crate) const UNRESERVED_BYTES: u64 = 2 << 20;
/// The deadline of a writer for an HDFS client, which outlasts a restart of the NameNodes. The gateway gives up earlier
/// in other cases.
pub(crate) const STREAM_DEADLINE: Duration = Duration::from_secs(600);
/// How long an unlock waits for the client's dirty files to be flushed.
pub(crate) const UNLOCK_FLUSH_TIMEOUT: Duration = Duration::from_secs(10);
/// How long a delegation recall waits for background closes, and then for the NameNode.
pub(crate) const RECALL_TIMEOUT: Duration = Duration::from_secs(45);
/// How long a report of the cluster's free space is used.
pub(crate) const FREE_SPACE_TTL: Duration = Duration::from_secs(1);
/// For this long after a report of far more space than the journal can hold, no call waits for a new one.
pub(crate) const AMPLE_SPACE_TTL: Duration = Duration::from_secs(10);
/// How long a call otherwise waits for it.
pub(crate) const FREE_SPACE_TIMEOUT: Duration = Duration::from_millis(200);
/// How long it waits for the first, without which no file is closed in the background.
pub(crate) const FIRST_FREE_SPACE_TIMEOUT: Duration = Duration::from_secs(5);
/// After a background close finds no space, closes are synchronous for this long, so that applications see the errors.
pub(crate) const CLOSING_PAUSE: Duration = Duration::from_secs(10);
/// Files that are remembered as incomplete after a background close.
pub(crate) const INCOMPLETE_FILES: usize = 4096;
/// With more locked ranges than this, other clients see the whole file as locked.
pub(crate) const LOCKS: usize = 512;
/// How long new local lock owners yield to other clients that are waiting.
pub(crate) const LOCK_TURN: Duration = Duration::from_millis(50);
/// How often a blocked lock request checks for cancellation.
pub(crate) const LOCK_CANCEL_POLL: Duration = Duration::from_millis(100);
/// How often a blocked lock request is retried if no notification arrives.
pub(crate) const LOCK_RETRY: Duration = Duration::from_secs(1);
/// How long after contention no lock delegation is requested for a file.
pub(crate) const LOCK_CONTENTION_TTL: Duration = Duration::from_secs(10);
/// An unused lock delegation is returned after this long.
pub(crate) const LOCKS_IDLE: Duration = Duration::from_secs(10);
/// Maximum length of a name, in bytes.
pub(crate) const NAME: usize = 255;
/// Maximum length of a symlink target, in bytes.
pub(crate) const TARGET: usize = 4095;

/// How long the client waits for a callback that inspects a process. That process may itself be waiting for the client.
pub(crate) const INSPECTION_TIMEOUT: Duration = Duration::from_secs(1);

/// How often the client checks whether a multipart append will continue.
pub(crate) const APPEND_POLL: Duration = Duration::from_secs(1);

/// After this many checks, the append no longer pins the lease.
pub(crate) const APPEND_POLLS: u32 = 5;

/// The first flush of a file up to this size sends it in a bundle.
pub(crate) const WHOLE_FILE: u64 = CLOSING_BYTES;
/// Maximum number of blocks per bundle.
pub(crate) const BUNDLE: usize = 128;
/// Bundles in flight to the same set of DataNodes.
pub(crate) const BUNDLES: usize = 2;

/// The largest size of each connection budget, and of the idle pool.
pub(crate) const MAX_CONNECTIONS: usize = 64;
/// The smallest size of each connection budget.
pub(crate) const MIN_CONNECTIONS: usize = 2;
/// `RLIMIT_NOFILE` divided by this is the size of each connection budget. There are six such shares, and a pipeline
/// costs nine descriptors when its three DataNodes run in the client's process.
pub(crate) const DESCRIPTORS_PER_CONNECTION: u64 = 80;
/// How long a packet waits for descriptors or memory when it cannot be written without them.
pub(crate) const SHORTAGE_TIMEOUT: Duration = Duration::from_secs(600);
/// How long it waits for a member that lacks them when the other members work.
pub(crate) const MEMBER_SHORTAGE_TIMEOUT: Duration = Duration::from_secs(15);
/// How long after a shortage no pipeline is cached.
pub(crate) const SHORTAGE_COOLDOWN: Duration = Duration::from_secs(5);
/// Files that an operation on all open files flushes at a time.
pub(crate) const PARALLEL_FLUSHES: usize = 128;
/// How often write-back is rescheduled while the dirty budget is low.
pub(crate) const RECLAIM_INTERVAL: Duration = Duration::from_millis(200);
/// How long an idle connection is kept.
pub(crate) const IDLE_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a DataNode may be silent while it opens a pipeline, or writes and syncs a packet.
pub(crate) const PIPELINE_DEADLINE: Duration = Duration::from_secs(15);
/// How long a write waits for free space when none is being reclaimed.
pub(crate) const NO_SPACE_TIMEOUT: Duration = Duration::from_secs(1);
/// How long such a write waits for a partition to say whether it reclaims space.
pub(crate) const RECLAIM_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the partitions' answers serve other waiting writes.
pub(crate) const RECLAIM_ANSWER_TTL: Duration = Duration::from_millis(250);
/// How long a DataNode may be silent during a read.
pub(crate) const READ_DEADLINE: Duration = Duration::from_secs(5);
/// The least time before a read is repeated on another replica, and the interval at which that is considered.
pub(crate) const HEDGE_DELAY: Duration = Duration::from_millis(50);
/// After this time a read may be repeated even if its DataNode is busy, or without budget if that is silent.
pub(crate) const HEDGE_OVERDUE: Duration = Duration::from_secs(1);
/// A write that waits this long makes the client ask the leader for impaired DataNodes.
pub(crate) const SLOW_WRITE: Duration = Duration::from_millis(200);
/// How long the answer is used.
pub(crate) const HEALTH_AGE: Duration = Duration::from_secs(5);
/// How long a DataNode that has failed, or was much slower than another, is tried last for reads.
pub(crate) const DEMOTION: Duration = Duration::from_secs(30);
/// How long reads do without a feature that has failed with a DataNode.
pub(crate) const FEATURE_RETRY: Duration = Duration::from_secs(10);
/// How long a DataNode that timed out is excluded from writes. Equals [`CALL_DEADLINE`], so no call waits for it twice.
pub(crate) const EXCLUSION: Duration = Duration::from_secs(30);

/// The NameNode's limit on blocks per file.
pub(crate) const FILE_BLOCKS: u64 = 262_144;
/// The largest offset that fits `off_t`.
pub(crate) const FILE_SIZE: u64 = i64::MAX as u64;
/// Maximum size of a pipeline packet, in bytes.
pub(crate) const PACKET: u64 = boomfs_wire::MAX_READ;
/// Unacknowledged packets per writer. They fill a link of 1 Gbit/s if all hops of a pipeline take 50 ms together.
pub(crate) const PACKETS_IN_FLIGHT: usize = 7;
/// Maximum buffered bytes per writer. Above half of this, partial packets are sent too.
pub(crate) const DIRTY_BYTES: usize = 8 << 20;
/// Unacknowledged bytes of all writers. Once half are in use, each writer gets an equal share.
pub(crate) const DIRTY_TOTAL: usize = 256 << 20;
/// The smallest such share.
pub(crate) const DIRTY_MIN: usize = 256 << 10;
/// Memory overhead of one buffered extent, in bytes.
pub(crate) const PIECE_OVERHEAD: usize = 96;
/// How long `fdatasync` defers a commit that changes only the mtime.
pub(crate) const MTIME_DELAY: Duration = Duration::from_millis(100);
/// Dirty data is written back at this age.
pub(crate) const DIRTY_AGE: Duration = Duration::from_secs(1);
/// Maximum number of open pipelines per writer. Reopening one costs two commands.
pub(crate) const PIPELINES: usize = 16;
/// The smallest share of [`PIPELINES_TOTAL`] that a writer gets.
pub(crate) const PIPELINES_MIN: usize = 4;
/// Open pipelines, divided equally among all writers.
pub(crate) const PIPELINES_TOTAL: usize = 64;
/// The time that a DataNode gets to verify and recover a batch of deleted replicas.
pub(crate) const RECOVERY_DEADLINE: Duration = Duration::from_secs(600);
/// An idle pipeline is closed after this long, before its DataNodes time out.
pub(crate) const PIPELINE_IDLE: Duration = Duration::from_secs(10);
/// Interval of write-back scheduling and cache expiry.
pub(crate) const MAINTENANCE_INTERVAL: Duration = Duration::from_secs(1);
/// When a closed file is checked to be on disk. DataNodes sync by themselves within 5 s.
pub(crate) const UNSYNCED_AGE: Duration = Duration::from_secs(7);
/// How long a client with a journal waits for that check when it is closed.
pub(crate) const LAST_SYNC: Duration = Duration::from_secs(10);
/// When a failed check is repeated.
pub(crate) const UNSYNCED_RETRY: Duration = Duration::from_secs(30);
/// Maximum number of closed files tracked as unsynced. Further files are synced on close.
pub(crate) const UNSYNCED_FILES: usize = 65_536;
/// Small files that are synced while they are closed, after a rename had to wait for a sync.
pub(crate) const EARLY_SYNCS: u8 = 8;

/// How long block locations are cached.
pub(crate) const LAYOUT_AGE: Duration = Duration::from_secs(3);
/// Minimum number of blocks per location request.
pub(crate) const LAYOUT_BLOCKS: u64 = 16;
/// Size of a readahead window, in bytes.
pub(crate) const WINDOW: u64 = 1 << 20;
/// Windows that are fetched ahead of a reader.
pub(crate) const WINDOWS_AHEAD: u64 = 5;
/// A fetch that takes less may consist of latency alone, so it does not show that the link is slow.
pub(crate) const QUICK_FETCH: Duration = Duration::from_millis(200);
/// Bytes of readahead of all readers of a client.
pub(crate) const READAHEAD_BYTES: usize = 128 << 20;
/// The largest file that is prefetched, in bytes.
pub(crate) const PREFETCH_BYTES: u64 = WINDOW;
/// Files that are being prefetched, or have been and are not read yet.
pub(crate) const PREFETCHED_FILES: usize = 256;
/// A read fails after this many rounds in which every replica returned an error or corrupt data.
pub(crate) const READ_ROUNDS: u32 = 3;

/// How long the right to search the path of a partition is cached, and for how many callers.
pub(crate) const SEARCH_TTL: Duration = Duration::from_secs(1);
pub(crate) const SEARCHES: usize = 4096;
/// How long the partition map serves calls that must reach every partition.
pub(crate) const MAP_TTL: Duration = Duration::from_secs(1);
/// The map is fetched again after each [`MAP_TTL`], and after one more for every so many partitions in it.
pub(crate) const PARTITIONS_PER_MAP_TTL: usize = 16;
/// How long a listing waits for the attributes of a partition's top directory.
pub(crate) const MOUNT_POINT_TIMEOUT: Duration = Duration::from_secs(1);
/// How long the renewal of streams waits for each partition.
pub(crate) const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How often a path may cross between partitions. Each symbolic link can cause two crossings.
pub(crate) const MAX_CROSSINGS: usize = 82;
/// A restricted client remembers the partition of at least this many inodes, besides the open ones.
pub(crate) const REMEMBERED_INODES: usize = 1 << 20;
