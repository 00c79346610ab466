//! Reads of a replica, and their verification.

use super::{Meta, Replica};
use crate::errno::{EINVAL, EIO, ESTALE, Res, disk, fail};
use crate::metrics::{add, count};
use crate::mutex::lock;
use crate::store::layout::{
    CHUNK64, HEADER_LEN, Header, Parsed, chunk_len, chunk_start, chunks_of, decode_slots,
    encode_slots,
};
use crate::store::sparse::is_zero;
use boomfs_wire::{CHUNK, FileRange, Generation, MAX_READ, PART_GENERATION, Seek, chunk_checksum};
use bytes::Bytes;
use std::io;
use std::ops::Range;

/// Whole chunks of a replica.
pub(crate) struct Chunks {
    /// Where they start in the block, bytes.
    pub start: u64,
    pub data: Vec<u8>,
    /// CRC-32C of each.
    pub crcs: Vec<u32>,
    /// Length of the replica, bytes.
    pub length: u64,
    /// The time since the last overwrite that may have changed them.
    pub overwritten_ns_ago: Option<u64>,
    /// Where they are, if `data` was not read.
    pub file: Option<FileRange>,
}

pub(crate) struct Verified {
    /// The next chunk to verify; `None` at the end.
    pub next: Option<u32>,
    /// Bytes that were read.
    pub bytes: u64,
}

/// Whether an error comes from a resource shortage or shutdown rather than from the disk.
pub(super) fn is_transient(e: &io::Error) -> bool {
    boomfs_io::is_shortage(e) || e.kind() == io::ErrorKind::Other
}

/// The first chunk that does not match its checksum.
pub(super) fn first_mismatch(first: u32, data: &[u8], crcs: &[u32]) -> Option<u32> {
    let wrong = data
        .chunks(CHUNK)
        .zip(crcs)
        .position(|(bytes, crc)| chunk_checksum(bytes) != *crc)?;
    Some(first + u32::try_from(wrong).unwrap_or(0))
}

impl Replica {
    /// Reads chunks `first..end` without verifying them. The gate is held.
    pub(super) async fn fetch(
        &self,
        first: u32,
        end: u32,
        length: u64,
    ) -> io::Result<(Vec<u8>, Vec<u32>)> {
        if self.is_packed() {
            return self.fetch_packed(first, end).await;
        }
        let wanted = chunk_start(end)
            .min(length)
            .saturating_sub(chunk_start(first));
        let wanted = usize::try_from(wanted).map_err(io::Error::other)?;
        let mut data = Vec::new();
        if lock(&self.meta).has_file {
            let file = self.file().await?;
            data = file.read_at(self.layout.chunk_at(first), wanted).await?;
        }
        data.resize(wanted, 0);
        let crcs = self.checksums(first, end).await?;
        for (chunk, pending) in lock(&self.meta).pending.range(first..end) {
            let from = (chunk - first) as usize * CHUNK;
            if let Some(place) = data.get_mut(from..from + pending.data.len()) {
                place.copy_from_slice(&pending.data);
            }
        }
        self.read_inherited(first, &mut data, &crcs).await?;
        Ok((data, crcs))
    }

    /// The checksums of chunks `first..end`, 0 for those that do not exist. The gate is held.
    pub(super) async fn checksums(&self, first: u32, end: u32) -> io::Result<Vec<u32>> {
        if self.is_packed() {
            return Ok(self.fetch_packed(first, end).await?.1);
        }
        let count = end.saturating_sub(first);
        let mut slots = Vec::new();
        if lock(&self.meta).has_file {
            let file = self.file().await?;
            let length = 4 * count as usize;
            slots = file.read_at(self.layout.slot_at(first), length).await?;
        }
        let mut crcs = decode_slots(&slots, count);
        for (chunk, pending) in lock(&self.meta).pending.range(first..end) {
            if let Some(crc) = crcs.get_mut((chunk - first) as usize) {
                *crc = pending.crc;
            }
        }
        Ok(crcs)
    }

