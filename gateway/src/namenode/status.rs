//! File status and directory listings.

use super::call::{Call, MODE_BITS};
use super::locations;
use crate::exception::{Exception, Result, class, found};
use crate::proto::namenode::{
    FileStatus, GetListing, Listing, ListingReply, Number, PathAndFlag, PathAndNumber, Permission,
    StatusReply, Text, kind,
};
use boomfs_client::{At, Attr, Caller, Ino, Kind, Name, Xattr};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use std::collections::btree_map::{BTreeMap, Entry};

/// The entries in a page of a listing, as in HDFS.
const PAGE: u32 = 1000;
/// A page with block locations ends after about this many blocks.
const PAGE_BLOCKS: u64 = 16_384;
/// The most concurrent requests for one page.
const CONCURRENT: usize = 64;
/// The size of a directory is this many bytes per entry.
const ENTRY_BYTES: u64 = 32;
/// Marks an inode with an ACL: in the flags, and for Hadoop 2 in the permission.
const HAS_ACL: (u32, u32) = (1, 1 << 12);

/// The names of the owners and groups in one response.
#[derive(Default)]
struct Owners(BTreeMap<(u32, u32), (String, String)>);

impl Owners {
    async fn add(&mut self, call: &Call<'_>, attr: &Attr) -> Result<()> {
        if let Entry::Vacant(entry) = self.0.entry((attr.uid, attr.gid)) {
            let accounts = &call.context.accounts;
            let names = (
                accounts.user_name(attr.uid).await?,
                accounts.group_name(attr.gid).await?,
            );
            entry.insert(names);
        }
        Ok(())
    }

    /// The part of a status that needs no further request. Special files appear as empty files.
    fn status(&self, name: Name, attr: &Attr) -> FileStatus {
        let (owner, group) = self
            .0
            .get(&(attr.uid, attr.gid))
            .cloned()
            .unwrap_or_default();
        let common = FileStatus {
            name,
            permission: Permission {
                bits: attr.mode & MODE_BITS,
            },
            owner,
            group,
            modified_ms: attr.mtime_ns.div_euclid(1_000_000),
            accessed_ms: attr.atime_ns.div_euclid(1_000_000),
            file_id: attr.ino.0,
            ..FileStatus::default()
        };
        match attr.kind {
            Kind::Dir => FileStatus {
                kind: kind::DIRECTORY,
                children: i32::try_from(attr.size / ENTRY_BYTES).unwrap_or(i32::MAX),
                ..common
            },
            Kind::Symlink => FileStatus {
                kind: kind::SYMLINK,
                ..common
            },
            _ => FileStatus {
                kind: kind::FILE,
                length: attr.size,
                replication: attr.replication,
                block_size: attr.block_size,
                ..common
            },
        }
    }
}

/// Whether [`complete`] has anything to add.
fn is_incomplete(attr: &Attr, with_locations: bool) -> bool {
    attr.extended || attr.kind == Kind::Symlink || with_locations && attr.kind != Kind::Dir
}

/// Adds the ACL flag, a link's target and block locations without tokens. The file may have been deleted meanwhile.
async fn complete(
    call: &Call<'_>,
    status: &mut FileStatus,
    attr: &Attr,
    with_locations: bool,
) -> Result<()> {
    let (reader, root) = (&call.context.reader, &Caller::CHECKED);
    if attr.extended {
        let xattrs = found(reader.xattrs(root, attr.ino).await.map_err(Into::into))?;
        if xattrs
            .iter()
            .flatten()
            .any(|(_, value)| matches!(value, Xattr::Acl(_)))
        {
            status.flags |= HAS_ACL.0;
            status.permission.bits |= HAS_ACL.1;
        }
    }
    if attr.kind == Kind::Symlink {
        status.symlink = Some(
            found(reader.readlink(root, attr.ino).await.map_err(Into::into))?.unwrap_or_default(),
        );
    } else if with_locations && attr.kind != Kind::Dir {
        let located = locations::locate(call, root, attr, 0..attr.size, Default::default()).await;
        status.locations = Some(found(located.map_err(Into::into))?.unwrap_or_default());
    }
    Ok(())
}

