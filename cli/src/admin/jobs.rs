//! The state of re-replication, drains, the balancer and replication policies.

use super::queries::{errno_of, optional_rows, status_rows};
use super::trash_hints;
use crate::output;
use anyhow::Context;
use boomfs_client::{Client, Status, errno};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};
use std::fmt;

/// Re-replication, drains, the balancer and policies, as `boomfs status` shows them.
#[derive(Default)]
pub(crate) struct Jobs {
    repair: Option<Repair>,
    drains: Vec<Drain>,
    /// What the trash has to do with blocked drains.
    hints: Vec<String>,
    balancer: Option<Balancer>,
    policies: Vec<PolicyStatus>,
}

impl Jobs {
    /// Empty if the certificate allows no queries, or if the NameNode is of a release without these jobs. The drains
    /// cover all of `partitions`, the balancer is one that runs, and the policies are those of the first.
    pub(crate) async fn read(partitions: &[&Client], status: &Status) -> anyhow::Result<Jobs> {
        let read = async {
            let client = partitions.first().context("no partition is available")?;
            let mut balancer = None;
            for partition in partitions {
                balancer = self::balancer(partition)
                    .await?
                    .filter(Balancer::is_running)
                    .or(balancer);
            }
            let drains = drains(partitions).await?;
            let mut hints = Vec::new();
            for drain in &drains {
                hints.extend(drain.trash_cause(partitions).await);
            }
            anyhow::Ok(Jobs {
                repair: match status.under_replicated > status.missing {
                    true => repair(partitions).await?,
                    false => None,
                },
                drains,
                hints,
                balancer: match balancer {
                    None => self::balancer(client).await?,
                    running => running,
                },
                policies: policies(client).await?,
            })
        };
        match read.await {
            Err(error) if matches!(errno_of(&error), Some(errno::EPERM | errno::EINVAL)) => {
                Ok(Jobs::default())
            }
            outcome => outcome,
        }
    }

    /// One line per job.
    pub(crate) fn lines(&self) -> Vec<String> {
        let drains = self.drains.iter().map(ToString::to_string);
        let balancer = self.balancer.iter().map(ToString::to_string);
        let policies = self.policies.iter().map(ToString::to_string);
        let hints = self.hints.iter().map(|hint| format!("hint: {hint}"));
        (self.repair.iter().map(ToString::to_string))
            .chain(drains)
            .chain(hints)
            .chain(balancer)
            .chain(policies)
            .collect()
    }

    /// Adds the jobs to the JSON object of `boomfs status`.
    pub(crate) fn add_to(&self, status: &mut Map<String, Value>) -> serde_json::Result<()> {
        status.insert("repair".to_owned(), serde_json::to_value(&self.repair)?);
        status.insert(
            "out_of_service".to_owned(),
            serde_json::to_value(&self.drains)?,
        );
        status.insert("balancer".to_owned(), serde_json::to_value(&self.balancer)?);
        status.insert("policies".to_owned(), serde_json::to_value(&self.policies)?);
        Ok(())
    }
}

/// The row of `repair_status`.
#[derive(Debug, Deserialize, Serialize)]
struct Repair {
    copies_left: u64,
    copies_per_second: f64,
    seconds_left: u64,
}

impl fmt::Display for Repair {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (copies, rate) = (self.copies_left, self.copies_per_second);
        let digits = usize::from(rate < 10.0);
        let time = match self.seconds_left {
            seconds @ ..120 => format!("{seconds} s"),
            seconds @ ..7200 => format!("{} min", seconds.div_ceil(60)),
            seconds => format!("{} h", seconds.div_ceil(3600)),
        };
        write!(
            f,
            "re-replication: {copies} replica(s) left at {rate:.digits$} per second; about {time} remaining"
        )
    }
}

/// The progress of all partitions together. `None` while nothing is being repaired.
async fn repair(partitions: &[&Client]) -> anyhow::Result<Option<Repair>> {
    let mut all = Vec::new();
    for client in partitions {
        match status_rows(client, "? repair_status(Left);").await {
            // An earlier release does not have this view.
            Err(error) if errno_of(&error) == Some(errno::EINVAL) => {}
            rows => all.extend(rows?),
        }
    }
    Ok(all.into_iter().reduce(|a: Repair, b| Repair {
        copies_left: a.copies_left + b.copies_left,
        copies_per_second: a.copies_per_second + b.copies_per_second,
        seconds_left: a.seconds_left.max(b.seconds_left),
    }))
}

/// The row of `balancer_status`.
#[derive(Debug, PartialEq, Deserialize, Serialize)]
pub(crate) struct Balancer {
    pub state: String,
    bandwidth: u64,
    threshold_percent: u32,
    moved_replicas: u64,
    moved_bytes: u64,
    excess_bytes: u64,
    lowest_percent: f64,
    highest_percent: f64,
}

impl Balancer {
    pub(crate) fn is_running(&self) -> bool {
        self.state == "running"
    }
}

