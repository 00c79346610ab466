//! `boomfs olg`: tools for rule files.

use crate::failure::Tally;
use crate::output;
use anyhow::{Context, anyhow, bail};
use std::path::{Path, PathBuf};

/// Arguments of `boomfs olg`.
#[derive(clap::Args, Debug)]
pub struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, clap::Subcommand)]
enum Command {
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

/// Formats or checks each file, continuing after failures.
///
/// # Errors
/// A file cannot be read or written, does not parse, or with `--check` is not formatted.
pub fn run(args: &Args) -> anyhow::Result<()> {
    let Command::Fmt { files, check } = &args.command;
    let mut tally = Tally::default();
    for file in files {
        tally.take(format(file, *check));
    }
    tally.end()
}

fn format(file: &Path, check: bool) -> anyhow::Result<()> {
    let name = file.display();
    let old = std::fs::read_to_string(file).with_context(|| format!("cannot read {name}"))?;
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
