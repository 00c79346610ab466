//! `boomfs balance`: evens out the usage of the DataNodes.

use crate::admin::jobs::{self, Balancer};
use crate::admin::progress::follow;
use crate::connection::with_session;
use crate::host;
use crate::options::{ClusterOptions, parse};
use anyhow::{Context, bail};
use boomfs_client::Op;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Maximum average bytes per second for all moves together
    #[arg(long, value_name = "BYTES", default_value = "64MiB", value_parser = parse::bytes)]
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
    cluster: ClusterOptions,
}

/// Starts or stops the balancer.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let op = match args.stop {
        true => Op::StopBalancer,
        false => Op::StartBalancer {
            bandwidth: args.bandwidth,
            threshold_percent: args.threshold,
        },
    };
    with_session(&args.cluster, "balance", async |client| {
        // Each partition can move only its own replicas, so the next continues where one has stalled.
        let mut state = String::new();
        for (_, client) in client.scope().await? {
            client.command(&host::caller()?, op.clone()).await?;
            let poll = async || jobs::balancer(&client).await?.context("the balancer has never been started");
            let has_ended = |now: &Balancer| args.background || args.stop || !now.is_running();
            state = follow(args.json, poll, has_ended).await?.state;
            if state != "stalled" && !args.background && !args.stop {
                break;
            }
        }
        match state.as_str() {
            _ if args.stop || args.background => Ok(()),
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
