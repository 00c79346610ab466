//! `boomfs changes`: configures the change log.

mod consumer;
mod print;

use crate::admin::partitions;
use crate::admin::queries::{flush_mounts, optional_rows};
use crate::connection::{self, with_session};
use crate::options::{ClusterOptions, parse};
use crate::{host, output};
use boomfs_client::{ChangeFilter, ChangeStart, Client, Op};
use jiff::SignedDuration;
use serde::Deserialize;
use serde_json::json;

const DEFAULT: Settings = Settings {
    enabled: false,
    keep_ns: 7 * 86_400_000_000_000,
    max_bytes: 1 << 30,
};

#[derive(clap::Args, Debug)]
#[command(args_conflicts_with_subcommands = true)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<Command>,
    #[command(flatten)]
    print: print::Args,
}

#[derive(clap::Subcommand, Debug)]
enum Command {
    /// Start to record changes, or change the limits of the log
    Enable {
        /// How long to keep a change, such as 12h or 30d [default: unchanged, initially 7d]
        #[arg(long = "keep", value_name = "DURATION", value_parser = parse::duration_ns)]
        keep_ns: Option<u64>,
        /// Delete the oldest changes early if they take more than this on a NameNode [default: unchanged, initially
        /// 1GiB]
        #[arg(long = "max-size", value_name = "SIZE", value_parser = parse::bytes)]
        max_bytes: Option<u64>,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Stop recording changes, and delete the log
    Disable {
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Show the settings, the time of the oldest change and a cursor for the present
    Status {
        /// Print a JSON object
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
}

#[derive(Clone, Copy, Deserialize)]
struct Settings {
    enabled: bool,
    keep_ns: u64,
    max_bytes: u64,
}

impl Settings {
    /// The flush lets the changes that mounts have completed fall under the old settings.
    async fn read(client: &Client) -> anyhow::Result<Settings> {
        let text = "? r(Enabled, Keep, MaxBytes) :- change_log(Enabled, Keep, MaxBytes);";
        flush_mounts(client).await?;
        Ok(optional_rows(client, text).await?.pop().unwrap_or(DEFAULT))
    }

    fn describe(self) -> String {
        let keep = SignedDuration::from_nanos(self.keep_ns.cast_signed());
        match self.enabled {
            true => format!(
                "the change log keeps changes for {keep:#}, or until they take {}",
                output::size(self.max_bytes)
            ),
            false => "the change log is disabled; `boomfs changes enable` turns it on".to_owned(),
        }
    }
}

pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    match args.command {
        None => print::run(&args.print).await,
        Some(Command::Enable {
            keep_ns,
            max_bytes,
            cluster,
        }) => configure(&cluster, true, keep_ns, max_bytes).await,
        Some(Command::Disable { cluster }) => configure(&cluster, false, None, None).await,
        Some(Command::Status { json, cluster }) => {
            let client = connection::observe(&cluster, "changes", false).await?;
            connection::close(&client, status(&client, json).await).await
        }
    }
}

async fn configure(
    cluster: &ClusterOptions,
    enabled: bool,
    keep_ns: Option<u64>,
    max_bytes: Option<u64>,
) -> anyhow::Result<()> {
    with_session(cluster, "changes", async |client| {
        let old = Settings::read(client).await?;
        let new = Settings {
            enabled,
            keep_ns: keep_ns.unwrap_or(old.keep_ns),
            max_bytes: max_bytes.unwrap_or(old.max_bytes),
        };
        let op = Op::SetChangeLog {
            enabled,
            keep_ns: new.keep_ns,
            max_bytes: new.max_bytes,
        };
        client.command(&host::caller()?, op).await?;
        let done = "the settings of the change log were changed";
        partitions::await_copies(client, cluster.timeout, done).await?;
        output::line(&new.describe())
    })
    .await
}

async fn status(client: &Client, as_json: bool) -> anyhow::Result<()> {
    let settings = Settings::read(client).await?;
    let (mut oldest_ns, mut cursor) = (None, None);
    if settings.enabled {
        let open = async |start| client.changes(&start, ChangeFilter::default()).await;
        cursor = Some(open(ChangeStart::Now).await?.cursor().to_string());
        let oldest = open(ChangeStart::Oldest).await?;
        oldest_ns = oldest.peek().map(|record| record.time_ns);
    }
    if as_json {
        return output::json(&json!({
            "enabled": settings.enabled, "keep_seconds": settings.keep_ns / 1_000_000_000,
            "max_bytes": settings.max_bytes, "oldest_ns": oldest_ns, "cursor": cursor,
        }));
    }
    let oldest = oldest_ns.map(|ns| format!("oldest change: {} UTC", output::time(ns)));
    let cursor = cursor.map(|cursor| format!("cursor: {cursor}"));
    let mut lines = [settings.describe()]
        .into_iter()
        .chain(oldest)
        .chain(cursor);
    lines.try_for_each(|line| output::line(&line))
}
