//! The operations of a [`FileWriter`].

use crate::blocks::layout::check_written;
use crate::error::Error;
use crate::files::handle::{FileWriter, HasMoreParts};
use crate::files::opens::LeasePeriod;
use crate::files::read::FileReader;
use crate::files::tasks::run_detached;
use crate::files::writer::buffer::Place;
use crate::files::writer::copy::CopySource;
use crate::files::writer::flush::Flush;
use crate::files::writer::shared::{WriteOutcome, Writer};
use crate::limits;
use crate::metadata::setattr::SetAttr;
use boomfs_io::Boxed;
use boomfs_wire::Ino;
use bytes::Bytes;
use std::ops::Range;
use std::pin::pin;
use std::sync::Arc;

impl FileWriter {
    /// The file's inode number.
    pub fn ino(&self) -> Ino {
        self.open.ino
    }

    /// The current lease period, or the last one of this open.
    #[doc(hidden)]
    pub fn last_turn(&self) -> LeasePeriod {
        let now = self.open.slot.current();
        now.map_or_else(|| self.open.opens.last_turn(), |writer| writer.turn())
    }

    /// The file's length in bytes, including buffered writes. Acquires the lease if necessary.
    pub async fn size(&self) -> Result<u64, Error> {
        let (writer, _gate) = self.acquire().await?;
        Ok(writer.state().size)
    }

    /// Writes at an offset and returns once the data is buffered. Data is sent when a packet is full, on
    /// [`flush`](FileWriter::flush), or after 5 s. Waits while another client holds the lease.
    ///
    /// # Errors
    /// EFBIG beyond the maximum number of blocks; a sticky error such as EIO or ENOSPC; ETIMEDOUT if the buffer stays
    /// full; EBUSY if another client does not release the lease.
    pub async fn write_at(&self, offset: u64, data: Bytes) -> Result<WriteOutcome, Error> {
        let (writer, _gate) = self.acquire().await?;
        check_written("write", writer.ino, writer.block_size, offset, data.len())?;
        self.put(&writer, Place::At(offset), &data).await?;
        Ok(writer.wrote(offset))
    }

    /// Appends at the end of the file, as determined under the lease.
    pub async fn append(&self, data: Bytes) -> Result<WriteOutcome, Error> {
        self.append_part(data, false, None).await
    }

    /// Appends one part of a larger write, followed by [`fsync`](FileWriter::fsync) if `sync` is set.
    ///
    /// With `rest`, the lease stays pinned until the next write, sync or close of this open, so no other client can
    /// append between the parts. The function is polled every second; the pin ends when it returns false, or after 5 s.
    #[doc(hidden)]
    pub async fn append_part(
        &self,
        data: Bytes,
        sync: bool,
        rest: Option<HasMoreParts>,
    ) -> Result<WriteOutcome, Error> {
        let (writer, gate) = match self.unpin_lease() {
            Some(turn) => turn,
            None => self.acquire().await?,
        };
        writer.check("append")?;
        let offset = match self.open.files.meta.journal.earlier_append() {
            Some(offset) => offset,
            None => self.put_at_end(&writer, &data).await?,
        };
        if sync {
            // A separate fsync call would unpin the lease.
            let syncing = Arc::clone(&writer);
            let synced = async move { syncing.flush_with(Flush::ToDisk).await };
            run_detached("fsync", self.ino(), synced).await?;
        }
        let wrote = writer.wrote(offset);
        if let Some(comes) = rest {
            self.pin_lease(writer, gate, comes);
        }
        Ok(wrote)
    }

