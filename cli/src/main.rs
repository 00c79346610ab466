//! The `boomfs` command.
//!
//! [`cli`] parses the command line, and [`commands`] has one module per subcommand. All other modules support the
//! commands and never import them.
//!
//! **Invariant:** this crate contains no filesystem logic.
#![allow(clippy::disallowed_methods)] // This crate never runs in the simulator.
#![deny(clippy::print_stderr, clippy::print_stdout)] // They panic when the write fails: use `log` and `output`.

mod admin;
mod cli;
mod commands;
mod config;
mod connection;
mod credentials;
mod data_dir;
mod discovery;
mod errors;
mod host;
mod http;
mod log;
mod memory;
mod options;
mod output;
mod recovery;

use clap::FromArgMatches;
use cli::{Cli, Command, help, mount_helper};
use std::process::ExitCode;

fn main() -> ExitCode {
    let cli = match parse() {
        Ok(Some(cli)) => cli,
        Ok(None) => return ExitCode::SUCCESS,
        Err(error) => return errors::report(&error),
    };
    if let Command::Mount(args) = &cli.command
        && let Some(subject) = args.system_log_subject()
    {
        log::use_system_log(subject);
    }
    log::start(cli.verbose);
    errors::report_panics();
    let result = run(cli.command, cli.verbose);
    log::flush();
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => errors::report(&error),
    }
}

/// Parses the command line and the configuration. `None` if a mount helper has nothing to do.
fn parse() -> anyhow::Result<Option<Cli>> {
    let Some(args) = mount_helper::arguments(std::env::args_os().collect())? else {
        return Ok(None);
    };
    let command = help::command();
    let args = config::apply(&command, args)?;
    let cli = Cli::from_arg_matches(&command.get_matches_from(args));
    Ok(Some(cli.unwrap_or_else(|error| error.exit())))
}

fn run(command: Command, verbose: u8) -> anyhow::Result<()> {
    match command {
        Command::Check(args) => return commands::check::run(&args),
        Command::Olg(args) => return commands::olg::run(&args),
        Command::Completions { shell } => {
            return commands::completions::run(help::command(), shell);
        }
        Command::Manpages { dir } => return commands::manpages::run(help::command(), &dir),
        Command::Umount(args) => return commands::umount::run(&args),
        Command::Mount(args) => return commands::mount::run(&args, verbose),
        _ => {}
    }
    if matches!(
        command,
        Command::Up(_)
            | Command::Namenode(_)
            | Command::Datanode(_)
            | Command::Gateway(_)
            | Command::Observer(_)
    ) {
        memory::defer_huge_pages(memory::LARGE_BYTES);
        log::write_in_background();
    }
    host::raise_open_files();
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .enable_all()
        .build()
        .map_err(|why| anyhow::anyhow!("cannot start threads: {why}"))?;
    let result = runtime.block_on(async {
        match command {
            Command::Up(args) => commands::up::run(args).await,
            Command::Namenode(args) => commands::namenode::run(args).await,
            Command::Datanode(args) => commands::datanode::run(args).await,
            Command::Partition(args) => commands::partition::run(args).await,
            Command::Gateway(args) => commands::gateway::run(args).await,
            Command::Hdfs(args) => commands::hdfs::run(args).await,
            Command::Account(args) => commands::account::run(args).await,
            Command::Bench(args) => commands::bench::run(args).await,
            Command::Fs(args) => commands::fs::run(args).await,
            Command::Query(args) => commands::query::run(args).await,
            Command::View(args) => commands::view::run(args).await,
            Command::Observer(args) => commands::observer::run(args).await,
            Command::Status(args) => commands::status::run(args).await,
            Command::Token(args) => commands::token::run(args).await,
            Command::Revoke(args) => commands::revoke::run(args).await,
            Command::Quota(args) => commands::quota::run(args).await,
            Command::Snapshot(args) => commands::snapshot::run(args).await,
            Command::Trash(args) => commands::trash::run(args).await,
            Command::Balance(args) => commands::balance::run(args).await,
            Command::Changes(args) => commands::changes::run(args).await,
            Command::Policy(args) => commands::policy::run(args).await,
            Command::Lost(args) => commands::lost::run(args).await,
            Command::Fsck(args) => commands::fsck::run(args).await,
            Command::Backup(args) => commands::backup::run(args).await,
            Command::Restore(args) => commands::restore::run(args).await,
            Command::Recover(args) => commands::recover::run(args).await,
            Command::Upgrade(args) => commands::upgrade::run(args).await,
            Command::Drill(args) => commands::drill::run(args).await,
            Command::Check(_)
            | Command::Olg(_)
            | Command::Mount(_)
            | Command::Umount(_)
            | Command::Completions { .. }
            | Command::Manpages { .. } => Ok(()),
        }
    });
    // A thread blocked on a file or terminal must not delay the exit.
    runtime.shutdown_background();
    result
}
