//! `boomfs trash`: configures, lists and empties the trash.

mod copy;
mod restore;
mod scope;
mod select;
mod settings;

use crate::admin::partitions;
use crate::admin::queries::{about_stored, collect, rows, rows_in_scope};
use crate::options::{ClusterOptions, RemotePath, parse};
use crate::{connection, host, output};
use boomfs_client::Client;
use jiff::SignedDuration;
use scope::{partitions_with_entries, prefix};
use serde::Deserialize;
use serde_json::json;
use std::fmt::Write;
use std::time::Duration;

const DEFAULT_KEEP: Duration = Duration::from_hours(24);
const DEFAULT_MIN_FREE: u32 = 5;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Command,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Keep deleted files and directories, or change how long they are kept
    Enable {
        /// How long to keep them, such as 30m, 1h or 7d [default: unchanged, initially 1d]
        #[arg(long, value_name = "DURATION", value_parser = parse::duration)]
        keep: Option<Duration>,
        /// Delete the oldest entries early while less than this share of the space is free [default: unchanged,
        /// initially 5]
        #[arg(long, value_name = "PERCENT", value_parser = clap::value_parser!(u32).range(1..100))]
        min_free: Option<u32>,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Stop keeping deleted files; existing entries stay until they expire
    Disable {
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Show the settings and the size of the trash
    Status {
        /// Print a JSON object
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// List deleted files and directories
    Ls {
        /// List only this path in the cluster and everything below it
        #[arg(default_value = "/")]
        path: RemotePath,
        /// Print one JSON object per entry
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Restore a deleted file or directory tree
    Restore(restore::Args),
    /// Permanently delete everything in the trash
    Empty {
        #[command(flatten)]
        cluster: ClusterOptions,
    },
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = match &args.command {
        Command::Status { cluster, .. } | Command::Ls { cluster, .. } => {
            connection::observe(cluster, "trash", false).await?
        }
        Command::Enable { cluster, .. }
        | Command::Disable { cluster }
        | Command::Empty { cluster }
        | Command::Restore(restore::Args { cluster, .. }) => {
            connection::connect(cluster, "trash").await?
        }
    };
    let outcome = match &args.command {
        Command::Enable {
            keep,
            min_free,
            cluster,
        } => configure(&client, cluster, true, *keep, *min_free).await,
        Command::Disable { cluster } => configure(&client, cluster, false, None, None).await,
        Command::Status { json, .. } => status(&client, *json).await,
        Command::Ls { path, json, .. } => list(&client, path, *json).await,
        Command::Restore(args) => restore::run(&client, args).await,
        Command::Empty { .. } => empty(&client).await,
    };
    connection::close(&client, outcome).await
}

struct Policy {
    enabled: bool,
    keep: Duration,
    min_free: u32,
}

impl Policy {
    async fn read(client: &Client) -> anyhow::Result<Policy> {
        let query = "? policy(Enabled, Keep, MinFree) :- trash_policy(Enabled, Keep, MinFree);";
        let stored = rows(client, query).await?.pop();
        let stored = stored.map(|(on, keep, free)| (on, Duration::from_nanos(keep), free));
        let (enabled, keep, min_free) = stored.unwrap_or((false, DEFAULT_KEEP, DEFAULT_MIN_FREE));
        Ok(Policy {
            enabled,
            keep,
            min_free,
        })
    }

    fn describe(&self) -> String {
        let keep = SignedDuration::try_from(self.keep).unwrap_or(SignedDuration::MAX);
        match self.enabled {
            true => format!(
                "the trash keeps deleted files for {keep:#}, or until less than {}% of the space is free",
                self.min_free
            ),
            false => "the trash is disabled; `boomfs trash enable` turns it on".to_owned(),
        }
    }
}

async fn configure(
    client: &Client,
    cluster: &ClusterOptions,
    enabled: bool,
    keep: Option<Duration>,
    min_free: Option<u32>,
) -> anyhow::Result<()> {
    // Deletions that mounts have already completed fall under the old settings.
    totals(client).await?;
    let old = Policy::read(client).await?;
    let new = Policy {
        enabled,
        keep: keep.unwrap_or(old.keep),
        min_free: min_free.unwrap_or(old.min_free),
    };
    client
        .set_trash(&host::caller()?, enabled, new.keep, new.min_free)
        .await?;
    partitions::await_copies(
        client,
        cluster.timeout,
        "the settings of the trash were changed",
    )
    .await?;
    output::line(&new.describe())
}

/// The number of entries, and the bytes that only the trash keeps, before replication.
async fn totals(client: &Client) -> anyhow::Result<(u64, u64)> {
    let query = "? totals(Entries, Bytes) :- trash_totals(Entries, Bytes);";
    let all: Vec<(u64, u64)> = rows_in_scope(client, query).await?;
    Ok(all
        .iter()
        .fold((0, 0), |sum, one| (sum.0 + one.0, sum.1 + one.1)))
}

async fn status(client: &Client, as_json: bool) -> anyhow::Result<()> {
    let (policy, (entries, bytes)) = (Policy::read(client).await?, totals(client).await?);
    if as_json {
        return output::json(&json!({
            "enabled": policy.enabled, "keep_seconds": policy.keep.as_secs(), "min_free_percent": policy.min_free,
            "entries": entries, "bytes": bytes,
        }));
    }
    let (settings, size) = (policy.describe(), output::size(bytes));
    output::line(&format!("{settings}\nentries: {entries}, size: {size}"))
}

async fn empty(client: &Client) -> anyhow::Result<()> {
    let (entries, bytes) = totals(client).await?;
    for (_, partition) in client.scope().await? {
        partition.empty_trash(&host::caller()?).await?;
    }
    let size = output::size(bytes);
    output::line(&format!(
        "entries deleted: {entries}; {size} will be freed in the background"
    ))
}

/// A row of `trash_entry`, in the order of the listing.
#[derive(Deserialize, PartialEq, Eq, PartialOrd, Ord)]
struct ListedEntry {
    path: String,
    deleted: i64,
    id: u64,
    kind: String,
    size: u64,
    uid: u32,
    deleted_by: u32,
}

async fn list(client: &Client, path: &RemotePath, as_json: bool) -> anyhow::Result<()> {
    let query = format!(
        "? entries(Path, Deleted, Id, Kind, Size, Owner, By) :-
            trash_entry(Path, Kind, Size, Owner, Deleted, By, _, Id), starts_with(Path + \"/\", {});",
        prefix(path)
    );
    let mut entries: Vec<ListedEntry> = Vec::new();
    for client in partitions_with_entries(client, path).await? {
        entries.extend(collect(&client, about_stored(&query)).await?);
    }
    entries.sort_unstable();
    if entries.is_empty() && !as_json {
        let policy = Policy::read(client).await?.describe();
        return output::line(&format!("nothing under {path} is in the trash; {policy}"));
    }
    if !as_json {
        output::line("deleted (UTC)        by UID          ID  type           size  path")?;
    }
    for page in entries.chunks(1024) {
        let mut lines = String::new();
        for entry in page {
            let ListedEntry { path, id, kind, .. } = entry;
            let (deleted, by) = (output::time(entry.deleted), entry.deleted_by);
            if as_json {
                let object = json!({
                    "path": path, "id": id, "kind": kind, "size": entry.size, "uid": entry.uid,
                    "deleted": deleted, "deleted_by": by,
                });
                writeln!(lines, "{object}")?;
            } else {
                let (size, path) = (output::size(entry.size), output::plain(path));
                writeln!(
                    lines,
                    "{deleted}  {by:>6}  {id:>10}  {kind:<7}  {size:>10}  {path}"
                )?;
            }
        }
        output::raw(lines.as_bytes())?;
    }
    Ok(())
}
