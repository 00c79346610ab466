//! Divides a failover into phases, using the steps that the new leader has recorded in `election_step`.

use boomfs_client::{Client, Config};
use boomfs_io::Io;
use serde::{Deserialize, Serialize};
use std::time::Duration;

const QUERY: &str = "? step(Time, Round, Step, Reason, Now) :- \
    election_step(Time, Ballot, Step, Reason), Round := Ballot.Round, Now := now();";
/// A NameNode keeps fewer steps.
const MAX_STEPS: u64 = 1_000;
/// How much later than the first acknowledgment another machine's clock may date the activation.
const CLOCK_ERROR_NS: u64 = 10_000_000;

/// A row of `election_step`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Step {
    /// Starting at 1.
    pub namenode: usize,
    /// In ns since the drill started.
    pub at_ns: u64,
    pub round: i64,
    pub name: String,
    pub reason: String,
}

/// The steps of a NameNode since the drill started, at `start_ns` on the wall clock. `None` if it does not answer or
/// its release records none.
pub(crate) async fn fetch(
    io: &Io,
    addr: &str,
    namenode: usize,
    start_ns: i64,
    deadline: Duration,
) -> Option<Vec<Step>> {
    let config = Config {
        deadline,
        stale: true,
        ..Config::new(vec![addr.to_owned()], "drill")
    };
    let client = Client::observer(io.clone(), config).await.ok()?;
    let asked_ns = io.now_ns();
    let rows = client.query(QUERY, MAX_STEPS).await;
    let answered_ns = io.now_ns().max(asked_ns);
    let _ = client.close().await;
    let step = |row: &String| {
        let (time, round, name, reason, now): (i64, _, _, _, i64) =
            serde_json::from_str(row).ok()?;
        // The smallest difference of the clocks that explains the answer, which is 0 on the same machine.
        let ahead_ns = now - now.clamp(asked_ns, answered_ns);
        let at_ns = u64::try_from(time - ahead_ns - start_ns).ok()?;
        Some(Step {
            namenode,
            at_ns,
            round,
            name,
            reason,
        })
    };
    Some(rows.ok()?.rows.iter().filter_map(step).collect())
}

/// The phases of one failover, which add up to its time.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Failover {
    /// The start of the fault, in ns since the drill started.
    pub from_ns: u64,
    /// The new leader, starting at 1.
    pub namenode: usize,
    /// Why it became a candidate.
    pub reason: String,
    /// When the old leader first refused its connection, from the start of the fault.
    pub refused_ms: Option<f64>,
    /// Until it became a candidate.
    pub detection_ms: f64,
    /// Until a majority had promised, including its failed attempts.
    pub election_ms: f64,
    /// Until it had applied all earlier slots.
    pub catch_up_ms: f64,
    /// Until a client's write was acknowledged.
    pub reconnection_ms: f64,
}

/// The names of [`Failover::phases_ms`].
pub(crate) const PHASES: [&str; 4] = ["detection", "election", "catch-up", "reconnection"];

impl Failover {
    /// Explains a failover that began at `from_ns` and took `took_ns`. `None` if no election is known in that time.
    pub(crate) fn explain(steps: &[Step], from_ns: u64, took_ns: u64) -> Option<Failover> {
        let to_ns = from_ns + took_ns;
        let during = |step: &&Step| (from_ns..to_ns + CLOCK_ERROR_NS).contains(&step.at_ns);
        let named = |name| {
            steps
                .iter()
                .filter(during)
                .filter(move |step| step.name == name)
        };
        let active = named("active").max_by_key(|step| step.at_ns)?;
        let own = |name| named(name).filter(|step| step.namenode == active.namenode);
        let campaign = own("campaign").min_by_key(|step| step.at_ns)?;
        let quorum = own("quorum").find(|step| step.round == active.round)?;
        let refused = own("suspected").map(|step| step.at_ns).min();
        let [campaign_ns, quorum_ns, active_ns] =
            [campaign, quorum, active].map(|step| step.at_ns.min(to_ns));
        let ms = |from: u64, to: u64| (to.saturating_sub(from) / 1_000) as f64 / 1e3;
        Some(Failover {
            from_ns,
            namenode: active.namenode,
            reason: campaign.reason.clone(),
            refused_ms: refused.map(|at_ns| ms(from_ns, at_ns)),
            detection_ms: ms(from_ns, campaign_ns),
            election_ms: ms(campaign_ns, quorum_ns),
            catch_up_ms: ms(quorum_ns, active_ns),
            reconnection_ms: ms(active_ns, to_ns),
        })
    }

    pub(crate) fn phases_ms(&self) -> [f64; 4] {
        [
            self.detection_ms,
            self.election_ms,
            self.catch_up_ms,
            self.reconnection_ms,
        ]
    }

    pub(crate) fn total_ms(&self) -> f64 {
        self.phases_ms().iter().sum()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    #[test]
    fn phases_come_from_the_winner_and_include_its_failed_attempt() {
        let steps = [
            (2, 10, 1, "active"),
            (3, 102, 1, "suspected"),
            (3, 115, 2, "campaign"),
            (2, 104, 1, "suspected"),
            (2, 120, 2, "campaign"),
            (2, 130, 3, "campaign"),
            (2, 135, 3, "quorum"),
            (2, 142, 3, "active"),
            (3, 900, 4, "active"),
        ];
        let steps = steps.map(|(namenode, ms, round, name)| Step {
            namenode,
            at_ns: ms * MS,
            round,
            name: name.to_owned(),
            reason: format!("at {ms}"),
        });
        let failover = Failover::explain(&steps, 100 * MS, 50 * MS).unwrap();
        assert_eq!(failover.phases_ms(), [20.0, 15.0, 7.0, 8.0]);
        assert_eq!(
            (failover.namenode, failover.refused_ms, &*failover.reason),
            (2, Some(4.0), "at 120")
        );
        assert_eq!(Failover::explain(&steps, 200 * MS, 50 * MS), None);
    }
}
