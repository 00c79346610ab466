//! The operator's settings for elections and leases (`rules/paxos`), and their safe ranges.

use crate::codec::event;
use overlog::ir::{Program, RelId};
use overlog::{Row, Value};
use std::time::Duration;

/// `WAITS` in `rules/paxos/lease.olg`.
const MIN_ELECTION_TIMEOUT: Duration = Duration::from_millis(250);
const MAX_ELECTION_TIMEOUT: Duration = Duration::from_secs(5);
const MIN_READ_LEASE: Duration = Duration::from_millis(5);
/// `COUNTS_ON` in `rules/paxos/lease.olg`.
const MAX_READ_LEASE: Duration = Duration::from_millis(200);

/// When a NameNode starts an election, and how long it relies on its leadership. NameNodes may have different values.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timing {
    election_timeout: Duration,
    /// `None` follows the round trip time.
    read_lease: Option<Duration>,
}

impl Default for Timing {
    fn default() -> Timing {
        Timing {
            election_timeout: MIN_ELECTION_TIMEOUT,
            read_lease: None,
        }
    }
}

impl Timing {
    /// Sets the shortest silence of the leader after which this NameNode starts an election.
    ///
    /// # Errors
    /// The allowed range, and its reason.
    pub fn with_election_timeout(self, timeout: Duration) -> Result<Timing, String> {
        if timeout < MIN_ELECTION_TIMEOUT {
            return Err(format!(
                "must be at least {MIN_ELECTION_TIMEOUT:?}: followers ignore candidates for that long after a \
                 heartbeat, and an earlier candidate would depose a working leader"
            ));
        }
        if timeout > MAX_ELECTION_TIMEOUT {
            return Err(format!(
                "must be at most {MAX_ELECTION_TIMEOUT:?}: a failover can take several timeouts, and clients give up \
                 after 30s"
            ));
        }
        Ok(Timing {
            election_timeout: timeout,
            ..self
        })
    }

    /// Sets how long after a heartbeat this NameNode, as the leader, answers reads without asking the followers.
    ///
    /// # Errors
    /// The allowed range, and its reason.
    pub fn with_read_lease(self, lease: Duration) -> Result<Timing, String> {
        if lease > MAX_READ_LEASE {
            return Err(format!(
                "must be at most {MAX_READ_LEASE:?}: a follower that restarts or hears nothing waits only \
                 {MIN_ELECTION_TIMEOUT:?} before it accepts another leader, so a longer lease would allow stale reads"
            ));
        }
        if lease < MIN_READ_LEASE {
            return Err(format!(
                "must be at least {MIN_READ_LEASE:?}: a shorter lease would end before it is renewed; to read \
                 without a lease, use --reads confirm"
            ));
        }
        Ok(Timing {
            read_lease: Some(lease),
            ..self
        })
    }

    /// The input for the rules. A server can run other rules than the filesystem's, which lack the event.
    pub(super) fn input(self, program: &Program) -> Option<(RelId, Row)> {
        let ns = |span: Duration| Value::Int(span.as_nanos() as i64);
        let spans = [self.election_timeout, self.read_lease.unwrap_or_default()];
        let rel = event(program, "timing_configured", 2).ok()?;
        Some((rel, Row::new(&spans.map(ns))))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_and_defaults_are_those_of_the_rules() {
        for line in [
            format!("const WAITS = {MIN_ELECTION_TIMEOUT:?};"),
            format!("const COUNTS_ON = {MAX_READ_LEASE:?};"),
            format!("paxos_timing({:?}, 0);", Timing::default().election_timeout),
        ] {
            assert!(crate::rules::text().contains(&line), "{line}");
        }
    }

    #[test]
    fn values_outside_the_safe_ranges_are_refused() {
        let (timing, ms) = (Timing::default(), Duration::from_millis);
        let timeouts =
            [249, 250, 5_000, 5_001].map(|n| timing.with_election_timeout(ms(n)).is_ok());
        let leases = [4, 5, 200, 201].map(|n| timing.with_read_lease(ms(n)).is_ok());
        assert_eq!([timeouts, leases], [[false, true, true, false]; 2]);
    }
}
