//! Keeps the writeback of a mapped page from undoing another mount's writes to the rest of it (S14).

use crate::convert::OpenMode;
use crate::open_files::handles::OpenFile;
use crate::page_cache::clean_pages::MAX_BYTES;
use crate::state::{State, failed_inode};
use boomfs_client::{Attr, Caller, Error, Ino};
use bytes::Bytes;
use fuser::Errno;
use std::ops::Range;

/// With more separate stores than this in a request, reading the bytes between them costs less than a write for each.
const MAX_WRITES: usize = 16;

fn failed_write(error: Error) -> Errno {
    failed_inode("write", &error)
}

impl State {
    /// Precedes the open's decision on the page cache. Pages that have no copy are dropped, unless there are too many.
    pub(super) fn track_pages(&self, file: &OpenFile, attr: &Attr) {
        if file.opened.can_store() && !self.clean_pages.is_tracked(file.ino) {
            let (has_pages, is_large) = (self.inodes.has_pages(file.ino), attr.size > MAX_BYTES);
            self.clean_pages.track(file.ino, has_pages && is_large);
            if has_pages && !is_large {
                self.inodes.forget_version(file.ino);
            }
        }
    }

    /// A content version whose changes are in any page that the kernel reads or writes from now on.
    pub(super) fn page_version(&self, ino: Ino) -> u64 {
        self.inodes
            .last_reported(ino)
            .map_or(0, |told| told.contents)
    }

    /// Serves a write request. The arguments are those of [`State::write_range`].
    pub(crate) async fn write(
        &self,
        file: &OpenFile,
        offset: u64,
        data: Bytes,
        flags: OpenMode,
        thread: u32,
        from_pages: bool,
    ) -> Result<u32, Errno> {
        let (ino, length) = (
            file.ino,
            u32::try_from(data.len()).map_err(|_| Errno::EINVAL)?,
        );
        let is_tracked = (from_pages || !flags.direct) && self.clean_pages.is_tracked(ino);
        let copy = is_tracked.then(|| (data.clone(), self.page_version(ino)));
        let mut is_whole = true;
        if is_tracked && from_pages {
            is_whole = Box::pin(self.write_stores(file, offset, &data, flags, thread)).await?;
        } else {
            self.write_range(file, offset, data, flags, thread, from_pages)
                .await?;
        }
        if let Some((data, version)) = copy {
            self.clean_pages
                .written(ino, offset, &data, if is_whole { version } else { 0 });
        }
        Ok(length)
    }

    /// Writes what programs have stored in the pages. Returns whether all of `data` was written.
    async fn write_stores(
        &self,
        file: &OpenFile,
        offset: u64,
        data: &Bytes,
        flags: OpenMode,
        thread: u32,
    ) -> Result<bool, Errno> {
        // Only the lease shows whether another mount has written.
        self.client.check_locks(file.ino).map_err(failed_write)?;
        self.writer(file).await.map_err(failed_write)?;
        let since = self.lease_version(file.ino).unwrap_or(u64::MAX);
        let stores = self.clean_pages.stored(file.ino, offset, data, since);
        let write =
            |at: usize, part| self.write_range(file, offset + at as u64, part, flags, thread, true);
        let Some((first, rest)) = stores.split_first() else {
            return Ok(false);
        };
        // This also takes the lease back if it has been recalled.
        write(first.start, data.slice(first.clone())).await?;
        if rest.len() >= MAX_WRITES
            && let Some((at, merged)) = self.merge_stores(file, offset, data, rest).await
        {
            write(at, merged).await?;
        } else {
            for store in rest {
                write(store.start, data.slice(store.clone())).await?;
            }
        }
        Ok(first.len() == data.len())
    }

    /// The start of the first store, and the file's current contents from there to the end of the last, with the stores
    /// applied. `None` if they cannot be read under one lease.
    async fn merge_stores(
        &self,
        file: &OpenFile,
        offset: u64,
        data: &[u8],
        stores: &[Range<usize>],
    ) -> Option<(usize, Bytes)> {
        let span = stores.first()?.start..stores.last()?.end;
        let lease = self.lease_version(file.ino)?;
        self.client.forget_places(file.ino);
        let current = file.reader.read_at(offset + span.start as u64, span.len());
        let mut merged = current.await.ok()?.to_vec();
        merged.resize(span.len(), 0);
        for store in stores {
            let target = merged.get_mut(store.start - span.start..store.end - span.start)?;
            target.copy_from_slice(data.get(store.clone())?);
        }
        (self.lease_version(file.ino) == Some(lease)).then(|| (span.start, merged.into()))
    }

    /// The content version at which this mount acquired the write lease, if it holds it.
    fn lease_version(&self, ino: Ino) -> Option<u64> {
        Some(self.client.turn(ino)?.begun)
    }

    /// Drops the pages of a file that another mount has changed, if some of them may have no copy.
    pub(crate) async fn revalidate_uncopied(&self, ino: Ino) {
        if self.clean_pages.has_gaps(ino)
            && self.lease_version(ino).is_none()
            && let Ok(attr) = self.client.getattr(&Caller::CHECKED, ino).await
            && self.inodes.opens(ino) > 0
        {
            self.drop_old(attr).await;
        }
    }
}
