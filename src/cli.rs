//! The top-level command, and the options and value parsers that subcommands share.

use crate::failure::usage;
use crate::keys::Entry;
use boomfs_io::address;
use boomfs_io::text::trim;
use clap::{ArgAction, Args, Parser, Subcommand};
use std::net::{IpAddr, ToSocketAddrs};
use std::path::PathBuf;
use std::time::Duration;

/// A distributed filesystem whose metadata logic is written in Overlog
#[derive(Debug, Parser)]
#[command(name = "boomfs", version, propagate_version = true, after_help = NOTES)]
pub struct Cli {
    /// Log more to stderr: -v info, -vv debug, -vvv trace. A filter in BOOMFS_LOG overrides this
    #[arg(short, long, global = true, action = ArgAction::Count, help_heading = GLOBAL)]
    pub verbose: u8,
    /// Read default options from this TOML file; see docs/INSTALL.md [default: $BOOMFS_CONFIG,
    /// ~/.config/boomfs/boomfs.toml or /etc/boomfs/boomfs.toml]
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL)]
    config: Option<PathBuf>,
    /// The subcommand to run.
    #[command(subcommand)]
    pub command: Command,
}

const GLOBAL: &str = "Global options";

const NOTES: &str = "Environment:
  BOOMFS_NAMENODES, BOOMFS_DATA, BOOMFS_INSECURE   Select the cluster if the command line does not
  BOOMFS_TIMEOUT, BOOMFS_TOKEN                     Defaults for --timeout and --token
  BOOMFS_CONFIG                                    Configuration file; empty for none
  BOOMFS_LOG                                       Log filter, such as info,boomfs_namenode=debug

Exit codes: 0 success, 1 failure, 2 invalid arguments or configuration, 3 cluster unreachable.";

/// The subcommands.
#[derive(Debug, Subcommand)]
pub enum Command {
    /// Run a complete cluster in one process and mount it
    Up(crate::up::Args),
    /// Run a NameNode, create a cluster, or manage its NameNodes
    Namenode(crate::namenode::Args),
    /// Run a DataNode, or manage the DataNodes of a cluster
    Datanode(crate::datanode::Args),
    /// Give a subtree its own NameNodes, or list the partitions of the namespace
    Partition(crate::partition::Args),
    /// Move replicas until the DataNodes are evenly used
    Balance(crate::replication::balance::Args),
    /// Manage replication policies, which are Overlog rules
    Policy(crate::replication::policy::Args),
    /// Mount a running cluster
    Mount(crate::mount::Args),
    /// Unmount a filesystem, even if its mount process has died
    Umount(crate::umount::Args),
    /// Run a gateway that serves Hadoop clients over hdfs://
    Gateway(crate::gateway::Args),
    /// Configure Hadoop clients, or revoke their tokens
    Hdfs(crate::hdfs::Args),
    /// Manage the user and group names that Hadoop clients see
    Account(crate::account::Args),
    /// Benchmark file operations in a directory against a baseline directory
    Bench(crate::bench::Args),
    /// Access files without mounting
    Fs(crate::fs::Args),
    /// Query the metadata in Overlog, or open a query prompt
    Query(crate::query::Args),
    /// Show nodes, capacity and health
    Status(crate::status::Args),
    /// Create a single-use join token, which a new node or client exchanges for a certificate
    Token(crate::token::Args),
    /// Revoke a certificate and close its connections
    Revoke(crate::token::Revoke),
    /// List or set directory quotas
    Quota(crate::quota::Args),
    /// Keep deleted files for a while, list them and restore them
    Trash(crate::trash::Args),
    /// List or acknowledge byte ranges that were lost from all replicas
    Lost(crate::lost::Args),
    /// Check the metadata and the replicas, and name each damaged path
    Fsck(crate::fsck::Args),
    /// Write the metadata of a running cluster to a file
    Backup(crate::backup::Args),
    /// Build a NameNode from a backup, or review and finish a restore
    Restore(crate::restore::Args),
    /// Restart a cluster from one surviving NameNode, after a majority was lost for good
    Recover(crate::restore::Recover),
    /// Show the progress of a rolling upgrade, or finish it
    Upgrade(crate::upgrade::Args),
    /// Inject faults into a test cluster under load and check for data loss
    Drill(crate::drill::Args),
    /// Check Overlog rule files for errors and points of order
    Check(crate::check::Args),
    /// Run, test, analyze and format Overlog programs
    Olg(crate::olg::Args),
    /// Print a shell completion script
    Completions {
        /// Shell to generate the script for
        shell: clap_complete::Shell,
    },
    /// Write a man page for each command
    Manpages {
        /// Output directory; created if missing
        dir: PathBuf,
    },
}

