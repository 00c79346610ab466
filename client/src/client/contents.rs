//! Opening and syncing files.

use crate::blocks::fetch::{Fetch, LocalBlocks};
use crate::client::connect::Client;
use crate::error::Error;
use crate::files::block_reader::BlockReader;
use crate::files::handle::FileWriter;
use crate::files::opens::LeasePeriod;
use crate::files::read::FileReader;
use crate::files::tasks::flush_many;
use boomfs_wire::{Caller, Ino, NodeId, Seek};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

impl Client {
    /// Drops a file's cached block locations and readahead. Call this if another client may have changed the file.
    pub fn forget_places(&self, ino: Ino) {
        self.router.known(ino).blocks.changed(ino);
    }

    /// Opens a file for reading. Does not look the file up; the caller must check permissions. Readers of a file
    /// share cached block locations; see [`Client::forget_places`].
    pub async fn open_read(&self, ino: Ino) -> Result<FileReader, Error> {
        Ok(FileReader::new(&self.router.of(ino).await?.files, ino))
    }

    /// Has the NameNode record that a file was read today, within a few seconds or when the client is closed. With
    /// `atime_age`, the file's `atime` follows as with `relatime`, for a read that long ago.
    pub fn note_read(&self, ino: Ino, atime_age: Option<Duration>) {
        self.router.known(ino).files.reads.note(ino, atime_age);
    }

    /// Locates a range of a file that has had this [`Attr::contents`], for a reader that must not see later blocks.
    ///
    /// [`Attr::contents`]: boomfs_wire::Attr::contents
    #[doc(hidden)]
    pub async fn open_blocks(
        &self,
        ino: Ino,
        contents: u64,
        range: Range<u64>,
    ) -> Result<BlockReader, Error> {
        BlockReader::open(&self.router.of(ino).await?.files, ino, contents, range).await
    }

    /// Starts to read a small file that has had this [`Attr::contents`] and size, for a reader that calls
    /// [`FileReader::use_prefetched`] within a few seconds. Does nothing for a large file.
    ///
    /// [`Attr::contents`]: boomfs_wire::Attr::contents
    #[doc(hidden)]
    pub fn prefetch(&self, ino: Ino, contents: u64, size: u64) {
        self.router.known(ino).files.prefetch(ino, contents, size);
    }

    /// Opens a file for writing and acquires its lease, unless this client holds it already. If another client holds
    /// the lease, waits for it to be recalled.
    ///
    /// # Errors
    /// EBUSY if the other client does not release the lease within the deadline.
    pub async fn open_write(&self, caller: &Caller, ino: Ino) -> Result<FileWriter, Error> {
        FileWriter::open(&self.router.of(ino).await?.files, caller, ino, None).await
    }

    /// Like [`Client::open_write`], for the data of a stream ([`Op::CreateStream`](boomfs_wire::Op::CreateStream)).
    /// Once the stream's epoch has ended, the writer can commit nothing more. The file must have no other open writer
    /// in this client.
    ///
    /// # Errors
    /// ENOLCK if the epoch has ended.
    #[doc(hidden)]
    pub async fn open_stream(&self, ino: Ino, epoch: u64) -> Result<FileWriter, Error> {
        FileWriter::open(
            &self.router.of(ino).await?.files,
            &Caller::CHECKED,
            ino,
            Some(epoch),
        )
        .await
    }

    /// Like [`Client::forget_places`], unless this client has already seen the file with this [`Attr::contents`].
    ///
    /// [`Attr::contents`]: boomfs_wire::Attr::contents
    #[doc(hidden)]
    pub fn note_contents(&self, ino: Ino, contents: u64) {
        self.router.known(ino).blocks.observed(ino, contents);
    }

    /// Names the DataNodes on this machine, which reads then try first.
    #[doc(hidden)]
    pub fn set_local_nodes(&self, nodes: BTreeSet<NodeId>) {
        self.router.configure("local nodes", move |layers| {
            layers.blocks.pool.local.lock().clone_from(&nodes)
        });
    }

