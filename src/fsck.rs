//! `boomfs fsck`: runs the checks of [`boomfs_namenode::fsck`] as queries, and prints what they find.

use crate::account::ADMIN;
use crate::cli::Find;
use crate::failure::Reported;
use crate::fs::RemotePath;
use crate::log::note;
use crate::{cluster, output, partition};
use anyhow::{Context, ensure};
use boomfs_client::{Client, QueryRequest};
use boomfs_io::Io;
use boomfs_namenode::fsck;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;
use std::time::Duration;

/// Polling interval during safe mode.
const POLL: Duration = Duration::from_millis(200);
/// Safe mode lasts at most 30 s under one leader.
const SAFE_MODE: Duration = Duration::from_secs(90);

/// Arguments of `boomfs fsck`.
#[derive(clap::Args, Debug)]
pub struct Args {
    /// Check only this file or directory tree. Symbolic links are not followed
    #[arg(value_name = "PATH", default_value = "/")]
    path: RemotePath,
    /// Also exit with code 1 for warnings, such as under-replicated blocks
    #[arg(long)]
    strict: bool,
    /// Print one JSON object per finding, and then one with the totals
    #[arg(long)]
    json: bool,
    #[command(flatten)]
    find: Find,
}

/// A row of a check.
#[derive(Deserialize)]
struct Finding {
    paths: Vec<String>,
    ino: u64,
    severity: String,
    cause: String,
    remedy: String,
}

/// Checks the cluster. Fails if it is damaged.
pub async fn run(args: Args) -> anyhow::Result<()> {
    let client = cluster::observe(&args.find, "fsck", false).await?;
    let checked = check(&client, &args).await;
    let closed = client.close().await;
    let (damage, warnings) = checked?;
    closed?;
    let verdict = if damage == 0 {
        "is healthy"
    } else {
        "is damaged"
    };
    match args.json {
        true => {
            output::json(&json!({ "healthy": damage == 0, "damage": damage, "warnings": warnings }))
        }
        false => output::line(&format!(
            "{} {verdict}: {damage} error(s), {warnings} warning(s)",
            args.path
        )),
    }?;
    ensure!(damage == 0 && (warnings == 0 || !args.strict), Reported);
    Ok(())
}

/// Prints the findings, and returns the numbers of errors and warnings.
async fn check(client: &Client, args: &Args) -> anyhow::Result<(u64, u64)> {
    let partitions = partition::under(client, &args.path).await?;
    let (mut damage, mut warnings) = (0, 0);
    for (partition, client, top) in &partitions {
        let name = partition::name(partition);
        let (found, warned) = match check_partition(client, top, args).await {
            Err(why) if partitions.len() > 1 => {
                let finding = Finding {
                    paths: vec![partition.name()],
                    ino: 0,
                    severity: "error".to_owned(),
                    cause: format!("the partition {name} could not be checked ({why:#})"),
                    remedy: "start its NameNodes".to_owned(),
                };
                print("partitions", &finding, args.json)?;
                (1, 0)
            }
            counts => counts?,
        };
        (damage, warnings) = (damage + found, warnings + warned);
    }
    ensure!(
        !partitions.is_empty(),
        "{}: no part of it is in the selected partition",
        args.path
    );
    Ok((damage, warnings))
}

/// Like [`check`], for the tree at `path` in one partition.
async fn check_partition(client: &Client, path: &[u8], args: &Args) -> anyhow::Result<(u64, u64)> {
    let literal = boomfs_wire::text::literal(path);
    let found = client
        .query(&format!("? r(Ino) :- fqpath({literal}, Ino);"), 1)
        .await?;
    if found.rows.is_empty() {
        let attr = client.lookup(&ADMIN, &args.path.at(), false).await;
        attr.with_context(|| args.path.to_string())?;
        anyhow::bail!(
            "{}: the path leads through a symbolic link; name its target",
            args.path
        );
    }
    until_settled(client).await?;
    let (mut damage, mut warnings) = (0, 0);
    for check in fsck::checks() {
        tracing::info!("checking {}", check.name);
        let found = |finding: Finding| {
            *(if finding.severity == "warning" {
                &mut warnings
            } else {
                &mut damage
            }) += 1;
            print(check.name, &finding, args.json)
        };
        let checked = each_row(client, &check.query(path), found).await;
        checked.with_context(|| format!("cannot complete the check {}", check.name))?;
    }
    Ok((damage, warnings))
}

fn print(check: &str, finding: &Finding, as_json: bool) -> anyhow::Result<()> {
    let Finding {
        paths,
        ino,
        severity,
        cause,
        remedy,
    } = finding;
    if as_json {
        return output::json(&json!({
            "check": check, "severity": severity, "paths": paths, "ino": (*ino != 0).then_some(ino),
            "cause": cause, "remedy": remedy,
        }));
    }
    let subject = match (paths.is_empty(), ino) {
        (true, 0) => "(cluster)".to_owned(),
        (true, _) => format!("(inode {ino}, no path)"),
        (false, _) => paths.join(", "),
    };
    output::line(&output::plain(&format!(
        "{subject}: {severity}: {cause}; {remedy}"
    )))
}

/// Waits for safe mode to end. Before that, replicas that have not been reported would count as missing.
pub async fn until_settled(client: &Client) -> anyhow::Result<()> {
    let io = Io::real();
    let settled = async {
        if client.status().await?.starting {
            note!("boomfs: waiting up to 30 s for the DataNodes to report their blocks");
        }
        while client.status().await?.starting {
            io.sleep(POLL).await;
        }
        Ok(())
    };
    let settled = io.timeout(SAFE_MODE, settled).await;
    settled.context("the NameNode stays in safe mode; see `boomfs status`")?
}

/// Runs a query and passes on each row as it arrives.
pub async fn each_row<T: DeserializeOwned>(
    client: &Client,
    query: &str,
    mut each: impl FnMut(T) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let mut stream = client.open_query(QueryRequest::new(query)).await?;
    while let Some(page) = stream.next().await? {
        for text in &page.added {
            let row = serde_json::from_str(text);
            each(row.with_context(|| format!("the NameNode sent an unexpected row: {text}"))?)?;
        }
    }
    Ok(())
}
