//! Deadlines and backoff.

use crate::limits::{BACKOFF_MAX, BACKOFF_MIN, CONFLICT_BACKOFF_MAX, CONFLICT_BACKOFF_MIN};
use boomfs_io::Io;
use std::time::Duration;

pub(crate) fn nanos(span: Duration) -> u64 {
    u64::try_from(span.as_nanos()).unwrap_or(u64::MAX)
}

/// The time by which a call must finish.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Deadline {
    at_ns: u64,
    span: Duration,
}

impl Deadline {
    pub(crate) fn after(io: &Io, span: Duration) -> Deadline {
        Deadline {
            at_ns: io.mono_ns().saturating_add(nanos(span)),
            span,
        }
    }

    /// The remaining time, or `None` if the deadline has passed.
    pub(crate) fn left(&self, io: &Io) -> Option<Duration> {
        match self.at_ns.saturating_sub(io.mono_ns()) {
            0 => None,
            ns => Some(Duration::from_nanos(ns)),
        }
    }

    /// Awaits `future` without counting the time it takes.
    pub(crate) async fn suspended<F: Future>(&mut self, io: &Io, future: F) -> F::Output {
        let began_ns = io.mono_ns();
        let output = future.await;
        self.at_ns = self
            .at_ns
            .saturating_add(io.mono_ns().saturating_sub(began_ns));
        output
    }

    /// Allows the whole time again, because the call has made progress.
    pub(crate) fn restart(&mut self, io: &Io) {
        *self = Deadline::after(io, self.span);
    }

    pub(crate) fn postpone(&mut self, by: Duration) {
        self.at_ns = self.at_ns.saturating_add(nanos(by));
    }

    /// The original time limit.
    pub(crate) fn span(&self) -> Duration {
        self.span
    }
}

/// Exponential backoff, with jitter so that clients do not retry in step.
#[derive(Debug)]
pub(crate) struct Backoff {
    next: Duration,
    /// Each delay grows by `1 / part`.
    part: u32,
    max: Duration,
}

impl Backoff {
    /// Doubling delays.
    pub(crate) fn new() -> Backoff {
        Backoff {
            next: BACKOFF_MIN,
            part: 1,
            max: BACKOFF_MAX,
        }
    }

    /// Short delays for a request that waits for a recall, which usually takes milliseconds.
    pub(crate) fn for_conflict() -> Backoff {
        Backoff {
            next: CONFLICT_BACKOFF_MIN,
            part: 1,
            max: CONFLICT_BACKOFF_MAX,
        }
    }

    /// Delays of about an eighth of the elapsed time, so that a new leader is noticed quickly.
    pub(crate) fn slow() -> Backoff {
        Backoff {
            part: 8,
            ..Backoff::new()
        }
    }

    /// The next delay, between half and all of the current interval.
    pub(crate) fn next(&mut self, io: &Io) -> Duration {
        let span = self.next;
        self.next = (span + span / self.part).min(self.max);
        let half_ns = nanos(span) / 2;
        let jitter_ns = io.random_u64() % half_ns.max(1);
        Duration::from_nanos(half_ns.saturating_add(jitter_ns))
    }

    pub(crate) async fn wait(&mut self, io: &Io) {
        let span = self.next(io);
        io.sleep(span).await;
    }

    /// Sleeps for the next delay. Returns false at once if that would leave too little time for another attempt, whose
    /// timeout would hide why the earlier ones failed.
    pub(crate) async fn wait_within(&mut self, io: &Io, deadline: Deadline) -> bool {
        let span = self.next(io);
        let for_attempt = (deadline.span / 32).min(BACKOFF_MAX);
        match deadline.left(io) {
            Some(left) if left > span + for_attempt => {
                io.sleep(span).await;
                true
            }
            _ => false,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn backoff_doubles_with_jitter_up_to_its_limit() {
        let io = Io::real();
        let mut backoff = Backoff::new();
        let mut span = BACKOFF_MIN;
        for _ in 0..10 {
            let wait = backoff.next(&io);
            assert!(
                wait >= span / 2 && wait <= span,
                "{wait:?} is not within {:?} to {span:?}",
                span / 2
            );
            span = (span * 2).min(BACKOFF_MAX);
        }
        assert_eq!(span, BACKOFF_MAX);
    }

    #[test]
    fn slow_backoff_waits_for_an_eighth_of_the_time_that_passed() {
        let io = Io::real();
        let mut backoff = Backoff::slow();
        let mut passed = Duration::ZERO;
        for _ in 0..100 {
            let wait = backoff.next(&io);
            assert!(
                wait <= passed / 4 + BACKOFF_MIN && wait <= BACKOFF_MAX,
                "{wait:?} after {passed:?}"
            );
            passed += wait;
        }
        assert!(backoff.next(&io) >= BACKOFF_MAX / 2);
    }

    #[test]
    fn expired_deadline_has_no_time_left() {
        let io = Io::real();
        assert_eq!(Deadline::after(&io, Duration::ZERO).left(&io), None);
        let left = Deadline::after(&io, Duration::from_secs(60))
            .left(&io)
            .unwrap();
        assert!(left > Duration::from_secs(50) && left <= Duration::from_secs(60));
    }
}
