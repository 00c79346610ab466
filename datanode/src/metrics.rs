//! DataNode counters.

use std::sync::atomic::{AtomicU64, Ordering};

macro_rules! metrics {
    ($($(#[$doc:meta])* $name:ident),* $(,)?) => {
        /// Monotonic counters since startup.
        #[derive(Debug, Default)]
        pub struct Metrics {
            $($(#[$doc])* pub $name: AtomicU64,)*
        }

        impl Metrics {
            /// All counters with their names.
            pub fn all(&self) -> Vec<(&'static str, u64)> {
                vec![$((stringify!($name), self.$name.load(Ordering::Relaxed)),)*]
            }
        }
    };
}

metrics! {
    /// Connections accepted.
    connections,
    /// Connections closed at once because too many were open.
    connections_refused,
    /// Connections closed because of a malformed frame.
    malformed_frames,
    /// Pipelines opened.
    pipelines,
    /// Writes refused because a newer pipeline has the block.
    fenced,
    /// Packets written.
    packets,
    /// Bytes of packets written.
    bytes_written,
    /// Packets refused because their bytes do not match their checksums.
    bad_packets,
    /// Reads served.
    reads,
    /// Bytes read.
    bytes_read,
    /// Replicas found corrupt or failed.
    bad_replicas,
    /// Replicas moved to the trash.
    deleted,
    /// Replicas copied to another DataNode.
    copies_sent,
    /// Replicas received as copies.
    copies_received,
    /// Records written to the journal.
    journal_records,
    /// Syncs of the journal.
    journal_syncs,
    /// Syncs of replica files.
    replica_syncs,
    /// NameNode commands executed.
    orders,
    /// NameNode commands ignored because of an old ballot.
    orders_stale,
}

pub(crate) fn count(counter: &AtomicU64) {
    counter.fetch_add(1, Ordering::Relaxed);
}

pub(crate) fn add(counter: &AtomicU64, n: u64) {
    counter.fetch_add(n, Ordering::Relaxed);
}
