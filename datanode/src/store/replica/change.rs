//! Changes to a replica's data, length and generation.

use super::read::crcs_of_zeros;
use super::{Changed, MAX_JOURNALED, Meta, Replica, image};
use crate::errno::{EEXIST, EFBIG, EINVAL, ENOSPC, ESTALE, Res, disk, fail};
use crate::metrics::{add, count};
use crate::mutex::lock;
use crate::store::layout::{
    CHUNK64, HEADER_LEN, Header, chunk_len, chunk_start, chunks_of, encode_slots,
};
use crate::store::sparse::{Piece, is_zero};
use boomfs_io::File;
use boomfs_wire::{CHUNK, Generation, chunk_checksum};
use bytes::{Bytes, BytesMut};
use std::io;
use std::sync::atomic::Ordering;

/// Maximum bytes of journaled chunks in memory. Above this, each writer flushes its own replica.
pub(in crate::store) const MAX_PENDING: u64 = 64 << 20;

/// The lengths that result from splitting a byte range at chunk boundaries.
pub(crate) fn piece_lengths(offset: u64, len: usize) -> Vec<usize> {
    let mut out = Vec::with_capacity(len / CHUNK + 2);
    let mut at = offset;
    let end = offset.saturating_add(len as u64);
    while at < end {
        let till = (at - at % CHUNK64).saturating_add(CHUNK64).min(end);
        out.push(usize::try_from(till - at).unwrap_or(CHUNK));
        at = till;
    }
    out
}

pub(crate) fn packet_matches(offset: u64, data: &[u8], crcs: &[u32]) -> bool {
    let lengths = piece_lengths(offset, data.len());
    let mut rest = data;
    lengths.len() == crcs.len()
        && lengths.iter().zip(crcs).all(|(len, crc)| {
            let Some((piece, behind)) = rest.split_at_checked(*len) else {
                return false;
            };
            rest = behind;
            chunk_checksum(piece) == *crc
        })
}

impl Replica {
    /// Fails for a writer whose pipeline was superseded.
    pub(super) fn may_write(&self, m: &Meta, token: u64) -> Res<()> {
        if m.token != token && !m.deleted {
            count(&self.shared.metrics.fenced);
            if m.bad.is_none() {
                let why = format!(
                    "block {}: this pipeline was superseded by a newer one (generation {})",
                    self.block, m.generation
                );
                return Err(fail(ESTALE, why));
            }
        }
        self.usable(m)
    }

    /// Writes data whose checksums have been verified. It is not durable until [`Replica::sync`].
    pub(crate) async fn write(
        &self,
        token: u64,
        offset: u64,
        data: Bytes,
        crcs: &[u32],
    ) -> Res<()> {
        self.shared.check()?;
        if lock(&self.meta).cut_from.is_some() {
            self.sync().await?;
        }
        let mut written = self.write_alone(token, offset, &data, crcs).await;
        // Another process may have used the free space. The write can be retried after emptying the trash.
        if written.as_ref().is_err_and(|e| e.errno == ENOSPC)
            && self.shared.reclaim(data.len() as u64).await
        {
            written = self.write_alone(token, offset, &data, crcs).await;
        }
        written?;
        count(&self.shared.metrics.packets);
        add(&self.shared.metrics.bytes_written, data.len() as u64);
        if self.shared.pending.load(Ordering::Relaxed) > MAX_PENDING {
            self.sync().await?;
            self.write_pending().await?;
        }
        Ok(())
    }

