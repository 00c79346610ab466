//! Detects an unresponsive leader. No I/O.

use crate::limits;
use crate::retry::nanos;

/// The action that the leader's silence calls for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Liveness {
    /// Check again after this many nanoseconds.
    Fine(u64),
    /// Send a ping.
    Ping,
    /// Look for another leader.
    Suspect,
    /// Drop the connection.
    GiveUp,
}

#[derive(Debug, Default)]
pub(crate) struct Silence {
    /// Since when a reply has been pending.
    awaiting_since_ns: Option<u64>,
    /// The start of the last silence in which a ping was sent.
    pinged_ns: Option<u64>,
    ping_due: bool,
}

impl Silence {
    /// `heard_ns` is the time of the last message from the leader.
    pub(crate) fn look(&mut self, awaiting: bool, now_ns: u64, heard_ns: u64) -> Liveness {
        if !awaiting {
            *self = Silence::default();
            // A new request triggers an earlier check.
            return Liveness::Fine(nanos(limits::SILENCE_LIMIT));
        }
        let awaiting_since_ns = *self.awaiting_since_ns.get_or_insert(now_ns);
        let since_ns = awaiting_since_ns.max(heard_ns);
        let quiet_ns = now_ns.saturating_sub(since_ns);
        if quiet_ns < nanos(limits::PING_AFTER) {
            return Liveness::Fine(nanos(limits::PING_AFTER) - quiet_ns);
        }
        if quiet_ns >= nanos(limits::SILENCE_LIMIT) {
            return Liveness::GiveUp;
        }
        if self.pinged_ns.replace(since_ns) != Some(since_ns) {
            self.ping_due = true;
            return Liveness::Ping;
        }
        if quiet_ns < nanos(limits::SUSPECT_AFTER) {
            return Liveness::Fine(nanos(limits::SUSPECT_AFTER) - quiet_ns);
        }
        Liveness::Suspect
    }

    /// Returns true once for each ping that must be sent.
    pub(crate) fn take_ping(&mut self) -> bool {
        std::mem::take(&mut self.ping_due)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// On a fast network, the reply to a ping arrives before the next check.
    #[test]
    fn an_answered_ping_is_followed_by_another() {
        let mut silence = Silence::default();
        silence.look(true, 0, 0);
        for heard in (0..100).map(|round| round * 102 * MS) {
            assert_eq!(silence.look(true, heard + 101 * MS, heard), Liveness::Ping);
        }
    }

    #[test]
    fn silence_counts_from_pending_request_or_last_message() {
        let mut silence = Silence::default();
        assert_eq!(silence.look(false, 900 * MS, 0), Liveness::Fine(8_000 * MS));
        assert_eq!(silence.look(true, 1_000 * MS, 0), Liveness::Fine(100 * MS));
        assert_eq!(silence.look(true, 1_080 * MS, 0), Liveness::Fine(20 * MS));
        assert_eq!(silence.look(true, 1_100 * MS, 0), Liveness::Ping);
        assert!(silence.take_ping() && !silence.take_ping());
        assert_eq!(silence.look(true, 1_100 * MS, 0), Liveness::Fine(100 * MS));
        assert_eq!(silence.look(true, 1_200 * MS, 0), Liveness::Suspect);
        // A message arrives while other replies are still pending.
        assert_eq!(
            silence.look(true, 1_600 * MS, 1_590 * MS),
            Liveness::Fine(90 * MS)
        );
        assert_eq!(silence.look(true, 1_900 * MS, 1_590 * MS), Liveness::Ping);
        assert_eq!(silence.look(true, 9_590 * MS, 1_590 * MS), Liveness::GiveUp);
        assert_eq!(
            silence.look(false, 9_590 * MS, 1_590 * MS),
            Liveness::Fine(8_000 * MS)
        );
    }
}
