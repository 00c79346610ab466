//! `boomfs namenode`: one NameNode as a process, and which NameNodes a cluster has.

use crate::cli::Find;
use crate::keys::Entry;
use crate::log::note;
use crate::signals::Signals;
use crate::token::Token;
use crate::{cli, cluster, http, keys, members, output};
use anyhow::Context;
use boomfs_client::{Client, NodeId};
use boomfs_io::keyring::CERTIFICATE;
use boomfs_io::{Io, address};
use boomfs_namenode::{Config, Founding, Server};
use boomfs_wire::part;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a NameNode that is to be admitted may take to say who it is.
const IDENTIFY: Duration = Duration::from_secs(10);

/// How often a NameNode without a vote says so.
const REMIND: Duration = Duration::from_secs(10);

/// Arguments of `boomfs namenode`.
#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true, subcommand_negates_reqs = true)]
pub struct Args {
    #[command(subcommand)]
    admin: Option<Admin>,
    #[command(flatten)]
    run: Option<Run>,
    #[command(flatten)]
    queries: crate::query_options::QueryFlags,
    #[command(flatten)]
    console: http::Console,
}

/// One NameNode as a process.
#[derive(clap::Args, Debug)]
struct Run {
    /// Data folder, made by `boomfs namenode format` or with --join
    #[arg(long, value_name = "DIR")]
    data: PathBuf,
    /// Where to listen, host:port; port 0 picks a free one
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:8020", value_parser = cli::namenode)]
    listen: String,
    /// Address given to peers and clients, host or host:port [default: the host and port of --listen]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// NameNodes of the cluster, host:port: where there is no data folder yet, one is made for this cluster, and the new
    /// NameNode is to be admitted: boomfs namenode add ADDR
    #[arg(long, value_name = "ADDR", value_delimiter = ',', value_parser = cli::namenode)]
    join: Vec<String>,
    /// How a leader makes sure that it leads before it answers a read: by its lease, which trusts that clocks run at
    /// the same speed to a tenth, or by asking the others each time
    #[arg(long, value_enum, default_value_t = cli::Reads::Lease)]
    reads: cli::Reads,
    /// Size of a segment of the log; the next one is made in advance [default: 16MiB]
    #[arg(long, value_name = "BYTES", value_parser = cli::log_segment)]
    log_segment: Option<u64>,
    /// Write a line of JSON to this file for each command that is answered: who asked for what, and what came of it
    #[arg(long, value_name = "FILE")]
    audit: Option<PathBuf>,
    /// For one that has no certificate yet: what `boomfs token namenode` printed where the cluster was founded. In
    /// BOOMFS_TOKEN nobody else on this machine sees it
    #[arg(long, value_name = "TOKEN")]
    token: Option<Token>,
    /// The cluster is open to whoever reaches it: no certificates, and nothing is encrypted
    #[arg(long, conflicts_with = "token")]
    insecure: bool,
}

