//! Managing snapshots. Reading them needs no call of its own.

use super::call::Call;
use super::listing::Page;
use super::snapshot_dirs::{self, rows};
use super::{paths, status};
use crate::exception::{Exception, Result, class, found, unexpected};
use crate::names;
use crate::proto::namenode::{GetListing, Text};
use crate::proto::snapshots::{
    OneSnapshot, Snapshot, SnapshotList, SnapshotReply, Snapshottable, SnapshottableList,
    SnapshottableReply, TwoSnapshots,
};
use boomfs_client::{Answer, Caller, Ino, Op, errno, unescape};
use jiff::Timestamp;

/// The limit per directory that HDFS reports.
const QUOTA: u32 = 65536;

/// Runs a command on a directory. HDFS has one exception for the refusals.
async fn run(call: &Call<'_>, path: &str, op: impl FnOnce(Ino) -> Op) -> Result<Answer> {
    let op = op(call.resolve(path).await?.ino);
    let answer = match op {
        Op::AllowSnapshots { dir, .. } => {
            let answer = call.step_as(&Caller::CHECKED, 0, path, op).await;
            call.context
                .snapshottable
                .forget(&call.context.reader.partition_of(dir));
            answer
        }
        _ => call.once(path, op).await,
    };
    answer.map_err(|error| match error.errno {
        errno::ENOLCK | errno::EEXIST | errno::ENOENT | errno::EBUSY | errno::EXDEV => {
            error.into_class(class::SNAPSHOT)
        }
        _ => error,
    })
}

fn listing_of(dir: &str) -> String {
    format!("{}/{}", dir.trim_end_matches('/'), paths::SNAPSHOTS)
}

pub(crate) async fn allow(
    call: &Call<'_>,
    Text { text: path }: &Text,
    allowed: bool,
) -> Result<()> {
    call.require_superuser()?;
    let op = |dir| Op::AllowSnapshots { dir, allowed };
    run(call, path, op).await.map(drop)
}

/// Returns the path of the snapshot.
pub(crate) async fn create(
    call: &Call<'_>,
    OneSnapshot { path, name }: &OneSnapshot,
) -> Result<Text> {
    let listing = listing_of(path);
    if found(call.lookup(&listing, false).await)?.is_some_and(|attr| !attr.ino.is_in_snapshot()) {
        let why =
            format!("{listing} is an existing file, which would hide the snapshot; rename it");
        return Err(Exception::new(class::SNAPSHOT, why));
    }
    let name = match name.as_str() {
        "" => {
            let now =
                Timestamp::from_nanosecond(call.context.io.now_ns().into()).unwrap_or_default();
            now.strftime("s%Y%m%d-%H%M%S.%3f").to_string().into()
        }
        name => {
            paths::check_new_name(&format!("{listing}/{name}"))?;
            names::unescape(name)
        }
    };
    let op = |dir| Op::CreateSnapshot {
        dir,
        name,
        if_allowed: true,
    };
    let Answer::Target(name) = run(call, path, op).await? else {
        return Err(unexpected());
    };
    Ok(Text {
        text: format!("{listing}/{}", names::escape_text(name)),
    })
}

pub(crate) async fn delete(
    call: &Call<'_>,
    OneSnapshot { path, name }: &OneSnapshot,
) -> Result<()> {
    let op = |dir| Op::DeleteSnapshot {
        dir,
        name: names::unescape(name),
    };
    run(call, path, op).await.map(drop)
}

pub(crate) async fn rename(
    call: &Call<'_>,
    TwoSnapshots { path, from, to }: &TwoSnapshots,
) -> Result<()> {
    paths::check_new_name(&format!("/.snapshot/{to}"))?;
    let (name, new_name) = (names::unescape(from), names::unescape(to));
    run(call, path, |dir| Op::RenameSnapshot {
        dir,
        name,
        new_name,
    })
    .await
    .map(drop)
}

/// The snapshots of a directory, by name.
pub(crate) async fn list(call: &Call<'_>, Text { text: path }: &Text) -> Result<SnapshotReply> {
    let dir = call.resolve(path).await?.ino;
    call.check_access(path, dir, 0o4).await?;
    let (ids, mut snapshots) = (snapshot_dirs::ids(call, dir).await?, Vec::new());
    let mut request = GetListing {
        path: listing_of(path),
        after: Vec::new(),
        with_locations: false,
    };
    let refused = || {
        Exception::new(
            class::SNAPSHOT,
            format!("Directory is not a snapshottable directory: {path}"),
        )
    };
    let mut has_more = true;
    while has_more {
        let page = Page::fetch(call, &request).await?.ok_or_else(refused)?;
        has_more = page.has_more;
        page.for_each(|status| {
            request.after.clone_from(&status.name);
            let id = ids.get(&names::unescape(&String::from_utf8_lossy(&status.name)));
            snapshots.extend(id.map(|id| Snapshot {
                status: status.clone(),
                // Java has 31 bits for it.
                id: (id % (1 << 31)) as u32,
                parent: path.clone().into(),
                is_deleted: false,
            }));
        });
    }
    Ok(SnapshotReply {
        list: Some(SnapshotList { snapshots }),
    })
}

/// The directories whose snapshots the user may manage.
pub(crate) async fn snapshottable(call: &Call<'_>, (): &()) -> Result<SnapshottableReply> {
    let (mut dirs, uid) = (Vec::new(), call.caller().uid);
    let is_superuser = call.user.is_superuser;
    let text = format!(
        "? r(Count, Path, \"\") :- snapshottable(Dir), inode(Dir, Uid: Uid), {is_superuser} || Uid == {uid}, \
         fqpath(Path, Dir), Count := sum<N> {{ snapshot_dir(Dir, _, N) }};"
    );
    for (_, partition) in call.context.reader.scope().await? {
        let listed = match rows(&partition, &text).await {
            // A NameNode of an earlier release has no snapshots.
            Err(error) if error.errno == errno::EINVAL => continue,
            listed => listed?,
        };
        for (count, path, _) in listed {
            let path = names::escape_text(unescape(&path));
            let Some(attr) = found(call.lookup(&path, false).await)? else {
                continue;
            };
            let (mut status, (parent, name)) =
                (status::of(call, &attr, false).await?, paths::split(&path));
            status.name = name.into();
            let parent = if name.is_empty() {
                Vec::new()
            } else {
                parent.into()
            };
            dirs.push(Snapshottable {
                status,
                quota: QUOTA,
                count: count as u32,
                parent,
            });
        }
    }
    Ok(SnapshottableReply {
        list: (!dirs.is_empty()).then_some(SnapshottableList { dirs }),
    })
}
