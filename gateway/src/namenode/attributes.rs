//! Changing permissions, owners, times and replication.

use super::call::{Call, MODE_BITS, at_inode};
use crate::exception::{Result, found};
use crate::proto::namenode::{Flag, PathAndNumber, SetOwner, SetPermission, SetTimes};
use boomfs_client::{Attr, Kind, Op, SetAttr, SetTime};

const SET_GID: u32 = 0o2000;

async fn set(call: &Call<'_>, path: &str, change: impl FnOnce(&Attr) -> SetAttr) -> Result<()> {
    let Some(attr) = call.resolve_changed(path).await? else {
        return Ok(());
    };
    let SetAttr {
        mode,
        uid,
        gid,
        size,
        atime,
        mtime,
    } = change(&attr);
    call.once(
        path,
        Op::SetAttr {
            at: at_inode(attr.ino),
            mode,
            uid,
            gid,
            size,
            atime,
            mtime,
        },
    )
    .await
    .map(drop)
}

/// A directory keeps its setgid bit, which HDFS clients can neither see nor set.
pub(crate) async fn set_permission(call: &Call<'_>, request: &SetPermission) -> Result<()> {
    set(call, &request.path, |attr| {
        let kept = if attr.kind == Kind::Dir {
            attr.mode & SET_GID
        } else {
            0
        };
        SetAttr {
            mode: Some(request.permission.bits & MODE_BITS | kept),
            ..SetAttr::default()
        }
    })
    .await
}

pub(crate) async fn set_owner(call: &Call<'_>, request: &SetOwner) -> Result<()> {
    let mut change = SetAttr::default();
    if !request.user.is_empty() {
        change.uid = Some(call.context.accounts.uid(&request.user).await?);
    }
    if !request.group.is_empty() {
        change.gid = Some(call.context.accounts.gid(&request.group).await?);
    }
    set(call, &request.path, |_| change).await
}

pub(crate) async fn set_times(call: &Call<'_>, request: &SetTimes) -> Result<()> {
    let time = |ms: i64| (ms != -1).then(|| SetTime::At(ms.saturating_mul(1_000_000)));
    let change = SetAttr {
        atime: time(request.accessed_ms),
        mtime: time(request.modified_ms),
        ..SetAttr::default()
    };
    set(call, &request.path, |_| change).await
}

/// Returns false unless the path is a file.
pub(crate) async fn set_replication(
    call: &Call<'_>,
    PathAndNumber { path, number }: &PathAndNumber,
) -> Result<Flag> {
    let file = match found(call.resolve_changed(path).await)? {
        Some(None) => return Ok(Flag { value: true }),
        attr => attr.flatten().filter(|attr| attr.kind == Kind::File),
    };
    if let Some(Attr { ino, .. }) = file {
        let replication = u32::try_from(*number).unwrap_or(u32::MAX);
        call.once(path, Op::SetReplication { ino, replication })
            .await?;
    }
    Ok(Flag {
        value: file.is_some(),
    })
}
