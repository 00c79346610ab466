//! `boomfs restore status` and `boomfs restore finish`: what differs from the restored metadata, and accepting it.

use crate::admin::queries::{about_stored, each_row, optional_rows, rows};
use crate::admin::state::{self, await_safe_mode_end};
use crate::admin::{ADMIN, detached, partitions};
use crate::errors::Tally;
use crate::log::note;
use crate::options::ClusterOptions;
use crate::{connection, output};
use anyhow::{Context, bail, ensure};
use boomfs_client::{Client, Partition};
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The subcommands of `boomfs restore`.
#[derive(clap::Subcommand, Debug)]
pub(crate) enum Command {
    /// List the files that changed after the backup, and count the newer blocks that are being kept
    Status {
        /// Print one JSON object per changed file, and then one with the totals
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
    /// Accept the restored metadata and end the restore, in every partition that has one
    Finish {
        /// Delete the blocks that are newer than the backup, and record missing blocks as lost
        #[arg(long)]
        discard: bool,
        /// Do not wait for DataNodes that have not reported since the restore, nor for files to adopt their blocks
        #[arg(long)]
        force: bool,
        /// Print one JSON object
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        cluster: ClusterOptions,
    },
}

const TOTALS: &str = "? r(Since, Waiting, Blocks, Bytes, Missing) :- restoring(Since, Limit),
    Waiting := list<Node> { datanode(Node), Node < Limit, notin restore_witness(Node) },
    Blocks := count<*> { newer_block(_) }, Bytes := sum<Length> { newer_block(_, Length) },
    Missing := count<*> { under_replicated(Block, 0), block(Block, Ino, Length: Size), Size > 0,
        notin inode(Ino, Nlink: 0) };";

/// Has a row while files may still adopt blocks. It is a query of its own, because a NameNode of 0.2.0 refuses it.
const SEARCH: &str = "? r(Reporting) :- Reporting := list<Node> { awaited_position_report(Node) },
    Passes := count<*> { is_adopting() }, Reporting != [] || Passes > 0;";
const ADOPTION_TIMEOUT: Duration = Duration::from_secs(30);
const POLL: Duration = Duration::from_millis(200);

const CHANGES: &str = r#"lacks(Ino) :- missing(Block, Ino), block(Block, Length: Length), Length > 0;
    change(Ino, "missing") :- lacks(Ino);
    change(Ino, How) :- changed_since_backup(Ino, How), notin lacks(Ino);
    ? r(Path, Ino, How) :- change(Ino, How), fqpath(Path, Ino);"#;

/// The row of [`TOTALS`].
#[derive(Deserialize)]
struct Totals {
    since_ns: i64,
    waiting: BTreeSet<u64>,
    newer_blocks: u64,
    newer_bytes: u64,
    missing_blocks: u64,
    #[serde(skip)]
    is_adopting: bool,
}

pub(crate) async fn run(command: Command) -> anyhow::Result<()> {
    let (client, outcome) = match command {
        Command::Status { json, cluster } => {
            let client = connection::observe(&cluster, "restore", false).await?;
            let outcome = match each_open(&client, json, async |own, name| {
                status(own, name, json).await
            })
            .await
            {
                Ok(false) if json => output::json(&json!({ "restoring": false })),
                Ok(false) => output::line("no restore is in progress"),
                outcome => outcome.map(drop),
            };
            (client, outcome)
        }
        Command::Finish {
            discard,
            force,
            json,
            cluster,
        } => {
            let client = connection::connect(&cluster, "restore").await?;
            let each =
                async |own: &Client, name: &str| finish(own, name, discard, force, json).await;
            let outcome = each_open(&client, json, each).await.and_then(|any| {
                ensure!(any, "no restore is in progress");
                Ok(())
            });
            (client, outcome)
        }
    };
    if outcome.is_ok() {
        detached::mention(&client).await;
    }
    connection::close(&client, outcome).await
}

/// Runs `work` in each partition of the client's scope that has an open restore, even if one fails. It gets the name
/// of the partition. Returns whether there was any.
async fn each_open(
    client: &Client,
    as_json: bool,
    work: impl AsyncFn(&Client, &str) -> anyhow::Result<()>,
) -> anyhow::Result<bool> {
    let scope = client.scope().await?;
    let one = async |partition: &Partition, own: &Client| {
        if state::open_restore(own).await?.is_none() {
            return anyhow::Ok(false);
        }
        if scope.len() > 1 && !as_json {
            output::line(&format!("partition {}:", partitions::name(partition)))?;
        }
        work(own, &partition.name()).await.map(|()| true)
    };
    if let [(partition, own)] = scope.as_slice() {
        return one(partition, own).await;
    }
    let (mut tally, mut any) = (Tally::default(), false);
    for (partition, own) in &scope {
        let done = one(partition, own).await;
        let done = done.with_context(|| format!("partition {}", partitions::name(partition)));
        any |= tally.take(done) == Some(true);
    }
    tally.end().map(|()| any)
}

/// Waits so long for the files to adopt their blocks, which would otherwise count as newer and as missing.
async fn totals(client: &Client, patience: Duration) -> anyhow::Result<Totals> {
    await_safe_mode_end(client).await?;
    let started = Instant::now();
    let mut has_noted = false;
    let search = loop {
        let search = optional_rows::<(Vec<u64>,)>(client, SEARCH).await?.pop();
        if search.is_none() || started.elapsed() >= patience {
            break search;
        }
        if started.elapsed() > patience / 6 && !std::mem::replace(&mut has_noted, true) {
            note!("boomfs: waiting for the restored files to adopt their newer blocks");
        }
        tokio::time::sleep(POLL).await;
    };
    let Some(mut totals) = rows::<Totals>(client, TOTALS).await?.pop() else {
        bail!("the restore has just been finished");
    };
    if let Some((reporting,)) = search {
        totals.is_adopting = true;
        totals.waiting.extend(reporting);
    }
    Ok(totals)
}

async fn status(client: &Client, partition: &str, as_json: bool) -> anyhow::Result<()> {
    let totals = totals(client, ADOPTION_TIMEOUT).await?;
    let mut changed = 0_u64;
    let print = |(path, ino, how): (String, u64, String)| {
        changed += 1;
        let meaning = match how.as_str() {
            "missing" => {
                "some blocks are gone; it was deleted or truncated after the backup, or its DataNodes are down"
            }
            "rewritten" => {
                "it was written after the backup, and has the newer data at its earlier length"
            }
            _ => "it was being written during the backup, and may have newer data",
        };
        match as_json {
            true => output::json(&json!({ "path": path, "ino": ino, "change": how })),
            false => output::line(&format!("{}: {how}: {meaning}", output::plain(&path))),
        }
    };
    each_row(client, about_stored(CHANGES), print).await?;
    let Totals {
        waiting,
        newer_blocks,
        newer_bytes,
        missing_blocks,
        ..
    } = &totals;
    let since = output::time(totals.since_ns);
    if as_json {
        return output::json(&json!({
            "restoring": true, "time": since, "changed": changed, "missing_blocks": missing_blocks,
            "newer_blocks": newer_blocks, "newer_bytes": newer_bytes, "waiting_for": waiting,
            "adopting": totals.is_adopting, "partition": partition,
        }));
    }
    output::line(&format!(
        "restored as of {since} UTC: {changed} changed file(s), {missing_blocks} missing block(s); {newer_blocks} newer block(s) with {} are kept",
        output::size(*newer_bytes)
    ))?;
    let waiting: Vec<_> = waiting.iter().map(u64::to_string).collect();
    output::line(&match waiting.is_empty() {
        true if totals.is_adopting => {
            "this list is not final: files are still adopting newer blocks".to_owned()
        }
        true => "to accept this state, run `boomfs restore finish`".to_owned(),
        false => format!(
            "this list is incomplete: waiting for DataNode {}",
            waiting.join(", ")
        ),
    })
}

async fn finish(
    client: &Client,
    partition: &str,
    discard: bool,
    force: bool,
    as_json: bool,
) -> anyhow::Result<()> {
    let patience = if force {
        Duration::ZERO
    } else {
        ADOPTION_TIMEOUT
    };
    let totals = totals(client, patience).await?;
    ensure!(
        force || !totals.is_adopting,
        "cannot finish the restore yet: files are still adopting blocks that were written or coded after the backup; see `boomfs restore status`, and repeat this command later"
    );
    let (newer, missing) = (totals.newer_blocks, totals.missing_blocks);
    ensure!(
        discard || newer + missing == 0,
        "finishing would delete {newer} block(s) that are newer than the backup, and record {missing} missing block(s) as lost; see `boomfs restore status`, and pass --discard to accept that"
    );
    client.finish_restore(&ADMIN, force).await?;
    match as_json {
        true => output::json(
            &json!({ "newer_blocks": newer, "missing_blocks": missing, "partition": partition }),
        ),
        false => output::line(&format!(
            "the restore is finished; {newer} newer block(s) will be deleted"
        )),
    }
}
