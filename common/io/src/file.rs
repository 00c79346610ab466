//! The file interface of the real and simulated backends.

mod types;

pub use types::{DirItem, Open, Space};

use crate::{real, sim};
use bytes::Bytes;
use std::io;
use std::ops::Range;
use std::sync::Arc;

/// An open file; clones share it. Operations on different ranges may run at the same time.
/// A write or sync whose future is dropped may still happen.
#[derive(Clone, Debug)]
pub struct File(Inner);

#[derive(Clone, Debug)]
enum Inner {
    Real(Arc<std::fs::File>),
    Sim(Arc<sim::SimFile>),
}

impl File {
    pub(crate) fn real(file: std::fs::File) -> File {
        File(Inner::Real(Arc::new(file)))
    }

    pub(crate) fn sim(file: sim::SimFile) -> File {
        File(Inner::Sim(Arc::new(file)))
    }

    /// Up to `len` bytes from `offset`; fewer only where the file ends.
    pub async fn read_at(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        match &self.0 {
            Inner::Real(file) => real::read_at(file.clone(), offset, len).await,
            Inner::Sim(file) => file.read_at(offset, len).await,
        }
    }

    /// Evicts the clean pages of a range from the page cache, so that the next read goes to the disk.
    pub async fn forget_cached(&self, offset: u64, len: u64) {
        match &self.0 {
            Inner::Real(file) => real::forget_cached(file.clone(), offset, len).await,
            // Simulated disks have no read cache.
            Inner::Sim(_) => {}
        }
    }

    /// The first offset at or after `offset` that may hold data (`SEEK_DATA`). If only a hole follows, the result is at
    /// or beyond the end of the file.
    pub async fn next_data(&self, offset: u64) -> io::Result<u64> {
        match &self.0 {
            Inner::Real(file) => real::next_data(file.clone(), offset).await,
            Inner::Sim(file) => file.next_data(offset).await,
        }
    }

    /// The unallocated byte ranges from an offset on, in order. Empty if the filesystem does not report holes.
    pub async fn holes(&self, offset: u64) -> io::Result<Vec<Range<u64>>> {
        match &self.0 {
            Inner::Real(file) => real::holes(file.clone(), offset).await,
            Inner::Sim(file) => file.holes(offset).await,
        }
    }

    /// Makes byte ranges read as zeros and frees their space where the filesystem can. The length does not change.
    pub async fn punch(&self, ranges: Vec<Range<u64>>) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => real::punch(file.clone(), ranges).await,
            Inner::Sim(file) => {
                for range in ranges {
                    file.punch(range).await?;
                }
                Ok(())
            }
        }
    }

    /// Writes all of `data` at `offset`; a gap before it reads as zeros. Survives a crash after
    /// [`File::sync_data`].
    ///
    /// # Errors
    /// Any I/O error; `StorageFull` may come after part has been written.
    pub async fn write_at(&self, offset: u64, data: Vec<u8>) -> io::Result<()> {
        self.write_runs(vec![(offset, data)]).await
    }

    /// Writes several ranges in order, more cheaply than separate calls.
    ///
    /// # Errors
    /// As [`File::write_at`]. Ranges after the failed one are not written.
    pub async fn write_runs(&self, runs: Vec<(u64, Vec<u8>)>) -> io::Result<()> {
        let runs = runs.into_iter().map(|(at, data)| (at, vec![data.into()]));
        self.write_gathered(runs.collect()).await
    }

    /// Like [`File::write_runs`], for ranges whose data is in several parts.
    ///
    /// # Errors
    /// As [`File::write_runs`].
    pub async fn write_gathered(&self, runs: Vec<(u64, Vec<Bytes>)>) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => real::write_gathered(file.clone(), runs).await,
            Inner::Sim(file) => {
                for (offset, parts) in runs {
                    file.write_at(offset, &parts.concat()).await?;
                }
                Ok(())
            }
        }
    }

    /// Writes parts one after another into the page cache, on the calling thread. For callers that hold a lock, and for
    /// which a switch of threads would cost more than the write.
    ///
    /// # Errors
    /// As [`File::write_at`].
    pub fn write_now(&self, offset: u64, parts: &[&[u8]]) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => real::write_parts(file, offset, parts.iter().copied()),
            Inner::Sim(file) => file.write_now(offset, &parts.concat()),
        }
    }

    /// Makes contents and length survive a crash (`fdatasync`). The name of a new file needs
    /// [`crate::Io::sync_dir`] besides.
    ///
    /// # Errors
    /// Any I/O error. After a failure the data must be written again: the kernel may
    /// have dropped what could not be written and answer the next sync with success.
    pub async fn sync_data(&self) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => real::sync_data(file.clone()).await,
            Inner::Sim(file) => file.sync_data().await,
        }
    }

    /// The inode number, which all hard links of a file share.
    pub fn inode(&self) -> io::Result<u64> {
        match &self.0 {
            Inner::Real(file) => Ok(std::os::unix::fs::MetadataExt::ino(&file.metadata()?)),
            Inner::Sim(file) => Ok(file.ino),
        }
    }

    /// Length in bytes.
    pub async fn len(&self) -> io::Result<u64> {
        match &self.0 {
            Inner::Real(file) => Ok(file.metadata()?.len()),
            Inner::Sim(file) => file.len().await,
        }
    }

    /// Truncates the file, or extends it with a hole.
    pub async fn set_len(&self, n: u64) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => real::set_len(file.clone(), n).await,
            Inner::Sim(file) => file.set_len(n).await,
        }
    }

    /// Reserves space for a range, so that writes to it cannot fail with `StorageFull`, and
    /// extends the file to its end with zeros. Where the filesystem cannot reserve, the file
    /// only becomes longer.
    ///
    /// # Errors
    /// Any I/O error, typically `StorageFull`.
    pub async fn allocate(&self, offset: u64, len: u64) -> io::Result<()> {
        match &self.0 {
            Inner::Real(file) => real::allocate(file.clone(), offset, len).await,
            Inner::Sim(file) => file.allocate(offset, len).await,
        }
    }
}

/// A file lock, released on drop.
#[derive(Debug)]
pub struct LockGuard(#[expect(dead_code, reason = "held for its drop")] Lock);

#[derive(Debug)]
#[expect(dead_code, reason = "held for their drop")]
enum Lock {
    Real(std::fs::File),
    Sim(sim::SimLock),
}

impl LockGuard {
    pub(crate) fn real(file: std::fs::File) -> LockGuard {
        LockGuard(Lock::Real(file))
    }

    pub(crate) fn sim(lock: sim::SimLock) -> LockGuard {
        LockGuard(Lock::Sim(lock))
    }
}
