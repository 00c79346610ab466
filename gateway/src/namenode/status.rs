//! The status of a file.

use super::call::{Call, MODE_BITS};
use super::entries::ENTRY_BYTES;
use super::{locations, paths, policies, snapshot_dirs};
use crate::exception::{Exception, Result, class, found};
use crate::names;
use crate::proto::namenode::{
    FileStatus, Number, PathAndFlag, PathAndNumber, Permission, StatusReply, Text, kind,
};
use boomfs_client::{Attr, Caller, Kind, Xattr};
use std::collections::BTreeMap;

/// Marks an inode with an ACL: in the flags, and for Hadoop 2 in the permission.
pub(crate) const HAS_ACL: (u32, u32) = (1, 1 << 12);

/// The flag of a snapshottable directory.
pub(crate) const SNAPSHOT_ENABLED: u32 = 8;

/// The names of the owners and groups in one response.
#[derive(Default)]
pub(super) struct Owners(BTreeMap<(u32, u32), (String, String)>);

impl Owners {
    pub(crate) fn has(&self, attr: &Attr) -> bool {
        self.0.contains_key(&(attr.uid, attr.gid))
    }

    pub(crate) async fn add(&mut self, call: &Call<'_>, attr: &Attr) -> Result<()> {
        let accounts = &call.context.accounts;
        let names = (
            accounts.user_name(attr.uid).await?,
            accounts.group_name(attr.gid).await?,
        );
        self.0.insert((attr.uid, attr.gid), names);
        Ok(())
    }

    /// Sets the owner and the group of a status.
    pub(crate) fn fill(&self, status: &mut FileStatus, attr: &Attr) {
        if let Some((owner, group)) = self.0.get(&(attr.uid, attr.gid)) {
            status.owner.clone_from(owner);
            status.group.clone_from(group);
        }
    }
}

/// Sets the part of a status that needs no request, reusing its memory. Special files appear as empty files.
pub(super) fn fill(status: &mut FileStatus, name: &[u8], attr: &Attr) {
    name.clone_into(&mut status.name);
    status.name = names::escape(std::mem::take(&mut status.name));
    status.permission = Permission {
        bits: attr.mode & MODE_BITS,
    };
    status.modified_ms = attr.mtime_ns.div_euclid(1_000_000);
    status.accessed_ms = attr.atime_ns.div_euclid(1_000_000);
    status.file_id = attr.ino.0;
    let entries = i32::try_from(attr.size / ENTRY_BYTES).unwrap_or(i32::MAX);
    (
        status.kind,
        status.length,
        status.replication,
        status.block_size,
        status.children,
    ) = match attr.kind {
        Kind::Dir => (kind::DIRECTORY, 0, 0, 0, entries),
        // A program that takes a link for a file must fail, instead of skipping it as empty.
        Kind::Symlink => (kind::SYMLINK, attr.size, 0, 0, 0),
        _ => (kind::FILE, attr.size, attr.replication, attr.block_size, 0),
    };
}

/// Whether [`complete`] has anything to add.
pub(super) fn is_incomplete(attr: &Attr, with_locations: bool) -> bool {
    attr.extended || attr.kind == Kind::Symlink || with_locations && attr.kind != Kind::Dir
}

/// Adds the ACL flag, the storage policy, a link's target and block locations without tokens. The file may have been
/// deleted meanwhile.
pub(super) async fn complete(
    call: &Call<'_>,
    status: &mut FileStatus,
    attr: &Attr,
    with_locations: bool,
) -> Result<()> {
    let (reader, root) = (&call.context.reader, &Caller::CHECKED);
    if attr.extended {
        let xattrs = found(reader.xattrs(root, attr.ino).await.map_err(Into::into))?;
        let xattrs = xattrs.unwrap_or_default();
        let own = policies::own(&xattrs).map(|(id, ..)| id);
        status.storage_policy = own.or(status.storage_policy);
        if xattrs
            .iter()
            .any(|(_, value)| matches!(value, Xattr::Acl(_)))
        {
            status.flags |= HAS_ACL.0;
            status.permission.bits |= HAS_ACL.1;
        }
    }
    if attr.kind == Kind::Symlink {
        let target = found(reader.readlink(root, attr.ino).await.map_err(Into::into))?;
        status.symlink = Some(names::escape(target.unwrap_or_default()));
    } else if with_locations && attr.kind != Kind::Dir {
        let located =
            locations::locate(call, root, attr, 0, 0..attr.size, Default::default()).await;
        status.locations = Some(found(located.map_err(Into::into))?.unwrap_or_default());
    }
    Ok(())
}

