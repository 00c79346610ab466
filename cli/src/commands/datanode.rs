//! `boomfs datanode`: runs a DataNode, or manages the DataNodes of a cluster.

mod disk;
mod drain;
mod recover;
mod server;
mod supervisor;

use crate::admin::{members, trash_hints};
use crate::options::ClusterOptions;
use crate::{connection, errors, http, output};
use anyhow::{Context, ensure};
use boomfs_client::NodeId;
use boomfs_io::Io;
use server::Run;

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    admin: Option<Admin>,
    #[command(flatten)]
    run: Option<Run>,
    #[command(flatten)]
    endpoint: http::Endpoint,
}

/// Administrative subcommands.
#[derive(clap::Subcommand, Debug)]
enum Admin {
    /// Format disks for a DataNode service with several data directories, and obtain their certificates
    AddDisk(disk::Add),
    #[command(flatten)]
    Service(drain::Command),
    /// Permanently remove a dead DataNode from the cluster
    Remove {
        /// DataNode ID, as shown by `boomfs status`
        #[arg(value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
        node: u64,
        /// Remove the DataNode even if it is live or may hold the last replica of a block; such blocks are lost
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Recover missing blocks from replicas that DataNodes deleted in the last ten minutes
    Recover(recover::Args),
    /// Verify the checksums of all replicas now and replace corrupt ones; `boomfs status` shows the progress
    Scrub {
        /// DataNode IDs, as shown by `boomfs status` [default: all live DataNodes]
        #[arg(value_name = "NODE")]
        nodes: Vec<u64>,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
}

/// Runs a subcommand, or serves until a signal arrives.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    match (args.admin, args.run) {
        (
            Some(Admin::Remove {
                node,
                force,
                cluster,
            }),
            _,
        ) => remove(NodeId(node), force, &cluster).await,
        (Some(Admin::Service(command)), _) => drain::run(command).await,
        (Some(Admin::Recover(args)), _) => recover::run(args).await,
        (Some(Admin::Scrub { nodes, cluster }), _) => scrub(&nodes, &cluster).await,
        (Some(Admin::AddDisk(args)), _) => disk::add(args).await,
        (None, Some(run)) if run.list_disks => supervisor::list_disks(&run),
        (None, Some(run)) if run.data.len() > 1 => supervisor::run(run, &args.endpoint).await,
        (None, Some(run)) => server::serve(run, &args.endpoint).await,
        (None, None) => Err(errors::usage("--data DIR is required")),
    }
}

async fn scrub(nodes: &[u64], cluster: &ClusterOptions) -> anyhow::Result<()> {
    let client = connection::observe(cluster, "scrub", false).await?;
    let status = client.status().await?;
    for node in nodes {
        let known = status.nodes.iter().find(|known| known.node.0 == *node);
        let known = known.with_context(|| {
            format!("there is no DataNode {node}; `boomfs status` lists the IDs")
        })?;
        ensure!(
            known.live,
            "cannot scrub DataNode {node}: it is not responding"
        );
    }
    let wanted = status.nodes.iter().filter(|node| node.live);
    for node in wanted.filter(|node| nodes.is_empty() || nodes.contains(&node.node.0)) {
        let begun = client.scrub(&node.addr).await;
        begun.with_context(|| format!("DataNode {}", node.node))?;
        output::line(&format!("DataNode {}: scrub started", node.node))?;
    }
    client.close().await?;
    Ok(())
}

async fn remove(node: NodeId, force: bool, cluster: &ClusterOptions) -> anyhow::Result<()> {
    let client = connection::connect(cluster, "datanode").await?;
    let mut removed = members::remove_datanode(&Io::real(), &client, node, force).await;
    if let Err(error) = &removed
        && let Some(cause) = trash_hints::of_removal(&client, error).await
    {
        removed = Err(anyhow::anyhow!("{}; {cause}", errors::line(error)));
    }
    let closed = client.close().await;
    removed?;
    output::line(&format!("DataNode {node} was removed from the cluster"))?;
    Ok(closed?)
}
