//! `boomfs partition`: adds, removes and lists partitions.

mod remove;

use crate::admin::attach;
use crate::admin::detached::{self, mention};
use crate::admin::partitions::{self, Report};
use crate::log::note;
use crate::options::{ClusterOptions, RemotePath, parse};
use crate::{connection, credentials, host, output};
use anyhow::Context;
use boomfs_client::Client;
use serde_json::json;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Hand an empty directory to a NameNode that was started with --partition-of, or attach a detached partition there
    Add {
        /// The directory, as a path in the cluster; created if missing
        #[arg(value_name = "PATH")]
        path: RemotePath,
        /// Address of the NameNode, as host or host:port
        #[arg(value_name = "ADDR", value_parser = parse::namenode)]
        addr: String,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Take a partition out of the tree, and leave an empty directory. Its blocks stay on the DataNodes
    #[command(visible_alias = "rm")]
    Remove(remove::Args),
    /// List the partitions with their NameNodes and sizes
    #[command(visible_alias = "ls")]
    List {
        /// Print one JSON object per partition
        #[arg(long)]
        json: bool,
        /// List the partitions that were removed, or that a restored root partition does not know
        #[arg(long)]
        detached: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
}

pub(crate) async fn run(Args { command }: Args) -> anyhow::Result<()> {
    let client = match &command {
        Command::Add { cluster, .. } => connection::connect(cluster, "partition").await?,
        Command::Remove(args) => connection::connect(&args.cluster, "partition").await?,
        Command::List { cluster, .. } => connection::observe(cluster, "partition", false).await?,
    };
    let outcome = match &command {
        Command::Add {
            path,
            addr,
            cluster,
        } => add(&client, cluster, path, addr).await,
        Command::Remove(args) => remove::run(&client, args).await,
        Command::List { json, detached, .. } if *detached => list_detached(&client, *json).await,
        Command::List { json, .. } => list(&client, *json).await,
    };
    connection::close(&client, outcome).await
}

async fn list(client: &Client, as_json: bool) -> anyhow::Result<()> {
    let reports = partitions::reports(client).await?;
    if as_json {
        return reports
            .iter()
            .try_for_each(|report| output::json(&report.json()));
    }
    let mut table = output::table(&[
        "partition",
        "path",
        "state",
        "inodes",
        "blocks",
        "NameNodes",
    ]);
    for Report {
        partition, status, ..
    } in &reports
    {
        let (state, counts) = match status {
            Ok(status) => (
                "available",
                [status.space.inodes, status.space.blocks].map(|n| n.to_string()),
            ),
            Err(_) => ("unavailable", Default::default()),
        };
        let [inodes, blocks] = counts;
        let namenodes = output::plain(&partition.namenodes.join(","));
        table.add_row([
            partition.number.to_string(),
            partitions::name(partition),
            state.to_owned(),
            inodes,
            blocks,
            namenodes,
        ]);
    }
    output::line(&table.to_string())?;
    mention(client).await;
    Ok(())
}

async fn add(
    client: &Client,
    cluster: &ClusterOptions,
    path: &RemotePath,
    addr: &str,
) -> anyhow::Result<()> {
    let caller = host::caller()?;
    let io = credentials::client_io(cluster).await?;
    let partition = attach::attach(&io, client, [&caller, &caller], path, addr).await;
    let partition = partition.with_context(|| format!("cannot add the partition {path}"))?;
    output::line(&format!(
        "partition {} is served at {path} by {addr}",
        partition.number
    ))?;
    note!(
        "boomfs: add further NameNodes with `boomfs namenode add --partition {path}`, and take a new backup, because \
         earlier ones lack this partition"
    );
    Ok(())
}

/// `boomfs partition list --detached`.
async fn list_detached(client: &Client, as_json: bool) -> anyhow::Result<()> {
    let all = detached::detached(client).await?;
    if as_json {
        return all.iter().try_for_each(|one| {
            output::json(&json!({
                "number": one.number, "path": one.path, "id": one.id(), "state": one.state.name(),
                "datanodes": one.datanodes, "addresses": one.namenodes,
            }))
        });
    }
    let mut table = output::table(&[
        "partition",
        "path",
        "ID",
        "state",
        "DataNodes with replicas",
        "NameNodes",
    ]);
    for one in &all {
        table.add_row([
            one.number.to_string(),
            output::plain(&one.path),
            one.id(),
            one.state.name().to_owned(),
            one.datanodes.to_string(),
            output::plain(&one.namenodes.join(",")),
        ]);
    }
    output::line(&table.to_string())
}
