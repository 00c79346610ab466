//! `boomfs namenode`: runs a NameNode, creates a cluster, or manages its NameNodes.

use crate::admin::{members, partitions};
use crate::host::{self, Owner, Signals};
use crate::http::{self, metrics};
use crate::log::note;
use crate::options::token::Token;
use crate::options::{self, AuthOptions, ClusterOptions, QueryFlags, Reads, TimingFlags, parse};
use crate::{connection, credentials, data_dir, errors, output};
use anyhow::{Context, bail};
use boomfs_client::{Client, Identity, NodeId};
use boomfs_io::keyring::CERTIFICATE;
use boomfs_io::{Io, address};
use boomfs_namenode::server::partition;
use boomfs_namenode::store::DataDir;
use boomfs_namenode::{BootstrapSettings, Config, Server, Timing};
use boomfs_wire::role;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Interval between warnings while the NameNode is not a member.
const WARN_INTERVAL: Duration = Duration::from_secs(10);

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    admin: Option<Admin>,
    #[command(flatten)]
    run: Option<Run>,
    #[command(flatten)]
    queries: QueryFlags,
    #[command(flatten)]
    timing: TimingFlags,
    #[command(flatten)]
    console: http::Console,
}

/// Options for running a NameNode.
#[derive(clap::Args, Debug)]
struct Run {
    /// Data directory, created by `boomfs namenode format`, --join or --partition-of
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Address to listen on, as host:port; port 0 picks a free port
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8020", value_parser = parse::namenode)]
    listen: String,
    /// Address given to peers and clients, host or host:port [default: the host and port of --listen]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Join the cluster of these comma-separated NameNodes, creating the data directory if needed. Then run `boomfs
    /// namenode add` to make this NameNode a voting member
    #[arg(long, value_name = "ADDR", value_delimiter = ',', value_parser = parse::namenode)]
    join: Vec<String>,
    /// Create a new partition of the cluster whose root partition has these comma-separated NameNodes, unless the data
    /// directory exists. Then run `boomfs partition add` to give it a directory
    #[arg(long, value_name = "ADDR", value_delimiter = ',', value_parser = parse::namenode)]
    partition_of: Vec<String>,
    /// How the leader verifies its leadership before serving a read
    #[arg(long, value_enum, default_value_t = Reads::Lease)]
    reads: Reads,
    /// Size of a metadata log segment; one spare segment is preallocated [default: 16MiB]
    #[arg(long, value_name = "BYTES", value_parser = parse::log_segment)]
    log_segment: Option<u64>,
    /// Append an audit record to FILE for each write request: one line of JSON with the caller, operation and result
    #[arg(long, value_name = "FILE")]
    audit: Option<PathBuf>,
    /// Join token from `boomfs token namenode`, needed at the first start with --join or --partition-of. Set BOOMFS_TOKEN instead to keep
    /// it out of the process list
    #[arg(long, value_name = "TOKEN")]
    token: Option<Token>,
    /// Disable authentication and encryption, for a cluster created with --insecure
    #[arg(long, conflicts_with = "token")]
    insecure: bool,
}

