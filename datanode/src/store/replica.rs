//! A replica: a file of checksummed chunks, overlaid with journaled chunks that are not yet written in place. A small
//! replica can instead be only in the journal, or packed in a segment.
//!
//! `gate` is a reader-writer lock on the chunks. `syncing`, taken before `gate`, serializes syncs, checkpoints,
//! truncations and deletion.
//!
//! **Invariant:** chunks below `floor` are durable, being synced, or journaled. They are overwritten in place only
//! after the change is durable in the journal. Chunks from `floor` on may be lost in a crash.

mod change;
mod damaged;
mod hash;
mod overlay;
mod packed;
mod part;
mod read;
mod reinstate;
mod sync;
mod truncate;
mod writeback;

pub(super) use sync::MAX_JOURNALED;

pub(super) use change::MAX_PENDING;
pub(crate) use change::packet_matches;
#[cfg(test)]
pub(crate) use change::piece_lengths;
pub(crate) use read::Chunks;

use super::journal::{Image, Record};
use super::layout::{HEADER_LEN, Header, Layout, Parsed, chunk_len, chunks_of};
use super::segments::{State, record_size};
use super::shared::Shared;
use super::sparse::{Holes, Piece, is_zero};
use crate::errno::{EIO, ENOENT, Res, fail};
use crate::metrics::count;
use crate::mutex::lock;
use boomfs_io::{File, Open};
use boomfs_wire::{BlockId, CHUNK, Generation, ReplicaInfo};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::io;
use std::ops::Range;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use tokio::sync::RwLock;

/// A chunk that is in the journal and not yet in place.
#[derive(Clone)]
struct Pending {
    lsn: u64,
    data: Bytes,
    crc: u32,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Place {
    Home,
    /// An incoming copy, visible only to its pipeline.
    Copy(PathBuf),
}

/// A range that covers all overwrites of a replica, for readers that must not mix old and new data.
struct Changed {
    range: Range<u64>,
    /// The time of the last one, in monotonic ns.
    at_ns: u64,
}

/// The last result of [`Replica::hash`]. Any write discards it.
struct KnownHash {
    end: u64,
    hash: u64,
}

struct Meta {
    generation: Generation,
    /// Length as readers see it, bytes.
    length: u64,
    /// The length that is durable, in place or in the journal.
    synced: u64,
    /// The synced length in the last journal record. Exceeds `synced` until that record is durable.
    logged: u64,
    /// See the module's invariant.
    floor: u32,
    pending: BTreeMap<u32, Pending>,
    holes: Holes,
    /// Checksums of the chunks written in place since the last successful sync of the file.
    writeback: BTreeMap<u32, u32>,
    /// The last write or sync of the file failed, so `writeback` must be written again.
    sync_failed: bool,
    /// `floor` was raised for a sync of the file that has not succeeded yet.
    sync_owed: bool,
    /// The length before a truncation that is in the journal but not yet applied to the file.
    cut_from: Option<u64>,
    /// The last record that a checkpoint wrote for this replica.
    checkpoint_lsn: u64,
    /// See [`Header::lost_writes`].
    lost_writes: bool,
    /// Something was written in place since the last sync of the file.
    unsynced: bool,
    /// An overwrite is not yet durable. A crash would restore the old data undetectably.
    overwritten: bool,
    /// The same for an overwrite whose sync has begun.
    syncs_overwrite: bool,
    /// The bytes whose values have changed since startup.
    changed: Option<Box<Changed>>,
    hash: Option<Box<KnownHash>>,
    /// It has been truncated since startup.
    was_truncated: bool,
    /// The generation of the last write since startup.
    written: Option<Generation>,
    /// The time of the oldest unflushed write, in monotonic ns.
    dirty_since: Option<u64>,
    /// The last record of this replica in the journal.
    lsn: u64,
    /// The header that is on disk.
    header: Option<Header>,
    /// `header` comes from the file index, and has not been compared with the file.
    is_assumed: bool,
    /// If false, all chunks are in `pending` or in a segment.
    has_file: bool,
    is_packed: bool,
    /// The file's directory entry is durable.
    named: bool,
    /// Why it is out of service.
    bad: Option<String>,
    deleted: bool,
    /// The fencing token of the current pipeline.
    token: u64,
    file: Option<File>,
    used_at: u64,
}

impl Meta {
    fn footprint(&self) -> u64 {
        match self.is_packed {
            true => record_size(self.length),
            false => self.holes.footprint(self.length),
        }
    }

