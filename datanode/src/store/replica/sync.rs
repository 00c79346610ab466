//! Syncs and checkpoints of a replica.

use super::{Meta, Replica, image};
use crate::errno::{EIO, Res, disk};
use crate::mutex::lock;
use crate::store::layout::{Header, chunk_start, chunks_of};
use crate::store::sparse::Piece;
use boomfs_io::File;
use bytes::Bytes;
use std::io;
use std::sync::atomic::Ordering;
use tokio::sync::RwLockWriteGuard;

/// Up to this many unsynced chunks are made durable through the journal, where replicas share one sync. With more, the
/// replica file is synced instead.
pub(in crate::store) const MAX_JOURNALED: u32 = 16;

impl Replica {
    /// Makes all earlier writes durable, in place or in the journal.
    pub(crate) async fn sync(&self) -> Res<()> {
        let _turn = self.syncing.lock().await;
        let synced = self.sync_in_turn().await;
        if synced.is_err() {
            lock(&self.meta).overwritten = true;
        }
        synced
    }

    /// Syncs if data was overwritten. A lost overwrite is undetectable, whereas a lost append leaves a shorter replica.
    pub(crate) async fn sync_overwritten(&self) -> Res<()> {
        let is_needed = {
            let m = lock(&self.meta);
            m.overwritten || m.syncs_overwrite
        };
        if is_needed {
            self.sync().await?;
        }
        Ok(())
    }

    /// Prepares a new generation, which must not become durable before the overwrites of the previous one. Its record
    /// follows those that are in the journal, so only the others need a sync. The caller holds `syncing`.
    pub(super) async fn sync_unjournaled_overwrites(&self) -> Res<()> {
        let is_needed = {
            let m = lock(&self.meta);
            m.overwritten && (m.logged != m.length || m.floor < chunks_of(m.length) || m.sync_owed)
        };
        if !is_needed {
            return Ok(());
        }
        let synced = self.sync_in_turn().await;
        synced.inspect_err(|_| lock(&self.meta).overwritten = true)
    }

    /// The caller holds `syncing`.
    pub(super) async fn sync_in_turn(&self) -> Res<()> {
        if self.is_copy() {
            // An incoming copy is synced once, when it is complete.
            return Ok(());
        }
        let alone = self.gate.write().await;
        self.usable(&lock(&self.meta))?;
        self.finish_truncation().await?;
        let (length, floor, last, done, owed) = {
            let mut m = lock(&self.meta);
            m.syncs_overwrite |= std::mem::take(&mut m.overwritten);
            (m.length, m.floor, m.lsn, m.logged == m.length, m.sync_owed)
        };
        let end = chunks_of(length);
        let fresh = end.saturating_sub(floor);
        let lsn = if fresh > MAX_JOURNALED || owed {
            self.sync_to_disk(end, alone).await?;
            let _alone = self.gate.write().await;
            self.log_synced(length, Vec::new()).await?
        } else if fresh > 0 {
            let (data, _) = self.fetch_verified(floor, end, length).await?;
            let data = Bytes::from(data);
            let lsn = self
                .log_synced(length, self.split_into_images(floor, end, length, &data))
                .await?;
            lock(&self.meta).floor = end;
            drop(alone);
            lsn
        } else if done {
            drop(alone);
            last
        } else {
            let lsn = self.log_synced(length, Vec::new()).await?;
            drop(alone);
            lsn
        };
        self.shared.sync_journal(self.block, lsn).await?;
        let mut m = lock(&self.meta);
        m.synced = m.synced.max(length);
        m.syncs_overwrite = false;
        if m.length == length && m.is_in_place() && m.lsn <= lsn {
            m.dirty_since = None;
        }
        Ok(())
    }

    fn split_into_images(
        &self,
        first: u32,
        end: u32,
        length: u64,
        data: &Bytes,
    ) -> Vec<crate::store::journal::Image> {
        let base = chunk_start(first);
        (first..end)
            .map(|chunk| {
                let from = usize::try_from(chunk_start(chunk) - base).unwrap_or(0);
                let len = self
                    .expected_len(chunk, length)
                    .min(data.len().saturating_sub(from));
                image(chunk, &data.slice(from..from + len))
            })
            .collect()
    }

