//! What brings a replica to the disk.

use super::{Replica, image};
use crate::errno::{EIO, Res, disk};
use crate::store::layout::{chunk_start, chunks_of};
use crate::store::shared::lock;
use crate::store::sparse::Piece;
use boomfs_io::File;
use bytes::Bytes;
use std::io;
use std::sync::atomic::Ordering;
use tokio::sync::RwLockWriteGuard;

/// Up to this many chunks that are not synced go into the journal at a sync, which serves many
/// replicas with one sync; beyond, the file is synced itself.
pub(in crate::store) const MAX_JOURNALED: u32 = 16;

impl Replica {
    /// Returns when all that was written before is on disk, here or in the journal.
    pub async fn sync(&self) -> Res<()> {
        let _turn = self.syncing.lock().await;
        let synced = self.sync_in_turn().await;
        if synced.is_err() {
            lock(&self.meta).overwritten = true;
        }
        synced
    }

    /// Returns when no crash can bring bytes back that were written over. One that takes what was added shows: the
    /// replica is shorter then.
    pub async fn sync_overwritten(&self) -> Res<()> {
        if lock(&self.meta).overwritten {
            self.sync().await?;
        }
        Ok(())
    }

    /// The same, where `syncing` is held.
    async fn sync_in_turn(&self) -> Res<()> {
        if self.is_copy() {
            // Nobody may rely on a copy before it is finished, and then all of it is synced.
            return Ok(());
        }
        let alone = self.gate.write().await;
        self.usable(&lock(&self.meta))?;
        self.finish_cut().await?;
        let (length, floor, last, done, owed) = {
            let mut m = lock(&self.meta);
            m.overwritten = false;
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
                .log_synced(length, self.cut_up(floor, end, length, &data))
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
        if m.length == length && m.is_in_place() && m.lsn <= lsn {
            m.dirty_since = None;
        }
        Ok(())
    }

    fn cut_up(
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

    /// Says in the journal that everything up to a length is on disk as soon as the record is.
    async fn log_synced(&self, length: u64, images: Vec<crate::store::journal::Image>) -> Res<u64> {
        let mut record = self.record(&lock(&self.meta));
        record.synced = length;
        record.images = images;
        let lsn = self.shared.append(record).await?;
        let mut m = lock(&self.meta);
        m.logged = length;
        m.lsn = lsn;
        Ok(lsn)
    }

    /// Raises the floor and syncs the file and its name. Readers and writers go on during the sync itself.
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

    /// Puts in place what the journal has on disk.
    pub async fn settle(&self) -> Res<()> {
        if lock(&self.meta).is_in_place() {
            return Ok(());
        }
        let _alone = self.gate.write().await;
        let settled = async {
            let file = self.file().await?;
            self.settle_alone(&file).await
        };
        settled
            .await
            .map_err(|e| disk("cannot write journaled data to the replica", self.block, &e))
    }

    /// The same, where the gate is held. After an error the chunks stay in the journal.
    pub(super) async fn settle_alone(&self, file: &File) -> io::Result<()> {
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

    /// When the first thing that is not on disk was written; `None` if there is nothing to do.
    pub fn dirty_since(&self) -> Option<u64> {
        let m = lock(&self.meta);
        if m.deleted || m.bad.is_some() {
            return None;
        }
        m.dirty_since
    }

    /// First half of a checkpoint: writes a record into the newest journal file from which the
    /// header can be made again if its write is torn, and answers its number. `None` if all is in
    /// place already.
    pub async fn checkpoint_record(&self) -> Res<Option<u64>> {
        // Who has a record in an older journal has also noted it here when both are free; and
        // nobody can write a later state before this one, which would undo it at a start.
        let _turn = self.syncing.lock().await;
        let _alone = self.gate.write().await;
        let record = {
            let m = lock(&self.meta);
            let in_place = m.header == Some(self.header_of(&m)) && !m.unsynced && m.named;
            if m.deleted || (in_place && m.pending.is_empty() && m.cut_from.is_none()) {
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

    /// Second half: everything that older journal files say is in place and synced afterwards. The
    /// name is left to whoever does this to many replicas of few folders.
    pub async fn checkpoint(&self) -> Res<()> {
        let _turn = self.syncing.lock().await;
        if lock(&self.meta).deleted {
            return Ok(());
        }
        let alone = self.gate.write().await;
        let brought = async {
            self.finish_cut().await?;
            match self.write_out(alone).await {
                Ok(()) => Ok(()),
                Err(e) => Err(self
                    .write_failed("cannot write journaled data to the replica", &e)
                    .await),
            }
        };
        match brought.await {
            // A broken file must not keep the journal from being cut. A shortage must, even for a bad replica.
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
        self.settle_alone(&file).await?;
        self.redo_writeback(&file).await?;
        drop(alone);
        self.sync_contents(&file).await?;
        lock(&self.meta).header = Some(header);
        Ok(())
    }

    /// The folder was synced after the file was made.
    pub fn named(&self) {
        let mut m = lock(&self.meta);
        m.named = m.has_file;
    }
}

impl Replica {
    /// Notes after a flush whether there is something to do again.
    pub fn settled(&self) {
        let durable = self.shared.journal.durable();
        let mut m = lock(&self.meta);
        let clean = m.is_in_place()
            && m.cut_from.is_none()
            && m.synced >= m.length
            && m.floor >= chunks_of(m.length)
            && m.lsn <= durable;
        m.dirty_since = (!clean).then(|| self.shared.io.mono_ns());
    }

    /// Ends a copy: everything is synced, the header last in the same sync, for a copy that a
    /// crash interrupts is thrown away. Answers the header.
    pub async fn finish(&self) -> Res<crate::store::layout::Header> {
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
    pub fn copy_path(&self) -> Option<std::path::PathBuf> {
        match &self.place {
            super::Place::Copy(path) => Some(path.clone()),
            super::Place::Home => None,
        }
    }

    /// The file has become another replica's.
    pub fn moved(&self) {
        let mut m = lock(&self.meta);
        m.deleted = true;
        m.token = self.shared.token();
    }
}