    /// The current lease period, if this client holds the file's write lease.
    #[doc(hidden)]
    pub fn turn(&self, ino: Ino) -> Option<LeasePeriod> {
        Some(self.router.known(ino).files.table.lease_holder(ino)?.turn())
    }

    /// A handle to this client's writer of a file, if there is one. It does not count as an open.
    #[doc(hidden)]
    pub fn writer(&self, ino: Ino) -> Option<FileWriter> {
        let files = &self.router.known(ino).files;
        Some(FileWriter::of(files, files.table.writer(ino)?))
    }

    /// Syncs the data that this client wrote to a file, even through closed handles, to the disk of every replica.
    /// Sends no request if there is none.
    ///
    /// # Errors
    /// As [`FileWriter::fsync`] and [`Client::open_write`]. After data was lost, the error persists until the file is
    /// no longer open, or until its writers are closed and it is opened for writing again.
    pub async fn sync_file(&self, caller: &Caller, ino: Ino) -> Result<(), Error> {
        let layers = self.router.known(ino);
        let slot = layers.files.table.slot(ino);
        // Data that was acknowledged before the session expired can be synced without the lease.
        slot.forget_lost();
        if let Some(writer) = self.writer(ino)
            && writer.fsync_if_leased().await?
        {
            return Ok(());
        }
        // Syncing the surviving data must not hide a loss.
        slot.check()?;
        if layers.blocks.sync_closed_file(ino).await {
            return Ok(());
        }
        let writer = self.open_write(caller, ino).await?;
        let synced = writer.fsync().await;
        synced.and(writer.close().await)
    }

    /// Flushes and syncs all files, like `syncfs`. Returns the first error.
    pub async fn sync_all(&self) -> Result<(), Error> {
        let mut result = Ok(());
        for layers in self.router.all() {
            let writers = layers.files.table.writers().into_iter();
            let handles = writers.map(|w| FileWriter::of(&layers.files, w)).collect();
            result = result.and(flush_many(handles, |handle| handle.fsync_if_leased()).await);
            let closed = layers.blocks.closed.lock().all();
            for ino in layers.blocks.sync_closed(closed).await {
                result = result.and(self.sync_file(&Caller::CHECKED, ino).await);
            }
        }
        result
    }

    /// Records an open of an inode, which keeps it alive after its last link is removed.
    pub fn note_open(&self, ino: Ino) {
        let layers = self.router.known(ino);
        layers.meta.session.state().renewals.note_open(ino);
    }

    /// Reverses one [`Client::note_open`].
    pub fn note_close(&self, ino: Ino) {
        self.router.known(ino).meta.note_close(ino);
    }

    /// Like [`Client::note_close`], for a file that was unlinked before it was opened. Its space is freed promptly.
    #[doc(hidden)]
    pub fn note_close_of_unlinked(&self, ino: Ino) {
        let layers = self.router.known(ino);
        layers.meta.session.state().renewals.note_unlinked(ino);
        layers.meta.note_close(ino);
    }

    /// Finds the next data or hole at or after `offset`, if any. Unallocated ranges and all-zero chunks are holes.
    /// Flushes this client's writes first, and fails if the flush does.
    pub async fn seek(&self, ino: Ino, what: Seek, offset: u64) -> Result<Option<u64>, Error> {
        let layers = self.router.of(ino).await?;
        let writer = layers.files.table.lease_holder(ino);
        if writer.is_some()
            && let Some(writer) = self.writer(ino)
        {
            writer.flush().await?;
        }
        let _permit = layers.blocks.pool.budgets.reads.take(1).await;
        let fetch = Fetch {
            chunks: None,
            meta: &layers.meta,
            pool: &layers.blocks.pool,
            layout: &layers.blocks.layout(ino),
            writer: writer.as_deref().map(|writer| writer as &dyn LocalBlocks),
            seed: ino.0,
            deadline: layers.meta.deadline(),
        };
        fetch.seek(what, offset).await
    }
}
