//! `boomfs olg`: tools for rule files.

mod coordinate;
mod printer;
mod program;
mod repl;
mod resources;
mod run;
mod search;
mod serve;

use super::check;
use crate::errors::Tally;
use crate::output;
use anyhow::{Context, anyhow, bail};
use std::path::{Path, PathBuf};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
    /// Run a program on simulated nodes and print rows as facts
    Run(run::Args),
    /// Enter rules, events and queries at a prompt
    Repl(repl::Args),
    /// Search for message losses and crashes that violate a specification
    Ldfi(search::Args),
    /// Test a specification on generated inputs and delivery orders
    Test(search::Args),
    /// Print a program with added rules that seal or order its messages
    Coordinate(coordinate::Args),
    /// Run one node of a program on real sockets, with durable tables and events in JSON
    Serve(serve::Args),
    /// Check rule files for errors and, with --order, for points of order
    Check(check::Args),
    /// Format Overlog rule files in place
    Fmt {
        /// Files to format
        #[arg(value_name = "FILE", required = true)]
        files: Vec<PathBuf>,
        /// Fail if a file is not formatted, without changing it
        #[arg(long)]
        check: bool,
    },
}

pub(crate) fn run(args: &Args) -> anyhow::Result<()> {
    match &args.command {
        Command::Run(args) => run::run(args),
        Command::Repl(args) => repl::run(args),
        Command::Ldfi(args) => search::run(args, false),
        Command::Test(args) => search::run(args, true),
        Command::Coordinate(args) => coordinate::run(args),
        Command::Serve(args) => serve::run(args),
        Command::Check(args) => check::run(args),
        Command::Fmt { files, check } => {
            let mut tally = Tally::default();
            for file in files {
                tally.take(format(file, *check));
            }
            tally.end()
        }
    }
}

fn format(file: &Path, check: bool) -> anyhow::Result<()> {
    let name = file.display();
    let old = std::fs::File::open(file).and_then(|file| boomfs_io::text::read_from(file, 1024));
    let old = old.with_context(|| format!("cannot read {name}"))?;
    let new = overlog::format(&old).map_err(|mut diagnostics| {
        for source in &mut diagnostics.sources {
            source.name = name.to_string();
        }
        anyhow!("cannot format {name}:\n{diagnostics}")
    })?;
    if new == old {
        return Ok(());
    }
    if check {
        bail!("{name} is not formatted; run `boomfs olg fmt {name}`");
    }
    std::fs::write(file, new).with_context(|| format!("cannot write {name}"))?;
    output::line(&format!("{name}: formatted"))
}
