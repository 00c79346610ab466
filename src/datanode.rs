//! `boomfs datanode`: one DataNode as a process, and what is done about those of a cluster.

use crate::cli::Find;
use crate::keys::Entry;
use crate::log::note;
use crate::signals::Signals;
use crate::token::Token;
use crate::{cli, cluster, http, keys, members, output};
use anyhow::{Context, ensure};
use boomfs_client::NodeId;
use boomfs_datanode::{Config, DEFAULT_RACK, DataNode, Scrub, Site};
use boomfs_io::Io;
use boomfs_io::keyring::CERTIFICATE;
use boomfs_wire::part;
use std::path::PathBuf;
use std::time::Duration;

/// How long to wait for a NameNode before saying so.
const PATIENCE: Duration = Duration::from_secs(10);

/// Arguments of `boomfs datanode`.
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

/// One DataNode as a process.
#[derive(clap::Args, Debug)]
struct Run {
    /// Data folder; made if it is missing
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Where to listen, host:port; port 0 picks a free one. Clients and other DataNodes must reach it by this name
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:0", value_parser = cli::datanode)]
    listen: String,
    /// Address given to peers and clients, host or host:port [default: the host and port of --listen]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// The machine that it fails with, where that is not the one it runs on: replicas of a block go to several
    /// [default: the machine's host name]
    #[arg(long, value_name = "NAME", value_parser = cli::name)]
    host: Option<String>,
    /// The rack of that machine: replicas of a block go to several
    #[arg(long, value_name = "NAME", default_value = DEFAULT_RACK, value_parser = cli::name)]
    rack: String,
    /// Most bytes that replicas may take [default: all of the disk]
    #[arg(long, value_name = "BYTES", value_parser = cli::bytes)]
    capacity: Option<u64>,
    /// Most bytes a second that it reads by itself, to find replicas that have rotted; 0: none
    #[arg(long, value_name = "BYTES", default_value = "16MiB", value_parser = cli::bytes)]
    scrub_rate: u64,
    /// NameNodes, host:port
    #[arg(long, value_name = "ADDR", value_delimiter = ',', required = true, value_parser = crate::cli::namenode)]
    namenodes: Vec<String>,
    /// Blocks go in clear to other DataNodes, which need this, too, and to mounts that ask for it: for a network that nobody
    /// else listens on. Nobody gets them without a grant all the same
    #[arg(long)]
    clear_data: bool,
    /// For one that has no certificate yet: what `boomfs token datanode` printed where the cluster was founded. In
    /// BOOMFS_TOKEN nobody else on this machine sees it
    #[arg(long, value_name = "TOKEN")]
    token: Option<Token>,
    /// The cluster is open to whoever reaches it: no certificates, and nothing is encrypted
    #[arg(long, conflicts_with = "token")]
    insecure: bool,
}

/// What is done about the DataNodes of a cluster.
#[derive(clap::Subcommand, Debug)]
enum Admin {
    /// Take a DataNode that will not come back out of the cluster, so that nobody waits for it
    Remove {
        /// Its number, as `boomfs status` shows it
        #[arg(value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
        node: u64,
        /// Also while it runs, and if it may have the last replica of a block, which is then lost
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        find: Find,
    },
    /// Read all replicas now and not within two weeks, to find those that have rotted: they are replaced. `boomfs status`
    /// shows how far it is
    Scrub {
        /// Numbers of DataNodes, as `boomfs status` shows them [default: all that are live]
        #[arg(value_name = "NODE")]
        nodes: Vec<u64>,
        #[command(flatten)]
        find: Find,
    },
}

/// Runs it until it is asked to stop, or does what is to be done.
///
/// # Errors
/// Why it does not start, or stopped; what the cluster or a DataNode refuses.
pub async fn run(args: Args) -> anyhow::Result<()> {
    match (args.admin, args.run) {
        (Some(Admin::Remove { node, force, find }), _) => remove(NodeId(node), force, &find).await,
        (Some(Admin::Scrub { nodes, find }), _) => scrub(&nodes, &find).await,
        (None, Some(run)) => serve(run, &args.endpoint).await,
        (None, None) => Err(crate::failure::usage("--data DIR is missing")),
    }
}

async fn scrub(nodes: &[u64], find: &Find) -> anyhow::Result<()> {
    let client = cluster::observe(find, "scrub", false).await?;
    let status = client.status().await?;
    for node in nodes {
        let known = status.nodes.iter().find(|known| known.node.0 == *node);
        let known = known.with_context(|| format!("there is no DataNode {node}"))?;
        ensure!(known.live, "DataNode {node} does not answer");
    }
    let wanted = status.nodes.iter().filter(|node| node.live);
    for node in wanted.filter(|node| nodes.is_empty() || nodes.contains(&node.node.0)) {
        let begun = client.scrub(&node.addr).await;
        begun.with_context(|| format!("DataNode {}", node.node))?;
        output::line(&format!("DataNode {}: reads all its replicas", node.node))?;
    }
    client.close().await?;
    Ok(())
}

async fn remove(node: NodeId, force: bool, find: &Find) -> anyhow::Result<()> {
    let client = cluster::connect(find, "datanode").await?;
    let removed = members::remove_datanode(&Io::real(), &client, node, force).await;
    let closed = client.close().await;
    removed?;
    output::line(&format!("DataNode {node} is not of the cluster any more"))?;
    Ok(closed?)
}

async fn serve(args: Run, endpoint: &http::Endpoint) -> anyhow::Result<()> {
    cli::check_told(&args.listen, args.advertise.as_deref())?;
    let mut signals = Signals::install()?;
    let namenodes = args.namenodes.join(", ");
    let config = Config {
        advertise: args.advertise,
        site: Site {
            host: args.host.unwrap_or_else(cluster::host_name),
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
    let entry = Entry {
        token: args.token,
        insecure: args.insecure,
    };
    let io = keys::member(&config.data, part::DATANODE, &config.namenodes, &entry).await?;
    cluster::close_to_others(&config.data, &cluster::WITH_BYTES);
    let own = vec![config.data.join(CERTIFICATE)];
    keys::keep_good(&io, own, config.namenodes.clone());
    let data = config.data.clone();
    let node = DataNode::start(io, config).await?;
    let serving = async {
        let web = endpoint
            .start(&data, http::metrics::datanode(&node))
            .await?;
        welcome(&node, &namenodes, &http::announcement(web.as_ref())).await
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

/// Says when it belongs to a cluster, and who is missing before that. Does not end.
async fn welcome(node: &DataNode, namenodes: &str, announcement: &str) -> anyhow::Result<()> {
    while !node.registered(PATIENCE).await {
        note!(
            "boomfs: DataNode on {}: no NameNode of its cluster has welcomed it yet at {namenodes}; waiting",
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