    async fn write_alone(&self, token: u64, offset: u64, data: &Bytes, crcs: &[u32]) -> Res<()> {
        let _alone = self.gate.write().await;
        let before = {
            let m = lock(&self.meta);
            self.may_write(&m, token)?;
            m.length
        };
        let end = offset.saturating_add(data.len() as u64);
        if end > self.layout.block_size {
            let why = format!(
                "block {}: a write ending at byte {end} exceeds the block size of {} bytes",
                self.block, self.layout.block_size
            );
            return Err(fail(EFBIG, why));
        }
        if data.is_empty() {
            return Ok(());
        }
        lock(&self.meta).hash = None;
        self.leave_base().await?;
        let (charged, more) = (self.footprint(), self.growth(offset, data));
        self.shared.take_space(more, self.block).await?;
        let put = self.put_at(before, offset, data, crcs).await;
        self.shared
            .disk_space
            .adjust(charged + more, self.footprint());
        put
    }

    /// Bytes that a write allocates: the holes and new chunks that get something other than zeros.
    fn growth(&self, offset: u64, mut data: &[u8]) -> u64 {
        let m = lock(&self.meta);
        let first = chunks_of(offset - offset % CHUNK64);
        let mut bytes = 0;
        for (len, chunk) in piece_lengths(offset, data.len()).into_iter().zip(first..) {
            let piece = data.split_off(..len).unwrap_or_default();
            if (chunk >= chunks_of(m.length) || m.holes.contains(chunk)) && !is_zero(piece) {
                bytes += CHUNK64;
            }
        }
        bytes
    }

    /// Writes to a replica of length `before`. The space is already reserved.
    async fn put_at(&self, before: u64, offset: u64, data: &Bytes, crcs: &[u32]) -> Res<()> {
        let end = offset.saturating_add(data.len() as u64);
        let fits_journal = !lock(&self.meta).has_file
            && offset <= before
            && chunks_of(end) <= MAX_JOURNALED
            && self.shared.pending.load(Ordering::Relaxed) <= MAX_PENDING;
        let file =
            if fits_journal && (self.shared.packs() || !self.shared.disk_space.has_inode().await) {
                None
            } else {
                Some(self.open_for_change().await?)
            };
        if offset > before
            && let Some(file) = &file
        {
            self.extend(file, offset).await?;
        }
        let length = lock(&self.meta).length;
        let pieces = self.pieces(offset, data, crcs, length).await?;
        let changes = offset < before && !self.repeats_tail(before, offset, data).await;
        {
            let mut m = lock(&self.meta);
            m.overwritten |= offset < before;
            if changes {
                let old = m.changed.take().map_or(offset..offset, |old| old.range);
                m.changed = Some(Box::new(Changed {
                    range: old.start.min(offset)..old.end.max(end.min(before)),
                    at_ns: self.shared.io.mono_ns(),
                }));
            }
            m.written = Some(m.generation);
        }
        if let Some(file) = &file {
            return self.put(file, pieces, length.max(end)).await;
        }
        self.put_journaled(&pieces, end).await?;
        lock(&self.meta).floor = chunks_of(length.max(end));
        Ok(())
    }

    /// Whether a write only repeats the end of the last chunk and goes on from there, as an append of whole pages does.
    async fn repeats_tail(&self, length: u64, offset: u64, data: &[u8]) -> bool {
        let last = chunks_of(length).saturating_sub(1);
        let Some(skip) = offset.checked_sub(chunk_start(last)) else {
            return false;
        };
        let old = self.fetch(last, last + 1, length).await;
        old.is_ok_and(|(old, _)| {
            old.get(skip as usize..)
                .is_some_and(|old| data.starts_with(old))
        })
    }

    pub(super) async fn open_for_change(&self) -> Res<File> {
        let opened = self.file_to_change().await;
        opened.map_err(|e| disk("cannot open the replica", self.block, &e))
    }