    /// Reads and verifies chunks. Marks the replica bad if two attempts fail. The gate is held.
    pub(super) async fn fetch_verified(
        &self,
        first: u32,
        end: u32,
        length: u64,
    ) -> Res<(Vec<u8>, Vec<u32>)> {
        let mut reason = String::new();
        for _ in 0..2 {
            reason = match self.fetch(first, end, length).await {
                Ok((data, crcs)) => match first_mismatch(first, &data, &crcs) {
                    None => return Ok((data, crcs)),
                    Some(chunk) => format!(
                        "the chunk at byte {} does not match its checksum",
                        chunk_start(chunk)
                    ),
                },
                Err(e) if is_transient(&e) => {
                    return Err(disk("cannot read the replica", self.block, &e));
                }
                Err(e) => format!("read error at byte {}: {e}", chunk_start(first)),
            };
        }
        self.mark_bad(&reason).await;
        Err(fail(
            EIO,
            format!("block {}: the replica is marked bad: {reason}", self.block),
        ))
    }

    /// The replica's length. Fails if it is unusable or older than `generation`.
    pub(super) fn length_of(&self, generation: Generation) -> Res<u64> {
        let m = lock(&self.meta);
        self.usable(&m)?;
        self.require_generation(&m, generation)?;
        Ok(m.length)
    }

    pub(super) fn require_generation(&self, m: &Meta, generation: Generation) -> Res<()> {
        if m.generation < generation {
            let why = format!(
                "block {}: the replica is stale: it has generation {}, but {generation} was requested",
                self.block, m.generation
            );
            return Err(fail(ESTALE, why));
        }
        Ok(())
    }

    /// The offset of the next data or hole, or the length if there is none. Reads only ranges whose checksums indicate
    /// possible holes.
    pub(crate) async fn seek(&self, generation: Generation, what: Seek, offset: u64) -> Res<u64> {
        const STEP: u32 = 256;
        let _shared = self.gate.read().await;
        let length = self.length_of(generation)?;
        let end = chunks_of(length);
        let mut first = u32::try_from(offset / CHUNK64).unwrap_or(u32::MAX);
        while first < end {
            let next = end.min(first.saturating_add(STEP));
            let crcs = self.checksums(first, next).await;
            let crcs = crcs.map_err(|e| disk("cannot read the replica", self.block, &e))?;
            let of_zeros = crcs_of_zeros(first, next, length);
            let may_have_zeros = crcs.iter().zip(&of_zeros).any(|(crc, zeros)| crc == zeros);
            let holes = if may_have_zeros {
                let (data, _) = self.fetch_verified(first, next, length).await?;
                let chunks = data.chunks(CHUNK);
                chunks.map(is_zero).collect()
            } else {
                vec![false; crcs.len()]
            };
            let wanted = what == Seek::Hole;
            if let Some((chunk, _)) = (first..next).zip(holes).find(|(_, hole)| *hole == wanted) {
                return Ok(chunk_start(chunk).max(offset));
            }
            first = next;
        }
        Ok(length.max(offset))
    }

    /// Bytes in the all-zero chunks before `end`. Only checksums are compared, which is exact enough for accounting.
    pub(crate) async fn count_holes(&self, generation: Generation, end: u64) -> Res<u64> {
        let _shared = self.gate.read().await;
        let end = self.length_of(generation)?.min(end);
        let crcs = self.checksums(0, chunks_of(end - end % CHUNK64)).await;
        let crcs = crcs.map_err(|e| disk("cannot read the replica", self.block, &e))?;
        let zeros = chunk_checksum(&[0; CHUNK]);
        Ok(crcs.iter().filter(|crc| **crc == zeros).count() as u64 * CHUNK64)
    }

