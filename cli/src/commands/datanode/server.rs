//! The process that serves one data directory.

use super::disk;
use crate::host::{self, Signals};
use crate::http::{self, metrics};
use crate::log::note;
use crate::options::token::Token;
use crate::options::{self, AuthOptions, parse};
use crate::{credentials, data_dir, output};
use boomfs_datanode::{Config, DEFAULT_RACK, DataNode, Scrub, Site};
use boomfs_io::keyring::CERTIFICATE;
use boomfs_wire::role;
use std::path::PathBuf;
use std::time::Duration;

/// Interval between warnings while the DataNode is unregistered.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

/// Options for running a DataNode.
#[derive(clap::Args, Debug)]
pub(crate) struct Run {
    /// Data directory; created if missing. Repeat it to serve several disks, which listen on consecutive ports and are
    /// formatted by `add-disk`, or by a first start with a token
    #[arg(long, value_name = "DIR", required = true)]
    pub data: Vec<PathBuf>,
    /// Storage class, such as ssd. With several disks, that of the ones to which `add-disk` gave none [default: disk]
    #[arg(long, value_name = "NAME", value_parser = disk::class_name)]
    pub class: Option<String>,
    /// Address to listen on, as host:port; port 0 picks a free port
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:0", value_parser = parse::datanode)]
    pub listen: String,
    /// Address given to peers and clients, host or host:port [default: the host and port of --listen]
    #[arg(long, value_name = "ADDR")]
    pub advertise: Option<String>,
    /// Physical host, for spreading the replicas of a block; virtual machines on one server should use the same name
    /// [default: this machine's host name]
    #[arg(long, value_name = "NAME", value_parser = parse::name)]
    pub host: Option<String>,
    /// Rack of the host, for spreading the replicas of a block
    #[arg(long, value_name = "NAME", default_value = DEFAULT_RACK, value_parser = parse::name)]
    pub rack: String,
    /// Maximum space for replicas on each disk, such as 500G [default: the whole disk]
    #[arg(long, value_name = "BYTES", value_parser = parse::bytes)]
    pub capacity: Option<u64>,
    /// Maximum bytes per second read by background checksum verification; 0 disables it
    #[arg(long, value_name = "BYTES", default_value = "16MiB", value_parser = parse::bytes)]
    pub scrub_rate: u64,
    /// Maximum bytes per second sent to other DataNodes for re-replication, drains and balancing; 0 means unlimited
    #[arg(long, value_name = "BYTES", default_value = "128MiB", value_parser = parse::bytes)]
    pub copy_rate: u64,
    /// Comma-separated addresses of NameNodes, as host or host:port; the others are learned from them
    #[arg(long, value_name = "ADDR", value_delimiter = ',', required = true, value_parser = parse::namenode)]
    pub namenodes: Vec<String>,
    /// Transfer block data unencrypted to other DataNodes and to mounts that request it. Set it on all DataNodes, and
    /// only on a trusted network. Block access tokens are still required
    #[arg(long)]
    pub plaintext_data: bool,
    /// Join token from `boomfs token datanode`, needed at the first start. Set BOOMFS_TOKEN instead to keep it out of
    /// the process list
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<Token>,
    /// Disable authentication and encryption, for a cluster created with --insecure
    #[arg(long, conflicts_with = "token")]
    pub insecure: bool,
    /// Serve one disk for a supervisor, until standard input ends
    #[arg(long, hide = true)]
    supervised: bool,
    /// Print the configured data directories, each followed by a zero byte
    #[arg(long, hide = true)]
    pub list_disks: bool,
}

/// Serves the only data directory until a signal arrives.
pub(crate) async fn serve(args: Run, endpoint: &http::Endpoint) -> anyhow::Result<()> {
    options::check_advertised(&args.listen, args.advertise.as_deref())?;
    let mut signals = Signals::install()?;
    let named = args.data.into_iter().next().unwrap_or_default();
    let data = match args.supervised {
        true => disk::enter(&named)?,
        false => named.clone(),
    };
    let class = match args.supervised {
        true => disk::class(&data)?.or(args.class),
        false => args.class.or(disk::class(&data)?),
    };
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
        plaintext_data: args.plaintext_data,
        ..Config::new(data.clone(), args.listen, args.namenodes)
    };
    let auth = AuthOptions {
        token: args.token,
        insecure: args.insecure,
    };
    let io = credentials::node_io(&config.data, role::DATANODE, &config.namenodes, &auth).await?;
    data_dir::restrict_to_owner(&config.data, &data_dir::DATANODE_PRIVATE);
    let own = vec![config.data.join(CERTIFICATE)];
    let node = DataNode::start(io.clone(), config).await?;
    node.set_copy_rate(args.copy_rate);
    if class.is_some() {
        node.set_labels(class, false);
    }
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
        () = end_of_input(), if args.supervised => Ok(()),
        gone = disk::until_unmounted(&named), if args.supervised => Err(gone),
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

async fn end_of_input() {
    // An error ends it as well.
    let _ =
        tokio::task::spawn_blocking(|| std::io::copy(&mut std::io::stdin(), &mut std::io::sink()))
            .await;
}