    /// Splits a packet into whole chunks, merging partial ones with the existing data.
    async fn pieces(
        &self,
        offset: u64,
        data: &Bytes,
        crcs: &[u32],
        length: u64,
    ) -> Res<Vec<Piece>> {
        let mut out = Vec::with_capacity(crcs.len());
        let mut at = 0;
        for (len, crc) in piece_lengths(offset, data.len()).into_iter().zip(crcs) {
            let start = offset + at as u64;
            let chunk = u32::try_from(start / CHUNK64).unwrap_or(u32::MAX);
            let bytes = data.slice(at..at + len);
            at += len;
            let skip = usize::try_from(start % CHUNK64).unwrap_or(0);
            let there = chunk_len(chunk, length);
            if skip == 0 && len >= there {
                let crc = *crc;
                out.push(Piece {
                    chunk,
                    data: bytes,
                    crc,
                });
                continue;
            }
            let (old, _) = self.fetch_verified(chunk, chunk + 1, length).await?;
            let mut merged = BytesMut::from(old.as_slice());
            if merged.len() < skip + len {
                merged.resize(skip + len, 0);
            }
            if let Some(place) = merged.get_mut(skip..skip + len) {
                place.copy_from_slice(&bytes);
            }
            let crc = chunk_checksum(&merged);
            let data = merged.freeze();
            out.push(Piece { chunk, data, crc });
        }
        Ok(out)
    }

    /// Writes consecutive chunks: to the journal below the floor, and in place above it. The gate is held.
    async fn put(&self, file: &File, pieces: Vec<Piece>, length: u64) -> Res<()> {
        let (before, floor) = {
            let m = lock(&self.meta);
            (m.length, m.floor)
        };
        let split = pieces.partition_point(|p| p.chunk < floor);
        let (journaled, direct) = pieces.split_at(split);
        if !journaled.is_empty() {
            self.put_journaled(
                journaled,
                direct.first().map_or(length, |p| chunk_start(p.chunk)),
            )
            .await?;
        }
        let fresh = direct.partition_point(|p| p.chunk < chunks_of(before));
        let (existing, fresh) = direct.split_at(fresh);
        // Allocate first, so that a full disk leaves the existing data unchanged.
        let grown = async {
            self.allocate_holes(file, existing).await?;
            self.write_in_place(file, fresh).await
        };
        if let Err(e) = grown.await {
            let now = lock(&self.meta).length;
            self.shrink_back(file, now).await;
            return Err(disk("cannot write to the replica", self.block, &e));
        }
        // A partial overwrite cannot be undone.
        let overwrite = || self.write_in_place(file, existing);
        if let Err(e) = self.shared.persist("overwrite a chunk", overwrite).await {
            return Err(self.write_failed("cannot write to the replica", &e).await);
        }
        let mut m = lock(&self.meta);
        m.length = m.length.max(length);
        for piece in direct {
            m.holes.set(piece.chunk, is_zero(&piece.data));
        }
        self.now_dirty(&mut m);
        Ok(())
    }

    async fn put_journaled(&self, pieces: &[Piece], length: u64) -> Res<()> {
        let mut record = self.record(&lock(&self.meta));
        record.images = pieces.iter().map(|p| image(p.chunk, &p.data)).collect();
        let lsn = self.shared.append(record).await?;
        let mut m = lock(&self.meta);
        self.hold(&mut m, lsn, pieces);
        m.lsn = lsn;
        m.length = m.length.max(length);
        self.now_dirty(&mut m);
        Ok(())
    }

    /// Allocates the holes that are about to get data.
    async fn allocate_holes(&self, file: &File, pieces: &[Piece]) -> io::Result<()> {
        let (filled, end) = {
            let m = lock(&self.meta);
            let filled = pieces
                .iter()
                .filter(|p| m.holes.contains(p.chunk) && !is_zero(&p.data));
            let filled: Vec<u32> = filled.map(|p| p.chunk).collect();
            (filled, self.layout.data_at() + m.length)
        };
        for run in filled.chunk_by(|a, b| a + 1 == *b) {
            let [first, ..] = run else { continue };
            let at = self.layout.chunk_at(*first);
            file.allocate(at, (run.len() as u64 * CHUNK64).min(end - at))
                .await?;
        }
        Ok(())
    }

