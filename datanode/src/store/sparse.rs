//! Sparse replica files: a chunk of zeros has a checksum slot but no data on disk.

use super::journal::Image;
use super::layout::{CHUNK64, Layout, chunks_of, decode_slots, encode_slots};
use boomfs_io::File;
use boomfs_wire::{CHUNK, chunk_checksum};
use bytes::Bytes;
use std::io;
use std::ops::Range;
use std::sync::LazyLock;

pub(super) struct Piece {
    pub chunk: u32,
    pub data: Bytes,
    pub crc: u32,
}

impl Piece {
    pub(crate) fn new(chunk: u32, data: Bytes) -> Piece {
        let crc = chunk_checksum(&data);
        Piece { chunk, data, crc }
    }

    pub(crate) fn of_images(images: &[Image], crcs: Vec<u32>) -> Vec<Piece> {
        let piece = |(image, crc): (&Image, u32)| Piece {
            chunk: image.chunk,
            data: image.data.clone(),
            crc,
        };
        images.iter().zip(crcs).map(piece).collect()
    }

    fn is_followed_by(&self, next: &Piece) -> bool {
        self.data.len() == CHUNK && self.chunk + 1 == next.chunk
    }
}

/// Whether a chunk, or part of one, contains only zeros.
pub(super) fn is_zero(data: &[u8]) -> bool {
    static ZEROS: [u8; CHUNK] = [0; CHUNK];
    ZEROS.starts_with(data)
}

/// Writes chunks, given in ascending order, and then their checksums. Idempotent.
pub(super) async fn write_chunks(file: &File, layout: Layout, pieces: &[Piece]) -> io::Result<()> {
    let Some(last) = pieces.last() else {
        return Ok(());
    };
    let (mut writes, mut holes) = (Vec::new(), Vec::new());
    for run in pieces.chunk_by(|a, b| a.is_followed_by(b) && is_zero(&a.data) == is_zero(&b.data)) {
        let [first, ..] = run else { continue };
        let at = layout.chunk_at(first.chunk);
        if is_zero(&first.data) {
            holes.push(at..at + run.len() as u64 * CHUNK64);
        } else {
            writes.push((at, run.iter().map(|p| p.data.clone()).collect()));
        }
    }
    if !holes.is_empty() {
        let len = file.len().await?;
        holes.retain(|hole| hole.start < len);
        file.punch(holes).await?;
        let end = layout.chunk_at(last.chunk) + last.data.len() as u64;
        if len < end && is_zero(&last.data) {
            file.set_len(end).await?;
        }
    }
    for run in pieces.chunk_by(Piece::is_followed_by) {
        let [first, ..] = run else { continue };
        let crcs: Vec<u32> = run.iter().map(|p| p.crc).collect();
        writes.push((
            layout.slot_at(first.chunk),
            vec![encode_slots(&crcs).into()],
        ));
    }
    file.write_gathered(writes).await
}

/// The checksum of a whole chunk of zeros.
pub(super) fn zero_crc() -> u32 {
    static CRC: LazyLock<u32> = LazyLock::new(|| chunk_checksum(&[0; CHUNK]));
    *CRC
}

pub(super) async fn read_slots(
    file: &File,
    layout: Layout,
    chunks: Range<u32>,
) -> io::Result<Vec<u32>> {
    let slots = file
        .read_at(layout.slot_at(chunks.start), 4 * chunks.len())
        .await?;
    Ok(decode_slots(
        &slots,
        chunks.end.saturating_sub(chunks.start),
    ))
}

/// The chunks of an overlay that have to come from a base: they read as zeros, but their checksums say otherwise.
pub(super) fn inherited(first: u32, data: &[u8], crcs: &[u32]) -> Vec<u32> {
    let all = (first..).zip(data.as_chunks::<CHUNK>().0.iter().zip(crcs));
    all.filter(|(_, (data, crc))| **crc != zero_crc() && is_zero(*data))
        .map(|(chunk, _)| chunk)
        .collect()
}

/// Reads chunks, given in ascending order, from a base into `data`, which starts with the chunk `first`.
pub(super) async fn inherit(
    base: &File,
    layout: Layout,
    chunks: &[u32],
    first: u32,
    data: &mut [u8],
) -> io::Result<()> {
    let (Some(low), Some(high)) = (chunks.first(), chunks.last()) else {
        return Ok(());
    };
    let found = base
        .read_at(layout.chunk_at(*low), (high + 1 - low) as usize * CHUNK)
        .await?;
    let span = |index: u32| index as usize * CHUNK..(index as usize + 1) * CHUNK;
    for chunk in chunks {
        if let (Some(from), Some(to)) = (
            found.get(span(chunk - low)),
            data.get_mut(span(chunk - first)),
        ) {
            to.copy_from_slice(from);
        }
    }
    Ok(())
}

/// The chunks of a replica that take no space: a bitmap, which stays empty for a dense replica.
#[derive(Clone, Debug, Default)]
pub(crate) struct Holes {
    words: Vec<u64>,
    count: u32,
}

impl Holes {
    /// Asks the filesystem for the holes of a replica file.
    pub(crate) async fn of(file: &File, layout: Layout) -> io::Result<Holes> {
        let mut holes = Holes::default();
        let len = file.len().await?;
        for Range { start, end } in file.holes(layout.data_at()).await? {
            // Only the last chunk may be short.
            let end = if end < len { end - end % CHUNK64 } else { end };
            let [first, end] =
                [start, end].map(|at| chunks_of(at.saturating_sub(layout.data_at())));
            (first..end.min(layout.chunks())).for_each(|chunk| holes.set(chunk, true));
        }
        Ok(holes)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.count == 0
    }

    pub(crate) fn contains(&self, chunk: u32) -> bool {
        self.words
            .get(chunk as usize / 64)
            .is_some_and(|word| word >> (chunk % 64) & 1 == 1)
    }

    pub(crate) fn set(&mut self, chunk: u32, hole: bool) {
        if self.contains(chunk) == hole {
            return;
        }
        let at = chunk as usize / 64;
        self.words.resize(self.words.len().max(at + 1), 0);
        if let Some(word) = self.words.get_mut(at) {
            *word ^= 1 << (chunk % 64);
        }
        self.count = if hole { self.count + 1 } else { self.count - 1 };
    }

    /// Forgets the holes beyond the end of a replica of this length.
    pub(crate) fn truncate(&mut self, length: u64) {
        let end = u32::try_from(self.words.len() * 64).unwrap_or(u32::MAX);
        (chunks_of(length)..end).for_each(|chunk| self.set(chunk, false));
    }

    /// Bytes charged for a replica of this length: its data chunks and one page for the header.
    pub(crate) fn footprint(&self, length: u64) -> u64 {
        (u64::from(chunks_of(length).saturating_sub(self.count)) + 1) * CHUNK64
    }
}

/// Bytes charged for a replica with these contents.
pub(super) fn footprint_of(data: &[u8]) -> u64 {
    (data.chunks(CHUNK).filter(|chunk| !is_zero(chunk)).count() as u64 + 1) * CHUNK64
}
