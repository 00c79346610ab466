//! Read requests.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::open_files::handles::OpenFile;
use crate::page_cache::inode_update::RETRY;
use crate::page_cache::kernel_size::{ShortRead, Verdict};
use crate::state::{State, failed_inode};
use boomfs_client::{Error, Ino};
use bytes::Bytes;
use fuser::Errno;
use std::time::Instant;

impl State {
    /// `is_cached` means that the reply fills the page cache.
    pub(crate) async fn read(
        &self,
        file: &OpenFile,
        offset: u64,
        size: u32,
        thread: u32,
        is_cached: bool,
    ) -> Result<Bytes, Errno> {
        let version = self.page_version(file.ino);
        let data = self
            .read_range(file, offset, size, thread, is_cached)
            .await?;
        if is_cached {
            let requested = offset..offset + u64::from(size);
            self.clean_pages.filled(file.ino, requested, &data, version);
        }
        Ok(data)
    }

    async fn read_range(
        &self,
        file: &OpenFile,
        offset: u64,
        size: u32,
        thread: u32,
        is_cached: bool,
    ) -> Result<Bytes, Errno> {
        let arrived = Instant::now();
        let length = usize::try_from(size).map_err(|_| Errno::EINVAL)?;
        let fail = |error: Error| failed_inode("read", &error);
        self.client.check_locks(file.ino).map_err(fail)?;
        self.inodes.reading(file.ino, is_cached);
        self.note_read(file);
        if !file.opened.write {
            let next = self.scans().read(file.ino, offset, u64::from(size));
            for file in next {
                self.prefetch(file.ino, file.contents, file.size);
            }
        }
        let requested = offset..offset + u64::from(size);
        if is_cached {
            self.inodes.with_overtaking(file.ino, |reads, now| {
                reads.read(requested.clone(), thread, now);
            });
        }
        loop {
            let fill = match is_cached {
                true => Some(self.fills.begin_read((file.ino, requested.clone())).await),
                false => None,
            };
            let is_current = || fill.as_ref().is_none_or(|fill| !fill.is_outdated());
            let before = self.inodes.kernel_size(file.ino);
            let data = file.reader.read_at(offset, length).await.map_err(fail)?;
            if !is_current() {
                continue;
            }
            if data.len() == length {
                return Ok(data);
            }
            let read = ShortRead {
                requested: requested.clone(),
                end: offset + data.len() as u64,
                thread,
                arrived,
                is_writer: self.client.turn(file.ino).is_some(),
            };
            // An end of the file must not be older than a larger size that the kernel has learned meanwhile.
            while is_current() && self.inodes.kernel_size(file.ino) <= before.max(read.end) {
                match is_cached.then(|| self.decide(file.ino, &read)).flatten() {
                    None | Some(Verdict::Answer) => return Ok(data),
                    Some(Verdict::Wait) => tokio::time::sleep(RETRY).await,
                    // If the kernel does not repeat the read, the program can.
                    Some(Verdict::Refuse | Verdict::InvalidateAndRefuse) => {
                        return Err(Errno::EINTR);
                    }
                }
            }
        }
    }

    fn decide(&self, ino: Ino, read: &ShortRead) -> Option<Verdict> {
        self.inodes.with_size(ino, |size, now| {
            let verdict = size.short_read(read, now);
            // Under the lock, so that no other refusal overtakes it.
            if verdict == Verdict::InvalidateAndRefuse {
                self.notify.forget_attributes(ino);
            }
            verdict
        })
    }
}
