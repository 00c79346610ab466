//! A share of the engine thread's time, enforced only while the filesystem is busy.

/// Nanoseconds per millisecond.
pub(crate) const MS: u64 = 1_000_000;
/// Unused time is saved up to this much, which bounds how long queries delay a run of the rules.
const BURST_NS: u64 = 3_000_000;

/// A slice is charged at most this much, because a longer one has probably been preempted.
const MAX_CHARGE_NS: u64 = 10_000_000;

/// A token bucket. All times are from the monotonic clock.
pub(crate) struct Share {
    percent: u64,
    /// How long after a filesystem request the limit applies.
    linger_ns: u64,
    busy_until_ns: u64,
    /// When the time spent so far is paid for.
    paid_ns: u64,
}

impl Share {
    pub(crate) fn new(percent: u64, linger_ns: u64) -> Share {
        Share {
            percent,
            linger_ns,
            busy_until_ns: 0,
            paid_ns: 0,
        }
    }

    pub(crate) fn note_load(&mut self, now_ns: u64) {
        self.busy_until_ns = now_ns + self.linger_ns;
    }

    pub(crate) fn is_limited(&self, now_ns: u64) -> bool {
        now_ns < self.busy_until_ns
    }

    /// When the next slice may start.
    pub(crate) fn due_ns(&self) -> u64 {
        self.paid_ns.min(self.busy_until_ns)
    }

    pub(crate) fn charge(&mut self, start_ns: u64, end_ns: u64) {
        if self.is_limited(start_ns) {
            let price = |ns| ns * 100 / self.percent;
            let from = self.paid_ns.max(start_ns.saturating_sub(price(BURST_NS)));
            self.paid_ns = from + price(end_ns.saturating_sub(start_ns).min(MAX_CHARGE_NS));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_share_applies_only_under_load() {
        let mut share = Share::new(25, 5 * MS);
        let mut slices = [0, 0];
        for (phase, now) in (0..2_000).map(|ms| (ms / 1_000, ms as u64 * MS)) {
            if phase == 0 {
                share.note_load(now);
            }
            if share.due_ns() <= now {
                share.charge(now, now + MS);
                slices[phase] += 1;
            }
        }
        assert_eq!(slices, [250, 997]);
    }
}