    /// Sets the file's length, discarding data or adding a hole. Returns once the change is committed.
    pub fn truncate(&self, size: u64) -> Boxed<'static, Result<(), Error>> {
        self.detach("truncate", |this| async move {
            let (writer, _gate) = this.exclusive().await?;
            writer.change(&writer.caller, &SetAttr::size(size)).await?;
            Ok(())
        })
    }

    /// Extends the file with a hole if it is shorter than `size`.
    pub fn extend(&self, size: u64) -> Boxed<'static, Result<(), Error>> {
        self.detach("extend", |this| async move {
            let (writer, _gate) = this.exclusive().await?;
            if writer.state().size < size {
                writer.change(&writer.caller, &SetAttr::size(size)).await?;
            }
            Ok(())
        })
    }

    /// Makes a range read as zeros without changing the file's length. Whole blocks are freed; partial blocks are
    /// overwritten with zeros.
    pub fn punch(&self, range: Range<u64>) -> Boxed<'static, Result<(), Error>> {
        self.detach("punch hole", |this| async move {
            let (writer, _gate) = this.exclusive().await?;
            writer.punch(&range, || this.reclaim()).await
        })
    }

    /// Has the DataNodes copy whole blocks of another file to offset `to`, as far as this file has no blocks there.
    /// Returns the length of the copied prefix; the caller must copy the rest.
    #[doc(hidden)]
    pub fn copy_blocks(&self, from: CopySource, to: u64) -> Boxed<'static, Result<u64, Error>> {
        self.detach("copy", |this| async move {
            let size = this.acquire().await?.0.block_size;
            let is_aligned = from.offset.is_multiple_of(size) && to.is_multiple_of(size);
            if !is_aligned || from.ino == this.ino() {
                return Ok(0);
            }
            if let Some((slot, source)) = this.open.files.table.writer(from.ino) {
                slot.in_foreground(source.flush()).await?;
            }
            let (writer, _gate) = this.exclusive().await?;
            writer.copy_blocks(from, to).await
        })
    }

    /// Sends all buffered data to the memory of every replica, and commits length and mtime. Sends no request if the
    /// file is clean.
    pub fn flush(&self) -> Boxed<'static, Result<(), Error>> {
        self.detach("flush", |this| async move {
            // The lease stays pinned: a child process may close its copy of a descriptor between two parts of an append.
            let open = &this.open;
            open.slot.flush_with(&open.opens, Flush::ToMemory).await
        })
    }

    /// Like [`flush`](FileWriter::flush), for a close that has already returned. It fails only for lack of space or after
    /// a conflict.
    #[doc(hidden)]
    pub async fn flush_patiently(&self) -> Result<(), Error> {
        self.open.slot.patiently(|| self.flush()).await
    }

    /// Like [`flush`](FileWriter::flush), and syncs the data to the disk of every replica.
    pub fn fsync(&self) -> Boxed<'static, Result<(), Error>> {
        self.sync(Flush::ToDisk)
    }

    /// Like [`fsync`](FileWriter::fsync), but a commit that changes only the mtime is briefly deferred. Other clients
    /// invalidate their caches only after that commit.
    pub fn fdatasync(&self) -> Boxed<'static, Result<(), Error>> {
        self.sync(Flush::DataToDisk)
    }

    /// Like [`fsync`](FileWriter::fsync), for a handle that does not count as an open. It cannot reacquire the lease,
    /// so it returns false if the writer has ended. The data is then among that of the closed files.
    pub(crate) fn fsync_if_leased(&self) -> Boxed<'static, Result<bool, Error>> {
        self.detach("fsync", |this| async move {
            let Some((writer, _gate)) = this.turn().await? else {
                return Ok(false);
            };
            writer.flush_with(Flush::ToDisk).await.map(|()| true)
        })
    }

    fn sync(&self, how: Flush) -> Boxed<'static, Result<(), Error>> {
        self.detach("fsync", |this| async move {
            let turn = match this.turn().await? {
                // Data that a recall flushed may not be on disk yet.
                None if !this.open.files.blocks.sync_closed_file(this.ino()).await => {
                    Some(this.acquire().await?)
                }
                turn => turn,
            };
            match turn {
                Some((writer, _gate)) => writer.flush_with(how).await,
                None => Ok(()),
            }
        })
    }

    /// Like [`FileReader::read_at`], which sees buffered writes.
    pub async fn read_at(&self, offset: u64, len: usize) -> Result<Bytes, Error> {
        let reader = FileReader::new(&self.open.files, self.ino());
        reader.read_at(offset, len).await
    }

    async fn put_at_end(&self, writer: &Arc<Writer>, data: &Bytes) -> Result<u64, Error> {
        let reserved = {
            let mut state = writer.state();
            let (ino, block_size) = (writer.ino, writer.block_size);
            let end = check_written("append", ino, block_size, state.size, data.len())?;
            // Several packets may have to wait for buffer space, and other appends must not come between them.
            (data.len() as u64 > limits::PACKET)
                .then(|| std::mem::replace(&mut state.size, end)..end)
        };
        let Some(reserved) = reserved else {
            return self.put(writer, Place::End, data).await;
        };
        let put = self.put(writer, Place::At(reserved.start), data).await;
        put.inspect_err(|_| writer.state().cancel_append(reserved))
    }

    async fn put(&self, writer: &Arc<Writer>, place: Place, data: &Bytes) -> Result<u64, Error> {
        let put = pin!(writer.put(place, data, || self.reclaim()));
        self.open.slot.in_foreground(put).await
    }

    fn reclaim(&self) {
        self.open.files.writeback.reclaim_memory();
    }

    fn detach<T: Send + 'static, F: Future<Output = Result<T, Error>> + Send + 'static>(
        &self,
        verb: &'static str,
        work: impl FnOnce(FileWriter) -> F,
    ) -> Boxed<'static, Result<T, Error>> {
        let (slot, work) = (Arc::clone(&self.open.slot), Box::pin(work(self.clone())));
        run_detached(
            verb,
            self.ino(),
            async move { slot.in_foreground(work).await },
        )
    }
}