/// Administrative subcommands. Membership changes return once they have taken effect.
#[derive(clap::Subcommand, Debug)]
enum Admin {
    /// Create a new cluster by initializing the data directory of its first NameNode
    Format {
        /// Data directory; must be empty or not exist yet
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Number of replicas of each block
        #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=16))]
        replication: u32,
        /// Block size: a multiple of 4KiB, at most 1GiB
        #[arg(long, value_name = "BYTES", default_value = "64MiB", value_parser = parse::block_size)]
        block_size: u64,
        /// Create the cluster without authentication or encryption; anyone who can connect has full access
        #[arg(long)]
        insecure: bool,
    },
    /// Renew a certificate file in place, even if it has expired; the cluster need not be running
    Renew {
        /// Data directory of any NameNode of the cluster
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// The certificate.pem of a node, or a file from ~/.config/boomfs
        #[arg(value_name = "FILE")]
        file: PathBuf,
    },
    /// Make a NameNode that was started with --join a voting member
    Add {
        /// Address of the new NameNode, as host or host:port
        #[arg(value_name = "ADDR", value_parser = parse::namenode)]
        addr: String,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Remove a NameNode from the cluster; stop its process afterward
    Remove {
        /// NameNode ID, as shown by `boomfs status`
        #[arg(value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
        node: u64,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Replace a NameNode, running or lost, with one that was started with --join
    Replace {
        /// ID of the NameNode to replace, as shown by `boomfs status`
        #[arg(value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
        node: u64,
        /// Address of the new NameNode, as host or host:port
        #[arg(value_name = "ADDR", value_parser = parse::namenode)]
        addr: String,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Transfer leadership to another NameNode
    Transfer {
        /// ID of the new leader, as shown by `boomfs status`
        #[arg(value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
        node: u64,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
}

/// Runs a subcommand, or serves until a signal arrives.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    match (args.admin, args.run) {
        (Some(admin), _) => administer(admin).await,
        (None, Some(run)) => {
            let timing = args.timing.timing().map_err(errors::usage)?;
            serve(run, args.queries.options(), timing, &args.console).await
        }
        (None, None) => Err(errors::usage("--data DIR is required")),
    }
}

async fn serve(
    args: Run,
    queries: boomfs_namenode::server::QueryOptions,
    timing: Timing,
    console: &http::Console,
) -> anyhow::Result<()> {
    options::check_advertised(&args.listen, args.advertise.as_deref())?;
    let mut signals = Signals::install()?;
    let mut config = Config::new(args.data, args.listen);
    config.reads = args.reads.into();
    config.segment_bytes = args.log_segment.unwrap_or(config.segment_bytes);
    config.audit = args.audit;
    config.join = args.join;
    config.advertise = args.advertise;
    let auth = AuthOptions {
        token: args.token,
        insecure: args.insecure,
    };
    let issuers = [args.partition_of.as_slice(), &config.join].concat();
    let io = credentials::node_io(&config.data, role::NAMENODE, &issuers, &auth).await?;
    let is_new = config.join.is_empty() && !DataDir::is_made(&io, &config.data).await;
    let founds = is_new && !args.partition_of.is_empty();
    if founds {
        partition::bootstrap(&io, &config.data, &args.partition_of).await?;
    } else if !args.partition_of.is_empty() {
        partition::set_root_addresses(&io, &config.data, &args.partition_of).await?;
    }
    data_dir::restrict_to_owner(&config.data, &data_dir::NAMENODE_PRIVATE);
    let own = vec![config.data.join(CERTIFICATE)];
    let server = Server::start_with_timing(io.clone(), config.clone(), queries, timing).await?;
    let addr = address::advertised(&config.listen, config.advertise.as_deref(), server.addr());
    credentials::spawn_renewal(
        &io,
        own,
        credentials::fixed_addresses(vec![server.addr().to_owned()]),
    );
    let cluster = boomfs_console::Cluster::new(io.clone(), vec![server.addr().to_owned()]);
    let metrics = vec![metrics::namenode(&server)];
    let web = match console.start(None, &config.data, cluster, metrics).await {
        Ok(web) => web,
        Err(error) => {
            server.shutdown().await?;
            return Err(error);
        }
    };
    output::ready(&format!(
        "ready: NameNode of cluster {:016x} on {}{}",
        server.cluster().0,
        server.addr(),
        http::announcement(web.as_ref())
    ));
    if founds {
        note!(
            "boomfs: created a new partition; give it a directory with `boomfs partition add PATH {addr}`"
        );
    }
    tokio::select! {
        biased;
        signal = signals.next() => tracing::info!(signal, "stopping"),
        ended = server.ended() => return Ok(ended?),
        never = warn_until_member(&io, &server, &addr) => never,
    }
    Ok(server.shutdown().await?)
}

/// Warns while the NameNode is not a member, which can mean that its disk is not mounted. Never returns.
async fn warn_until_member(io: &Io, server: &Server, addr: &str) {
    loop {
        io.sleep(WARN_INTERVAL).await;
        if server.metrics().node.load(Ordering::Relaxed) == 0 {
            note!(
                "boomfs: NameNode on {addr} is not a cluster member, so it has no vote; if it is new, run `boomfs namenode add {addr}`; if it was a member, check whether its disk is mounted and restart it"
            );
        }
    }
}

async fn administer(admin: Admin) -> anyhow::Result<()> {
    let io = Io::real();
    let (cluster, done) = match admin {
        Admin::Format {
            data,
            replication,
            block_size,
            insecure,
        } => {
            let founding = BootstrapSettings {
                replication,
                block_size,
            };
            boomfs_namenode::check_new(&io, &data).await?;
            let (owner, issuer) = (
                Owner::of_directory(&data),
                credentials::Issuer::open(&data, insecure)?,
            );
            owner.create_dir_all(&data)?;
            let formatted = async {
                let io = issuer.member(&data, role::NAMENODE)?;
                anyhow::Ok(boomfs_namenode::format(&io, &data, founding).await?)
            };
            let formatted = formatted.await;
            owner.give(&data)?;
            let cluster = formatted?;
            issuer.keep()?;
            return output::line(&format!(
                "created cluster {:016x}; start its NameNode with: boomfs namenode --data {}",
                cluster.0,
                data.display()
            ));
        }
        Admin::Renew { data, file } => {
            let own = credentials::reissue(&data, &std::path::absolute(file)?)?;
            let (role, number) = (&own.badge().role, own.badge().number);
            let until = output::time(i64::try_from(own.expiry()?.as_nanos()).unwrap_or(i64::MAX));
            return output::line(&format!(
                "{role} certificate {number} is valid until {until} UTC"
            ));
        }
        Admin::Add { addr, cluster } => (cluster, Change::Add(addr, NodeId(0))),
        Admin::Replace {
            node,
            addr,
            cluster,
        } => (cluster, Change::Add(addr, NodeId(node))),
        Admin::Remove { node, cluster } => (cluster, Change::Remove(NodeId(node))),
        Admin::Transfer { node, cluster } => (cluster, Change::Transfer(NodeId(node))),
    };
    let client = connection::connect(&cluster, "namenode").await?;
    let message = change(&io, &cluster, &client, done).await;
    let closed = client.close().await;
    output::line(&message?)?;
    Ok(closed?)
}

/// A membership or leadership change.
enum Change {
    Add(String, NodeId),
    Remove(NodeId),
    Transfer(NodeId),
}

async fn change(
    io: &Io,
    cluster: &ClusterOptions,
    client: &Client,
    change: Change,
) -> anyhow::Result<String> {
    Ok(match change {
        Change::Add(addr, replaces) => {
            let identity = identity(cluster, &addr).await?;
            let (id, nonce) = (identity.cluster, identity.nonce);
            if id != client.cluster() {
                let all = client.partitions().await?;
                bail!(match all.iter().find(|partition| partition.cluster == id) {
                    Some(theirs) => format!(
                        "cannot add NameNode {addr}: it has joined the partition {0}; add it there with --partition {0}, or start it on an empty data directory with --join and an address of the intended partition",
                        partitions::name(theirs)
                    ),
                    None => format!(
                        "cannot add NameNode {addr}: it belongs to another cluster ({:016x})",
                        id.0
                    ),
                });
            }
            let node = members::add(io, client, &host::caller()?, &addr, nonce, replaces).await?;
            match replaces.0 {
                0 => format!("NameNode {node} at {addr} is now a voting member"),
                old => {
                    format!("NameNode {node} at {addr} replaced NameNode {old} as a voting member")
                }
            }
        }
        Change::Remove(node) => {
            members::remove(io, client, node).await?;
            format!("NameNode {node} was removed from the cluster")
        }
        Change::Transfer(node) => {
            members::transfer(io, client, node).await?;
            format!("NameNode {node} is now the leader")
        }
    })
}

/// Fetches the identity of a NameNode that need not be a member yet.
async fn identity(cluster: &ClusterOptions, addr: &str) -> anyhow::Result<Identity> {
    let io = credentials::client_io(cluster).await?;
    let config = boomfs_client::Config {
        deadline: members::IDENTIFY_TIMEOUT,
        stale: true,
        ..boomfs_client::Config::new(vec![addr.to_owned()], "namenode")
    };
    let asked = async {
        let client = Client::observer(io, config).await?;
        let identity = client.identify().await;
        client.close().await?;
        identity
    };
    let identity = asked.await;
    let hint = || {
        format!(
            "cannot read the identity of NameNode {addr}, which must already be running with --join"
        )
    };
    identity.with_context(hint)
}
