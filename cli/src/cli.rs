//! The top-level parser.

pub(crate) mod help;
pub(crate) mod mount_helper;

use crate::commands;
use clap::{ArgAction, Parser, Subcommand};
use std::path::PathBuf;

/// A distributed filesystem whose metadata logic is written in Overlog
#[derive(Debug, Parser)]
#[command(name = "boomfs", version, propagate_version = true, after_help = NOTES)]
#[command(long_version = long_version())]
pub(crate) struct Cli {
    /// Log more to stderr: -v info, -vv debug, -vvv trace. A filter in BOOMFS_LOG overrides this
    #[arg(short, long, global = true, action = ArgAction::Count, help_heading = GLOBAL)]
    pub verbose: u8,
    /// Read default options from this TOML file; see docs/using/INSTALL.md [default: $BOOMFS_CONFIG,
    /// ~/.config/boomfs/boomfs.toml or /etc/boomfs/boomfs.toml]
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL)]
    config: Option<PathBuf>,
    #[command(subcommand)]
    pub command: Command,
}

/// The text of `--version`: the release, and the newest formats that it supports.
fn long_version() -> String {
    format!(
        "{}\nrule level: {}\nNameNode data format: {}\nDataNode data format: {}\nwire protocol: {}",
        env!("CARGO_PKG_VERSION"),
        boomfs_namenode::store::record::supported_level(),
        boomfs_namenode::store::record::newest_format(),
        boomfs_datanode::FORMAT,
        boomfs_wire::PROTOCOL_VERSION
    )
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
pub(crate) enum Command {
    /// Run a complete cluster in one process and mount it
    Up(commands::up::Args),
    /// Run a NameNode, create a cluster, or manage its NameNodes
    Namenode(commands::namenode::Args),
    /// Run a DataNode, or manage the DataNodes of a cluster
    Datanode(commands::datanode::Args),
    /// Give a subtree its own NameNodes, or list the partitions of the namespace
    Partition(commands::partition::Args),
    /// Move replicas until the DataNodes are evenly used
    Balance(commands::balance::Args),
    /// Manage replication and expiry policies, which are Overlog rules
    Policy(commands::policy::Args),
    /// Mount a running cluster
    Mount(commands::mount::Args),
    /// Unmount a filesystem, even if its mount process has died
    Umount(commands::umount::Args),
    /// Run a gateway that serves Hadoop clients over hdfs://
    Gateway(commands::gateway::Args),
    /// Configure Hadoop clients, or revoke their tokens
    Hdfs(commands::hdfs::Args),
    /// Manage the user and group names that Hadoop clients see
    Account(commands::account::Args),
    /// Benchmark file operations in a directory against a baseline directory
    Bench(commands::bench::Args),
    /// Access files without mounting
    Fs(commands::fs::Args),
    /// Query the metadata in Overlog, or open a query prompt
    Query(commands::query::Args),
    /// Read or configure the log of changes to files and directories
    Changes(commands::changes::Args),
    /// Create, list and drop materialized views
    View(commands::view::Args),
    /// Run an observer, which maintains the materialized views
    Observer(commands::observer::Args),
    /// Show nodes, capacity and health
    Status(commands::status::Args),
    /// Create a single-use join token, which a new node or client exchanges for a certificate
    Token(commands::token::Args),
    /// Revoke a certificate and close its connections
    Revoke(commands::revoke::Args),
    /// List or set directory quotas
    Quota(commands::quota::Args),
    /// Keep deleted files for a while, list them and restore them
    Trash(commands::trash::Args),
    /// Take, compare and restore snapshots of directories
    Snapshot(commands::snapshot::Args),
    /// List or acknowledge byte ranges that were lost from all replicas
    Lost(commands::lost::Args),
    /// Check the metadata and the replicas, and name each damaged path
    Fsck(commands::fsck::Args),
    /// Write the metadata of a running cluster to a file
    Backup(commands::backup::Args),
    /// Build a NameNode from a backup, or review and finish a restore
    Restore(commands::restore::Args),
    /// Restart a cluster from one surviving NameNode, after a majority was lost for good
    Recover(commands::recover::Args),
    /// Show the progress of a rolling upgrade, or finish it
    Upgrade(commands::upgrade::Args),
    /// Inject faults into a test cluster under load and check for data loss
    Drill(commands::drill::Args),
    /// Check Overlog rule files for errors and points of order
    Check(commands::check::Args),
    /// Run, test, analyze and format Overlog programs
    Olg(commands::olg::Args),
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

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn arguments_are_consistent() {
        Cli::command().debug_assert();
    }
}
