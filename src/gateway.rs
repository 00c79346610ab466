//! `boomfs gateway`: serves HDFS clients.

use crate::cli::{self, Find};
use crate::failure::usage;
use crate::signals::Signals;
use crate::{cluster, keys, output, users};
use boomfs_gateway::{Auth, Config, Gateway, LocalAccounts};
use boomfs_io::address;
use boomfs_wire::part;
use std::convert::Infallible;
use std::net::ToSocketAddrs;
use std::sync::Arc;

/// The heading of the HDFS options in the help.
pub const HEADING: &str = "HDFS clients";
/// The port of a gateway whose address has none.
const PORT: &str = "9000";

/// Arguments of `boomfs gateway`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Address for both Hadoop RPC and block data, as host or host:port; port 0 picks a free port
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:9000", value_parser = listen)]
    listen: String,
    /// Address given to clients, host or host:port [default: the host and port of --listen]
    #[arg(long, value_name = "ADDR")]
    advertise: Option<String>,
    /// Physical host, as named by its DataNodes; their replicas are preferred [default: this machine's host name]
    #[arg(long, value_name = "NAME", value_parser = cli::name)]
    host: Option<String>,
    /// Also accept this machine's users and groups, for names that `boomfs account` has not added
    #[arg(long)]
    local_accounts: bool,
    /// Transfer block data unencrypted to DataNodes that allow it. Use it only on a trusted network
    #[arg(long, alias = "clear-data")]
    plaintext_data: bool,
    #[command(flatten)]
    find: Find,
    #[command(flatten)]
    security: Security,
}

/// How a gateway admits clients.
#[derive(clap::Args, Debug)]
#[command(next_help_heading = HEADING)]
pub struct Security {
    /// How HDFS clients are identified
    #[arg(long, value_name = "METHOD", value_enum, default_value_t = Method::Token)]
    hdfs_auth: Method,
    /// Allow an address other than loopback. HDFS traffic, including file data, is not encrypted
    #[arg(long)]
    hdfs_plaintext: bool,
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// By a token from `boomfs hdfs config`
    Token,
    /// By the user name that the client claims; anyone who can connect can act as root
    Simple,
}

/// Adds the default port to a gateway's address.
pub fn listen(text: &str) -> Result<String, Infallible> {
    let (host, port) = address::split(text.trim_start_matches("hdfs://").trim_end_matches('/'));
    Ok(address::join(host, port.unwrap_or(PORT)))
}

impl Security {
    /// Refuses an address or a method that needs another flag.
    pub fn check(&self, listen: &str, insecure: bool) -> anyhow::Result<Auth> {
        let mut addrs = listen
            .to_socket_addrs()
            .map_err(|why| usage(format!("cannot listen on {listen}: {why}")))?;
        if !self.hdfs_plaintext && !addrs.all(|addr| addr.ip().is_loopback()) {
            return Err(usage(format!(
                "{listen} is not a loopback address, and HDFS traffic is not encrypted; on a trusted network, pass --hdfs-plaintext"
            )));
        }
        match self.hdfs_auth {
            Method::Simple => Ok(Auth::Simple),
            Method::Token if insecure => Err(usage(
                "a cluster without authentication cannot issue HDFS tokens; pass --hdfs-auth simple",
            )),
            Method::Token => Ok(Auth::Token),
        }
    }
}

/// This machine's users and groups.
pub fn local_accounts() -> Arc<dyn LocalAccounts> {
    Arc::new(users::Local)
}

/// Serves until a signal arrives.
pub async fn run(args: Args) -> anyhow::Result<()> {
    let auth = args
        .security
        .check(&args.listen, cluster::is_insecure(&args.find)?)?;
    cli::check_advertised(&args.listen, args.advertise.as_deref())?;
    let mut signals = Signals::install()?;
    let io = keys::client_io_as(&args.find, part::GATEWAY).await?;
    let client = boomfs_client::Config {
        clear_data: args.plaintext_data,
        ..cluster::config(&args.find, "gateway")?
    };
    let files = keys::files(&args.find)?;
    let unreachable = cluster::explain(&client);
    let config = Config {
        client,
        listen: args.listen,
        advertise: args.advertise,
        host: args.host.unwrap_or_else(cluster::host_name),
        auth,
        local_accounts: args.local_accounts.then(local_accounts),
    };
    let gateway = tokio::select! {
        biased;
        _ = signals.next() => return Ok(()),
        started = Gateway::start(io.clone(), config) => started.map_err(|error| match error {
            boomfs_gateway::StartError::Cluster(error) => unreachable(error),
            error => error.into(),
        })?,
    };
    keys::spawn_renewal(&io, files, gateway.namenodes_source());
    output::ready(&format!("ready: gateway on hdfs://{}", gateway.addr()));
    let signal = signals.next().await;
    tracing::info!(signal, "stopping");
    Ok(gateway.shutdown().await?)
}