/// The status of the inode that a call names. Such a status has no name.
pub async fn of(call: &Call<'_>, attr: &Attr, with_locations: bool) -> Result<FileStatus> {
    let mut owners = Owners::default();
    owners.add(call, attr).await?;
    let mut status = owners.status(Name::new(), attr);
    if is_incomplete(attr, with_locations) {
        Box::pin(complete(call, &mut status, attr, with_locations)).await?;
    }
    Ok(status)
}

pub async fn file_info(call: &Call<'_>, path: &Text, follow: bool) -> Result<StatusReply> {
    let status = match found(call.lookup(&path.text, follow).await)? {
        Some(attr) => Some(of(call, &attr, false).await?),
        None => None,
    };
    Ok(StatusReply { status })
}

/// The flag asks for block tokens.
pub async fn located_file_info(call: &Call<'_>, request: &PathAndFlag) -> Result<StatusReply> {
    let Some(attr) = found(call.lookup(&request.path, true).await)? else {
        return Ok(StatusReply::default());
    };
    let for_reading = request.flag && attr.kind == Kind::File;
    let mut status = of(call, &attr, !for_reading).await?;
    if for_reading {
        status.locations = Some(locations::open(call, &request.path, &attr, 0..u64::MAX).await?);
    }
    Ok(StatusReply {
        status: Some(status),
    })
}

pub async fn link_target(call: &Call<'_>, Text { text: path }: &Text) -> Result<Text> {
    let target = of(call, &call.lookup(path, false).await?, false)
        .await?
        .symlink;
    let target = target
        .ok_or_else(|| Exception::new(class::IO, format!("Path {path} is not a symbolic link")))?;
    Ok(Text {
        text: String::from_utf8_lossy(&target).into_owned(),
    })
}

pub async fn block_size(call: &Call<'_>, path: &Text) -> Result<Number> {
    Ok(Number {
        value: call.resolve_file(&path.text).await?.block_size,
    })
}

pub async fn check_access(call: &Call<'_>, request: &PathAndNumber) -> Result<()> {
    let attr = call.resolve(&request.path).await?;
    call.check_access(&request.path, attr.ino, request.number as u32 & 0o7)
        .await
}

pub async fn listing(call: &Call<'_>, request: &GetListing) -> Result<ListingReply> {
    let listing = match found(call.lookup(&request.path, true).await)? {
        Some(attr) if attr.kind == Kind::Dir => found(page(call, request, attr.ino).await)?,
        Some(attr) => Some(Listing {
            entries: vec![of(call, &attr, request.with_locations).await?],
            remaining: 0,
        }),
        None => None,
    };
    Ok(ListingReply { listing })
}

async fn page(call: &Call<'_>, request: &GetListing, dir: Ino) -> Result<Listing> {
    let (reader, with_locations) = (&call.context.reader, request.with_locations);
    let listed = reader
        .list_names(call.caller(), dir, &request.after, PAGE)
        .await;
    let (entries, mut is_last) = call.about(&request.path, listed)?;
    let (mut owners, mut blocks) = (Owners::default(), 0);
    let mut page = Vec::with_capacity(entries.len());
    for mut entry in entries {
        if blocks >= PAGE_BLOCKS {
            is_last = false;
            break;
        }
        // Hadoop programs do not expect symbolic links, so only one that cannot be followed is listed as such.
        if entry.attr.kind == Kind::Symlink {
            let at = At {
                base: dir,
                path: vec![entry.name.clone()],
            };
            match reader
                .lookup(call.caller(), &at, true)
                .await
                .map_err(Exception::from)
            {
                Ok(target) => entry.attr = target,
                Err(error) if error.is_standby() => return Err(error),
                Err(_) => {}
            }
        }
        if with_locations && entry.attr.kind == Kind::File {
            blocks += entry.attr.size.div_ceil(entry.attr.block_size.max(1));
        }
        owners.add(call, &entry.attr).await?;
        page.push((owners.status(entry.name, &entry.attr), entry.attr));
    }
    let incomplete = page
        .iter_mut()
        .filter(|(_, attr)| is_incomplete(attr, with_locations));
    let completing: Vec<_> = incomplete
        .map(|(status, attr)| boomfs_io::boxed(complete(call, status, attr, with_locations)))
        .collect();
    stream::iter(completing)
        .buffer_unordered(CONCURRENT)
        .try_collect::<()>()
        .await?;
    let entries = page.into_iter().map(|(status, _)| status).collect();
    // Clients only test whether any entries remain.
    Ok(Listing {
        entries,
        remaining: u32::from(!is_last),
    })
}
