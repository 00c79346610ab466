//! `boomfs datanode drain`, `maintenance` and `resume`.

use crate::admin::progress::follow;
use crate::admin::queries::status_rows;
use crate::admin::{detached, jobs, partitions};
use crate::connection::with_session;
use crate::options::ClusterOptions;
use crate::options::parse::duration_ns;
use crate::{host, output};
use anyhow::{Context, bail};
use boomfs_client::{Client, NodeId, Op};

/// The subcommands that take a DataNode out of service and return it.
#[derive(clap::Subcommand, Debug)]
pub enum Command {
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
pub struct Target {
    /// DataNode ID, as shown by `boomfs status`
    #[arg(value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
    node: u64,
    /// Print one JSON object per report
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
}

pub async fn run(command: Command) -> anyhow::Result<()> {
    let (Command::Drain { target, .. }
    | Command::Maintenance { target, .. }
    | Command::Resume { target }) = &command;
    let node = NodeId(target.node);
    with_session(&target.cluster, "datanode", async |client| {
        let (op, background) = match command {
            Command::Drain { background, .. } => (Op::DrainDataNode { node }, background),
            Command::Maintenance {
                duration_ns,
                background,
                ..
            } => (Op::MaintainDataNode { node, duration_ns }, background),
            Command::Resume { .. } => return resume(client, target).await,
        };
        client.command(&host::caller()?, op).await?;
        let done = format!("DataNode {node} was taken out of service");
        partitions::await_copies(client, target.cluster.timeout, &done).await?;
        wait(client, target, background).await
    })
    .await
}

async fn resume(client: &Client, target: &Target) -> anyhow::Result<()> {
    let node = NodeId(target.node);
    client
        .command(&host::caller()?, Op::ResumeDataNode { node })
        .await?;
    match target.json {
        true => output::json(&serde_json::json!({"node": target.node, "state": "in_service"})),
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

async fn wait(client: &Client, target: &Target, background: bool) -> anyhow::Result<()> {
    let node = target.node;
    let poll = async || {
        let found = jobs::drains(&Vec::from_iter(&partitions(client).await?))
            .await?
            .into_iter()
            .find(|row| row.node == node);
        found.with_context(|| {
            format!("DataNode {node} was resumed or removed, or its maintenance has ended")
        })
    };
    let last = follow(target.json, poll, |now| {
        background || now.state != "copying"
    })
    .await?;
    let mode = &last.mode;
    match last.state.as_str() {
        "blocked" if mode == "drain" && has_open_restore(client).await? => bail!(
            "the drain of DataNode {node} is blocked: {} replica(s) have nowhere to go, or belong to no file and are \
             kept until the open restore is finished; see `boomfs restore status`",
            last.stuck
        ),
        "blocked" => bail!(
            "the {mode} of DataNode {node} is blocked: {} replica(s) have nowhere to go, because every other DataNode \
             in service is full or already has the block; it continues when you add a DataNode, free space or lower \
             the replication, and `boomfs datanode resume {node}` cancels it{}",
            last.stuck,
            last.trash_cause(&Vec::from_iter(&partitions(client).await?))
                .await
                .map_or(String::new(), |cause| format!("; {cause}"))
        ),
        "down" if mode == "drain" && !background => bail!(
            "DataNode {node} is down, so its blocks are re-replicated from other DataNodes; start it to continue the \
             drain, or run `boomfs datanode remove {node}`"
        ),
        _ if mode == "drain" => detached::mention_replicas(client, node).await,
        _ => Ok(()),
    }
}
