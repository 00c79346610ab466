//! Opening and syncing files.

use crate::blocks::fetch::{Fetch, LocalBlocks};
use crate::client::layer::Client;
use crate::error::Error;
use crate::files::handle::FileWriter;
use crate::files::opens::Turn;
use crate::files::read::FileReader;
use crate::files::tasks::flush_many;
use boomfs_wire::{Caller, Ino, Seek};

impl Client {
    /// Another client may have changed a file: where its bytes are is asked anew.
    pub fn forget_places(&self, ino: Ino) {
        self.blocks.changed(ino);
    }

    /// Opens a file for reading. No message; permissions are the caller's business. Where its bytes are it shares with those
    /// that this client has open already: see [`Client::forget_places`].
    ///
    /// # Errors
    /// None now; reading gives them.
    pub async fn open_read(&self, ino: Ino) -> Result<FileReader, Error> {
        Ok(FileReader::new(&self.files, ino))
    }

    /// Opens a file for writing: takes its lease, or one that [`Client::create`] took, or shares this client's writer when
    /// there is one. A client that has the lease is called back for it, and this one waits until it has brought what it
    /// wrote.
    ///
    /// # Errors
    /// EBUSY when another session holds the lease and keeps it; as [`Client::command`].
    pub async fn open_write(&self, caller: &Caller, ino: Ino) -> Result<FileWriter, Error> {
        FileWriter::open(&self.files, caller, ino).await
    }

    /// The turn that this client has at writing a file, if it has one.
    pub fn turn(&self, ino: Ino) -> Option<Turn> {
        Some(self.files.table.lease_holder(ino)?.turn())
    }

    /// The writer of a file, if this client is writing it; it is no open of its own.
    pub fn writer(&self, ino: Ino) -> Option<FileWriter> {
        Some(FileWriter::of(&self.files, self.files.table.writer(ino)?))
    }

    /// Brings the bytes of a file that this client wrote, also through a writer that is closed by now, to the disk of
    /// every replica. Nothing to do, no message.
    ///
    /// # Errors
    /// As [`FileWriter::fsync`] and [`Client::open_write`]. If something that was written was lost, it fails until nobody
    /// has the file open, or until those that wrote it are closed and somebody opens it for writing.
    pub async fn sync_file(&self, caller: &Caller, ino: Ino) -> Result<(), Error> {
        let slot = self.files.table.slot(ino);
        // What had arrived before its session ended can be synced without it.
        slot.forget_lost();
        if let Some(writer) = self.writer(ino) {
            return writer.fsync().await;
        }
        // Bytes that were lost are not among those that are left.
        slot.check()?;
        if self.blocks.sync_closed_file(ino).await {
            return Ok(());
        }
        let writer = self.open_write(caller, ino).await?;
        let synced = writer.fsync().await;
        synced.and(writer.close().await)
    }

    /// Flushes and syncs all writers (syncfs).
    ///
    /// # Errors
    /// The first failure.
    pub async fn sync_all(&self) -> Result<(), Error> {
        let writers = self.files.table.writers().into_iter();
        let handles = writers.map(|w| FileWriter::of(&self.files, w)).collect();
        let mut result = flush_many(handles, |handle| handle.fsync()).await;
        let closed = self.blocks.closed.lock().all();
        for ino in self.blocks.sync_closed(closed).await {
            result = result.and(self.sync_file(&Caller::CHECKED, ino).await);
        }
        result
    }

    /// Counts an open of an inode, so that it survives losing its last name.
    pub fn note_open(&self, ino: Ino) {
        self.meta.session.state().renewals.note_open(ino);
    }

    /// Takes back one [`Client::note_open`].
    pub fn note_close(&self, ino: Ino) {
        self.meta.note_close(ino);
    }

    /// Looks from a byte of a file on for the next data or the next hole. `None`: there are no more. A part without a block
    /// is a hole, and so is each chunk of a block in which all bytes are zeros.
    ///
    /// # Errors
    /// As [`Client::read`], and what a writer of this client has to say that must bring its bytes first.
    pub async fn seek(&self, ino: Ino, what: Seek, offset: u64) -> Result<Option<u64>, Error> {
        let writer = self.files.table.lease_holder(ino);
        if writer.is_some()
            && let Some(writer) = self.writer(ino)
        {
            writer.flush().await?;
        }
        let _permit = self.blocks.pool.budgets.reads.take(1).await;
        let fetch = Fetch {
            meta: &self.meta,
            pool: &self.blocks.pool,
            layout: &self.blocks.layout(ino),
            writer: writer.as_deref().map(|writer| writer as &dyn LocalBlocks),
            seed: ino.0,
            deadline: self.meta.deadline(),
        };
        fetch.seek(what, offset).await
    }
}
