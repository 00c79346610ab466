//! `boomfs fs`: files and directories without a mount.

mod access;
mod cat;
mod chmod;
mod chown;
mod clone;
mod copy;
mod display;
mod du;
mod get;
mod job_pool;
mod ls;
mod mkdir;
mod mv;
mod progress;
mod put;
mod rm;
mod setec;
mod setrep;
mod stat;
mod tree;

use crate::options::ClusterOptions;
use crate::{connection, errors, host};
use clap::Subcommand;
use tree::Tree;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// For read-only commands: accept an answer from any NameNode, which may be behind the leader
    #[arg(long)]
    stale: bool,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List directories
    Ls(ls::Args),
    /// Print files
    Cat(cat::Args),
    /// Copy from this machine into the cluster
    Put(put::Args),
    /// Copy from the cluster to this machine
    Get(get::Args),
    /// Create directories
    Mkdir(mkdir::Args),
    /// Remove files and directories
    Rm(rm::Args),
    /// Move or rename files and directories
    Mv(mv::Args),
    /// Make a writable copy that shares the data of a file or directory
    Clone(clone::Args),
    /// Show file attributes and block locations
    Stat(stat::Args),
    /// Show disk usage
    Du(du::Args),
    /// Change permissions
    Chmod(chmod::Args),
    /// Change owner and group
    Chown(chown::Args),
    /// Change the replication factor of files
    Setrep(setrep::Args),
    /// Store files with an erasure code instead of replicas
    Setec(setec::Args),
}

/// Runs a subcommand. An error on one path does not stop the remaining paths.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let caller = host::caller()?;
    let client = match &args.command {
        // Reads need no session, and therefore no log entry.
        Command::Ls(_) | Command::Cat(_) | Command::Get(_) | Command::Stat(_) | Command::Du(_) => {
            connection::observe(&args.cluster, "fs", args.stale).await?
        }
        _ if args.stale => {
            return Err(errors::usage(
                "--stale applies only to the read-only commands ls, cat, get, stat and du",
            ));
        }
        _ => connection::connect(&args.cluster, "fs").await?,
    };
    let tree = Tree {
        client: client.clone(),
        caller,
    };
    let outcome = match args.command {
        Command::Ls(args) => ls::run(&tree, &args).await,
        Command::Cat(args) => cat::run(&tree, &args).await,
        Command::Put(args) => put::run(&tree, args).await,
        Command::Get(args) => get::run(&tree, args).await,
        Command::Mkdir(args) => mkdir::run(&tree, &args).await,
        Command::Rm(args) => rm::run(&tree, &args).await,
        Command::Mv(args) => mv::run(&tree, &args).await,
        Command::Clone(args) => clone::run(&tree, &args).await,
        Command::Stat(args) => stat::run(&tree, &args).await,
        Command::Du(args) => du::run(&tree, &args).await,
        Command::Chmod(args) => chmod::run(&tree, &args).await,
        Command::Chown(args) => chown::run(&tree, &args).await,
        Command::Setec(args) => setec::run(&tree, &args).await,
        Command::Setrep(args) => setrep::run(&tree, &args).await,
    };
    connection::close(&client, outcome).await
}
