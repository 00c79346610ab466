//! The source of all timestamps that the client chooses. No I/O.
//!
//! **Invariant:** a timestamp is later than all that the client has chosen or received, and the estimate of cluster time
//! is never ahead of the leader. An operation that the leader stamps afterwards is therefore not older either.

use crate::limits;
use crate::retry::nanos;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};

/// A reading of cluster time, and the monotonic time at which it arrived.
#[derive(Clone, Copy, Debug)]
struct Sample {
    cluster_ns: i64,
    mono_ns: u64,
}

impl Sample {
    fn at(self, mono_ns: u64) -> i64 {
        let since_ns = mono_ns
            .cast_signed()
            .saturating_sub(self.mono_ns.cast_signed());
        self.cluster_ns.saturating_add(since_ns)
    }
}

/// The cluster time of one partition.
#[derive(Debug, Default)]
pub(crate) struct Clock {
    /// The recent sample with the least delay.
    sample: Option<Sample>,
    /// The leader reports its clock, so replies to commands need not serve as samples.
    pub(super) is_reported: bool,
    /// When the leader was last asked for its clock.
    asked_ns: Option<u64>,
    /// The latest timestamp received from this partition.
    committed_ns: i64,
    /// The latest timestamp chosen for it.
    last_ns: i64,
    /// The latest timestamp in any partition of the client.
    pub shared_ns: Arc<AtomicI64>,
}

impl Clock {
    /// Whether to ask the leader for its clock now.
    pub(crate) fn should_ask(&mut self, mono_ns: u64) -> bool {
        let is_old = |asked_ns| mono_ns.saturating_sub(asked_ns) >= nanos(limits::CLOCK_INTERVAL);
        let is_due = self.asked_ns.is_none_or(is_old);
        if is_due {
            self.asked_ns = Some(mono_ns);
        }
        is_due
    }

    /// Another NameNode may have another clock, or be of a release that does not report it.
    pub(crate) fn reconnect(&mut self) {
        (self.is_reported, self.asked_ns) = (false, None);
    }

    /// Records the leader's answer to a request that was sent at `asked_ns`.
    pub(crate) fn synchronize(&mut self, cluster_ns: i64, asked_ns: u64, mono_ns: u64) {
        // The estimate was ahead, because a clock has drifted or was set back.
        self.sample
            .take_if(|sample| sample.at(asked_ns) > cluster_ns);
        self.is_reported = true;
        self.add_sample(cluster_ns, mono_ns);
    }

    /// Records the timestamp that the leader gave to a command whose reply just arrived.
    pub(crate) fn observe(&mut self, stamp_ns: i64, mono_ns: u64) {
        if !self.is_reported {
            self.add_sample(stamp_ns, mono_ns);
        }
        self.reach(stamp_ns);
    }

    fn add_sample(&mut self, cluster_ns: i64, mono_ns: u64) {
        let is_better = |old: Sample| {
            old.at(mono_ns) <= cluster_ns
                || mono_ns.saturating_sub(old.mono_ns) >= nanos(limits::CLOCK_SAMPLE_AGE)
        };
        if self.sample.is_none_or(is_better) {
            self.sample = Some(Sample {
                cluster_ns,
                mono_ns,
            });
        }
    }

    /// Makes all later timestamps exceed a committed one.
    pub(crate) fn reach(&mut self, stamp_ns: i64) {
        if stamp_ns > self.committed_ns {
            self.committed_ns = stamp_ns;
            self.shared_ns.fetch_max(stamp_ns, Ordering::Relaxed);
        }
    }

    /// A time that the leader's clock has reached.
    fn estimate(&self, mono_ns: u64) -> i64 {
        let sampled_ns = self.sample.map_or(0, |sample| sample.at(mono_ns));
        sampled_ns.max(self.committed_ns)
    }

    /// How far the leader's clock may be behind a timestamp in another partition. It is 0 beyond the tolerated skew.
    pub(crate) fn lag_ns(&self, mono_ns: u64) -> u64 {
        let shared_ns = self.shared_ns.load(Ordering::Relaxed);
        let lag_ns = u64::try_from(shared_ns.saturating_sub(self.estimate(mono_ns)));
        let tolerated = lag_ns.ok().filter(|ns| *ns <= nanos(limits::CLOCK_SKEW));
        tolerated.unwrap_or(0)
    }

    /// A timestamp later than all earlier ones.
    pub(crate) fn next(&mut self, mono_ns: u64) -> i64 {
        let now_ns = self
            .estimate(mono_ns)
            .saturating_add_unsigned(self.lag_ns(mono_ns));
        self.last_ns = now_ns.max(self.last_ns.max(self.committed_ns).saturating_add(1));
        self.shared_ns.fetch_max(self.last_ns, Ordering::Relaxed);
        self.last_ns
    }

    /// Like [`Clock::next`], but uses the local wall clock while cluster time is unknown.
    pub(crate) fn next_or(&mut self, wall_ns: i64, mono_ns: u64) -> i64 {
        match self.sample {
            Some(_) => self.next(mono_ns),
            None => wall_ns.max(self.committed_ns),
        }
    }

    /// The last result of [`Clock::next`].
    pub(crate) fn last(&self) -> i64 {
        self.last_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_least_delayed_sample_is_kept_until_it_proves_to_be_ahead() {
        let mut clock = Clock::default();
        assert_eq!(clock.next_or(77, 0), 77);
        clock.synchronize(1_000, 0, 10);
        clock.synchronize(1_100, 100, 190);
        assert_eq!(clock.estimate(200), 1_190);
        let stamp_ns = clock.next_or(77, 200);
        // The leader's clock was set back.
        clock.synchronize(500, 300, 310);
        assert_eq!(clock.estimate(320), 510);
        assert!(clock.next(320) > stamp_ns);
    }
}