impl fmt::Display for Balancer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (moved, replicas) = (output::size(self.moved_bytes), self.moved_replicas);
        write!(
            f,
            "balancer: {}; moved {moved} in {replicas} replica(s)",
            self.state
        )?;
        if self.state == "running" {
            let (left, rate) = (
                output::size(self.excess_bytes),
                output::size(self.bandwidth),
            );
            write!(f, ", up to {left} left at {rate}/s")?;
        }
        // A nearly empty cluster needs more digits to show the difference.
        let digits = if self.highest_percent < 1.0 { 4 } else { 2 };
        write!(
            f,
            "; DataNodes are {:.digits$}% to {:.digits$}% full",
            self.lowest_percent, self.highest_percent
        )
    }
}

/// The current or latest job.
pub(crate) async fn balancer(client: &Client) -> anyhow::Result<Option<Balancer>> {
    Ok(status_rows(client, "? balancer_status(State);")
        .await?
        .pop())
}

/// A row of `drain_status`.
#[derive(Debug, PartialEq, Deserialize, Serialize)]
pub(crate) struct Drain {
    pub node: u64,
    pub mode: String,
    pub state: String,
    left: u64,
    pub stuck: u64,
    open: u64,
    until_ns: i64,
}

impl fmt::Display for Drain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DataNode {}: ", self.node)?;
        match (self.mode.as_str(), self.state.as_str()) {
            ("drain", "ready") => write!(f, "drained")?,
            ("drain", _) => write!(f, "draining")?,
            _ => write!(
                f,
                "in maintenance until {} UTC",
                output::time(self.until_ns)
            )?,
        }
        match self.state.as_str() {
            "ready" => return write!(f, "; it can be stopped"),
            "down" => return write!(f, "; it is down"),
            _ => write!(f, "; {} replica(s) left", self.left)?,
        }
        if self.stuck > 0 {
            write!(f, ", {} with nowhere to go", self.stuck)?;
        }
        if self.open > 0 {
            write!(f, ", {} of open files", self.open)?;
        }
        Ok(())
    }
}

impl Drain {
    /// The part of the trash, if replicas have nowhere to go.
    pub(crate) async fn trash_cause(&self, partitions: &[&Client]) -> Option<String> {
        match self.stuck {
            0 => None,
            _ => trash_hints::of_drain(partitions, self.node).await,
        }
    }

    /// Adds the progress of another partition. The state is that of the partition that is furthest from ready.
    fn add(&mut self, other: Drain) {
        let rank = |state: &str| {
            ["ready", "down", "blocked"]
                .iter()
                .position(|known| *known == state)
                .unwrap_or(3)
        };
        (self.left, self.stuck, self.open) = (
            self.left + other.left,
            self.stuck + other.stuck,
            self.open + other.open,
        );
        if rank(&other.state) > rank(&self.state) {
            self.state = other.state;
        }
    }
}

/// The DataNodes that are out of service, with the progress of all these partitions.
pub(crate) async fn drains(partitions: &[&Client]) -> anyhow::Result<Vec<Drain>> {
    let mut all: Vec<Drain> = Vec::new();
    for client in partitions {
        for row in status_rows::<Drain>(client, "? drain_status(Node);").await? {
            match all.iter_mut().find(|known| known.node == row.node) {
                Some(known) => known.add(row),
                None => all.push(row),
            }
        }
    }
    Ok(all)
}

/// A row of `policy_status`.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct PolicyStatus {
    pub name: String,
    state: String,
    min_replication: u32,
    files: u64,
    evaluated_ns: i64,
    steps: u64,
    error: String,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expiry: Option<Expiry>,
}

/// The columns of `expiry_policy` after the name.
#[derive(Debug, Deserialize, Serialize)]
pub(crate) struct Expiry {
    max_files: u64,
    started_ns: i64,
    expired: u64,
    skipped: u64,
}

impl fmt::Display for PolicyStatus {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (name, state) = (output::plain(&self.name), &self.state);
        write!(f, "policy {name}: {state}; ")?;
        match &self.expiry {
            Some(Expiry {
                max_files,
                expired,
                skipped,
                ..
            }) => write!(
                f,
                "its last run moved {expired} of at most {max_files} file(s) to the trash, and skipped {skipped}"
            )?,
            None => write!(
                f,
                "sets {} file(s), to at least {} replica(s)",
                self.files, self.min_replication
            )?,
        }
        if self.evaluated_ns > 0 {
            write!(
                f,
                "; evaluated {} UTC in {} steps",
                output::time(self.evaluated_ns),
                self.steps
            )?;
        }
        match self.error.lines().next() {
            Some(error) => write!(f, ": {}", output::plain(error)),
            None => Ok(()),
        }
    }
}

/// The installed policies.
pub(crate) async fn policies(client: &Client) -> anyhow::Result<Vec<PolicyStatus>> {
    let mut policies: Vec<PolicyStatus> = status_rows(client, "? policy_status(Name);").await?;
    if !policies.is_empty() {
        let text = "? r(Name, [Max, At, Done, Left]) :- expiry_policy(Name, Max, At, Done, Left);";
        for (name, expiry) in optional_rows::<(String, Expiry)>(client, text).await? {
            if let Some(policy) = policies.iter_mut().find(|policy| policy.name == name) {
                policy.expiry = Some(expiry);
            }
        }
    }
    Ok(policies)
}