    /// Journals the new synced length, which holds once the record is durable.
    pub(super) async fn log_synced(
        &self,
        length: u64,
        images: Vec<crate::store::journal::Image>,
    ) -> Res<u64> {
        let mut record = self.record(&lock(&self.meta));
        record.synced = length;
        record.images = images;
        let lsn = self.shared.append(record).await?;
        let mut m = lock(&self.meta);
        m.logged = length;
        m.lsn = lsn;
        Ok(lsn)
    }

    /// Raises the floor and syncs the file and its directory entry. The gate is released during the sync.
    async fn sync_to_disk(&self, floor: u32, alone: RwLockWriteGuard<'_, ()>) -> Res<()> {
        let synced = async {
            let file = self.file().await?;
            self.redo_writeback(&file).await?;
            {
                let mut m = lock(&self.meta);
                (m.floor, m.sync_owed) = (floor, true);
            }
            drop(alone);
            self.sync_file(&file).await
        };
        if let Err(e) = synced.await {
            return Err(self.write_failed("cannot sync the replica", &e).await);
        }
        lock(&self.meta).sync_owed = false;
        Ok(())
    }

    /// Writes durably journaled chunks in place.
    pub(crate) async fn write_pending(&self) -> Res<()> {
        if lock(&self.meta).is_in_place() {
            return Ok(());
        }
        let _alone = self.gate.write().await;
        let settled = async {
            let file = self.file().await?;
            self.write_pending_locked(&file).await
        };
        settled
            .await
            .map_err(|e| disk("cannot write journaled data to the replica", self.block, &e))
    }

    /// Like [`Replica::write_pending`], with the gate held. On error, the chunks stay pending.
    pub(super) async fn write_pending_locked(&self, file: &File) -> io::Result<()> {
        let durable = self.shared.journal.durable();
        loop {
            let pieces: Vec<Piece> = lock(&self.meta)
                .pending
                .iter()
                .filter(|(_, p)| p.lsn <= durable)
                .take(256)
                .map(|(chunk, p)| Piece {
                    chunk: *chunk,
                    data: p.data.clone(),
                    crc: p.crc,
                })
                .collect();
            if pieces.is_empty() {
                return Ok(());
            }
            self.write_in_place(file, &pieces).await?;
            let mut m = lock(&self.meta);
            for piece in pieces {
                m.pending.remove(&piece.chunk);
                self.shared
                    .pending
                    .fetch_sub(piece.data.len() as u64, Ordering::Relaxed);
            }
        }
    }

    /// The time of the oldest unflushed write; `None` if no flush is needed.
    pub(crate) fn dirty_since(&self) -> Option<u64> {
        let m = lock(&self.meta);
        if m.deleted || m.bad.is_some() {
            return None;
        }
        m.dirty_since
    }

    /// Whether the file alone is durable and current.
    pub(super) fn is_checkpointed(&self, m: &Meta) -> bool {
        let in_place = m.header == Some(self.header_of(m)) && !m.unsynced && m.named;
        in_place && m.pending.is_empty() && m.cut_from.is_none()
    }

    /// The header of the file, if the file is current, has no holes and ends at its synced length.
    pub(crate) fn dense_header(&self) -> Option<Header> {
        let m = lock(&self.meta);
        let is_current = m.has_file && !m.deleted && self.is_checkpointed(&m);
        m.header
            .filter(|header| is_current && header.synced == m.length && m.holes.is_empty())
    }

