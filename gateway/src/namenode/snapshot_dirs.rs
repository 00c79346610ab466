//! What the NameNode knows about the snapshots of a directory.

use super::call::Call;
use super::paths::{SNAPSHOTS, query_paths, split};
use crate::exception::{Result, found, unexpected};
use boomfs_client::{Answer, Attr, Caller, Client, Ino, ReadOp, errno};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The most rows of a query, which must fit into one reply.
const MAX_ROWS: u64 = 500_000;

pub(crate) async fn rows(partition: &Client, text: &str) -> Result<Vec<(u64, String, String)>> {
    let rows = partition.query(text, MAX_ROWS).await?.rows;
    let parse = |row: &String| serde_json::from_str(row).map_err(|_| unexpected());
    rows.iter().map(parse).collect()
}

/// A column of the table `snapshot`, by the name of the snapshot.
async fn column(call: &Call<'_>, dir: Ino, column: &str) -> Result<BTreeMap<Vec<u8>, u64>> {
    let partition = call.context.reader.select_inode(dir).await?;
    let text = format!("? r(Value, Name) :- snapshot(Dir: {dir}, Name: Name, {column}: Value);");
    let rows = query_paths(&partition, &text, MAX_ROWS).await?;
    Ok(rows
        .into_iter()
        .map(|(value, name)| (name, value))
        .collect())
}

/// The IDs of a directory's snapshots. A later snapshot has a higher one.
pub(crate) async fn ids(call: &Call<'_>, dir: Ino) -> Result<BTreeMap<Vec<u8>, u64>> {
    column(call, dir, "Id").await
}

/// When each snapshot was taken, if the path is a `.snapshot`. HDFS shows that as a snapshot's modification time.
pub(crate) async fn times(call: &Call<'_>, path: &str) -> Result<BTreeMap<Vec<u8>, u64>> {
    match split(path) {
        (dir, SNAPSHOTS) => column(call, call.resolve(dir).await?.ino, "Created").await,
        _ => Ok(BTreeMap::new()),
    }
}

/// The snapshottable directories in the partition of an inode.
pub(crate) async fn snapshottable(call: &Call<'_>, ino: Ino) -> Result<Arc<BTreeSet<Ino>>> {
    let (context, number) = (call.context, call.context.reader.partition_of(ino));
    let load = || async {
        let partition = context.reader.select(number).await?;
        match partition
            .read(&Caller::CHECKED, ReadOp::SnapshottableDirs)
            .await
        {
            Ok(Answer::Directories(dirs)) => Ok(Arc::new(BTreeSet::from_iter(dirs))),
            Err(error) if error.errno() != errno::EOPNOTSUPP => Err(error.into()),
            _ => Ok(Arc::default()),
        }
    };
    context.snapshottable.get(&context.io, number, load).await
}

/// For a path that the NameNode lacks: its attributes, if it is the empty `.snapshot` of a snapshottable directory.
pub(crate) async fn empty_listing(call: &Call<'_>, path: &str) -> Result<Option<Attr>> {
    let (dir, SNAPSHOTS) = split(path) else {
        return Ok(None);
    };
    let Some(dir) = found(call.lookup(dir, true).await)? else {
        return Ok(None);
    };
    let exists = snapshottable(call, dir.ino).await?.contains(&dir.ino);
    Ok(exists.then_some(Attr {
        ino: Ino(0),
        mode: 0o555,
        size: 0,
        extended: false,
        ..dir
    }))
}