/// Founds a cluster, or changes its NameNodes; each change waits until it is in force.
#[derive(clap::Subcommand, Debug)]
enum Admin {
    /// Found a cluster: make the data folder of its first NameNode, once
    Format {
        /// Data folder; made if it is missing, and refused if it holds anything
        #[arg(long, value_name = "DIR")]
        data: PathBuf,
        /// Replicas of each block
        #[arg(long, value_name = "N", default_value_t = 3, value_parser = clap::value_parser!(u32).range(1..=16))]
        replication: u32,
        /// Block size: a multiple of 4K
        #[arg(long, value_name = "BYTES", default_value = "64MiB", value_parser = cli::block_size)]
        block_size: u64,
        /// Let in whoever reaches it: no certificates, and nothing is encrypted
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
    /// Admit a NameNode that was started with --join
    Add {
        /// Where it listens, host:port
        #[arg(value_name = "ADDR", value_parser = cli::namenode)]
        addr: String,
        #[command(flatten)]
        find: Find,
    },
    /// Take a NameNode's vote away; its process may then be stopped
    Remove {
        /// Its number, as `boomfs status` shows it
        #[arg(value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
        node: u64,
        #[command(flatten)]
        find: Find,
    },
    /// Admit a NameNode in the place of another one, which may be gone for good
    Replace {
        /// The number of the one that goes
        #[arg(value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
        node: u64,
        /// Where the new one listens, host:port
        #[arg(value_name = "ADDR", value_parser = cli::namenode)]
        addr: String,
        #[command(flatten)]
        find: Find,
    },
    /// Let another NameNode lead
    Transfer {
        /// Its number
        #[arg(value_name = "NODE", value_parser = clap::value_parser!(u64).range(1..))]
        node: u64,
        #[command(flatten)]
        find: Find,
    },
}

/// Runs it until it is asked to stop, or does what is to be done.
///
/// # Errors
/// Why it does not start, or stopped; what the cluster refuses.
pub async fn run(args: Args) -> anyhow::Result<()> {
    match (args.admin, args.run) {
        (Some(admin), _) => administer(admin).await,
        (None, Some(run)) => serve(run, args.queries.options(), &args.console).await,
        (None, None) => Err(crate::failure::usage("--data DIR is missing")),
    }
}

async fn serve(
    args: Run,
    queries: boomfs_namenode::server::QueryOptions,
    console: &http::Console,
) -> anyhow::Result<()> {
    cli::check_told(&args.listen, args.advertise.as_deref())?;
    let mut signals = Signals::install()?;
    let mut config = Config::new(args.data, args.listen);
    config.reads = args.reads.into();
    config.segment_bytes = args.log_segment.unwrap_or(config.segment_bytes);
    config.audit = args.audit;
    config.join = args.join;
    config.advertise = args.advertise;
    let entry = Entry {
        token: args.token,
        insecure: args.insecure,
    };
    let io = keys::member(&config.data, part::NAMENODE, &config.join, &entry).await?;
    cluster::close_to_others(&config.data, &cluster::WITH_NAMES);
    let own = vec![config.data.join(CERTIFICATE)];
    let server = Server::start_with_options(io.clone(), config.clone(), queries).await?;
    let addr = address::advertised(&config.listen, config.advertise.as_deref(), server.addr());
    keys::keep_good(&io, own, vec![server.addr().to_owned()]);
    let cluster = boomfs_console::Cluster::new(io.clone(), vec![server.addr().to_owned()]);
    let metrics = vec![http::metrics::namenode(&server)];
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
    tokio::select! {
        biased;
        signal = signals.next() => tracing::info!(signal, "stopping"),
        ended = server.ended() => return Ok(ended?),
        never = remind(&io, &server, &addr) => never,
    }
    Ok(server.shutdown().await?)
}

/// Says while the NameNode has no vote, for it may have had one before its disk was not mounted. Does not end.
async fn remind(io: &Io, server: &Server, addr: &str) {
    loop {
        io.sleep(REMIND).await;
        if server.metrics().node.load(Ordering::Relaxed) == 0 {
            note!(
                "boomfs: NameNode on {addr}: the cluster does not list it, so it has no vote; a new one is admitted by: boomfs namenode add {addr}; if this one was a member, its disk is not mounted: stop it, mount the disk, start it again"
            );
        }
    }
}

async fn administer(admin: Admin) -> anyhow::Result<()> {
    let io = Io::real();
    let (find, done) = match admin {
        Admin::Format {
            data,
            replication,
            block_size,
            insecure,
        } => {
            let founding = Founding {
                replication,
                block_size,
            };
            boomfs_namenode::check_new(&io, &data).await?;
            let founder = keys::Founder::open(&data, insecure)?;
            let io = founder.member(&data, part::NAMENODE)?;
            let cluster = boomfs_namenode::format(&io, &data, founding).await?;
            founder.keep()?;
            return output::line(&format!(
                "founded cluster {:016x}; start its NameNode: boomfs namenode --data {}",
                cluster.0,
                data.display()
            ));
        }
        Admin::Renew { data, file } => {
            let own = keys::reissue(&data, &std::path::absolute(file)?)?;
            let (role, number) = (&own.badge().part, own.badge().number);
            let until = output::time(i64::try_from(own.expiry()?.as_nanos()).unwrap_or(i64::MAX));
            return output::line(&format!(
                "{role} certificate {number} is valid until {until} UTC"
            ));
        }
        Admin::Add { addr, find } => (find, Change::Add(addr, NodeId(0))),
        Admin::Replace { node, addr, find } => (find, Change::Add(addr, NodeId(node))),
        Admin::Remove { node, find } => (find, Change::Remove(NodeId(node))),
        Admin::Transfer { node, find } => (find, Change::Transfer(NodeId(node))),
    };
    let client = cluster::connect(&find, "namenode").await?;
    let said = change(&io, &find, &client, done).await;
    let closed = client.close().await;
    output::line(&said?)?;
    Ok(closed?)
}

/// What is to be changed.
enum Change {
    Add(String, NodeId),
    Remove(NodeId),
    Transfer(NodeId),
}

async fn change(io: &Io, find: &Find, client: &Client, change: Change) -> anyhow::Result<String> {
    Ok(match change {
        Change::Add(addr, replaces) => {
            let nonce = nonce(find, &addr).await?;
            let node = members::add(io, client, &addr, nonce, replaces).await?;
            match replaces.0 {
                0 => format!("NameNode {node} at {addr} votes"),
                old => format!("NameNode {node} at {addr} votes in the place of NameNode {old}"),
            }
        }
        Change::Remove(node) => {
            members::remove(io, client, node).await?;
            format!("NameNode {node} has no vote any more")
        }
        Change::Transfer(node) => {
            members::transfer(io, client, node).await?;
            format!("NameNode {node} leads")
        }
    })
}

/// Asks a NameNode that may be in no cluster's log yet who it is.
async fn nonce(find: &Find, addr: &str) -> anyhow::Result<u64> {
    let io = keys::person(find).await?;
    let config = boomfs_client::Config {
        deadline: IDENTIFY,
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
    let hint = || format!("NameNode {addr} does not say who it is; start it first, with --join");
    Ok(identity.with_context(hint)?.nonce)
}
