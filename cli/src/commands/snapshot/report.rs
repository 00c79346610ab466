//! `boomfs snapshot list` and `diff`.

use crate::admin::queries::{collect, rows_in_scope};
use crate::admin::snapshots::{directory, find};
use crate::options::RemotePath;
use crate::{errors, output};
use boomfs_client::{Client, QueryRequest};
use serde_json::json;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt;

#[derive(clap::Args, Debug)]
pub(crate) struct ListArgs {
    /// List only the snapshots of this directory
    dir: Option<RemotePath>,
    /// Print one JSON object per snapshot
    #[arg(long)]
    json: bool,
}

#[derive(clap::Args, Debug)]
pub(crate) struct DiffArgs {
    /// Directory in the cluster
    dir: RemotePath,
    /// Name of the older snapshot
    from: OsString,
    /// Name of the newer snapshot [default: the present]
    to: Option<OsString>,
    /// Show the old and the new size of each entry
    #[arg(long)]
    sizes: bool,
    /// Print one JSON object per difference
    #[arg(long)]
    json: bool,
}

pub(crate) async fn list(client: &Client, args: &ListArgs) -> anyhow::Result<()> {
    let mut filter = String::new();
    if let Some(dir) = &args.dir {
        filter = format!(", Dir == {}", directory(client, dir).await?.1);
    }
    let query = format!(
        "? r(Path, Id, Name, Created, Schedule, Bytes) :- snapshot(Id, Dir, Name, Created, Schedule), \
         fqpath(Path, Dir), snapshot_space(Id, Bytes){filter};"
    );
    let mut all: Vec<(String, u64, String, i64, String, u64)> =
        rows_in_scope(client, &query).await?;
    all.sort();
    let mut table = output::table(&["directory", "name", "created", "exclusive"]);
    for (path, id, name, created, schedule, bytes) in &all {
        if args.json {
            output::json(&json!({
                "path": path, "name": name, "id": id, "created_ns": created, "exclusive_bytes": bytes,
                "schedule": (!schedule.is_empty()).then_some(schedule),
            }))?;
        }
        let (path, name) = (output::plain(path), output::plain(name));
        table.add_row([path, name, output::time(*created), output::size(*bytes)]);
    }
    if args.json {
        return Ok(());
    }
    match all.is_empty() {
        true => output::line("no snapshots")?,
        false => output::line(&table.to_string())?,
    }
    let query = format!(
        "? r(Path, Name, Keep, Errors) :- snapshot_schedule(Dir, Name, _, Keep), fqpath(Path, Dir), \
         Errors := list<Error> {{ schedule_failure(Dir, Name, Error) }}{filter};"
    );
    let schedules: Vec<(String, String, u64, Vec<String>)> = rows_in_scope(client, &query).await?;
    schedules.iter().try_for_each(|(path, name, keep, errors)| {
        let failure = errors
            .first()
            .map(|why| format!("; the last attempt failed: {why}"));
        let line = format!(
            "schedule of {path}: {name}, keeping {keep}{}",
            failure.unwrap_or_default()
        );
        output::line(&output::plain(&line))
    })
}

pub(crate) async fn diff(client: &Client, args: &DiffArgs) -> anyhow::Result<()> {
    let (partition, from) = find(client, &args.dir, args.from.as_bytes()).await?;
    let to = match &args.to {
        Some(name) => find(client, &args.dir, name.as_bytes()).await?.1,
        None => i64::MAX.unsigned_abs(),
    };
    if from > to {
        return Err(errors::usage("give the older snapshot first"));
    }
    let rows = match args.sizes {
        true => "snapshot_change(Change, Path, NewPath, Kind, Old, New)",
        false => "snapshot_diff(Change, Path, NewPath, Kind), Old := 0, New := 0",
    };
    let query = format!(
        "compare_snapshots({from}, {to}); ? r(Change, Path, NewPath, Kind, Old, New) :- {rows};"
    );
    let request = QueryRequest {
        order: vec![("Path".to_owned(), false), ("Change".to_owned(), false)],
        ..QueryRequest::new(&query)
    };
    let rows: Vec<(String, String, String, String, i64, i64)> =
        collect(&partition, request).await?;
    rows.iter()
        .try_for_each(|(change, path, new, kind, old_size, new_size)| {
            let new = (!new.is_empty()).then_some(new);
            if args.json {
                let mut object =
                    json!({"change": change, "path": path, "new_path": new, "kind": kind});
                if let Some(object) = object.as_object_mut().filter(|_| args.sizes) {
                    object.insert("old_size".to_owned(), json!(old_size));
                    object.insert("new_size".to_owned(), json!(new_size));
                }
                return output::json(&object);
            }
            let new = new.map(|new| format!(" -> {new}")).unwrap_or_default();
            let sizes = args
                .sizes
                .then(|| format!("{old_size:>12} {new_size:>12} "));
            let sizes = sizes.unwrap_or_default();
            output::line(&output::plain(&format!("{change:<8} {sizes}{path}{new}")))
        })
}
