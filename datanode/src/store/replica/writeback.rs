//! Writes to a replica's file, and syncs of it that can be retried.
//!
//! After a failed `fdatasync` Linux may treat the dirty pages as clean, so a second sync proves nothing. The replica
//! therefore remembers the checksums of the chunks written since the last successful sync. A retry reads those chunks,
//! compares them with the remembered checksums and writes them again.

use super::Replica;
use super::read::is_transient;
use crate::errno::disk;
use crate::metrics::count;
use crate::mutex::lock;
use crate::store::layout::{chunk_len, chunks_of};
use crate::store::sparse::{Piece, write_chunks};
use boomfs_io::File;
use boomfs_wire::Failure;
use std::io;

impl Replica {
    /// Writes chunks in place. The gate is held exclusively.
    pub(super) async fn write_in_place(&self, file: &File, pieces: &[Piece]) -> io::Result<()> {
        write_chunks(file, self.layout, pieces).await?;
        let mut m = lock(&self.meta);
        m.unsynced |= !pieces.is_empty();
        m.writeback.extend(pieces.iter().map(|p| (p.chunk, p.crc)));
        Ok(())
    }

    /// Repeats the writes that a failed sync may have discarded. `syncing` and the gate are held exclusively.
    pub(super) async fn redo_writeback(&self, file: &File) -> io::Result<()> {
        if !lock(&self.meta).sync_failed {
            return Ok(());
        }
        // Afterwards the file has the current version, and length, of every chunk.
        let lsn = lock(&self.meta).lsn;
        self.shared.journal.sync(lsn).await?;
        self.write_pending_locked(file).await?;
        let (chunks, length) = {
            let m = lock(&self.meta);
            (m.writeback.clone(), m.length)
        };
        for (&chunk, &crc) in chunks.range(..chunks_of(length)) {
            let data = file
                .read_at(self.layout.chunk_at(chunk), chunk_len(chunk, length))
                .await?;
            let piece = Piece::new(chunk, data.into());
            if piece.crc != crc {
                let why = format!("chunk {chunk} was lost in an earlier failed sync");
                return Err(io::Error::new(io::ErrorKind::InvalidData, why));
            }
            write_chunks(file, self.layout, &[piece]).await?;
        }
        Ok(())
    }

    /// Syncs the file's contents. `syncing` has been held since [`Replica::redo_writeback`].
    pub(super) async fn sync_contents(&self, file: &File) -> io::Result<()> {
        count(&self.shared.metrics.replica_syncs);
        let mut covered = {
            let mut m = lock(&self.meta);
            m.unsynced = false;
            std::mem::take(&mut m.writeback)
        };
        let synced = file.sync_data().await;
        let mut m = lock(&self.meta);
        m.sync_failed = synced.is_err();
        if m.sync_failed {
            m.unsynced = true;
            // Writes made during the sync are newer.
            covered.append(&mut m.writeback);
            m.writeback = covered;
        }
        synced
    }

    /// Like [`Replica::sync_contents`], and also syncs the file's name.
    pub(super) async fn sync_file(&self, file: &File) -> io::Result<()> {
        self.sync_contents(file).await?;
        if !lock(&self.meta).named {
            if let Some(directory) = self.path().parent() {
                self.shared.io.sync_dir(directory).await?;
            }
            lock(&self.meta).named = true;
        }
        Ok(())
    }

    /// Handles a failed write or sync of the file. Any error but a shortage marks the replica bad.
    pub(super) async fn write_failed(&self, what: &str, error: &io::Error) -> Failure {
        if !is_transient(error) {
            let was_bad = {
                let mut m = lock(&self.meta);
                m.sync_failed = true;
                m.bad.is_some() && !m.deleted
            };
            if was_bad {
                self.log_bad().await;
            } else {
                self.mark_bad(&format!("{what}: {error}")).await;
            }
        }
        disk(what, self.block, error)
    }
}
