//! Comparing snapshots (`namenode/src/queries/snapshots.olg`).

use super::call::Call;
use super::diff_report::{Changes, Entry, below};
use super::paths::split;
use super::snapshot_dirs::{ids, rows};
use crate::exception::{Exception, Result, class};
use crate::names;
use crate::proto::snapshots::{DiffReply, DiffReport, Difference, TwoSnapshots};
use boomfs_client::{Caller, Client, Ino, Kind, unescape};

const PRESENT: u64 = i64::MAX.unsigned_abs();

/// The first column numbers the fields of [`Changes`]. Entries of created and deleted directories are left out.
const CHANGES: &str = r#"
    lone_directory(int(Id), str(Path)) :- unpaired_entry(Id, Path, dir);
    difference(Id == From ? 0 : 2, Path, "") :-
        compared(From), unpaired_entry(Id, Path), Above := dirname(Path), notin lone_directory(Id, Above);
    difference(1, New, Old) :- renamed_inode(_, Old, New);
    difference(3, Path, "") :- compared(From, To), surviving_inode(Ino, Path), is_modified(From, Ino, To, Ino, _);
    ? r(Field, Path, Old) :- difference(Field, Path, Old);"#;

/// The nearest directory that has both snapshots, their IDs, and the requested path below that directory.
async fn find(
    call: &Call<'_>,
    TwoSnapshots { path, from, to }: &TwoSnapshots,
) -> Result<(Ino, [u64; 2], String)> {
    let (mut top, mut rest) = (path.as_str(), String::new());
    loop {
        let dir = call.resolve(top).await?.ino;
        let all = ids(call, dir).await?;
        let id = |name: &str| match name {
            "" | "." => Some(PRESENT),
            _ => all.get(&names::unescape(name)).copied(),
        };
        if let (Some(first), Some(second)) = (id(from), id(to)) {
            return Ok((dir, [first, second], rest));
        }
        // The directories above a symbolic link do not contain its target.
        let (parent, name) = split(top);
        if name.is_empty() || call.kind_of(top, false).await? != Some(Kind::Dir) {
            let why =
                format!("Cannot find the snapshot of directory {path} with name {from} or {to}");
            return Err(Exception::new(class::SNAPSHOT, why));
        }
        (top, rest) = (parent, format!("/{name}{rest}"));
    }
}

/// The rows of a query, with their paths as HDFS clients see them.
async fn paths(partition: &Client, text: &str) -> Result<Vec<(u64, String, String)>> {
    let shown = |path: String| names::escape_text(unescape(&path));
    let rows = rows(partition, text).await?.into_iter();
    Ok(rows
        .map(|(number, first, second)| (number, shown(first), shown(second)))
        .collect())
}

/// A report names entries at any depth, so the user must be able to list every directory in which one changed.
async fn may_list(call: &Call<'_>, partition: &Client, compare: &str, top: &str) -> Result<bool> {
    let Caller { uid, gid, groups } = call.caller();
    let denied = format!(
        "{compare} listed(Id, Dir, Path) :- walked_path(Id, Dir, Path); \
         listed(Id, Ino, Path) :- lone_entry(Id, _, Ino, Path); \
         ? r(0, Path, \"\") :- listed(Id, Ino, Path), version_at(Id, Ino, inode_version(Attr, _, _, Xattrs)), \
         attributes(Kind: dir) := Attr, version_denies(caller({uid}, {gid}, {groups:?}), 5, Attr, Xattrs);"
    );
    let denied = paths(partition, &denied).await?;
    Ok(denied
        .iter()
        .all(|(_, path, _)| below(top, path).or(below(path, top)).is_none()))
}

/// The entries, and whether the request names the newer snapshot first. They follow that order only with `may_reverse`.
pub(super) async fn entries(
    call: &Call<'_>,
    request: &TwoSnapshots,
    may_reverse: bool,
) -> Result<(Vec<Entry>, bool)> {
    let (path, (dir, [first, second], top)) = (&request.path, find(call, request).await?);
    // A query cannot compare the present with itself.
    if first == second {
        return Ok((Vec::new(), false));
    }
    let partition = call.context.reader.select_inode(dir).await?;
    let compare = format!(
        "compare_snapshots({}, {});",
        first.min(second),
        first.max(second)
    );
    let found = paths(&partition, &format!("{compare}{CHANGES}")).await?;
    if !call.user.is_superuser && !may_list(call, &partition, &compare, &top).await? {
        let why = format!("Permission denied: a directory that changed in {path} cannot be listed");
        return Err(Exception::new(class::ACCESS, why));
    }
    let mut changes = Changes::default();
    for (field, path, old) in &found {
        match field {
            0 => _ = changes.deleted.insert(path),
            1 => _ = changes.renamed.insert(path, old),
            2 => _ = changes.created.insert(path),
            _ => _ = changes.modified.insert(path),
        }
    }
    let moved = || {
        let why = format!(
            "{path} was created, deleted or moved between the snapshots; compare a directory above it"
        );
        Exception::new(class::SNAPSHOT, why)
    };
    let (changes, is_reversed) = (changes.within(&top).ok_or_else(moved)?, first > second);
    Ok((changes.report(is_reversed && may_reverse), is_reversed))
}

pub(crate) async fn diff(call: &Call<'_>, request: &TwoSnapshots) -> Result<DiffReply> {
    let relative = |path: String| Vec::from(path.trim_start_matches('/'));
    let difference = |(label, path, target): Entry| Difference {
        path: relative(path),
        label: label.to_owned(),
        new_path: target.map(relative),
    };
    let entries = entries(call, request, true)
        .await?
        .0
        .into_iter()
        .map(difference)
        .collect();
    let TwoSnapshots { path, from, to } = request.clone();
    Ok(DiffReply {
        report: DiffReport {
            path,
            from,
            to,
            entries,
        },
    })
}
