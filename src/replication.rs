//! What `boomfs datanode drain` and `recover`, `boomfs balance` and `boomfs policy` share, and their part of `boomfs status`.

pub mod balance;
pub mod drain;
pub mod policy;
pub mod recover;

use crate::cli::{self, Find};
use crate::status_query::errno_of;
use crate::{cluster, output};
use anyhow::Context;
use boomfs_client::{Client, errno};
use serde_json::{Map, Value};
use std::fmt::Display;
use std::time::{Duration, Instant};

/// How often a waiting command asks for progress, and how often it prints it at most.
const POLL: Duration = Duration::from_millis(250);
const PRINT: Duration = Duration::from_secs(2);

fn duration_ns(text: &str) -> Result<u64, String> {
    let ns = i64::try_from(cli::duration(text)?.as_nanos());
    ns.map(i64::unsigned_abs)
        .map_err(|_| "is too long".to_owned())
}

/// Runs `work` with a session, and closes the session.
async fn with_client(
    find: &Find,
    purpose: &str,
    work: impl AsyncFnOnce(&Client) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let client = cluster::connect(find, purpose).await?;
    let done = work(&client).await;
    let closed = client.close().await;
    done?;
    Ok(closed?)
}

/// The state of a job, for people and as JSON.
trait Report: Display + serde::Serialize {
    fn print(&self, json: bool) -> anyhow::Result<()> {
        match json {
            true => output::json(&serde_json::to_value(self)?),
            false => output::line(&self.to_string()),
        }
    }
}

impl<T: Display + serde::Serialize> Report for T {}

/// Prints a job's progress until `has_ended`, and returns its last state.
async fn follow<T: Report + PartialEq>(
    json: bool,
    poll: impl AsyncFn() -> anyhow::Result<T>,
    has_ended: impl Fn(&T) -> bool,
) -> anyhow::Result<T> {
    let mut printed: Option<(T, Instant)> = None;
    loop {
        let state = poll().await?;
        if has_ended(&state) {
            state.print(json)?;
            return Ok(state);
        }
        if printed
            .as_ref()
            .is_none_or(|(old, at)| *old != state && at.elapsed() >= PRINT)
        {
            state.print(json)?;
            printed = Some((state, Instant::now()));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Drains, the balancer and policies, as `boomfs status` shows them.
#[derive(Default)]
pub struct Jobs {
    drains: Vec<drain::Progress>,
    /// What the trash has to do with blocked drains.
    hints: Vec<String>,
    balancer: Option<balance::Progress>,
    policies: Vec<policy::Installed>,
}

impl Jobs {
    /// Empty if the certificate allows no queries, or if the NameNode is of a release without these jobs. The drains
    /// cover all of `partitions`, the balancer is one that runs, and the policies are those of the first.
    pub async fn read(partitions: &[&Client]) -> anyhow::Result<Jobs> {
        let read = async {
            let client = partitions.first().context("no partition is available")?;
            let mut balancer = None;
            for partition in partitions {
                balancer = balance::progress(partition)
                    .await?
                    .filter(balance::Progress::is_running)
                    .or(balancer);
            }
            let drains = drain::all(partitions).await?;
            let mut hints = Vec::new();
            for drain in &drains {
                hints.extend(drain.trash_cause(partitions).await);
            }
            anyhow::Ok(Jobs {
                drains,
                hints,
                balancer: match balancer {
                    None => balance::progress(client).await?,
                    running => running,
                },
                policies: policy::all(client).await?,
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
    pub fn lines(&self) -> Vec<String> {
        let drains = self.drains.iter().map(ToString::to_string);
        let balancer = self.balancer.iter().map(ToString::to_string);
        let policies = self.policies.iter().map(ToString::to_string);
        let hints = self.hints.iter().map(|hint| format!("hint: {hint}"));
        drains
            .chain(hints)
            .chain(balancer)
            .chain(policies)
            .collect()
    }

    /// Adds the jobs to the JSON object of `boomfs status`.
    pub fn add_to(&self, status: &mut Map<String, Value>) -> serde_json::Result<()> {
        status.insert(
            "out_of_service".to_owned(),
            serde_json::to_value(&self.drains)?,
        );
        status.insert("balancer".to_owned(), serde_json::to_value(&self.balancer)?);
        status.insert("policies".to_owned(), serde_json::to_value(&self.policies)?);
        Ok(())
    }
}
