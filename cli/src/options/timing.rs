//! The flags that configure elections and leases.

use super::parse;
use boomfs_namenode::Timing;
use std::time::Duration;

/// Shared by `boomfs namenode` and `boomfs drill`.
#[derive(clap::Args, Clone, Copy, Debug)]
pub(crate) struct TimingFlags {
    /// Shortest silence of the leader that causes an election, from 250ms to 5s. Raise it if links between NameNodes
    /// often stall [default: 250ms]
    #[arg(long, value_name = "DURATION", value_parser = election_timeout)]
    election_timeout: Option<Duration>,
    /// How long after a heartbeat the leader serves reads without a round trip to the followers, from 5ms to 200ms. A
    /// failover waits for it [default: 50ms plus 2 to 4 round trips, and at least 56ms]
    #[arg(long, value_name = "DURATION", value_parser = read_lease)]
    read_lease: Option<Duration>,
}

fn election_timeout(text: &str) -> Result<Duration, String> {
    let span = parse::duration(text)?;
    Timing::default().with_election_timeout(span).map(|_| span)
}

fn read_lease(text: &str) -> Result<Duration, String> {
    let span = parse::duration(text)?;
    Timing::default().with_read_lease(span).map(|_| span)
}

impl TimingFlags {
    /// The settings for the server.
    pub(crate) fn timing(self) -> Result<Timing, String> {
        let mut timing = Timing::default();
        if let Some(timeout) = self.election_timeout {
            timing = timing.with_election_timeout(timeout)?;
        }
        self.read_lease
            .map_or(Ok(timing), |lease| timing.with_read_lease(lease))
    }

    /// The same flags for another process.
    pub(crate) fn arguments(self) -> Vec<String> {
        let flags = [
            ("election-timeout", self.election_timeout),
            ("read-lease", self.read_lease),
        ];
        let argument =
            |(name, span): (_, Option<Duration>)| Some(format!("--{name}={}us", span?.as_micros()));
        flags.into_iter().filter_map(argument).collect()
    }
}
