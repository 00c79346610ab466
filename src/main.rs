//! The `boomfs` command.
//!
//! Each subcommand has a module that parses its arguments, calls the libraries and prints. They share [`cluster`]
//! (connecting), [`failure`] (errors) and [`output`] (formatting).
//!
//! **Invariant:** this crate contains no filesystem logic.
#![allow(clippy::disallowed_methods)] // This crate never runs in the simulator.
#![deny(clippy::print_stderr, clippy::print_stdout)] // They panic when the write fails: use `log` and `output`.

mod account;
mod backup;
mod bench;
mod check;
mod cli;
mod cluster;
mod config;
mod datanode;
mod drill;
mod failure;
mod fs;
mod fsck;
mod gateway;
mod hdfs;
mod help;
mod helper;
mod http;
mod keys;
mod log;
mod lost;
mod members;
mod mount;
mod mountpoint;
mod namenode;
mod olg;
mod output;
mod owner;
mod partition;
mod query;
mod query_options;
mod quota;
mod replication;
mod restore;
mod signals;
mod stats;
mod status;
mod status_query;
mod token;
mod trash;
mod umount;
mod up;
mod upgrade;
mod users;

use clap::FromArgMatches;
use cli::{Cli, Command};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use std::process::ExitCode;

/// Rows and messages are many small allocations, which mimalloc serves faster than the system allocator.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    let cli = match parse() {
        Ok(Some(cli)) => cli,
        Ok(None) => return ExitCode::SUCCESS,
        Err(error) => return failure::report(&error),
    };
    log::start(cli.verbose);
    failure::report_panics();
    let result = run(cli.command, cli.verbose);
    log::flush();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => failure::report(&error),
    }
}

/// Parses the command line and the configuration. `None` if a mount helper has nothing to do.
fn parse() -> anyhow::Result<Option<Cli>> {
    let Some(args) = helper::arguments(std::env::args_os().collect())? else {
        return Ok(None);
    };
    let command = help::command();
    let args = config::apply(&command, args)?;
    let cli = Cli::from_arg_matches(&command.get_matches_from(args));
    Ok(Some(cli.unwrap_or_else(|error| error.exit())))
}

fn run(command: Command, verbose: u8) -> anyhow::Result<()> {
    match command {
        Command::Check(args) => return check::run(&args),
        Command::Olg(args) => return olg::run(&args),
        Command::Completions { shell } => return help::completions(shell),
        Command::Manpages { dir } => return help::manpages(&dir),
        Command::Umount(args) => return umount::run(&args),
        Command::Mount(args) if args.is_remount() => return mount::remount(&args),
        Command::Mount(args) if args.background => return mount::background(&args, verbose),
        _ => {}
    }
    if matches!(
        command,
        Command::Up(_)
            | Command::Namenode(_)
            | Command::Datanode(_)
            | Command::Mount(_)
            | Command::Gateway(_)
    ) {
        log::write_in_background();
    }
    raise_open_files();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|why| anyhow::anyhow!("cannot start threads: {why}"))?;
    let result = runtime.block_on(async {
        match command {
            Command::Up(args) => up::run(args).await,
            Command::Namenode(args) => namenode::run(args).await,
            Command::Datanode(args) => datanode::run(args).await,
            Command::Partition(args) => partition::run(args).await,
            Command::Gateway(args) => gateway::run(args).await,
            Command::Hdfs(args) => hdfs::run(args).await,
            Command::Account(args) => account::run(args).await,
            Command::Bench(args) => bench::run(args).await,
            Command::Mount(args) if args.asks_for_stats() => args.show_stats().await,
            Command::Mount(args) => mount::run(args).await,
            Command::Fs(args) => fs::run(args).await,
            Command::Query(args) => query::run(args).await,
            Command::Status(args) => status::run(args).await,
            Command::Token(args) => token::run(args).await,
            Command::Revoke(args) => token::revoke(args).await,
            Command::Quota(args) => quota::run(args).await,
            Command::Trash(args) => trash::run(args).await,
            Command::Balance(args) => replication::balance::run(args).await,
            Command::Policy(args) => replication::policy::run(args).await,
            Command::Lost(args) => lost::run(args).await,
            Command::Fsck(args) => fsck::run(args).await,
            Command::Backup(args) => backup::run(args).await,
            Command::Restore(args) => restore::run(args).await,
            Command::Recover(args) => restore::recover(args).await,
            Command::Upgrade(args) => upgrade::run(args).await,
            Command::Drill(args) => drill::run(args).await,
            Command::Check(_)
            | Command::Olg(_)
            | Command::Umount(_)
            | Command::Completions { .. }
            | Command::Manpages { .. } => Ok(()),
        }
    });
    // A thread blocked on a file or terminal must not delay the exit.
    runtime.shutdown_background();
    result
}

/// Raises the soft limit on open files to the hard limit. Servers need more than the usual 1,024 for their connections.
fn raise_open_files() {
    let limit = getrlimit(Resource::Nofile);
    let most = Rlimit {
        current: limit.maximum,
        ..limit
    };
    if let Err(why) = setrlimit(Resource::Nofile, most) {
        tracing::debug!(?limit, "cannot raise the limit on open files: {why}");
    }
}
