//! Read requests.

use crate::handles::OpenFile;
use crate::short_reads::ShortRead;
use crate::state::{State, failed_inode};
use boomfs_client::Error;
use bytes::Bytes;
use fuser::Errno;

impl State {
    /// `is_cached` means that the reply fills the page cache.
    pub(crate) async fn read(
        &self,
        file: &OpenFile,
        offset: u64,
        size: u32,
        is_cached: bool,
    ) -> Result<Bytes, Errno> {
        let data = self.read_current(file, offset, size).await?;
        if !is_cached || data.len() == size as usize {
            return Ok(data);
        }
        let read = ShortRead {
            requested: offset..offset + u64::from(size),
            end: offset + data.len() as u64,
            is_writer: self.client.turn(file.ino).is_some(),
        };
        let kernel_size = || self.inodes.kernel_size(file.ino);
        if !self.short_reads.accept(file.ino, &read, kernel_size).await {
            // If the kernel does not repeat the read, the program can.
            return Err(Errno::EINTR);
        }
        self.inodes.kernel_shrunk(file.ino, read.end);
        Ok(data)
    }

    async fn read_current(&self, file: &OpenFile, offset: u64, size: u32) -> Result<Bytes, Errno> {
        let size = usize::try_from(size).map_err(|_| Errno::EINVAL)?;
        let fail = |error: Error| failed_inode("read", &error);
        self.client.check_locks(file.ino).map_err(fail)?;
        self.inodes.reading(file.ino);
        if !file.opened.write {
            let next = self.scans().read(file.ino, offset, size as u64);
            for file in next {
                self.prefetch(file.ino, file.contents, file.size);
            }
        }
        loop {
            let before = self.inodes.kernel_size(file.ino);
            let data = file.reader.read_at(offset, size).await.map_err(fail)?;
            // An end of the file must not be older than a larger size that the kernel has learned meanwhile.
            let end = offset + data.len() as u64;
            if data.len() == size || self.inodes.kernel_size(file.ino) <= before.max(end) {
                return Ok(data);
            }
        }
    }
}
