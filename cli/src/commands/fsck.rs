//! `boomfs fsck`: runs the checks of [`boomfs_namenode::fsck`] as queries, and prints what they find.

use crate::admin::{ADMIN, partitions, queries, state};
use crate::errors::Reported;
use crate::options::{ClusterOptions, RemotePath};
use crate::{connection, output};
use anyhow::{Context, ensure};
use boomfs_client::{Client, Kind};
use boomfs_namenode::fsck;
use serde::Deserialize;
use serde_json::json;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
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
    cluster: ClusterOptions,
}

#[derive(Deserialize)]
struct Finding {
    paths: Vec<String>,
    ino: u64,
    severity: String,
    cause: String,
    remedy: String,
}

/// Checks the cluster. Fails if it is damaged.
pub(crate) async fn run(args: Args) -> anyhow::Result<()> {
    let client = connection::observe(&args.cluster, "fsck", false).await?;
    let checked = check(&client, &args).await;
    let (damage, warnings) = connection::close(&client, checked).await?;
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
    let partitions = partitions::under(client, &args.path).await?;
    let (mut damage, mut warnings) = (0, 0);
    for (partition, client, top) in &partitions {
        let name = partitions::name(partition);
        // Findings without a path belong to the whole partition.
        let top: &[u8] = if *top == partition.path { b"/" } else { top };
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
    if path != b"/" {
        require_direct_path(client, path, args).await?;
    }
    state::await_safe_mode_end(client).await?;
    let (mut damage, mut warnings) = (0, 0);
    let is_earlier = client
        .query(fsck::IS_CURRENT_RELEASE, 1)
        .await?
        .rows
        .is_empty();
    for mut check in fsck::checks() {
        if is_earlier {
            check = check.for_earlier_release();
        }
        tracing::info!("checking {}", check.name);
        let found = |finding: Finding| {
            *(if finding.severity == "warning" {
                &mut warnings
            } else {
                &mut damage
            }) += 1;
            print(check.name, &finding, args.json)
        };
        let checked =
            queries::each_row(client, queries::about_stored(&check.query(path)), found).await;
        checked.with_context(|| format!("cannot complete the check {}", check.name))?;
    }
    Ok((damage, warnings))
}

/// Fails unless the path exists and leads through no symbolic link, as the paths of findings do.
async fn require_direct_path(client: &Client, path: &[u8], args: &Args) -> anyhow::Result<()> {
    let literal = boomfs_wire::text::literal(path);
    let query = format!("? r(Ino) :- fqpath({literal}, Ino);");
    if !queries::rows::<(u64,)>(client, &query).await?.is_empty() {
        return Ok(());
    }
    // It may be in a snapshot.
    for step in args.path.steps() {
        let attr = client.lookup(&ADMIN, &step.at(), false).await;
        let is_link = attr.with_context(|| args.path.to_string())?.kind == Kind::Symlink;
        ensure!(
            !is_link,
            "{}: the path leads through a symbolic link; name its target",
            args.path
        );
    }
    Ok(())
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