    /// What stands for [`Replica::hash`] before rule level 4. Of the data, it reads only a last partial chunk.
    pub(crate) async fn checksum(&self, generation: Generation, end: u64) -> Res<u32> {
        let _shared = self.gate.read().await;
        let length = self.length_of(generation)?;
        if length < end {
            let why = format!("block {}: the replica ends before byte {end}", self.block);
            return Err(fail(ESTALE, why));
        }
        let whole = chunks_of(end - end % CHUNK64);
        let crcs = self.checksums(0, whole).await;
        let crcs = crcs.map_err(|e| disk("cannot read the replica", self.block, &e))?;
        let mut rest = Vec::new();
        if !end.is_multiple_of(CHUNK64) {
            rest = self.fetch_verified(whole, whole + 1, length).await?.0;
            rest.truncate(chunk_len(whole, end));
        }
        let checksum = crc32c::crc32c(&encode_slots(&crcs));
        Ok(crc32c::crc32c_append(checksum, &rest))
    }

    /// Whole chunks that cover a range, verified.
    pub(crate) async fn read(
        &self,
        generation: Generation,
        offset: u64,
        length: u64,
    ) -> Res<Chunks> {
        self.chunks(generation, offset, length, false).await
    }

    /// Like [`Replica::read`]. With `short_circuit`, chunks that are in place are left for the client to read.
    pub(crate) async fn chunks(
        &self,
        generation: Generation,
        offset: u64,
        length: u64,
        short_circuit: bool,
    ) -> Res<Chunks> {
        let _shared = self.gate.read().await;
        let now = self.length_of(generation)?;
        let end = offset.saturating_add(length).min(now);
        let mut chunks = Chunks {
            start: offset - offset % CHUNK64,
            data: Vec::new(),
            crcs: Vec::new(),
            length: now,
            overwritten_ns_ago: None,
            file: None,
        };
        if offset >= end {
            return Ok(chunks);
        }
        let changed_ns = lock(&self.meta).changed.as_ref().and_then(|changed| {
            (changed.range.start < end && offset < changed.range.end).then_some(changed.at_ns)
        });
        let (first, end) = (chunks_of(chunks.start), chunks_of(end));
        let bytes = chunk_start(end).min(now) - chunks.start;
        if short_circuit
            && let Some(directory) = self.directory_with(first..end)
            && let Ok(crcs) = self.checksums(first, end).await
        {
            chunks.crcs = crcs;
            chunks.file = Some(FileRange {
                directory,
                offset: self.layout.chunk_at(first),
                length: bytes,
            });
        } else {
            (chunks.data, chunks.crcs) = self.fetch_verified(first, end, now).await?;
        }
        let now_ns = self.shared.io.mono_ns();
        chunks.overwritten_ns_ago = changed_ns.map(|at_ns| now_ns.saturating_sub(at_ns));
        count(&self.shared.metrics.reads);
        add(&self.shared.metrics.bytes_read, bytes);
        Ok(chunks)
    }

    /// The directory of the replica's file, if that has the current version of these chunks.
    fn directory_with(&self, chunks: Range<u32>) -> Option<String> {
        let m = lock(&self.meta);
        if !m.has_file || m.is_packed || m.pending.range(chunks).next().is_some() {
            return None;
        }
        drop(m);
        if lock(&self.shared.bases).is_overlay(self.block) {
            return None;
        }
        let path = std::path::absolute(self.path()).ok()?;
        Some(path.parent()?.to_str()?.to_owned())
    }

    /// Reads exactly `length` bytes from a chunk-aligned offset, with their checksums.
    pub(crate) async fn part(
        &self,
        generation: Generation,
        offset: u64,
        length: u64,
    ) -> Res<(Bytes, Vec<u32>)> {
        let wanted = usize::try_from(length).unwrap_or(usize::MAX);
        if !offset.is_multiple_of(CHUNK64) || length == 0 || length > MAX_READ {
            let why = format!(
                "block {}: cannot copy {length} bytes at offset {offset}: the offset must be a multiple of {CHUNK} and the length between 1 and {MAX_READ}",
                self.block
            );
            return Err(fail(EINVAL, why));
        }
        let Chunks { data, mut crcs, .. } = self.read(generation, offset, length).await?;
        let mut data = Bytes::from(data);
        if data.len() < wanted {
            let why = format!(
                "block {}: the replica ends before byte {}",
                self.block,
                offset.saturating_add(length)
            );
            return Err(fail(ESTALE, why));
        }
        data.truncate(wanted);
        if let (Some(last), Some(crc)) = (data.chunks(CHUNK).last(), crcs.last_mut()) {
            // The range may end within the last chunk.
            *crc = chunk_checksum(last);
        }
        Ok((data, crcs))
    }