/// How a command finds its cluster.
#[derive(Args, Clone, Debug)]
pub struct Find {
    /// Data directory of the `boomfs up` to connect to. With --namenodes, it only supplies the certificate
    #[arg(long, value_name = "DIR", default_value = "./boomfs-data")]
    pub data: PathBuf,
    /// Comma-separated NameNode addresses, as host or host:port; the default port is 8020
    #[arg(long, value_name = "ADDR", value_delimiter = ',', value_parser = namenode)]
    pub namenodes: Vec<String>,
    /// Administer or query only this partition, given by its path or number; / is the root partition
    #[arg(long, value_name = "PATH")]
    pub partition: Option<String>,
    /// Time to wait for a response from the cluster
    #[arg(long, value_name = "SECONDS", default_value = "30", value_parser = seconds)]
    pub timeout: Duration,
    /// Authentication options.
    #[command(flatten)]
    pub entry: Entry,
}

/// Parses a positive, possibly fractional, number of seconds.
pub fn seconds(text: &str) -> Result<Duration, String> {
    let number: f64 = trim(text)
        .parse()
        .map_err(|_| "must be a number of seconds, such as 30 or 0.5".to_owned())?;
    match Duration::try_from_secs_f64(number) {
        Ok(span) if !span.is_zero() => Ok(span),
        _ => Err("must be a finite number greater than zero".into()),
    }
}

/// Parses a positive duration with units, such as 90s, 1h30m or 7d, or a number of seconds.
pub fn duration(text: &str) -> Result<Duration, String> {
    let Ok(span) = trim(text).parse::<jiff::Span>() else {
        return seconds(text)
            .map_err(|_| "must be a duration, such as 90s, 30m, 1h or 7d".to_owned());
    };
    let length = span.to_duration(jiff::SpanRelativeTo::days_are_24_hours());
    let length = length.ok().filter(jiff::SignedDuration::is_positive);
    length
        .map(jiff::SignedDuration::unsigned_abs)
        .ok_or_else(|| "must be greater than zero, in weeks or a smaller unit".to_owned())
}

/// The default NameNode port.
const PORT: &str = "8020";

/// Adds the default port to a NameNode address. The host is not resolved until it is used.
pub fn namenode(text: &str) -> Result<String, std::convert::Infallible> {
    let (host, port) = address::split(trim(text));
    Ok(address::join(host, port.unwrap_or(PORT)))
}

/// The address that a DataNode listens on. Without a port, the system picks one.
///
/// # Errors
/// None: the address is checked when it is bound.
pub fn datanode(text: &str) -> Result<String, std::convert::Infallible> {
    let (host, port) = address::split(trim(text));
    Ok(address::join(host, port.unwrap_or("0")))
}

/// Checks that the advertised address of a node is not a wildcard, and warns if its name resolves to loopback.
pub fn check_advertised(listen: &str, advertise: Option<&str>) -> anyhow::Result<()> {
    check_advertised_by("--advertise", listen, advertise)
}

