//! Finding a snapshot by its directory and name, and the schedules that fail.

use super::partitions::Report;
use super::queries::{optional_rows, status_rows};
use crate::options::RemotePath;
use anyhow::{Context, bail};
use boomfs_client::{Client, unescape};
use boomfs_wire::text::literal;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

/// The entry of a directory that leads to its snapshots.
pub(crate) const LISTING: &[u8] = b".snapshot";

/// The inode number that a directory has in queries, and a client of its partition.
pub(crate) async fn directory(client: &Client, dir: &RemotePath) -> anyhow::Result<(Client, u64)> {
    if !client.is_restricted() {
        let caller = crate::host::caller()?;
        let found = client.lookup(&caller, &dir.at(), true).await;
        let ino = found.with_context(|| dir.to_string())?.ino;
        return Ok((client.select_inode(ino).await?, ino.0));
    }
    // A lookup would return an opaque number, and may start at another root.
    let client = client.select_path(&dir.bytes()).await?;
    let query = format!(
        "? r(Dir) :- fqpath({}, Dir), dirstat(Dir);",
        literal(&dir.bytes())
    );
    match status_rows::<(u64,)>(&client, &query).await?.pop() {
        Some((ino,)) => Ok((client, ino)),
        None => bail!(
            "{dir}: no such directory; with this certificate, give its path as queries show it, without symbolic links"
        ),
    }
}

/// The ID of a snapshot, and a client of its partition.
pub(crate) async fn find(
    client: &Client,
    dir: &RemotePath,
    name: &[u8],
) -> anyhow::Result<(Client, u64)> {
    let (client, ino) = directory(client, dir).await?;
    let query = format!("? r(Id, Name) :- snapshot(Id, {ino}, Name);");
    let all: Vec<(u64, String)> = status_rows(&client, &query).await?;
    match all.iter().find(|(_, other)| unescape(other) == name) {
        Some((id, _)) => Ok((client, *id)),
        None => bail!(
            "{dir} has no snapshot named {}; see `boomfs snapshot list`",
            crate::output::plain(&String::from_utf8_lossy(name))
        ),
    }
}

/// Like [`find`], for `DIR/.snapshot/NAME`, or a name that only one snapshot has.
pub(crate) async fn find_named(client: &Client, text: &OsStr) -> anyhow::Result<(Client, u64)> {
    let path = RemotePath::from(text);
    let listing = path.parent();
    if let Some(name) = path.name()
        && listing.name().is_some_and(|name| name == LISTING)
    {
        return find(client, &listing.parent(), name).await;
    }
    let mut found = Vec::new();
    for (_, client) in client.scope().await? {
        let all: Vec<(u64, String)> =
            status_rows(&client, "? r(Id, Name) :- snapshot(Id, _, Name);").await?;
        let named = all
            .iter()
            .filter(|(_, name)| unescape(name) == text.as_bytes());
        found.extend(named.map(|(id, _)| (client.clone(), *id)));
    }
    match <[_; 1]>::try_from(found) {
        Ok([one]) => Ok(one),
        Err(found) => bail!(
            "{} snapshots are named {}; give one as DIR/.snapshot/NAME, and see `boomfs snapshot list`",
            found.len(),
            crate::output::plain(&text.to_string_lossy())
        ),
    }
}

/// A row of `failing_schedule`.
#[derive(serde::Deserialize, serde::Serialize)]
pub(crate) struct FailingSchedule {
    path: String,
    name: String,
    error: String,
    failures: u64,
}

impl std::fmt::Display for FailingSchedule {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self {
            path,
            name,
            error,
            failures,
        } = self;
        write!(
            f,
            "snapshot schedule {name} of {path} has failed {failures} time(s): {error}"
        )
    }
}

/// The failing schedules of all available partitions.
pub(crate) async fn failing_schedules(reports: &[Report]) -> anyhow::Result<Vec<FailingSchedule>> {
    let query =
        "? r(Path, Name, Error, N) :- failing_schedule(Dir, Name, Error, N), fqpath(Path, Dir);";
    let mut all = Vec::new();
    for report in reports.iter().filter(|report| report.status.is_ok()) {
        all.extend(optional_rows(&report.client, query).await?);
    }
    Ok(all)
}
