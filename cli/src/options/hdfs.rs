//! The options of an HDFS gateway.

use crate::errors::usage;
use crate::host;
use boomfs_console::{Certificate, FileServer};
use boomfs_gateway::{Auth, Gateway};
use boomfs_io::address;
use std::net::ToSocketAddrs;
use std::path::{Path, PathBuf};

/// The heading of the HDFS options in the help.
pub(crate) const HEADING: &str = "HDFS clients";
/// The port of a gateway whose address has none.
const PORT: &str = "9000";
const WEBHDFS_PORT: &str = "9870";

/// How a gateway admits clients.
#[derive(clap::Args, Debug)]
#[command(next_help_heading = HEADING)]
pub(crate) struct Security {
    /// How HDFS clients are identified
    #[arg(long, value_name = "METHOD", value_enum, default_value_t = Method::Token)]
    hdfs_auth: Method,
    /// Allow an address other than loopback. HDFS traffic, including file data, is not encrypted
    #[arg(long)]
    hdfs_plaintext: bool,
}

impl Security {
    /// Refuses an address or a method that needs another flag.
    pub(crate) fn check(&self, listen: &str, insecure: bool) -> anyhow::Result<Auth> {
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

/// Where and how a gateway serves WebHDFS.
#[derive(clap::Args, Debug)]
#[command(next_help_heading = HEADING)]
pub(crate) struct WebHdfs {
    /// Also serve WebHDFS on this address, as host or host:port. Addresses other than loopback use TLS
    #[arg(long, value_name = "ADDR", value_parser = webhdfs_address)]
    webhdfs: Option<String>,
    /// PEM certificate chain for WebHDFS [default: self-signed; none on loopback]
    #[arg(long, value_name = "FILE", requires = "webhdfs")]
    webhdfs_cert: Option<PathBuf>,
    /// PEM private key for WebHDFS [default: the file of --webhdfs-cert]
    #[arg(long, value_name = "FILE", requires = "webhdfs_cert")]
    webhdfs_key: Option<PathBuf>,
}

impl WebHdfs {
    /// Whether `--webhdfs` was given.
    pub(crate) fn is_on(&self) -> bool {
        self.webhdfs.is_some()
    }

    /// Serves WebHDFS if `--webhdfs` was given. A generated certificate is stored under `data`.
    pub(crate) async fn start(
        &self,
        gateway: &Gateway,
        data: &Path,
    ) -> anyhow::Result<Option<FileServer>> {
        let Some(listen) = &self.webhdfs else {
            return Ok(None);
        };
        let mut config = boomfs_console::Config::new(listen.clone(), data.join("webhdfs"));
        config.host_name = host::name();
        config.certificate = self.webhdfs_cert.clone().map(|chain| Certificate {
            key: self.webhdfs_key.clone().unwrap_or_else(|| chain.clone()),
            chain,
        });
        Ok(Some(
            FileServer::start(&config, |url| gateway.webhdfs(url)).await?,
        ))
    }
}

/// The line that follows `ready`, with its leading newline.
pub(crate) fn announcement(server: Option<&FileServer>) -> String {
    server.map_or(String::new(), |server| {
        format!("\nwebhdfs: {}/webhdfs/v1", server.url())
    })
}

fn webhdfs_address(text: &str) -> Result<String, !> {
    let (host, port) = address::split(text);
    Ok(address::join(host, port.unwrap_or(WEBHDFS_PORT)))
}

#[derive(clap::ValueEnum, Clone, Copy, Debug, PartialEq, Eq)]
enum Method {
    /// By a token from `boomfs hdfs config`
    Token,
    /// By the user name that the client claims; anyone who can connect can act as root
    Simple,
}

/// Adds the default port to a gateway's address.
pub(crate) fn address(text: &str) -> Result<String, !> {
    let (host, port) = address::split(text.trim_start_matches("hdfs://").trim_end_matches('/'));
    Ok(address::join(host, port.unwrap_or(PORT)))
}