/// Like [`check_advertised`], for an address that is set by `flag`.
pub fn check_advertised_by(
    flag: &str,
    listen: &str,
    advertise: Option<&str>,
) -> anyhow::Result<()> {
    let told = advertise.unwrap_or(listen);
    let addr = address::split(told).0.parse::<IpAddr>();
    if addr.is_ok_and(|addr| addr.is_unspecified()) {
        return Err(usage(format!(
            "cannot advertise the wildcard address {told}; pass {flag} HOST:PORT with an address that other machines can reach"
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

/// Parses a host or rack name.
pub fn name(text: &str) -> Result<String, String> {
    if text.is_empty() || text.chars().any(|c| c.is_whitespace() || c.is_control()) {
        return Err("must be non-empty and contain no whitespace or control characters".into());
    }
    Ok(text.to_owned())
}

/// Parses a number of bytes with an optional unit: 4096, 64K, 64KiB, 1M, 2GiB.
pub fn bytes(text: &str) -> Result<u64, String> {
    let text = trim(text);
    let digits = text
        .find(|c: char| !c.is_ascii_digit())
        .unwrap_or(text.len());
    let (number, unit) = text.split_at(digits);
    let number: u64 = number
        .parse()
        .map_err(|_| "must be a size, such as 4096, 64K or 1MiB".to_owned())?;
    let shift = match unit.to_ascii_lowercase().as_str() {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        _ => {
            return Err(format!(
                "unknown unit {unit}; use a whole number with K, M, G or T (powers of 1024)"
            ));
        }
    };
    number
        .checked_mul(1 << shift)
        .ok_or_else(|| "must be less than 16 EiB".into())
}

/// Parses a block size: a multiple of the checksum chunk, at most 1 GiB.
pub fn block_size(text: &str) -> Result<u64, String> {
    let size = bytes(text)?;
    let chunk = boomfs_wire::CHUNK as u64;
    if size == 0 || !size.is_multiple_of(chunk) || size > 1 << 30 {
        return Err(format!("must be a multiple of {chunk} and at most 1GiB"));
    }
    Ok(size)
}

/// How the leader verifies its leadership before serving a read.
#[derive(clap::ValueEnum, Clone, Copy, Debug)]
pub enum Reads {
    /// Use the leader lease; the NameNodes' clock rates must agree within 10%
    Lease,
    /// Contact a quorum for each read; adds a round trip
    Confirm,
}

impl Reads {
    /// The value as written on the command line.
    pub fn name(self) -> &'static str {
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

/// Parses a log segment size. A segment must hold the largest entry, and a second one is preallocated.
pub fn log_segment(text: &str) -> Result<u64, String> {
    match bytes(text)? {
        size @ 65_536..=0x4000_0000 => Ok(size),
        _ => Err("must be between 64K and 1G".into()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_namenode_without_a_port_has_the_usual_one() {
        let cases = [
            ("nn1", "nn1:8020"),
            ("nn1:9", "nn1:9"),
            ("10.0.0.1", "10.0.0.1:8020"),
            ("::1", "[::1]:8020"),
            ("[::1]:9", "[::1]:9"),
        ];
        for (text, place) in cases {
            assert_eq!(namenode(text).unwrap(), place);
        }
    }
    use clap::CommandFactory;

    #[test]
    fn arguments_are_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn bytes_have_units() {
        assert_eq!(bytes("4096"), Ok(4096));
        assert_eq!(bytes("64K"), Ok(65_536));
        assert_eq!(bytes("1MiB"), Ok(1 << 20));
        assert_eq!(bytes("2g"), Ok(2 << 30));
        assert!(bytes("").is_err());
        assert!(bytes("1x").is_err());
        assert!(bytes("99999999T").is_err());
    }

    #[test]
    fn durations_have_units() {
        for (text, seconds) in [("90", 90), ("90s", 90), ("1h30m", 5400), ("7d", 604_800)] {
            assert_eq!(duration(text), Ok(Duration::from_secs(seconds)));
        }
        for text in ["", "0s", "-1h", "1y", "soon"] {
            assert!(duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn seconds_are_above_zero() {
        assert_eq!(seconds("0.5"), Ok(Duration::from_millis(500)));
        assert!(seconds("0").is_err());
        assert!(seconds("-1").is_err());
        assert!(seconds("soon").is_err());
    }
}
