//! A range of a replica or a part, of which some chunks may be missing. No I/O.

use crate::errno::{EHOSTUNREACH, EIO, ENXIO, ESTALE, Res, fail};
use boomfs_wire::{BlockId, CHUNK, Failure, chunk_checksum};
use bytes::Bytes;
use std::ops::Range;

/// Data with its chunk checksums.
pub(crate) type Checked = (Bytes, Vec<u32>);

/// Consecutive chunks. A missing one keeps the bytes and the checksum of its first source, if it had any.
pub(crate) struct PartialChunks {
    pub data: Bytes,
    pub crcs: Vec<u32>,
    pub intact: Vec<bool>,
    /// Why sources gave nothing.
    pub failures: Vec<Failure>,
}

impl PartialChunks {
    pub(crate) fn complete((data, crcs): Checked) -> PartialChunks {
        PartialChunks {
            intact: vec![true; crcs.len()],
            failures: Vec::new(),
            data,
            crcs,
        }
    }

    pub(crate) fn missing(length: u64, failures: Vec<Failure>) -> PartialChunks {
        let chunks = (length as usize).div_ceil(CHUNK);
        PartialChunks {
            data: vec![0; length as usize].into(),
            crcs: vec![0; chunks],
            intact: vec![false; chunks],
            failures,
        }
    }

    /// Verifies what a source has stored. It may have more or fewer than `length` bytes.
    pub(crate) fn verify((mut data, mut crcs): Checked, length: u64) -> PartialChunks {
        let (length, stored) = (length as usize, data.len());
        let matches = |(bytes, crc): (&[u8], &u32)| chunk_checksum(bytes) == *crc;
        let mut intact = Vec::from_iter(data.chunks(CHUNK).zip(&crcs).map(matches));
        if stored < length {
            intact.truncate(stored / CHUNK);
            data = [&data, vec![0; length - stored].as_slice()].concat().into();
        }
        data.truncate(length);
        intact.resize(length.div_ceil(CHUNK), false);
        crcs.resize(intact.len(), 0);
        if let (Some(last), Some(crc), Some(true)) =
            (data.chunks(CHUNK).last(), crcs.last_mut(), intact.last())
        {
            *crc = chunk_checksum(last);
        }
        PartialChunks {
            intact,
            ..PartialChunks::complete((data, crcs))
        }
    }

    pub(crate) fn count_intact(&self) -> usize {
        self.intact.iter().filter(|intact| **intact).count()
    }

    pub(crate) fn is_complete(&self) -> bool {
        !self.intact.contains(&false)
    }

    pub(crate) fn has(&self, chunk: usize) -> bool {
        self.intact.get(chunk) == Some(&true)
    }

    /// Takes the missing chunks from another source of the same range.
    pub(crate) fn fill(&mut self, mut other: PartialChunks) {
        self.failures.append(&mut other.failures);
        if other.is_complete() && self.count_intact() == 0 {
            (self.data, self.crcs, self.intact) = (other.data, other.crcs, other.intact);
            return;
        }
        let mut data = Vec::from(std::mem::take(&mut self.data));
        let own = (data.chunks_mut(CHUNK).zip(&mut self.crcs)).zip(&mut self.intact);
        let others = other.data.chunks(CHUNK).zip(other.crcs).zip(other.intact);
        for (((place, crc), intact), ((bytes, found), is_intact)) in own.zip(others) {
            if !*intact && (is_intact || *crc == 0) && place.len() == bytes.len() {
                place.copy_from_slice(bytes);
                (*crc, *intact) = (found, is_intact);
            }
        }
        self.data = data.into();
    }

    /// A part of the range. It must begin at a chunk.
    pub(crate) fn slice(&self, bytes: Range<usize>) -> PartialChunks {
        let chunks = bytes.start / CHUNK..bytes.end.div_ceil(CHUNK);
        PartialChunks {
            data: self.data.slice(bytes),
            crcs: self.crcs.get(chunks.clone()).unwrap_or_default().to_vec(),
            intact: self.intact.get(chunks).unwrap_or_default().to_vec(),
            failures: self.failures.clone(),
        }
    }

    /// The byte ranges of the missing chunks, if the first chunk is at `start`.
    pub(crate) fn gaps(&self, start: u64) -> Vec<Range<u64>> {
        let (mut gaps, mut at) = (Vec::new(), start);
        for run in self.intact.chunk_by(|one, other| one == other) {
            let end = (at + (run.len() * CHUNK) as u64).min(start + self.data.len() as u64);
            if run.first() == Some(&false) {
                gaps.push(at..end);
            }
            at = end;
        }
        gaps
    }

    /// Fails if chunks are missing and a source that may have them has not answered.
    pub(crate) fn require_answers(&self) -> Res<()> {
        let is_silent = |failure: &&Failure| !matches!(failure.errno, EIO | ESTALE | ENXIO);
        match self.failures.iter().find(is_silent) {
            Some(failure) if !self.is_complete() => Err(fail(EHOSTUNREACH, &failure.message)),
            _ => Ok(()),
        }
    }

    /// The data, which is at `start` of a block. If some is missing: EIO, or EHOSTUNREACH if its source may return.
    pub(crate) fn require(self, block: BlockId, start: u64) -> Res<Checked> {
        let Some(Range { start, end }) = self.gaps(start).into_iter().next() else {
            return Ok((self.data, self.crcs));
        };
        let is_lost = (self.failures.iter()).all(|failure| matches!(failure.errno, EIO | ESTALE));
        let mut why = format!(
            "block {block}: {} bytes at offset {start} are intact in too few replicas or parts",
            end - start
        );
        for failure in self.failures {
            why = format!("{why}; {}", failure.message);
        }
        Err(fail(if is_lost { EIO } else { EHOSTUNREACH }, why))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::part_label::chunk_checksums;

    fn source(length: usize, flipped: &[usize]) -> Checked {
        let mut data = Vec::from_iter((0..length).map(|at| (at % 251) as u8));
        let crcs = chunk_checksums(&data);
        flipped.iter().for_each(|at| data[*at] ^= 1);
        (data.into(), crcs)
    }

    #[test]
    fn sources_of_other_lengths_contribute_the_chunks_that_they_have_in_full() {
        let mut chunks = PartialChunks::verify(source(9_000, &[0]), 10_000);
        assert_eq!(chunks.gaps(0), [0..4096, 8192..10_000]);
        chunks.fill(PartialChunks::verify(source(11_000, &[5_000]), 10_000));
        assert_eq!(chunks.require(BlockId(1), 0), Ok(source(10_000, &[])));
    }

    #[test]
    fn a_chunk_is_lost_only_if_all_sources_have_answered() {
        let errno = |other| {
            let mut chunks = PartialChunks::verify(source(9_000, &[0]), 9_000);
            chunks.fill(PartialChunks::missing(9_000, vec![fail(other, "")]));
            let is_final = chunks.require_answers().is_ok();
            (chunks.require(BlockId(1), 0).unwrap_err().errno, is_final)
        };
        assert_eq!(errno(ESTALE), (EIO, true));
        assert_eq!(errno(ENXIO), (EHOSTUNREACH, true));
        assert_eq!(errno(EHOSTUNREACH), (EHOSTUNREACH, false));
    }
}
