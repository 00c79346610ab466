//! Chooses how many waiting commands go into a slot before they are split.
//!
//! Each slot has a fixed cost on every NameNode, so large slots raise the throughput of a busy engine. An engine that
//! mostly waits for the network does better with small ones, because the client and the NameNodes then work on different
//! slots at once. With 64 requests in flight, slots of 48 instead of 16 commands have 1.3 times the throughput on
//! loopback, but 0.8 times with a round trip of 10 ms.

/// The minimum for a waiting engine and for a busy one. At 64, a client with that many requests in flight and a single
/// NameNode no longer overlap.
const SMALL_SLOT: f64 = 16.0;
const LARGE_SLOT: f64 = 48.0;

/// The minimum grows between these utilizations. They leave out the connections, which run on the same thread.
const WAITING: f64 = 0.3;
const BUSY: f64 = 0.45;

/// The time constant of the moving average.
const WINDOW_NS: u64 = 50_000_000;

/// All times are on the monotonic clock.
#[derive(Default)]
pub(super) struct Batching {
    /// The share of recent time in which the engine worked.
    utilization: f64,
    until_ns: u64,
}

impl Batching {
    /// The engine worked during this interval, and waited since the previous one.
    pub(super) fn note_work(&mut self, started_ns: u64, ended_ns: u64) {
        let worked_ns = ended_ns.saturating_sub(started_ns);
        let elapsed_ns = ended_ns.saturating_sub(self.until_ns);
        let excess_ns = worked_ns as f64 - self.utilization * elapsed_ns as f64;
        self.utilization += excess_ns / elapsed_ns.max(WINDOW_NS) as f64;
        self.until_ns = ended_ns;
    }

    pub(super) fn min_commands(&self) -> usize {
        let load = ((self.utilization - WAITING) / (BUSY - WAITING)).clamp(0.0, 1.0);
        (SMALL_SLOT + load * (LARGE_SLOT - SMALL_SLOT)) as usize
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Works for `work_ms` at the end of each period, for 200 ms.
    fn run(batching: &mut Batching, work_ms: u64, period_ms: u64) -> usize {
        for _ in 0..200 / period_ms {
            let ended_ns = batching.until_ns + period_ms * MS;
            batching.note_work(ended_ns - work_ms * MS, ended_ns);
        }
        batching.min_commands()
    }

    #[test]
    fn slots_are_large_only_while_the_engine_is_busy() {
        let mut batching = Batching::default();
        assert_eq!(batching.min_commands(), 16);
        assert_eq!(run(&mut batching, 5, 25), 16);
        assert_eq!(run(&mut batching, 3, 5), 48);
        assert_eq!(run(&mut batching, 3, 8), 32);
        assert_eq!(run(&mut batching, 5, 25), 16);
    }

    #[test]
    fn one_long_run_or_pause_replaces_the_average() {
        let mut batching = Batching::default();
        batching.note_work(0, 10_000 * MS);
        assert_eq!(batching.utilization, 1.0);
        batching.note_work(20_000 * MS, 20_000 * MS);
        assert_eq!(batching.utilization, 0.0);
    }
}
