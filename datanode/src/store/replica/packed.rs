//! A replica that is stored in a segment. It is immutable: a new pipeline first moves it back to the journal.

use super::read::first_mismatch;
use super::{Meta, Place, Replica, images_of};
use crate::errno::{EIO, Res, disk, fail};
use crate::mutex::lock;
use crate::store::layout::{Header, chunk_start, chunks_of};
use crate::store::segments::{
    Appender, Entry, MAX_PACKED, NewRecord, State, encode_body, record_size,
};
use crate::store::shared::Shared;
use crate::store::sparse::{Holes, Piece};
use boomfs_wire::{BlockId, CHUNK};
use bytes::Bytes;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Meta {
    /// Whether a segment could hold the replica in no more space than its file needs.
    fn is_small(&self) -> bool {
        (1..=MAX_PACKED).contains(&self.length)
            && record_size(self.length) <= self.footprint()
            && !(self.is_packed || self.deleted)
            && self.bad.is_none()
    }
}

impl Replica {
    pub(crate) fn from_segment(
        shared: &Arc<Shared>,
        block: BlockId,
        entry: &Entry,
    ) -> Option<Replica> {
        let header = Header {
            block,
            generation: entry.generation,
            block_size: entry.block_size(),
            synced: entry.length.into(),
            bad: entry.state == State::Bad,
            lost_writes: false,
        };
        let replica = Replica::new(shared, Place::Home, header, header.synced, false)?;
        replica.set_packed(&mut lock(&replica.meta), true);
        Some(replica)
    }

    /// Either way, the replica then has no file.
    pub(super) fn set_packed(&self, m: &mut Meta, is_packed: bool) {
        match (m.is_packed, is_packed) {
            (false, true) => self.shared.loaded_packed.fetch_add(1, Ordering::Relaxed),
            (true, false) => self.shared.loaded_packed.fetch_sub(1, Ordering::Relaxed),
            _ => return,
        };
        (m.is_packed, m.has_file, m.named, m.header) = (is_packed, false, false, None);
    }

    pub(crate) fn is_packed(&self) -> bool {
        lock(&self.meta).is_packed
    }

    /// Whether the replica has a file, and belongs in a segment instead.
    pub(crate) fn is_small_file(&self) -> bool {
        let m = lock(&self.meta);
        m.has_file && m.is_small()
    }

    /// How much less space it will be charged once a checkpoint has packed it.
    pub(crate) fn packing_gain(&self) -> u64 {
        let m = lock(&self.meta);
        match !m.has_file && m.is_small() {
            true => m.footprint().saturating_sub(record_size(m.length)),
            false => 0,
        }
    }

    /// Whether it has a small file that could be packed now.
    pub(crate) fn is_convertible(&self) -> bool {
        let m = lock(&self.meta);
        m.has_file && m.is_small() && self.is_settled(&m)
    }

    /// Whether the replica is small and exists only in journal files that no longer receive records.
    pub(crate) fn is_settled_in_journal(&self) -> bool {
        let m = lock(&self.meta);
        !m.has_file && m.is_small() && self.is_settled(&m)
    }

    /// Whether recovery would restore exactly the replica's present state, and no other replica is involved.
    fn is_settled(&self, m: &Meta) -> bool {
        let is_durable = match m.has_file {
            true => self.is_checkpointed(m),
            false => !self.shared.journal.is_in_newest(m.lsn) && m.cut_from.is_none(),
        };
        is_durable && m.logged == m.length && !lock(&self.shared.bases).shares_files(self.block)
    }

    /// The record to pack, with the token that [`Replica::switch_to_segment`] needs. No pipeline may be open.
    pub(crate) async fn to_record(&self, token: u64) -> Option<NewRecord> {
        let _shared = self.gate.read().await;
        let (generation, length) = {
            let m = lock(&self.meta);
            let is_ready = m.token == token && m.is_small() && self.is_settled(&m);
            is_ready.then_some((m.generation, m.length))?
        };
        let fetched = self.fetch_verified(0, chunks_of(length), length).await;
        let (data, crcs) = fetched.ok()?;
        let entry = Entry {
            generation,
            segment: 0,
            offset: 0,
            length: u32::try_from(length).ok()?,
            block_chunks: self.layout.chunks(),
            state: State::Live,
        };
        Some(NewRecord {
            block: self.block,
            entry,
            body: encode_body(self.block, generation, &crcs, &data),
        })
    }