    /// Whether the next process, which will not have `writeback`, must distrust the file.
    fn may_have_lost_writes(&self) -> bool {
        self.bad.is_some() && (self.lost_writes || self.sync_failed)
    }

    /// Whether no chunks need to be written in place before the next checkpoint.
    fn is_in_place(&self) -> bool {
        self.pending.is_empty() || !self.has_file
    }
}

pub(crate) struct Replica {
    pub block: BlockId,
    pub layout: Layout,
    place: Place,
    shared: Arc<Shared>,
    gate: RwLock<()>,
    syncing: tokio::sync::Mutex<()>,
    meta: Mutex<Meta>,
}

pub(crate) fn bad_replica_info(block: BlockId) -> ReplicaInfo {
    ReplicaInfo {
        block,
        generation: Generation(0),
        length: 0,
    }
}

impl Replica {
    /// Loads a fully synced replica or, with `new`, one whose file is not yet durable.
    pub(crate) fn new(
        shared: &Arc<Shared>,
        place: Place,
        found: Header,
        length: u64,
        new: bool,
    ) -> Option<Replica> {
        let token = shared.token();
        if found.generation == boomfs_wire::PART_GENERATION {
            shared.has_parts.store(true, Ordering::Relaxed);
        }
        if found.bad {
            lock(&shared.rechecks).entry(found.block).or_default();
        }
        Some(Replica {
            block: found.block,
            layout: Layout::new(found.block_size)?,
            place,
            shared: shared.clone(),
            gate: RwLock::new(()),
            syncing: tokio::sync::Mutex::new(()),
            meta: Mutex::new(Meta {
                generation: found.generation,
                length,
                synced: length,
                logged: length,
                floor: chunks_of(length),
                pending: BTreeMap::new(),
                holes: Holes::default(),
                writeback: BTreeMap::new(),
                sync_failed: false,
                sync_owed: false,
                cut_from: None,
                checkpoint_lsn: 0,
                lost_writes: found.lost_writes,
                unsynced: new,
                overwritten: false,
                syncs_overwrite: false,
                changed: None,
                hash: None,
                was_truncated: false,
                written: None,
                dirty_since: None,
                lsn: 0,
                header: (!new).then_some(found),
                is_assumed: false,
                has_file: true,
                is_packed: false,
                named: !new,
                bad: found
                    .bad
                    .then(|| "corruption or a disk error was detected earlier".to_owned()),
                deleted: false,
                token,
                file: None,
                used_at: 0,
            }),
        })
    }

    /// Creates a replica that exists only in journal record `lsn`.
    pub(super) fn in_journal(
        shared: &Arc<Shared>,
        header: Header,
        length: u64,
        lsn: u64,
        pieces: &[Piece],
    ) -> Option<Replica> {
        let replica = Replica::new(shared, Place::Home, header, 0, true)?;
        {
            let mut m = lock(&replica.meta);
            (m.length, m.logged, m.floor) = (length, length, chunks_of(length));
            (m.lsn, m.has_file, m.unsynced) = (lsn, false, false);
            replica.hold(&mut m, lsn, pieces);
        }
        Some(replica)
    }

    /// Sets the holes that its file has.
    pub(crate) fn with_holes(self, mut holes: Holes) -> Replica {
        {
            let mut m = lock(&self.meta);
            holes.truncate(m.length);
            for (chunk, pending) in &m.pending {
                holes.set(*chunk, is_zero(&pending.data));
            }
            m.holes = holes;
        }
        self
    }

    /// Notes whether its header comes from the file index.
    pub(crate) fn assumed(self, is_assumed: bool) -> Replica {
        lock(&self.meta).is_assumed = is_assumed;
        self
    }

    /// Notes the chunks that recovery wrote in place without a sync, with their checksums.
    pub(crate) fn with_writeback(self, chunks: BTreeMap<u32, u32>) -> Replica {
        lock(&self.meta).writeback = chunks;
        self
    }

    /// Completes [`Replica::in_journal`] for a replica recovered on a full disk. `holes` is `None` if it has no file.
    pub(crate) fn deferred(self, synced: u64, holes: Option<Holes>, cut: Option<u64>) -> Replica {
        {
            let mut m = lock(&self.meta);
            (m.synced, m.logged, m.cut_from) = (synced, synced, cut);
            m.has_file = holes.is_some();
        }
        self.mark_dirty();
        self.with_holes(holes.unwrap_or_default())
    }

    /// The chunks that take no space.
    pub(crate) fn holes(&self) -> Holes {
        lock(&self.meta).holes.clone()
    }