/// The status of the inode that a call names. Such a status has no name.
pub(crate) async fn of(call: &Call<'_>, attr: &Attr, with_locations: bool) -> Result<FileStatus> {
    let accounts = &call.context.accounts;
    let mut status = FileStatus {
        owner: accounts.user_name(attr.uid).await?,
        group: accounts.group_name(attr.gid).await?,
        ..FileStatus::default()
    };
    fill(&mut status, &[], attr);
    if attr.kind == Kind::Dir
        && snapshot_dirs::snapshottable(call, attr.ino)
            .await?
            .contains(&attr.ino)
    {
        status.flags |= SNAPSHOT_ENABLED;
    }
    if is_incomplete(attr, with_locations) {
        Box::pin(complete(call, &mut status, attr, with_locations)).await?;
    }
    Ok(status)
}

/// Like [`of`], with the storage policy that the path inherits.
async fn at_path(
    call: &Call<'_>,
    path: &str,
    attr: &Attr,
    with_locations: bool,
) -> Result<FileStatus> {
    let mut status = of(call, attr, with_locations).await?;
    if status.storage_policy.is_none() {
        status.storage_policy = policies::inherited(call, path, attr.ino).await?;
    }
    Ok(status)
}

/// Looks up a path, and presents snapshots as HDFS does.
async fn shown(call: &Call<'_>, path: &str, follow: bool) -> Result<Option<Attr>> {
    let Some(mut attr) = found(call.lookup(path, follow).await)? else {
        return Box::pin(snapshot_dirs::empty_listing(call, path)).await;
    };
    if attr.ino.is_in_snapshot() {
        let (dir, name) = paths::split(path);
        if let Some(taken) = Box::pin(snapshot_dirs::times(call, dir))
            .await?
            .get(&names::unescape(name))
        {
            attr.mtime_ns = taken.cast_signed();
        }
    }
    Ok(Some(attr))
}

pub(crate) async fn file_info(call: &Call<'_>, path: &Text, follow: bool) -> Result<StatusReply> {
    call.links.note_status(&path.text, follow);
    let status = match shown(call, &path.text, follow).await? {
        Some(attr) => Some(at_path(call, &path.text, &attr, false).await?),
        None => None,
    };
    Ok(StatusReply { status })
}

/// The flag asks for block tokens.
pub(crate) async fn located_file_info(
    call: &Call<'_>,
    request: &PathAndFlag,
) -> Result<StatusReply> {
    let Some(attr) = shown(call, &request.path, true).await? else {
        return Ok(StatusReply::default());
    };
    let for_reading = request.flag && attr.kind == Kind::File;
    let mut status = at_path(call, &request.path, &attr, !for_reading).await?;
    if for_reading {
        status.locations = Some(locations::open(call, &request.path, &attr, 0..u64::MAX).await?);
    }
    Ok(StatusReply {
        status: Some(status),
    })
}

pub(crate) async fn link_target(call: &Call<'_>, Text { text: path }: &Text) -> Result<Text> {
    let target = of(call, &call.lookup(path, false).await?, false)
        .await?
        .symlink;
    let target = target
        .ok_or_else(|| Exception::new(class::IO, format!("Path {path} is not a symbolic link")))?;
    Ok(Text {
        text: String::from_utf8_lossy(&target).into_owned(),
    })
}

pub(crate) async fn block_size(call: &Call<'_>, path: &Text) -> Result<Number> {
    Ok(Number {
        value: call.resolve_file(&path.text).await?.block_size,
    })
}

pub(crate) async fn check_access(call: &Call<'_>, request: &PathAndNumber) -> Result<()> {
    let attr = call.resolve(&request.path).await?;
    call.check_access(&request.path, attr.ino, request.number as u32 & 0o7)
        .await
}
