//! The options of an HDFS gateway.

use crate::errors::usage;
use boomfs_gateway::Auth;
use boomfs_io::address;
use std::convert::Infallible;
use std::net::ToSocketAddrs;

/// The heading of the HDFS options in the help.
pub const HEADING: &str = "HDFS clients";
/// The port of a gateway whose address has none.
const PORT: &str = "9000";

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

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// By a token from `boomfs hdfs config`
    Token,
    /// By the user name that the client claims; anyone who can connect can act as root
    Simple,
}

/// Adds the default port to a gateway's address.
pub fn address(text: &str) -> Result<String, Infallible> {
    let (host, port) = address::split(text.trim_start_matches("hdfs://").trim_end_matches('/'));
    Ok(address::join(host, port.unwrap_or(PORT)))
}