    /// Restores the file's length after a failed append.
    async fn shrink_back(&self, file: &File, length: u64) {
        let shrink = || file.set_len(self.layout.data_at() + length);
        if let Err(e) = self.shared.persist("undo a write", shrink).await {
            self.mark_bad(&format!("cannot roll back a partial write: {e}"))
                .await;
        }
    }

    fn now_dirty(&self, m: &mut Meta) {
        if m.dirty_since.is_none() {
            m.dirty_since = Some(self.shared.io.mono_ns());
        }
        if !self.is_copy() {
            lock(&self.shared.dirty).insert(self.block);
        }
    }

    /// Extends the replica with zeros. The gate is held.
    async fn extend(&self, file: &File, to: u64) -> Res<()> {
        let before = lock(&self.meta).length;
        let tail = chunk_len(chunks_of(before).saturating_sub(1), before);
        if before > 0 && tail < CHUNK {
            let chunk = chunks_of(before) - 1;
            let (old, _) = self.fetch_verified(chunk, chunk + 1, before).await?;
            let mut data = BytesMut::from(old.as_slice());
            data.resize(chunk_len(chunk, to), 0);
            let crc = chunk_checksum(&data);
            let data = data.freeze();
            let length = chunk_start(chunk) + data.len() as u64;
            self.put(file, vec![Piece { chunk, data, crc }], length)
                .await?;
        }
        let from = lock(&self.meta).length;
        if from >= to {
            return Ok(());
        }
        let (first, end) = (chunks_of(from), chunks_of(to));
        let crcs = crcs_of_zeros(first, end, to);
        let grown = async {
            file.set_len(self.layout.data_at() + to).await?;
            file.write_at(self.layout.slot_at(first), encode_slots(&crcs))
                .await
        };
        if let Err(e) = grown.await {
            self.shrink_back(file, from).await;
            return Err(disk("cannot extend the replica", self.block, &e));
        }
        let mut m = lock(&self.meta);
        m.length = to;
        (first..end).for_each(|chunk| m.holes.set(chunk, true));
        m.writeback.extend((first..end).zip(crcs));
        m.unsynced = true;
        self.now_dirty(&mut m);
        Ok(())
    }

    /// Accepts a new pipeline: persists its generation and truncates to its starting length. Returns its fencing token.
    pub(crate) async fn adopt(
        &self,
        generation: Generation,
        existing: Option<(Generation, u64)>,
        block_size: u64,
    ) -> Res<u64> {
        self.shared.check()?;
        let _turn = self.syncing.lock().await;
        self.sync_unjournaled_overwrites().await?;
        let _alone = self.gate.write().await;
        let (wanted, length, token) = {
            let mut m = lock(&self.meta);
            let wanted = self.admits(&m, generation, existing, block_size)?;
            // Fence the previous pipeline, even if this open fails.
            m.token = self.shared.token();
            (wanted, m.length, m.token)
        };
        self.unpack().await?;
        if wanted < length {
            self.cut(generation, wanted).await?;
        } else {
            self.raise(generation).await?;
        }
        Ok(token)
    }

    /// Waits for a write in progress, and refuses further ones from its pipeline.
    pub(crate) async fn end_pipeline(&self) {
        let _alone = self.gate.write().await;
        lock(&self.meta).token = self.shared.token();
    }