    /// Keeps the chunks of a journal record in memory until they are written in place.
    fn hold(&self, m: &mut Meta, lsn: u64, pieces: &[Piece]) {
        let total = &self.shared.pending;
        for piece in pieces {
            let (data, crc) = (piece.data.clone(), piece.crc);
            m.holes.set(piece.chunk, is_zero(&data));
            total.fetch_add(data.len() as u64, Ordering::Relaxed);
            if let Some(old) = m.pending.insert(piece.chunk, Pending { lsn, data, crc }) {
                total.fetch_sub(old.data.len() as u64, Ordering::Relaxed);
            }
        }
    }

    /// Whether the replica has exactly this generation, length and checksums.
    pub(crate) async fn has(&self, generation: Generation, crcs: &[u32], length: u64) -> bool {
        let _shared = self.gate.read().await;
        let now = {
            let m = lock(&self.meta);
            self.usable(&m).is_ok().then_some((m.generation, m.length))
        };
        now == Some((generation, length))
            && matches!(self.fetch_verified(0, chunks_of(length), length).await, Ok((_, there)) if there == crcs)
    }

    /// The generation and length; `None` if the replica is bad or deleted.
    pub(crate) fn info(&self) -> Option<ReplicaInfo> {
        let m = lock(&self.meta);
        (m.bad.is_none() && !m.deleted).then_some(ReplicaInfo {
            block: self.block,
            generation: m.generation,
            length: m.length,
        })
    }

    /// The block report entry; `None` if the replica is deleted.
    pub(crate) fn reported_info(&self) -> Option<ReplicaInfo> {
        let deleted = lock(&self.meta).deleted;
        self.info()
            .or_else(|| (!deleted).then(|| bad_replica_info(self.block)))
    }

    pub(crate) fn generation(&self) -> Generation {
        lock(&self.meta).generation
    }

    /// Whether the replica is at least as recent as this generation and length. The length matters because a crash can
    /// shorten a replica without changing its generation.
    pub(crate) fn is_as_good(&self, generation: Generation, length: u64) -> bool {
        let m = lock(&self.meta);
        (m.generation, m.length) >= (generation, length)
    }

    /// Whether it has the bytes of this version that no truncation has removed. A crash can keep a newer generation, and
    /// lose data that was written before it.
    pub(crate) fn contains(&self, generation: Generation, length: u64) -> bool {
        let m = lock(&self.meta);
        let is_cut_off = m.generation > generation && m.was_truncated;
        m.generation >= generation && m.length >= length || is_cut_off
    }

    /// The reason the replica is marked bad, if it is.
    pub(crate) fn bad(&self) -> Option<String> {
        lock(&self.meta).bad.clone()
    }

    /// Approximate disk usage in bytes.
    pub(crate) fn footprint(&self) -> u64 {
        lock(&self.meta).footprint()
    }

    fn path(&self) -> PathBuf {
        match &self.place {
            Place::Home => self.shared.names.replica(self.block),
            Place::Copy(path) => path.clone(),
        }
    }

    fn is_copy(&self) -> bool {
        self.place != Place::Home
    }

    /// Opens the file, using the handle cache.
    async fn file(&self) -> io::Result<File> {
        let now = self.shared.io.mono_ns();
        {
            let mut m = lock(&self.meta);
            m.used_at = now;
            if let Some(file) = &m.file {
                return Ok(file.clone());
            }
        }
        let how = Open {
            read: true,
            write: true,
            ..Open::default()
        };
        let file = self.shared.io.open(&self.path(), how).await?;
        self.check_assumed_header(&file).await?;
        self.keep(&file);
        Ok(file)
    }

