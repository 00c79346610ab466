//! Directory listings.

use super::call::Call;
use super::entries::{self, Entries};
use super::status::{Owners, SNAPSHOT_ENABLED, complete, fill, is_incomplete};
use super::{policies, snapshot_dirs};
use crate::exception::{Exception, Result, found};
use crate::names;
use crate::proto::listing::Listing;
use crate::proto::namenode::{FileStatus, GetListing};
use boomfs_client::{At, Attr, Ino, Kind};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use prost::Message;
use std::collections::BTreeMap;

/// The entries in a page, as in HDFS.
const PAGE: u32 = 1000;
/// A page with block locations ends after about this many blocks.
const PAGE_BLOCKS: u64 = 16_384;
/// The most concurrent requests for one page.
const CONCURRENT: usize = 64;

/// A page of a directory, or the status of a file.
#[derive(Default)]
pub(crate) struct Page {
    entries: Entries,
    owners: Owners,
    /// The storage policy of the entries that have none of their own.
    policy: Option<u32>,
    /// The entries that needed further requests, by position.
    completed: BTreeMap<usize, FileStatus>,
    pub has_more: bool,
}

impl Page {
    /// `None` if the path does not exist.
    pub(crate) async fn fetch(call: &Call<'_>, request: &GetListing) -> Result<Option<Page>> {
        let Some(attr) = found(call.lookup(&request.path, true).await)? else {
            let empty = Box::pin(snapshot_dirs::empty_listing(call, &request.path)).await?;
            return Ok(empty.map(|_| Page::default()));
        };
        let (dir, mut page) = (attr.ino, Page::default());
        if attr.kind == Kind::Dir {
            let after = str::from_utf8(&request.after)
                .map_or_else(|_| request.after.clone(), names::unescape);
            let Some((entries, is_last)) =
                found(entries::page(call, &request.path, dir, after, PAGE).await)?
            else {
                return Ok(None);
            };
            (page.entries, page.has_more) = (entries, !is_last);
        } else {
            page.entries.push(&[], attr);
        }
        if dir.is_in_snapshot() {
            page.set_times(&Box::pin(snapshot_dirs::times(call, &request.path)).await?);
        }
        page.policy =
            policies::of_directory(call.context, &call.at(&request.path).await?.path).await?;
        page.prepare(call, dir, request.with_locations).await?;
        Ok(Some(page))
    }

    fn set_times(&mut self, times: &BTreeMap<Vec<u8>, u64>) {
        for (name, attr) in &mut self.entries.list {
            if let Some(time) = self
                .entries
                .names
                .get(name.clone())
                .and_then(|name| times.get(name))
            {
                attr.mtime_ns = time.cast_signed();
            }
        }
    }

    async fn prepare(&mut self, call: &Call<'_>, dir: Ino, with_locations: bool) -> Result<()> {
        let (mut blocks, mut incomplete, mut count) = (0, Vec::new(), 0);
        let mut last_owner = None;
        let snapshottable = snapshot_dirs::snapshottable(call, dir).await?;
        for (name, attr) in &mut self.entries.list {
            let name = self.entries.names.get(name.clone()).unwrap_or_default();
            if blocks >= PAGE_BLOCKS {
                self.has_more = true;
                break;
            }
            if attr.kind == Kind::Symlink {
                Box::pin(follow_to_file(call, dir, name, attr)).await?;
            }
            if with_locations && attr.kind == Kind::File {
                blocks += attr.size.div_ceil(attr.block_size.max(1));
            }
            if is_new_owner(&mut last_owner, attr) && !self.owners.has(attr) {
                self.owners.add(call, attr).await?;
            }
            let is_snapshottable = attr.kind == Kind::Dir && snapshottable.contains(&attr.ino);
            let policy = self
                .policy
                .filter(|_| !policies::starts_partition(call.context, attr.ino));
            if is_snapshottable || policy != self.policy || is_incomplete(attr, with_locations) {
                let flags = if is_snapshottable {
                    SNAPSHOT_ENABLED
                } else {
                    0
                };
                let mut status = FileStatus {
                    flags,
                    storage_policy: policy,
                    ..FileStatus::default()
                };
                self.owners.fill(&mut status, attr);
                fill(&mut status, name, attr);
                incomplete.push(boomfs_io::boxed(completed(
                    call,
                    count,
                    status,
                    attr.clone(),
                    with_locations,
                )));
            }
            count += 1;
        }
        self.entries.list.truncate(count);
        if !incomplete.is_empty() {
            self.completed = stream::iter(incomplete)
                .buffer_unordered(CONCURRENT)
                .try_collect()
                .await?;
        }
        Ok(())
    }

    /// Visits the entries in order.
    pub(crate) fn for_each(self, mut visit: impl FnMut(&FileStatus)) {
        let (mut plain, mut last_owner) = (FileStatus::default(), None);
        plain.storage_policy = self.policy;
        for (position, (name, attr)) in self.entries.list.iter().enumerate() {
            visit(self.completed.get(&position).unwrap_or_else(|| {
                if is_new_owner(&mut last_owner, attr) {
                    self.owners.fill(&mut plain, attr);
                }
                let name = self.entries.names.get(name.clone());
                fill(&mut plain, name.unwrap_or_default(), attr);
                &plain
            }));
        }
    }
}

/// Whether the owner or the group differs from the last entry's, which is rare.
fn is_new_owner(last: &mut Option<(u32, u32)>, attr: &Attr) -> bool {
    last.replace((attr.uid, attr.gid)) != *last
}

async fn completed(
    call: &Call<'_>,
    position: usize,
    mut status: FileStatus,
    attr: Attr,
    with_locations: bool,
) -> Result<(usize, FileStatus)> {
    complete(call, &mut status, &attr, with_locations).await?;
    Ok((position, status))
}

/// Hadoop programs do not expect symbolic links, so one to a file is listed as that file. One to a directory must not be,
/// or recursive commands would leave their tree.
async fn follow_to_file(call: &Call<'_>, dir: Ino, name: &[u8], attr: &mut Attr) -> Result<()> {
    call.links.note_listed_link();
    let at = At {
        base: dir,
        path: vec![name.to_vec()],
    };
    match call
        .context
        .reader
        .lookup(call.caller(), &at, true)
        .await
        .map_err(Exception::from)
    {
        Ok(target) if target.kind != Kind::Dir => *attr = target,
        Err(error) if error.is_standby() => return Err(error),
        _ => {}
    }
    Ok(())
}

/// The response to `getListing`, as a delimited message.
pub(crate) async fn encoded(call: &Call<'_>, request: &GetListing) -> Result<Vec<u8>> {
    let Some(page) = Page::fetch(call, request).await? else {
        return Ok(().encode_length_delimited_to_vec());
    };
    let (has_more, mut listing) = (page.has_more, Listing::new(page.entries.list.len()));
    page.for_each(|status| listing.push(status));
    Ok(listing.finish(has_more))
}
