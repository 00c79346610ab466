//! `boomfs datanode drain`, `maintenance` and `resume`.

use crate::admin::progress::follow;
use crate::admin::queries::status_rows;
use crate::admin::{detached, jobs, partitions};
use crate::connection::with_session;
use crate::errors::Tally;
use crate::options::ClusterOptions;
use crate::options::parse::duration_ns;
use crate::{host, output};
use anyhow::{Context, bail, ensure};
use boomfs_client::{Client, NodeId, Op};

/// The subcommands that take a DataNode out of service and return it.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum Command {
    /// Move all replicas off a DataNode, so that it can be retired without loss of redundancy
    Drain {
        #[command(flatten)]
        target: Target,
        /// Return at once; the cluster continues the work in any case
        #[arg(long)]
        background: bool,
    },
    /// Prepare a DataNode for a short outage, during which its replicas are not replaced
    Maintenance {
        #[command(flatten)]
        target: Target,
        /// Time until the maintenance ends by itself, such as 30m or 2d
        #[arg(long = "for", value_name = "DURATION", default_value = "1h", value_parser = duration_ns)]
        duration_ns: u64,
        /// Return at once; the cluster continues the work in any case
        #[arg(long)]
        background: bool,
    },
    /// End the drain or maintenance of a DataNode
    Resume {
        #[command(flatten)]
        target: Target,
    },
}

/// The arguments of all three subcommands.
#[derive(clap::Args, Debug)]
pub(crate) struct Target {
    /// DataNode ID, as shown by `boomfs status`
    #[arg(value_name = "NODE", required_unless_present = "host", value_parser = clap::value_parser!(u64).range(1..))]
    node: Option<u64>,
    /// All DataNodes of this host instead
    #[arg(long, value_name = "NAME", conflicts_with = "node")]
    host: Option<String>,
    /// Print one JSON object per report
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<()> {
    let (Command::Drain { target, .. }
    | Command::Maintenance { target, .. }
    | Command::Resume { target }) = &command;
    with_session(&target.cluster, "datanode", async |client| {
        let nodes = nodes(client, target).await?;
        // All are marked first, so that no replica moves from one of them to another.
        for &node in &nodes {
            let op = match command {
                Command::Drain { .. } => Op::DrainDataNode { node },
                Command::Maintenance { duration_ns, .. } => {
                    Op::MaintainDataNode { node, duration_ns }
                }
                Command::Resume { .. } => Op::ResumeDataNode { node },
            };
            client.command(&host::caller()?, op).await?;
        }
        let mut tally = Tally::default();
        for node in nodes {
            let (Command::Drain { background, .. } | Command::Maintenance { background, .. }) =
                command
            else {
                print_resumed(node, target.json)?;
                continue;
            };
            let done = format!("DataNode {node} was taken out of service");
            partitions::await_copies(client, target.cluster.timeout, &done).await?;
            tally.take(wait(client, node.0, target.json, background).await);
        }
        tally.end()
    })
    .await
}

async fn nodes(client: &Client, target: &Target) -> anyhow::Result<Vec<NodeId>> {
    let Some(host) = &target.host else {
        return Ok(target.node.into_iter().map(NodeId).collect());
    };
    let all = client.status().await?.nodes.into_iter();
    let nodes = Vec::from_iter(
        all.filter(|node| node.site.host == *host)
            .map(|node| node.node),
    );
    ensure!(
        !nodes.is_empty(),
        "no DataNode has the host {host:?}; `boomfs status` lists the hosts"
    );
    Ok(nodes)
}

fn print_resumed(node: NodeId, json: bool) -> anyhow::Result<()> {
    match json {
        true => output::json(&serde_json::json!({"node": node.0, "state": "in_service"})),
        false => output::line(&format!("DataNode {node}: in service")),
    }
}

async fn partitions(client: &Client) -> anyhow::Result<Vec<Client>> {
    let mut partitions = Vec::new();
    for partition in client.partitions().await? {
        partitions.push(client.select(partition.number).await?);
    }
    Ok(partitions)
}

async fn has_open_restore(client: &Client) -> anyhow::Result<bool> {
    for partition in partitions(client).await? {
        let open: Vec<(i64,)> =
            status_rows(&partition, "? open(Since) :- restoring(Since);").await?;
        if !open.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

async fn wait(client: &Client, node: u64, json: bool, background: bool) -> anyhow::Result<()> {
    let poll = async || {
        let found = jobs::drains(&Vec::from_iter(&partitions(client).await?))
            .await?
            .into_iter()
            .find(|row| row.node == node);
        found.with_context(|| {
            format!("DataNode {node} was resumed or removed, or its maintenance has ended")
        })
    };
    let last = follow(json, poll, |now| background || now.state != "copying").await?;
    let mode = &last.mode;
    // The state that a single poll finds is a matter of timing, so it does not decide the exit code.
    let outcome = if background { "" } else { last.state.as_str() };
    match outcome {
        "blocked" if mode == "drain" && has_open_restore(client).await? => bail!(
            "the drain of DataNode {node} is blocked: {} replica(s) have nowhere to go, or belong to no file and are \
             kept until the open restore is finished; see `boomfs restore status`",
            last.stuck
        ),
        "blocked" => bail!(
            "the {mode} of DataNode {node} is blocked: {} replica(s) have nowhere to go, because every other DataNode \
             in service is full or already has the block, or its host has too many parts of the stripe; it continues when you add a DataNode, free space or lower \
             the replication, and `boomfs datanode resume {node}` cancels it{}",
            last.stuck,
            last.trash_cause(&Vec::from_iter(&partitions(client).await?))
                .await
                .map_or(String::new(), |cause| format!("; {cause}"))
        ),
        "down" if mode == "drain" => bail!(
            "DataNode {node} is down, so its blocks are re-replicated from other DataNodes; start it to continue the \
             drain, or run `boomfs datanode remove {node}`"
        ),
        _ if mode == "drain" => detached::mention_replicas(client, node).await,
        _ => Ok(()),
    }
}
