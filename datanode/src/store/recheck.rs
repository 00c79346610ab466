//! When replicas that are marked bad are verified again: at startup, at a requested scrub, and at growing intervals.

const FIRST_PAUSE_NS: u64 = 5_000_000_000;
const LONGEST_PAUSE_NS: u64 = 86_400_000_000_000;

/// The schedule of one bad replica. The default is due at once.
#[derive(Clone, Copy, Default)]
pub(crate) struct Recheck {
    /// Monotonic time.
    pub due_ns: u64,
    pause_ns: u64,
}

impl Recheck {
    /// Doubles the pause and starts it.
    pub(crate) fn postpone(&mut self, now_ns: u64) {
        self.pause_ns = (self.pause_ns * 2).clamp(FIRST_PAUSE_NS, LONGEST_PAUSE_NS);
        self.due_ns = now_ns.saturating_add(self.pause_ns);
    }
}