    /// The fencing token, which changes when a pipeline opens and when the replica leaves service.
    pub(crate) fn token(&self) -> u64 {
        lock(&self.meta).token
    }

    /// Serves the replica from its durable record, and removes its file. Does nothing if the replica is in use, or has
    /// been since it had this token.
    pub(crate) async fn switch_to_segment(
        &self,
        appender: &Appender<'_>,
        token: u64,
        entry: Entry,
    ) {
        let (Ok(_turn), Ok(_alone)) = (self.syncing.try_lock(), self.gate.try_write()) else {
            return;
        };
        let has_file = match &*lock(&self.meta) {
            m if m.token != token => return,
            m => m.has_file,
        };
        // The removal need not be durable: the file is current until a journaled change, whose checkpoint syncs the
        // directory.
        if has_file && let Err(e) = self.shared.io.remove_file(&self.path()).await {
            return tracing::warn!("cannot remove {}: {e}", self.path().display());
        }
        let mut m = lock(&self.meta);
        self.shared.disk_space.adjust(m.footprint(), entry.size());
        appender.activate(self.block, entry);
        self.release_memory(&mut m);
        self.set_packed(&mut m, true);
        (m.synced, m.dirty_since, m.holes) = (m.length, None, Holes::default());
        lock(&self.shared.dirty).remove(&self.block);
    }

    /// Moves a packed replica to the journal. `syncing` and the gate are held exclusively.
    pub(super) async fn unpack(&self) -> Res<()> {
        let (length, mut record) = match &*lock(&self.meta) {
            m if !m.is_packed => return Ok(()),
            m => (m.length, self.record(m)),
        };
        let (data, crcs) = self.fetch_verified(0, chunks_of(length), length).await?;
        record.images = images_of(&Bytes::from(data));
        let pieces = Piece::of_images(&record.images, crcs);
        let lsn = self.shared.append(record).await?;
        // Before the replica gets a file, which recovery would prefer to the segment.
        self.shared.sync_journal(self.block, lsn).await?;
        let mut m = lock(&self.meta);
        let charged = m.footprint();
        self.shared.segments.set_state(self.block, State::Dead);
        self.set_packed(&mut m, false);
        self.hold(&mut m, lsn, &pieces);
        m.lsn = lsn;
        self.shared.disk_space.adjust(charged, m.footprint());
        Ok(())
    }

    /// Reads chunks `first..end` of a packed replica without verifying them. The gate is held.
    pub(super) async fn fetch_packed(
        &self,
        first: u32,
        end: u32,
    ) -> io::Result<(Vec<u8>, Vec<u32>)> {
        let (mut data, mut crcs) = self.shared.segments.read(self.block).await?;
        let (first, end) = (first as usize, end as usize);
        data.truncate(end * CHUNK);
        data.drain(..data.len().min(first * CHUNK));
        crcs.resize(end, 0);
        crcs.drain(..first.min(end));
        Ok((data, crcs))
    }

    /// Fails unless all chunks of a packed replica match their checksums. The gate is held.
    pub(super) async fn verify_packed(&self, length: u64) -> Res<()> {
        let fetched = self.fetch_packed(0, chunks_of(length)).await;
        let what = "the replica stays out of service";
        let (data, crcs) = fetched.map_err(|e| disk(what, self.block, &e))?;
        first_mismatch(0, &data, &crcs).map_or(Ok(()), |chunk| {
            let (block, at) = (self.block, chunk_start(chunk));
            let why = format!(
                "block {block}: {what}: the chunk at byte {at} does not match its checksum"
            );
            Err(fail(EIO, why))
        })
    }
}
