//! Decides when a slow read is repeated on another replica (Dean and Barroso, "The Tail at Scale", 2013). No I/O.

use crate::limits;
use crate::retry::nanos;
use std::time::Duration;

/// The reads that pay for one hedged read.
const COST: u32 = 20;
/// The most that can be saved, and the initial credit.
const MAX_CREDIT: u32 = 2 * COST;
/// A DataNode that delivers so many bytes per second to this client is busy with its other reads, and not slow.
const BUSY_RATE: f64 = 4e6;

#[derive(Debug, Default)]
pub(crate) struct Hedging {
    /// The moving average of successful reads.
    latency: Duration,
    spent: u32,
    timer_ends_ns: u64,
}

impl Hedging {
    /// How long a read must have waited.
    fn delay(&self) -> Duration {
        (3 * self.latency).max(limits::HEDGE_DELAY)
    }

    /// True at most once in [`limits::HEDGE_DELAY`].
    pub(crate) fn start_timer(&mut self, now_ns: u64) -> bool {
        let has_ended = self.timer_ends_ns <= now_ns;
        if has_ended {
            self.timer_ends_ns = now_ns + nanos(limits::HEDGE_DELAY);
        }
        has_ended
    }

    pub(crate) fn note_read(&mut self, took: Duration) {
        self.latency = (7 * self.latency + took) / 8;
        self.spent = self.spent.saturating_sub(1);
    }

    /// A hedged read that ends the use of a slow DataNode costs nothing.
    pub(crate) fn refund(&mut self) {
        self.spent = self.spent.saturating_sub(COST);
    }

    /// Whether to repeat a read that has waited so long, while its DataNode has sent so many bytes to this client.
    pub(crate) fn admit(&mut self, waited: Duration, delivered: u64) -> bool {
        let is_overdue = waited >= limits::HEDGE_OVERDUE;
        // This adds no traffic.
        if is_overdue && delivered == 0 {
            return true;
        }
        let is_busy = delivered as f64 >= BUSY_RATE * waited.as_secs_f64();
        let is_admitted =
            waited >= self.delay() && (is_overdue || !is_busy) && self.spent + COST <= MAX_CREDIT;
        self.spent += if is_admitted { COST } else { 0 };
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_read_in_twenty_is_hedged_when_all_are_slow() {
        let mut hedging = Hedging::default();
        let hedged = (0..1000).filter(|_| {
            hedging.note_read(Duration::ZERO);
            hedging.admit(limits::HEDGE_DELAY, 1)
        });
        assert_eq!(hedged.count(), 51);
        assert!(hedging.admit(limits::HEDGE_OVERDUE, 0));
    }

    #[test]
    fn a_read_from_a_busy_datanode_is_hedged_only_when_overdue() {
        let mut hedging = Hedging::default();
        assert!(!hedging.admit(limits::HEDGE_DELAY, 1 << 20));
        assert!(hedging.admit(limits::HEDGE_OVERDUE, 100 << 20));
    }
}
