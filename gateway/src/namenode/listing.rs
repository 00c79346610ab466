//! Directory listings.

use super::call::Call;
use super::entries;
use super::status::{Owners, complete, is_incomplete};
use crate::exception::{Exception, Result, found};
use crate::names;
use crate::proto::namenode::{FileStatus, GetListing};
use boomfs_client::{At, Attr, Entry, Ino, Kind};
use futures_util::stream::{self, StreamExt, TryStreamExt};
use prost::Message;
use prost::encoding::{encode_varint, encoded_len_varint};
use std::collections::BTreeMap;

/// The entries in a page, as in HDFS.
const PAGE: u32 = 1000;
/// A page with block locations ends after about this many blocks.
const PAGE_BLOCKS: u64 = 16_384;
/// The most concurrent requests for one page.
const CONCURRENT: usize = 64;

/// A page of a directory, or the status of a file.
#[derive(Default)]
pub struct Page {
    entries: Vec<Entry>,
    owners: Owners,
    /// The entries that needed further requests, by position.
    completed: BTreeMap<usize, FileStatus>,
    pub has_more: bool,
}

impl Page {
    /// `None` if the path does not exist.
    pub async fn fetch(call: &Call<'_>, request: &GetListing) -> Result<Option<Page>> {
        let Some(attr) = found(call.lookup(&request.path, true).await)? else {
            return Ok(None);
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
            page.entries.push(Entry {
                cookie: 0,
                name: Vec::new(),
                attr,
            });
        }
        page.prepare(call, dir, request.with_locations).await?;
        Ok(Some(page))
    }

    async fn prepare(&mut self, call: &Call<'_>, dir: Ino, with_locations: bool) -> Result<()> {
        let (mut blocks, mut incomplete, mut count) = (0, Vec::new(), 0);
        for entry in &mut self.entries {
            if blocks >= PAGE_BLOCKS {
                self.has_more = true;
                break;
            }
            if entry.attr.kind == Kind::Symlink {
                Box::pin(follow_to_file(call, dir, entry)).await?;
            }
            let Entry { name, attr, .. } = entry;
            if with_locations && attr.kind == Kind::File {
                blocks += attr.size.div_ceil(attr.block_size.max(1));
            }
            if !self.owners.has(attr) {
                self.owners.add(call, attr).await?;
            }
            if is_incomplete(attr, with_locations) {
                let mut status = FileStatus::default();
                self.owners.fill(&mut status, name.clone(), attr);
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
        self.entries.truncate(count);
        if !incomplete.is_empty() {
            self.completed = stream::iter(incomplete)
                .buffer_unordered(CONCURRENT)
                .try_collect()
                .await?;
        }
        Ok(())
    }

    /// Visits the entries in order.
    pub fn for_each(self, mut visit: impl FnMut(&FileStatus)) {
        let mut plain = FileStatus::default();
        for (position, Entry { name, attr, .. }) in self.entries.into_iter().enumerate() {
            visit(self.completed.get(&position).unwrap_or_else(|| {
                self.owners.fill(&mut plain, name, &attr);
                &plain
            }));
        }
    }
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
async fn follow_to_file(call: &Call<'_>, dir: Ino, entry: &mut Entry) -> Result<()> {
    call.links.note_listed_link();
    let at = At {
        base: dir,
        path: vec![entry.name.clone()],
    };
    match call
        .context
        .reader
        .lookup(call.caller(), &at, true)
        .await
        .map_err(Exception::from)
    {
        Ok(target) if target.kind != Kind::Dir => entry.attr = target,
        Err(error) if error.is_standby() => return Err(error),
        _ => {}
    }
    Ok(())
}

/// The response to `getListing`, as a delimited message. Encoding it by hand saves measuring each entry at every level.
pub async fn encoded(call: &Call<'_>, request: &GetListing) -> Result<Vec<u8>> {
    /// The keys of field 1 as a message, which is the listing and each of its entries, and of field 2 as a number.
    const FIRST: u8 = 1 << 3 | 2;
    const SECOND: u8 = 2 << 3;
    let Some(page) = Page::fetch(call, request).await? else {
        return Ok(().encode_length_delimited_to_vec());
    };
    let (has_more, mut listing) = (page.has_more, Vec::with_capacity(page.entries.len() * 96));
    page.for_each(|status| {
        listing.extend([FIRST, 0]);
        let start = listing.len();
        status.encode_raw(&mut listing);
        let length = listing.len() - start;
        match listing.get_mut(start - 1) {
            Some(byte) if length < 0x80 => *byte = length as u8,
            _ => {
                let mut varint = Vec::new();
                encode_varint(length as u64, &mut varint);
                listing.splice(start - 1..start, varint);
            }
        }
    });
    // Clients only test whether any entries remain.
    listing.extend([SECOND, has_more.into()]);
    let (length, mut response) = (listing.len() as u64, Vec::with_capacity(listing.len() + 16));
    encode_varint(
        1 + encoded_len_varint(length) as u64 + length,
        &mut response,
    );
    response.push(FIRST);
    encode_varint(length, &mut response);
    response.extend(listing);
    Ok(response)
}
