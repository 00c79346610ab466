//! Turns the counters of transferred bytes into rates for a NameNode.

use crate::metrics::Metrics;
use boomfs_wire::ToNameNode;
use std::sync::atomic::Ordering::Relaxed;

/// The counters at the time of the previous report.
pub(crate) struct ThroughputMeter {
    at_ns: u64,
    read: u64,
    written: u64,
}

impl ThroughputMeter {
    pub(crate) fn new(metrics: &Metrics, now_ns: u64) -> ThroughputMeter {
        ThroughputMeter {
            at_ns: now_ns,
            read: metrics.bytes_read.load(Relaxed),
            written: metrics.bytes_written.load(Relaxed),
        }
    }

    pub(crate) fn report(&mut self, metrics: &Metrics, now_ns: u64) -> ToNameNode {
        let before = std::mem::replace(self, ThroughputMeter::new(metrics, now_ns));
        // The first report follows the connection at once.
        let seconds = (now_ns.saturating_sub(before.at_ns) as f64 / 1e9).max(1.0);
        let rate = |bytes: u64| (bytes as f64 / seconds) as u64;
        ToNameNode::Throughput {
            read: rate(self.read - before.read),
            written: rate(self.written - before.written),
        }
    }
}
