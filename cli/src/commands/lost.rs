//! `boomfs lost`: byte ranges that were lost from all replicas.

use crate::admin::queries;
use crate::options::ClusterOptions;
use crate::{connection, host, output};
use boomfs_client::Client;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    #[command(flatten)]
    cluster: ClusterOptions,
    /// Print one JSON object per lost range
    #[arg(long)]
    json: bool,
    /// Acknowledge these entries and remove them from the list. A lost range inside a file then reads as zeros
    #[arg(long, value_name = "NUMBER", value_delimiter = ',')]
    forget: Vec<u64>,
}

/// A row of the table `lost`: number, inode, offset, length, time (ns since the epoch), whether reading it fails.
#[derive(Debug, Deserialize)]
struct LostRange(u64, u64, u64, u64, i64, bool);

/// Lists or acknowledges lost ranges.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    if args.forget.is_empty() {
        let client = connection::observe(&args.cluster, "lost", false).await?;
        return connection::close(&client, list(&client, args.json).await).await;
    }
    let client = connection::connect(&args.cluster, "lost").await?;
    let mut outcome = Ok(());
    for loss in &args.forget {
        let forgotten = client.forget_loss(&host::caller()?, *loss).await;
        outcome = outcome.and(forgotten);
    }
    connection::close(&client, outcome.map_err(Into::into)).await
}

async fn list(client: &Client, as_json: bool) -> anyhow::Result<()> {
    let mut all: Vec<LostRange> =
        queries::rows_in_scope(client, "? lost(Loss, Ino, Offset, Length, At, Held);").await?;
    all.sort_by_key(|lost| lost.0);
    // A file may have several links, or none.
    let query = "? named(Ino, Path) :- lost(Ino: Ino), fqpath(Path, Ino);";
    let names = queries::rows_in_scope::<(u64, String)>(client, query).await?;
    let names: BTreeMap<u64, String> = names.into_iter().collect();
    if as_json {
        return all.iter().try_for_each(|LostRange(loss, ino, offset, length, at, held)| {
            output::json(&json!({
                "number": loss, "path": names.get(ino), "ino": ino, "offset": offset, "length": length,
                "at": output::time(*at), "readable": !held,
            }))
        });
    }
    if all.is_empty() {
        return output::line("no unacknowledged data loss");
    }
    let query = "? deleted(Ino, Path) :- lost(Ino: Ino), trash_entry(Path, Ino: Ino);";
    let trashed =
        BTreeMap::from_iter(queries::rows_in_scope::<(u64, String)>(client, query).await?);
    let mut table = output::table(&["number", "file", "offset", "bytes", "time (UTC)", "effect"]);
    for LostRange(loss, ino, offset, length, at, held) in &all {
        let removed = || match trashed.get(ino) {
            Some(path) => format!("{path} (in the trash)"),
            None => format!("(inode {ino}, removed)"),
        };
        table.add_row([
            loss.to_string(),
            output::plain(&names.get(ino).cloned().unwrap_or_else(removed)),
            offset.to_string(),
            length.to_string(),
            output::time(*at),
            if *held {
                "reads fail with EIO"
            } else {
                "file was truncated"
            }
            .to_owned(),
        ]);
    }
    output::line(&table.to_string())
}