    /// Checkpoint, phase 1: journals a record that can rebuild a torn header, and returns its LSN. Returns `None` if
    /// the file is already current.
    pub(crate) async fn checkpoint_record(&self) -> Res<Option<u64>> {
        // With both locks held, `meta` reflects every record in the older journals. No newer state can be journaled
        // ahead of this record, which would undo it on replay.
        let _turn = self.syncing.lock().await;
        let _alone = self.gate.write().await;
        let record = {
            let m = lock(&self.meta);
            if m.deleted || m.is_packed || self.is_checkpointed(&m) {
                return Ok(None);
            }
            // A checkpoint that is retried every second must not fill the journal.
            if m.checkpoint_lsn == m.lsn && self.shared.journal.is_in_newest(m.lsn) {
                return Ok(Some(m.lsn));
            }
            self.record(&m)
        };
        let lsn = self.shared.append(record).await?;
        let mut m = lock(&self.meta);
        (m.lsn, m.checkpoint_lsn) = (lsn, lsn);
        Ok(Some(lsn))
    }

    /// Checkpoint, phase 2: applies and syncs the records of the older journals. The caller syncs the directory, once
    /// for many replicas.
    pub(crate) async fn checkpoint(&self) -> Res<()> {
        let _turn = self.syncing.lock().await;
        if lock(&self.meta).deleted || self.is_packed() {
            return Ok(());
        }
        let alone = self.gate.write().await;
        let brought = async {
            self.finish_truncation().await?;
            match self.write_out(alone).await {
                Ok(()) => Ok(()),
                Err(e) => Err(self
                    .write_failed("cannot write journaled data to the replica", &e)
                    .await),
            }
        };
        match brought.await {
            // A broken file must not block the checkpoint. A shortage must, even for a bad replica.
            Err(failure) if failure.errno == EIO && self.bad().is_some() => Ok(()),
            outcome => outcome,
        }
    }

    /// Writes the pending chunks and the header, and syncs them.
    async fn write_out(&self, alone: RwLockWriteGuard<'_, ()>) -> io::Result<()> {
        let file = self.file_to_change().await?;
        let header = self.header_of(&lock(&self.meta));
        // First, so that a bad mark reaches the file even if the chunks cannot.
        file.write_at(0, header.encode()).await?;
        self.write_pending_locked(&file).await?;
        self.redo_writeback(&file).await?;
        drop(alone);
        self.sync_contents(&file).await?;
        lock(&self.meta).header = Some(header);
        Ok(())
    }

    /// Records that the file's directory has been synced.
    pub(crate) fn named(&self) {
        let mut m = lock(&self.meta);
        m.named = m.has_file;
    }

    /// Updates the dirty state after a flush.
    pub(crate) fn settled(&self) {
        let durable = self.shared.journal.durable();
        let mut m = lock(&self.meta);
        let clean = m.is_in_place()
            && m.cut_from.is_none()
            && m.synced >= m.length
            && m.floor >= chunks_of(m.length)
            && m.lsn <= durable;
        m.dirty_since = (!clean).then(|| self.shared.io.mono_ns());
    }

    /// Syncs a complete incoming copy and returns its header. Header and data share one sync, because recovery discards
    /// unfinished copies.
    pub(crate) async fn finish(&self) -> Res<Header> {
        let _turn = self.syncing.lock().await;
        let _alone = self.gate.write().await;
        let header = {
            let mut m = lock(&self.meta);
            self.usable(&m)?;
            m.synced = m.length;
            m.token = self.shared.token();
            self.header_of(&m)
        };
        let synced = async {
            let file = self.file().await?;
            file.write_at(0, header.encode()).await?;
            file.sync_data().await
        };
        synced
            .await
            .map_err(|e| disk("cannot sync the incoming copy", self.block, &e))?;
        Ok(header)
    }

    /// Where the file of an unfinished copy is.
    pub(crate) fn copy_path(&self) -> Option<std::path::PathBuf> {
        match &self.place {
            super::Place::Copy(path) => Some(path.clone()),
            super::Place::Home => None,
        }
    }

    /// Retires an incoming copy whose file now belongs to the installed replica.
    pub(crate) fn moved(&self) {
        let mut m = lock(&self.meta);
        m.deleted = true;
        m.token = self.shared.token();
    }
}
