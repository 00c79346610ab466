//! `boomfs query`: runs Overlog queries from an argument, a script or a prompt.

mod commands;
mod complete;
mod execute;
mod prompt;
mod proof;
mod session;

use crate::connection;
use crate::options::{ClusterOptions, parse};
use anyhow::Context;
use boomfs_cli_support::layout::Format;
use boomfs_client::QueryMode;
use boomfs_namenode::queries::Check;
use boomfs_query::Scope;
use execute::Options;
use session::Session;
use std::io::IsTerminal;
use std::path::PathBuf;

const MAX_SCRIPT_MIB: u64 = 64;

#[derive(clap::Args, Debug)]
#[command(
    after_help = "docs/using/QUERIES.md describes the relations and has more examples. On a partitioned cluster, a query describes the whole tree, as a mount shows it."
)]
pub(crate) struct Args {
    /// `? relation(A, B);` or `? head(A, B) :- body;`, optionally after helper rules. Without it, open a prompt or
    /// read a script from stdin
    #[arg(value_name = "QUERY")]
    query: Option<String>,
    /// Run the queries in a file; - is stdin
    #[arg(short, long, value_name = "FILE", conflicts_with = "query")]
    file: Option<PathBuf>,
    /// Output format
    #[arg(long, value_enum, default_value = "table")]
    format: Format,
    /// Print one JSON object per row; the same as --format json
    #[arg(long, conflicts_with = "format")]
    json: bool,
    /// Print the only column, or else the column Path, as raw bytes with a NUL after each value, for `xargs -0`
    #[arg(long, conflicts_with_all = ["format", "json", "human", "mode", "changes_only"])]
    print0: bool,
    /// In tables, show units and dates in columns with names such as Size, Bytes and Mtime
    #[arg(short = 'H', long)]
    human: bool,
    /// Sort by these columns, given by name or by position from 1: Size:desc,Path
    #[arg(long, value_name = "COLUMNS", value_delimiter = ',', value_parser = parse::sort_key, allow_hyphen_values = true)]
    #[arg(conflicts_with_all = ["watch", "changes_only", "why", "why_not"])]
    sort: Vec<(String, bool)>,
    /// Print at most this many rows [default: all, or 10 with --why]
    #[arg(long, value_name = "N", conflicts_with_all = ["watch", "changes_only"])]
    limit: Option<u64>,
    /// Print the result and then its changes, until interrupted
    #[arg(long, group = "mode")]
    watch: bool,
    /// Like --watch, but without the initial result
    #[arg(long, conflicts_with_all = ["explain", "why", "why_not"])]
    changes_only: bool,
    /// Print the plan instead of running the query
    #[arg(long, group = "mode")]
    explain: bool,
    /// Print the rules and rows behind each result
    #[arg(long, group = "mode")]
    why: bool,
    /// Print the first failing term of each rule that could have produced a result
    #[arg(long, group = "mode")]
    why_not: bool,
    /// Run the query in each partition on its own, and add a column Partition
    #[arg(long, env = "BOOMFS_PER_PARTITION", value_parser = clap::builder::FalseyValueParser::new())]
    per_partition: bool,
    /// Run the query on the observers instead of the NameNodes. A query that reads a materialized view always does
    #[arg(long, conflicts_with_all = ["explain", "why", "why_not", "partition"])]
    observer: bool,
    /// Query a snapshot, given as DIR/.snapshot/NAME or by its name if that is unique
    #[arg(long, value_name = "SNAPSHOT", conflicts_with_all = ["observer", "per_partition", "watch", "changes_only"])]
    at: Option<std::ffi::OsString>,
    /// Accept a result that this check would refuse; the error names the check. May be repeated
    #[arg(long, value_name = "CHECK", value_delimiter = ',')]
    allow: Vec<Check>,
    /// Accept an answer from any NameNode, or from an observer, which may be behind the leader
    #[arg(long)]
    stale: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
}

impl Args {
    fn options(&self) -> Options {
        let modes = [
            (self.changes_only, QueryMode::Changes),
            (self.watch, QueryMode::Watch),
            (self.explain, QueryMode::Explain),
            (self.why, QueryMode::Why),
            (self.why_not, QueryMode::WhyNot),
        ];
        Options {
            mode: modes
                .into_iter()
                .find_map(|(given, mode)| given.then_some(mode))
                .unwrap_or_default(),
            format: if self.json { Format::Json } else { self.format },
            human: self.human,
            print0: self.print0,
            order: self.sort.clone(),
            limit: self.limit,
            snapshot: None,
            allowed: self.allow.clone(),
            scope: match (self.observer, self.per_partition) {
                (true, _) => Scope::Observer { stale: self.stale },
                (false, true) => Scope::PerPartition,
                (false, false) => Scope::Tree,
            },
        }
    }

    /// The text of `--file` or of redirected stdin.
    fn script(&self) -> anyhow::Result<Option<String>> {
        let stdin = std::io::stdin();
        let text = match &self.file {
            Some(path) if path.as_os_str() != "-" => std::fs::File::open(path)
                .and_then(|file| boomfs_io::text::read_from(file, MAX_SCRIPT_MIB))
                .with_context(|| format!("cannot read {}", path.display()))?,
            None if self.query.is_some() || stdin.is_terminal() => return Ok(None),
            _ => boomfs_io::text::read_from(stdin.lock(), MAX_SCRIPT_MIB)
                .context("cannot read stdin")?,
        };
        Ok(Some(text))
    }
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let script = args.script()?;
    // Only the leader knows the observers.
    let stale = args.stale && !args.observer;
    let client = connection::observe(&args.cluster, "query", stale).await?;
    let (mut options, mut selected) = (args.options(), client.clone());
    if let Some(name) = &args.at {
        let (partition, id) = crate::admin::snapshots::find_named(&client, name).await?;
        (options.snapshot, selected) = (Some(id), partition);
    }
    let mut session = Session::new(&selected, options);
    let outcome = match (&args.query, &script) {
        (Some(query), _) => session.argument(boomfs_io::text::trim(query)).await,
        (None, Some(script)) => session.script(script).await,
        (None, None) => prompt::run(&mut session).await,
    };
    let closed = client.close().await;
    match outcome {
        Err(error) if !error.is::<execute::Quit>() => Err(error),
        _ => Ok(closed?),
    }
}
