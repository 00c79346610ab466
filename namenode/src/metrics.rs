//! NameNode metrics.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! metrics {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// Counters and gauges; read them at any time, from any thread.
        #[derive(Debug, Default)]
        pub struct Metrics {
            $($(#[$doc])* pub $name: AtomicU64,)*
        }

        impl Metrics {
            /// Names and values, in declaration order.
            pub fn all(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name.load(Ordering::Relaxed)),)*]
            }
        }
    };
}

metrics! {
    /// This NameNode's ID, or 0 if it is not a member and cannot vote.
    node,
    /// Connections that are open.
    connections_open,
    /// Connections that were accepted.
    connections_total,
    /// Connections rejected by a limit or during the handshake.
    connections_refused,
    /// Connections closed because the peer did not read its replies.
    connections_slow,
    /// Malformed frames or messages; each closed its connection.
    malformed_frames,
    /// Commands handed to the rules.
    commands,
    /// Read requests handed to the rules.
    reads,
    /// Commands rejected with ENOSPC because the log is out of space.
    commands_no_space,
    /// Queries started.
    queries,
    /// Runs of the rules.
    runs,
    /// Ticks in all runs.
    ticks,
    /// Time in runs, ns.
    run_ns,
    /// Runs rolled back because they exceeded an engine limit.
    runs_dropped,
    /// Rows of `sys_error`.
    rule_errors,
    /// Rows of `sys_conflict`.
    rule_conflicts,
    /// Invariant violations.
    rule_violations,
    /// Rule outputs that could not be converted to wire messages.
    bad_payloads,
    /// Messages dropped because their connection had closed.
    messages_dropped,
    /// The last slot applied.
    applied_slot,
    /// Messages of other NameNodes that were handed to the rules.
    peer_messages,
    /// Messages to other NameNodes dropped because the queue was full or the peer unreachable.
    peer_messages_dropped,
    /// Times this NameNode became the active leader.
    elections,
    /// The last log entry on disk.
    log_entry,
    /// Log group commits.
    log_groups,
    /// Bytes written by group commits.
    log_bytes,
    /// Time in writing and syncing groups, ns.
    log_ns,
    /// Times the disk had no space for the next segment.
    log_full,
    /// Checkpoints written.
    checkpoints,
    /// Checkpoints that failed.
    checkpoints_failed,
    /// Slot of the newest checkpoint.
    checkpoint_slot,
}

impl Metrics {
    pub(crate) fn add(counter: &AtomicU64, n: u64) {
        counter.fetch_add(n, Ordering::Relaxed);
    }
}
