//! Keeps the page cache from holding the old contents of a range once a write to it has returned (S13).

use crate::open_files::handles::OpenFile;
use crate::page_cache::kernel_size::MAX_WAIT;
use crate::page_cache::overtaking_reads::{OvertakingReads, Write};
use crate::state::State;
use boomfs_client::Ino;
use fuser::Errno;
use std::ops::Range;
use std::time::Duration;

/// A request is assumed to reach the mount within this time after the kernel has queued it.
const MAX_QUEUED: Duration = Duration::from_secs(10);
/// A locked page may wait for readahead that is queued behind the asynchronous writes.
const INVALIDATION_TIMEOUT: Duration = Duration::from_secs(1);

/// How the kernel has obtained the data of a write request.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Source {
    Buffered,
    Direct,
    Mapping,
}

impl State {
    /// Runs `write`, which changes `range` for `thread`, and drops the pages that a read has filled too early.
    pub(crate) async fn write_coherently(
        &self,
        file: &OpenFile,
        range: Range<u64>,
        source: Source,
        thread: u32,
        write: impl Future<Output = Result<u32, Errno>>,
    ) -> Result<u32, Errno> {
        let ino = file.ino;
        let pending = self.fills.begin_write((ino, range.clone()));
        let overtaken = (source == Source::Buffered).then(|| {
            let write = Write {
                range: range.clone(),
                thread,
                opened: file.opened_at,
            };
            self.inodes
                .with_overtaking(ino, |reads, now| reads.write(&write, now))?
        });
        let written = write.await?;
        drop(pending);
        if let Some(overtaken) = overtaken.flatten() {
            self.drop_overtaken(ino, overtaken, &range).await;
        } else if source == Source::Direct {
            self.drop_after_direct_write(ino, range).await;
        }
        Ok(written)
    }

    /// The writer keeps its last page locked if it has written only a part that was not cached. Such a page is correct,
    /// and its invalidation completes only after the reply.
    async fn drop_overtaken(&self, ino: Ino, overtaken: Range<u64>, write: &Range<u64>) {
        let page = page_size::get() as u64;
        let last_page = (write.end - 1) / page * page;
        let is_whole = write.start <= last_page && write.end == last_page + page;
        let split = match is_whole {
            true => overtaken.end,
            false => last_page.clamp(overtaken.start, overtaken.end),
        };
        for (part, timeout) in [
            (overtaken.start..split, INVALIDATION_TIMEOUT),
            (split..overtaken.end, MAX_WAIT),
        ] {
            if !self.notify.drop_range(ino, part, timeout).await {
                self.expect_invalidation(ino);
            }
        }
    }

    /// Some kernels invalidate the pages only before an asynchronous write. Others also do so after its reply, without
    /// the inode lock.
    async fn drop_after_direct_write(&self, ino: Ino, range: Range<u64>) {
        if self.inodes.was_filled(ino, MAX_QUEUED) {
            self.expect_invalidation(ino);
            self.notify
                .drop_range(ino, range, INVALIDATION_TIMEOUT)
                .await;
        }
        self.expect_invalidation(ino);
    }

    fn expect_invalidation(&self, ino: Ino) {
        self.inodes
            .with_overtaking(ino, OvertakingReads::reply_invalidates);
    }
}