    /// Validates a new pipeline and returns its starting length.
    fn admits(
        &self,
        m: &Meta,
        generation: Generation,
        existing: Option<(Generation, u64)>,
        block_size: u64,
    ) -> Res<u64> {
        self.usable(m)?;
        let block = self.block;
        if block_size != self.layout.block_size {
            let why = format!(
                "block {block}: the replica has block size {}, but the pipeline requested {block_size}",
                self.layout.block_size
            );
            return Err(fail(EINVAL, why));
        }
        if generation < m.generation {
            let why = format!(
                "block {block}: generation {generation} is older than the replica's generation {}",
                m.generation
            );
            return Err(fail(ESTALE, why));
        }
        match existing {
            None if generation > m.generation => Ok(0),
            None if m.length == 0 => Ok(0),
            None => {
                let why = format!(
                    "block {block} already exists with generation {generation} and {} bytes",
                    m.length
                );
                Err(fail(EEXIST, why))
            }
            // Each pipeline on an existing block has a new generation, so this is a delayed duplicate.
            Some(_) if m.written == Some(generation) => {
                let why = format!(
                    "block {block}: cannot reopen the pipeline: generation {generation} has already received writes"
                );
                Err(fail(ESTALE, why))
            }
            Some((least, _)) if m.generation < least => {
                let why = format!(
                    "block {block}: the replica is stale: it has generation {}, but at least {least} is required",
                    m.generation
                );
                Err(fail(ESTALE, why))
            }
            Some((_, length)) if length > block_size => Err(fail(
                EINVAL,
                format!(
                    "block {block}: length {length} exceeds the block size of {block_size} bytes"
                ),
            )),
            // Padding the lost bytes with zeros would pass them off as data.
            Some((_, length)) if length > m.length => {
                let why = format!(
                    "block {block}: the replica lost bytes: its length is {}, expected {length}",
                    m.length
                );
                Err(fail(ESTALE, why))
            }
            Some((_, length)) => Ok(length),
        }
    }

    /// Records a new generation durably in the journal.
    async fn raise(&self, generation: Generation) -> Res<()> {
        let record = {
            let m = lock(&self.meta);
            if m.generation == generation {
                return Ok(());
            }
            let mut record = self.record(&m);
            record.generation = generation;
            record
        };
        let lsn = self.shared.append(record).await?;
        self.shared.sync_journal(self.block, lsn).await?;
        let mut m = lock(&self.meta);
        m.generation = generation;
        m.lsn = lsn;
        Ok(())
    }

    /// The header for the replica's durable state.
    pub(super) fn header_of(&self, m: &Meta) -> Header {
        Header {
            block: self.block,
            generation: m.generation,
            block_size: self.layout.block_size,
            synced: m.synced,
            bad: m.bad.is_some(),
            lost_writes: m.may_have_lost_writes(),
        }
    }

    /// Schedules the replica for a background flush.
    pub(crate) fn mark_dirty(&self) {
        self.now_dirty(&mut lock(&self.meta));
    }

    /// Creates the file and writes its header.
    pub(crate) async fn make_file(&self) -> io::Result<()> {
        let header = self.header_of(&lock(&self.meta)).encode();
        debug_assert_eq!(header.len(), HEADER_LEN);
        // The replica's length is derived from the file size, so an empty one must end at the data offset.
        let len = self.layout.data_at();
        let (io, path) = (&self.shared.io, self.path());
        self.shared.disk_space.take_inode().await?;
        let mut made = io.make(&path, header.clone(), len).await;
        match (&made, path.parent()) {
            (Err(e), Some(directory)) if e.kind() == io::ErrorKind::NotFound => {
                io.create_dir_all(directory).await?;
                made = io.make(&path, header, len).await;
            }
            (Err(e), _) if e.kind() == io::ErrorKind::AlreadyExists && !self.is_copy() => {
                // Quarantine a file that startup did not recognize as a replica.
                let aside = self.shared.aside(self.block, Generation(0));
                io.create_dir_all(&self.shared.names.quarantine()).await?;
                io.rename(&path, &aside).await?;
                made = io.make(&path, header, len).await;
            }
            (Err(e), _) if boomfs_io::is_full(e) && self.shared.reclaim(CHUNK64).await => {
                made = io.make(&path, header, len).await;
            }
            _ => {}
        }
        let file = made?;
        lock(&self.meta).has_file = true;
        self.keep(&file);
        Ok(())
    }
}
