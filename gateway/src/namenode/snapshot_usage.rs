//! The deleted files and directories of a tree that snapshots keep. HDFS counts them in a content summary.

use super::call::Call;
use super::cluster::absolute;
use crate::exception::{Result, unexpected};
use boomfs_client::{Attr, Client, Ino, Kind, QueryRequest};

/// Most partitions have no such entry, and this query is cheaper to prepare than the next.
const ANY: &str = "? r(Ino) :- past_dentry(Ino: Ino);";

/// An entry belongs to the snapshots after `Since` and up to `Last`. One that still has a path was only moved.
/// A deleted directory is emptied in the background, so it may still have entries.
const TOTALS: &str = "
    fn kept_name(Dir, Ino, Last) :-
        past_dentry(Dir, _, Last, Since, Ino), notin fqpath(_, Ino),
        Next := least<1, Id> { snapshot(Id), Id > Since }, Next != [], int(Next[0]) <= Last;
    kept(int(Ino), int(Last)) :- top(Top), subdirectory(Top, Dir), kept_name(Dir, Ino, Last);
    kept(int(Ino), int(Last)) :- kept(Dir), kept_name(Dir, Ino, Last);
    kept(int(Ino), int(Last)) :- kept(Dir, Last), live_entry_at(Last, Dir, _, Ino, _), notin fqpath(_, Ino);
    newest(Ino, max<Last>) :- kept(Ino, Last);
    ? r(sum<(Kind == file ? Size : 0)>, sum<(Kind == dir ? 0 : 1)>, sum<(Kind == dir ? 1 : 0)>,
            sum<Allocated * Replication>) :-
        newest(Ino, Last), attr_at(Last, Ino, Attr),
        attributes(Kind: Kind, Size: Size, Allocated: Allocated, Replication: Replication) := Attr;";

/// The length, files, directories and space.
pub(crate) async fn of(call: &Call<'_>, path: &str, top: &Attr) -> Result<[u64; 4]> {
    let (reader, mut totals) = (&call.context.reader, [0_u64; 4]);
    if top.kind != Kind::Dir || top.ino.is_in_snapshot() {
        return Ok(totals);
    }
    let mut prefix = absolute(call, path).await?;
    prefix.extend((prefix != b"/").then_some(b'/'));
    let mut trees = vec![(reader.select_inode(top.ino).await?, top.ino)];
    for (partition, client) in reader.scope().await? {
        if partition.number != 0 && partition.path.starts_with(&prefix) {
            trees.push((client, partition.root));
        }
    }
    for (partition, Ino(top)) in trees {
        if first_row(&partition, ANY).await?.is_some()
            && let Some(row) = first_row(&partition, &format!("top({top}); {TOTALS}")).await?
        {
            let row: [u64; 4] = serde_json::from_str(&row).map_err(|_| unexpected())?;
            for (total, more) in totals.iter_mut().zip(row) {
                *total = total.saturating_add(more);
            }
        }
    }
    Ok(totals)
}

/// Counting the live tree has already had the mounts commit their changes.
async fn first_row(partition: &Client, text: &str) -> Result<Option<String>> {
    let request = QueryRequest {
        limit: Some(1),
        flush: false,
        ..QueryRequest::new(text)
    };
    let (mut stream, mut row) = (partition.open_query(request).await?, None);
    while let Some(mut page) = stream.next().await? {
        row = row.or(page.added.pop());
    }
    Ok(row)
}
