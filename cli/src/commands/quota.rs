//! `boomfs quota`: lists and sets directory quotas.

use crate::admin::queries::{rows, rows_in_scope};
use crate::options::{ClusterOptions, RemotePath, parse};
use crate::{connection, errors, host, output};
use boomfs_client::{Caller, Client, Ino, errno};
use indicatif::ProgressBar;
use serde::Deserialize;
use serde_json::json;
use std::collections::BTreeMap;
use std::time::Duration;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Directory whose quota to set, as a path in the cluster; omit it to list all quotas
    #[arg(value_name = "PATH")]
    path: Option<RemotePath>,
    /// Maximum number of files and directories, including PATH itself; 0 means unlimited [default: unchanged]
    #[arg(long, value_name = "NUMBER", requires = "path")]
    max_files: Option<u64>,
    /// Maximum total file size before replication, such as 500M or 2T; 0 means unlimited [default: unchanged]
    #[arg(long, value_name = "SIZE", requires = "path", value_parser = parse::bytes)]
    max_bytes: Option<u64>,
    /// Remove both limits
    #[arg(long, requires = "path", conflicts_with_all = ["max_files", "max_bytes"])]
    none: bool,
    /// Print one JSON object per quota
    #[arg(long, conflicts_with = "path")]
    json: bool,
    #[command(flatten)]
    cluster: ClusterOptions,
}

/// A row of `quota`: directory, file and byte limits (0 is unlimited), and files and bytes used.
#[derive(Debug, Deserialize)]
struct Quota(u64, u64, u64, u64, u64);

/// Sets one quota or lists all.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let Some(path) = &args.path else {
        let client = connection::observe(&args.cluster, "quota", false).await?;
        return connection::close(&client, list(&client, args.json).await).await;
    };
    if !args.none && args.max_files.is_none() && args.max_bytes.is_none() {
        return Err(errors::usage(
            "setting a quota requires --max-files NUMBER, --max-bytes SIZE or --none; omit PATH to list quotas",
        ));
    }
    let client = connection::connect(&args.cluster, "quota").await?;
    connection::close(&client, set(&client, path, &args).await).await
}

/// Sets the given limits and, without `--none`, keeps the other.
async fn set(client: &Client, path: &RemotePath, args: &Args) -> anyhow::Result<()> {
    let caller = host::caller()?;
    let dir = client.lookup(&caller, &path.at(), true).await?.ino;
    let client = &client.select_inode(dir).await?;
    let query = format!("? quota_of(Files, Bytes) :- quota({dir}, Files, Bytes);");
    let now: Vec<(u64, u64)> = rows(client, &query).await?;
    let now = now.first().filter(|_| !args.none);
    let now = now.copied().unwrap_or_default();
    let files = args.max_files.unwrap_or(now.0);
    let bytes = args.max_bytes.unwrap_or(now.1);
    let mut setting = std::pin::pin!(set_and_count(client, &caller, dir, files, bytes));
    let progress = ProgressBar::new_spinner();
    loop {
        tokio::select! {
            done = &mut setting => break done?,
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
        }
        if let Some(counted) = counted(client).await? {
            progress.set_message(format!("{counted} files counted"));
        }
    }
    progress.finish_and_clear();
    let (files, bytes) = (
        limit(files, files.to_string()),
        limit(bytes, output::size(bytes)),
    );
    output::line(&format!("{path}: files: {files}, bytes: {bytes}"))
}

/// Sets a quota. Counting a large tree can outlast the timeout of one request.
async fn set_and_count(
    client: &Client,
    caller: &Caller,
    dir: Ino,
    files: u64,
    bytes: u64,
) -> anyhow::Result<()> {
    loop {
        match client.set_quota(caller, dir, files, bytes).await {
            Err(error) if error.errno() == errno::EBUSY && counted(client).await?.is_some() => {}
            done => return Ok(done?),
        }
    }
}

/// The progress of the NameNode's count, if one is running.
async fn counted(client: &Client) -> anyhow::Result<Option<u64>> {
    let query = "? counted(Files) :- quota_recount(Files: Files);";
    Ok(rows(client, query).await?.pop().map(|(files,)| files))
}

fn limit(number: u64, shown: String) -> String {
    if number == 0 {
        "unlimited".to_owned()
    } else {
        shown
    }
}

async fn list(client: &Client, as_json: bool) -> anyhow::Result<()> {
    let query = "? quota(Dir, Files, Bytes, HasFiles, HasBytes);";
    let all: Vec<Quota> = rows_in_scope(client, query).await?;
    let query = "? named(Dir, Path) :- quota(Dir), fqpath(Path, Dir);";
    let names: BTreeMap<u64, String> = rows_in_scope::<(u64, String)>(client, query)
        .await?
        .into_iter()
        .collect();
    let name = |dir: &u64| names.get(dir).cloned().unwrap_or_default();
    if as_json {
        let limit = |number: u64| (number > 0).then_some(number);
        return all
            .iter()
            .try_for_each(|Quota(dir, files, bytes, has_files, has_bytes)| {
                output::json(&json!({
                    "path": name(dir), "files": has_files, "bytes": has_bytes,
                    "max_files": limit(*files), "max_bytes": limit(*bytes),
                    "most_files": limit(*files), "most_bytes": limit(*bytes),
                }))
            });
    }
    if all.is_empty() {
        return output::line("no directory has a quota");
    }
    let mut sorted: Vec<(String, &Quota)> =
        all.iter().map(|quota| (name(&quota.0), quota)).collect();
    sorted.sort_by(|one, other| one.0.cmp(&other.0));
    let mut table = output::table(&["directory", "files", "max files", "bytes", "max bytes"]);
    for (name, Quota(_, files, bytes, has_files, has_bytes)) in sorted {
        table.add_row([
            output::plain(&name),
            has_files.to_string(),
            limit(*files, files.to_string()),
            output::size(*has_bytes),
            limit(*bytes, output::size(*bytes)),
        ]);
    }
    output::line(&table.to_string())
}