    /// Fails if the file is not the one that the index describes, as after a partial restore of the directory. Its
    /// chunks would match their checksums.
    async fn check_assumed_header(&self, file: &File) -> io::Result<()> {
        if !lock(&self.meta).is_assumed {
            return Ok(());
        }
        let found = Header::parse(&file.read_at(0, HEADER_LEN).await?);
        let mut m = lock(&self.meta);
        if m.is_assumed && matches!(found, Parsed::Good(header) if Some(header) != m.header) {
            m.lost_writes = true;
            let why = "the file was replaced with another version";
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        m.is_assumed = false;
        Ok(())
    }

    /// Opens the file, creating it for a journal-only replica. The gate is held exclusively.
    async fn file_to_change(&self) -> io::Result<File> {
        if !lock(&self.meta).has_file {
            self.make_file().await?;
        }
        self.file().await
    }

    /// Caches a handle, if the limit allows.
    pub(crate) fn keep(&self, file: &File) {
        let mut m = lock(&self.meta);
        if m.file.is_none()
            && self.shared.handles.load(Ordering::Relaxed) < self.shared.max_handles()
        {
            self.shared.handles.fetch_add(1, Ordering::Relaxed);
            m.file = Some(file.clone());
        }
    }

    /// Closes the kept handle if it was not used since `before` (monotonic ns).
    pub(crate) fn close_idle(&self, before: u64) {
        let mut m = lock(&self.meta);
        if m.used_at < before && m.file.take().is_some() {
            self.shared.handles.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// A journal record of the current state.
    fn record(&self, m: &Meta) -> Record {
        Record {
            block: self.block,
            generation: m.generation,
            block_size: self.layout.block_size,
            synced: m.logged,
            bad: m.bad.is_some(),
            lost_writes: m.may_have_lost_writes(),
            ..Record::default()
        }
    }

    /// Fails for a replica that must not be used.
    fn usable(&self, m: &Meta) -> Res<()> {
        if m.deleted {
            return Err(fail(
                ENOENT,
                format!("block {}: the replica was deleted", self.block),
            ));
        }
        if let Some(reason) = &m.bad {
            return Err(fail(
                EIO,
                format!("block {}: the replica is marked bad: {reason}", self.block),
            ));
        }
        Ok(())
    }

    /// Takes the replica out of service until [`Replica::reinstate`] succeeds, and tells the NameNodes. Its intact
    /// chunks can still be read.
    pub(crate) async fn mark_bad(&self, reason: &str) {
        {
            let mut m = lock(&self.meta);
            if m.bad.is_some() || m.deleted {
                return;
            }
            m.bad = Some(reason.to_owned());
            if m.is_packed {
                self.shared.segments.set_state(self.block, State::Bad);
            }
            m.token = self.shared.token();
        }
        tracing::error!("block {}: replica marked bad: {reason}", self.block);
        count(&self.shared.metrics.bad_replicas);
        if self.is_copy() {
            return;
        }
        self.shared
            .reporter
            .changed_now(bad_replica_info(self.block));
        let now_ns = self.shared.io.mono_ns();
        lock(&self.shared.rechecks)
            .entry(self.block)
            .or_default()
            .postpone(now_ns);
        self.log_bad().await;
    }

    async fn log_bad(&self) {
        let record = self.record(&lock(&self.meta));
        if let Ok(lsn) = self.shared.journal.append(&[record]).await {
            lock(&self.meta).lsn = lsn;
            lock(&self.shared.dirty).insert(self.block);
        }
    }

    /// Marks the replica deleted before its file is moved. Returns the record to journal.
    pub(crate) async fn retire(&self) -> Option<Record> {
        let _turn = self.syncing.lock().await;
        let _alone = self.gate.write().await;
        let mut m = lock(&self.meta);
        if m.deleted {
            return None;
        }
        m.deleted = true;
        m.token = self.shared.token();
        self.release_memory(&mut m);
        if m.is_packed {
            self.shared.segments.set_state(self.block, State::Trashed);
        }
        let mut record = self.record(&m);
        record.deleted = true;
        Some(record)
    }

    /// Drops the journaled chunks and the file handle.
    fn release_memory(&self, m: &mut Meta) {
        let pending = std::mem::take(&mut m.pending);
        let bytes: usize = pending.values().map(|p| p.data.len()).sum();
        self.shared
            .pending
            .fetch_sub(bytes as u64, Ordering::Relaxed);
        if m.file.take().is_some() {
            self.shared.handles.fetch_sub(1, Ordering::Relaxed);
        }
    }

    fn expected_len(&self, chunk: u32, length: u64) -> usize {
        chunk_len(chunk, length)
    }
}

impl Drop for Replica {
    fn drop(&mut self) {
        let mut m = lock(&self.meta);
        self.set_packed(&mut m, false);
        if m.file.take().is_some() {
            self.shared.handles.fetch_sub(1, Ordering::Relaxed);
        }
    }
}

fn image(chunk: u32, data: &Bytes) -> Image {
    Image {
        chunk,
        data: data.clone(),
    }
}

/// Splits a replica's data into chunk images.
pub(super) fn images_of(data: &Bytes) -> Vec<Image> {
    let chunks = data.chunks(CHUNK).zip(0..);
    let cut = |(bytes, chunk)| image(chunk, &data.slice_ref(bytes));
    chunks.map(cut).collect()
}