    /// Verifies the whole replica and marks it bad on a mismatch.
    pub(crate) async fn verify(&self) -> Res<()> {
        let mut next = Some(0);
        while let Some(first) = next {
            next = self.verify_from(first).await?.next;
        }
        Ok(())
    }

    /// Verifies a batch of chunks, bypassing the page cache. Marks the replica bad on a mismatch.
    pub(crate) async fn verify_from(&self, first: u32) -> Res<Verified> {
        const STEP: u32 = 256;
        if first == 0 && self.generation() == PART_GENERATION {
            self.label().await?;
        }
        let _shared = self.gate.read().await;
        let length = {
            let m = lock(&self.meta);
            self.usable(&m)?;
            m.length
        };
        if first == 0 {
            self.check_header().await?;
        }
        let end = chunks_of(length).min(first.saturating_add(STEP));
        if first >= end {
            return Ok(Verified {
                next: None,
                bytes: 0,
            });
        }
        let bytes = chunk_start(end).min(length) - chunk_start(first);
        self.forget_cached(first, bytes).await;
        self.fetch_verified(first, end, length).await?;
        // Keep scrubbed data from displacing frequently read pages.
        self.forget_cached(first, bytes).await;
        Ok(Verified {
            next: (end < chunks_of(length)).then_some(end),
            bytes,
        })
    }

    async fn forget_cached(&self, first: u32, bytes: u64) {
        if self.is_packed() {
            self.shared.segments.forget_cached(self.block).await;
        } else if lock(&self.meta).has_file
            && let Ok(file) = self.file().await
        {
            file.forget_cached(self.layout.chunk_at(first), bytes).await;
        }
        for (link, _) in self.bases() {
            if let Ok(base) = self.shared.open_base(self.block, link).await {
                base.forget_cached(self.layout.chunk_at(first), bytes).await;
            }
        }
    }

    /// Verifies the header on disk. The next checkpoint rewrites a corrupt one from memory. The gate is held.
    async fn check_header(&self) -> Res<()> {
        if !lock(&self.meta).has_file {
            return Ok(());
        }
        let read = async {
            let file = self.file().await?;
            file.forget_cached(0, HEADER_LEN as u64).await;
            file.read_at(0, HEADER_LEN).await
        };
        // Reading the chunks will report the error.
        let Ok(head) = read.await else { return Ok(()) };
        if matches!(Header::parse(&head), Parsed::Good(header) if header.block == self.block) {
            return Ok(());
        }
        tracing::warn!(
            "block {}: the replica header is corrupt and will be rewritten",
            self.block
        );
        let record = {
            let mut m = lock(&self.meta);
            m.header = None;
            self.record(&m)
        };
        let lsn = self.shared.append(record).await?;
        lock(&self.meta).lsn = lsn;
        lock(&self.shared.dirty).insert(self.block);
        Ok(())
    }
}

/// The checksums of chunks `first..end` in an all-zero replica of this length.
pub(super) fn crcs_of_zeros(first: u32, end: u32, length: u64) -> Vec<u32> {
    let zeros = [0; CHUNK];
    let whole = chunk_checksum(&zeros);
    let of = |chunk| match zeros.get(..chunk_len(chunk, length)) {
        Some(part) if part.len() < CHUNK => chunk_checksum(part),
        _ => whole,
    };
    (first..end).map(of).collect()
}
