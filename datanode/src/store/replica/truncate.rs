//! Truncation of a replica: first in the journal, then in its file.
//!
//! The second step may fail with a resource shortage. The replica then stays readable, and the next write, sync or
//! checkpoint completes the step first: chunks appended later must not meet old data or checksums.

use super::{Replica, image};
use crate::errno::Res;
use crate::mutex::lock;
use crate::store::layout::{chunk_len, chunks_of};
use crate::store::sparse::Piece;
use boomfs_wire::{CHUNK, Generation};
use std::io;
use std::sync::atomic::Ordering;

impl Replica {
    /// Truncates the replica if it has this generation.
    pub(crate) async fn shorten(&self, generation: Generation, length: u64) -> Res<()> {
        self.shared.check()?;
        let _turn = self.syncing.lock().await;
        let _alone = self.gate.write().await;
        {
            let mut m = lock(&self.meta);
            self.usable(&m)?;
            if m.generation != generation || m.length <= length {
                return Ok(());
            }
            m.token = self.shared.token();
        }
        self.unpack().await?;
        self.cut(generation, length).await
    }

    /// Truncates the replica and sets its generation. `syncing` and the gate are held exclusively.
    pub(super) async fn cut(&self, generation: Generation, length: u64) -> Res<()> {
        self.leave_base().await?;
        lock(&self.shared.bases).review_bases_of(self.block, 0);
        let before = lock(&self.meta).length;
        let mut pieces = Vec::new();
        let last = chunks_of(length).saturating_sub(1);
        let left = chunk_len(last, length);
        if left > 0 && left < CHUNK {
            let (mut data, _) = self.fetch_verified(last, last + 1, before).await?;
            data.truncate(left);
            pieces.push(Piece::new(last, data.into()));
        }
        self.open_for_change().await?;
        let mut record = self.record(&lock(&self.meta));
        record.generation = generation;
        record.synced = record.synced.min(length);
        record.cut = Some(length);
        record.images = pieces.iter().map(|p| image(p.chunk, &p.data)).collect();
        let lsn = self.shared.append(record).await?;
        self.shared.sync_journal(self.block, lsn).await?;
        {
            let mut m = lock(&self.meta);
            let charged = m.footprint();
            m.generation = generation;
            m.lsn = lsn;
            m.was_truncated |= length < m.length;
            m.length = length;
            m.logged = m.logged.min(length);
            m.synced = m.synced.min(length);
            m.cut_from = m.cut_from.max(Some(before));
            m.holes.truncate(length);
            let gone = m.pending.split_off(&chunks_of(length));
            let bytes: usize = gone.values().map(|p| p.data.len()).sum();
            self.shared
                .pending
                .fetch_sub(bytes as u64, Ordering::Relaxed);
            self.hold(&mut m, lsn, &pieces);
            self.shared.disk_space.adjust(charged, m.footprint());
        }
        self.finish_truncation()
            .await
            .inspect_err(|_| self.mark_dirty())
    }

    /// Applies a journaled truncation to the file, if one is outstanding. `syncing` and the gate are held exclusively.
    pub(super) async fn finish_truncation(&self) -> Res<()> {
        let Some(before) = lock(&self.meta).cut_from else {
            return Ok(());
        };
        let length = lock(&self.meta).length;
        if let Err(e) = self.truncate_file(before, length).await {
            return Err(self.write_failed("cannot truncate the replica", &e).await);
        }
        let mut record = self.record(&lock(&self.meta));
        (record.synced, record.applied) = (length, true);
        // Must precede any in-place append, or recovery would replay the truncation over it.
        let lsn = self.shared.append(record).await?;
        let mut m = lock(&self.meta);
        (m.synced, m.logged, m.floor) = (length, length, chunks_of(length));
        (m.lsn, m.cut_from) = (lsn, None);
        Ok(())
    }

    async fn truncate_file(&self, before: u64, length: u64) -> io::Result<()> {
        let file = self.file_to_change().await?;
        // First, because it frees space that the writes below may need.
        file.set_len(self.layout.data_at() + length).await?;
        self.write_pending_locked(&file).await?;
        self.redo_writeback(&file).await?;
        let (first, end) = (chunks_of(length), chunks_of(before));
        if first < end {
            let zeros = vec![0; 4 * (end - first) as usize];
            file.write_at(self.layout.slot_at(first), zeros).await?;
        }
        self.sync_file(&file).await
    }
}
