//! `boomfs datanode`: runs a DataNode, or manages the DataNodes of a cluster.

mod drain;
mod recover;

use crate::admin::{members, trash_hints};
use crate::host::{self, Signals};
use crate::http::{self, metrics};
use crate::log::note;
use crate::options::token::Token;
use crate::options::{self, AuthOptions, ClusterOptions, parse};
use crate::{connection, credentials, data_dir, errors, output};
use anyhow::{Context, ensure};
use boomfs_client::NodeId;
use boomfs_datanode::{Config, DEFAULT_RACK, DataNode, Scrub, Site};
use boomfs_io::Io;
use boomfs_io::keyring::CERTIFICATE;
use boomfs_wire::role;
use std::path::PathBuf;
use std::time::Duration;

/// Interval between warnings while the DataNode is unregistered.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Args {
    #[command(subcommand)]
    admin: Option<Admin>,
    #[command(flatten)]
    run: Option<Run>,
    #[command(flatten)]
    endpoint: http::Endpoint,
}

/// Options for running a DataNode.
#[derive(clap::Args, Debug)]
struct Run {
    /// Data directory; created if missing
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Address to listen on, as host:port; port 0 picks a free port
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:0", value_parser = parse::datanode)]
    listen: String,
    /// Address given to peers and clients, host or host:port [default: the host and port of --listen]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Physical host, for spreading the replicas of a block; virtual machines on one server should use the same name
    /// [default: this machine's host name]
    #[arg(long, value_name = "NAME", value_parser = parse::name)]
    host: Option<String>,
    /// Rack of the host, for spreading the replicas of a block
    #[arg(long, value_name = "NAME", default_value = DEFAULT_RACK, value_parser = parse::name)]
    rack: String,
    /// Maximum space for replicas, such as 500G [default: the whole disk]
    #[arg(long, value_name = "BYTES", value_parser = parse::bytes)]
    capacity: Option<u64>,
    /// Maximum bytes per second read by background checksum verification; 0 disables it
    #[arg(long, value_name = "BYTES", default_value = "16MiB", value_parser = parse::bytes)]
    scrub_rate: u64,
    /// Maximum bytes per second sent to other DataNodes for re-replication, drains and balancing; 0 means unlimited
    #[arg(long, value_name = "BYTES", default_value = "128MiB", value_parser = parse::bytes)]
    copy_rate: u64,
    /// Comma-separated addresses of NameNodes, as host or host:port; the others are learned from them
    #[arg(long, value_name = "ADDR", value_delimiter = ',', required = true, value_parser = parse::namenode)]
    namenodes: Vec<String>,
    /// Transfer block data unencrypted to other DataNodes and to mounts that request it. Set it on all DataNodes, and
    /// only on a trusted network. Block access tokens are still required
    #[arg(long, visible_alias = "plaintext-data")]
    clear_data: bool,
    /// Join token from `boomfs token datanode`, needed at the first start. Set BOOMFS_TOKEN instead to keep it out of
    /// the process list
    #[arg(long, value_name = "TOKEN")]
    token: Option<Token>,
    /// Disable authentication and encryption, for a cluster created with --insecure
    #[arg(long, conflicts_with = "token")]
    insecure: bool,
}

/// Administrative subcommands.
#[derive(clap::Subcommand, Debug)]
enum Admin {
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
pub async fn run(args: Args) -> anyhow::Result<()> {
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
        (None, Some(run)) => serve(run, &args.endpoint).await,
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

async fn serve(args: Run, endpoint: &http::Endpoint) -> anyhow::Result<()> {
    options::check_advertised(&args.listen, args.advertise.as_deref())?;
    let mut signals = Signals::install()?;
    let namenodes = args.namenodes.join(", ");
    let config = Config {
        advertise: args.advertise,
        site: Site {
            host: args.host.unwrap_or_else(host::name),
            rack: args.rack,
        },
        capacity: args.capacity,
        scrub: Scrub {
            rate: args.scrub_rate,
            ..Scrub::default()
        },
        clear_data: args.clear_data,
        ..Config::new(args.data, args.listen, args.namenodes)
    };
    let auth = AuthOptions {
        token: args.token,
        insecure: args.insecure,
    };
    let io = credentials::node_io(&config.data, role::DATANODE, &config.namenodes, &auth).await?;
    data_dir::restrict_to_owner(&config.data, &data_dir::DATANODE_PRIVATE);
    let own = vec![config.data.join(CERTIFICATE)];
    let data = config.data.clone();
    let node = DataNode::start(io.clone(), config).await?;
    node.set_copy_rate(args.copy_rate);
    credentials::spawn_renewal(&io, own, node.namenodes_source());
    let serving = async {
        let web = endpoint.start(&data, metrics::datanode(&node)).await?;
        await_registration(&node, &namenodes, &http::announcement(web.as_ref())).await
    };
    let outcome = tokio::select! {
        biased;
        signal = signals.next() => {
            tracing::info!(signal, "stopping");
            Ok(())
        }
        why = node.failed() => Err(why.into()),
        failed = serving => failed,
    };
    node.shutdown().await;
    outcome
}

/// Waits for registration and reports readiness. Never returns.
async fn await_registration(
    node: &DataNode,
    namenodes: &str,
    announcement: &str,
) -> anyhow::Result<()> {
    while !node.registered(WARN_INTERVAL).await {
        note!(
            "boomfs: DataNode on {}: not yet registered with a NameNode at {namenodes}; retrying",
            node.addr()
        );
    }
    let (cluster, id) = node.identity().await;
    output::ready(&format!(
        "ready: DataNode {id} of cluster {:016x} on {}{announcement}",
        cluster.0,
        node.addr()
    ));
    std::future::pending().await
}
