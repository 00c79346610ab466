//! The options that several commands share.

pub(crate) mod hdfs;
pub(crate) mod parse;
mod query;
mod remote_path;
mod timing;
pub(crate) mod token;

pub(crate) use query::QueryFlags;
pub(crate) use remote_path::RemotePath;
pub(crate) use timing::TimingFlags;

use crate::errors::usage;
use boomfs_io::address;
use clap::Args;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;
use token::Token;

/// How a command finds its cluster.
#[derive(Args, Clone, Debug)]
pub(crate) struct ClusterOptions {
    /// Data directory of the `boomfs up` to connect to. With --namenodes, it only supplies the certificate
    #[arg(long, value_name = "DIR", default_value = "./boomfs-data")]
    pub data: PathBuf,
    /// Comma-separated NameNode addresses, as host or host:port; the default port is 8020
    #[arg(long, value_name = "ADDR", value_delimiter = ',', value_parser = parse::namenode)]
    pub namenodes: Vec<String>,
    /// Administer or query only this partition, given by its path or number; / is the root partition
    #[arg(long, value_name = "PATH")]
    pub partition: Option<String>,
    /// Time to wait for a response from the cluster
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = parse::seconds)]
    pub timeout: Duration,
    #[command(flatten)]
    pub auth: AuthOptions,
}

/// Authentication options.
#[derive(clap::Args, Clone, Debug)]
pub(crate) struct AuthOptions {
    /// Join token from `boomfs token`, needed once to obtain a certificate. Set BOOMFS_TOKEN instead to keep it out of
    /// the process list
    #[arg(long, value_name = "TOKEN")]
    pub token: Option<Token>,
    /// Disable authentication and encryption, for a cluster created with --insecure
    #[arg(long, conflicts_with = "token")]
    pub insecure: bool,
}

/// Checks that the advertised address of a node is not a wildcard, and warns if its name resolves to loopback.
pub(crate) fn check_advertised(listen: &str, advertise: Option<&str>) -> anyhow::Result<()> {
    check_advertised_by("--advertise", listen, advertise)
}

/// Like [`check_advertised`], for an address that is set by `flag`.
pub(crate) fn check_advertised_by(
    flag: &str,
    listen: &str,
    advertise: Option<&str>,
) -> anyhow::Result<()> {
    let advertised = advertise.unwrap_or(listen);
    let addr = address::split(advertised).0.parse::<IpAddr>();
    if addr.is_ok_and(|addr| addr.is_unspecified()) {
        return Err(usage(format!(
            "cannot advertise the wildcard address {advertised}; pass {flag} HOST:PORT with an address that other machines can reach"
        )));
    }
    // Debian maps the machine's own name to 127.0.1.1.
    let (host, port) = address::split(listen);
    let is_name = host != "localhost" && host.parse::<IpAddr>().is_err();
    if is_name
        && let Ok(mut found) = listen.to_socket_addrs()
        && found.next().is_some_and(|first| first.ip().is_loopback())
    {
        tracing::warn!(
            "{host} resolves to a loopback address here, so other machines cannot connect; to let them, use --listen 0.0.0.0:{} {flag} {host}",
            port.unwrap_or("0")
        );
    }
    Ok(())
}

/// How the leader verifies its leadership before serving a read.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub(crate) enum Reads {
    /// Use the leader lease; the NameNodes' clock rates must agree within 10%
    Lease,
    /// Contact a quorum for each read; adds a round trip
    Confirm,
}

impl Reads {
    /// The value as written on the command line.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Reads::Lease => "lease",
            Reads::Confirm => "confirm",
        }
    }
}

impl From<Reads> for boomfs_namenode::Reads {
    fn from(reads: Reads) -> boomfs_namenode::Reads {
        match reads {
            Reads::Lease => boomfs_namenode::Reads::Lease,
            Reads::Confirm => boomfs_namenode::Reads::Confirm,
        }
    }
}
