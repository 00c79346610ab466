//! `boomfs balance`: evens out the usage of the DataNodes.

use super::{follow, with_client};
use crate::cli::{self, Find};
use crate::status_query::rows;
use crate::{cluster, output};
use anyhow::{Context, bail};
use boomfs_client::{Client, Op};
use serde::{Deserialize, Serialize};
use std::fmt;

/// Arguments of `boomfs balance`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Maximum average bytes per second for all moves together
    #[arg(long, value_name = "BYTES", default_value = "64MiB", value_parser = cli::bytes)]
    bandwidth: u64,
    /// Finish when the fullest DataNode is at most this much fuller than the emptiest, each relative to its capacity
    #[arg(long, value_name = "PERCENT", default_value = "10", value_parser = clap::value_parser!(u32).range(1..=100))]
    threshold: u32,
    /// Return at once; the cluster continues the work in any case
    #[arg(long)]
    background: bool,
    /// Stop the running balancer
    #[arg(long, conflicts_with_all = ["bandwidth", "threshold", "background"])]
    stop: bool,
    /// Print one JSON object per report
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    find: Find,
}

/// The row of `balancer_status`.
#[derive(Debug, PartialEq, Deserialize, Serialize)]
pub struct Progress {
    state: String,
    bandwidth: u64,
    threshold_percent: u32,
    moved_replicas: u64,
    moved_bytes: u64,
    excess_bytes: u64,
    lowest_percent: f64,
    highest_percent: f64,
}

impl Progress {
    pub fn is_running(&self) -> bool {
        self.state == "running"
    }
}

impl fmt::Display for Progress {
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
pub async fn progress(client: &Client) -> anyhow::Result<Option<Progress>> {
    Ok(rows(client, "? balancer_status(State);").await?.pop())
}

/// Starts or stops the balancer.
pub async fn run(args: Args) -> anyhow::Result<()> {
    let op = match args.stop {
        true => Op::StopBalancer,
        false => Op::StartBalancer {
            bandwidth: args.bandwidth,
            threshold_percent: args.threshold,
        },
    };
    with_client(&args.find, "balance", async |client| {
        // Each partition can move only its own replicas, so the next continues where one has stalled.
        let mut state = String::new();
        for (_, client) in client.scope().await? {
            client.command(&cluster::caller()?, op.clone()).await?;
            let poll = async || progress(&client).await?.context("the balancer has never been started");
            let has_ended = |now: &Progress| args.background || args.stop || !now.is_running();
            state = follow(args.json, poll, has_ended).await?.state;
            if state != "stalled" && !args.background && !args.stop {
                break;
            }
        }
        match state.as_str() {
            _ if args.stop => Ok(()),
            "stalled" => bail!(
                "cannot balance the DataNodes to within {}%: the remaining replicas are too large for the difference, \
                 belong to open or under-replicated files, or must stay on their host or rack; give the hosts \
                 similar capacities, or raise --threshold",
                args.threshold
            ),
            "stopped" => bail!("the balancer was stopped before it finished"),
            _ => Ok(()),
        }
    })
    .await
}
