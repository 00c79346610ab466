//! The label at the end of every part of a stripe (`docs/internals/FORMATS.md`). It names the block, and has a checksum
//! for each piece of each part. Data that matches its own chunk checksums but is wrong therefore never enters a
//! decoder.

use boomfs_io::trust::digest_number;
use boomfs_wire::{BlockId, CHUNK, ErasureCode, Generation, PIECE, Stripe, chunk_checksum};

/// The format and the codec.
const MAGIC: &[u8; 8] = b"BOOMRS16";
const FOOTER: usize = 64;
const MAX_BLOCK: u64 = 1 << 30;

#[derive(Debug)]
pub(crate) struct Label {
    pub stripe: Stripe,
    /// The block size of the block's replicas.
    pub block_size: u64,
    pub bytes: Vec<u8>,
}

pub(crate) fn chunk_checksums(data: &[u8]) -> Vec<u32> {
    data.chunks(CHUNK).map(chunk_checksum).collect()
}

/// The checksum of a piece is that of its chunks' checksums, so it can be verified without reading the data again.
pub(crate) fn piece_checksums(chunks: &[u32]) -> Vec<u8> {
    let of_piece = |chunks: &[u32]| {
        let append = |crc, chunk: &u32| crc32c::crc32c_append(crc, &chunk.to_le_bytes());
        chunks.iter().fold(0, append).to_le_bytes()
    };
    chunks
        .chunks(PIECE as usize / CHUNK)
        .flat_map(of_piece)
        .collect()
}

/// The stripe, without its digest, and the block size.
fn footer(tail: &[u8]) -> Option<(Stripe, u64)> {
    let (magic, fields) = tail.last_chunk::<FOOTER>()?.split_first_chunk()?;
    let fields = <[[u8; 8]; 7]>::try_from(fields.as_chunks().0).ok()?;
    let [block, generation, length, first, block_size, code, _] = fields.map(u64::from_le_bytes);
    let stripe = Stripe {
        block: BlockId(block),
        generation: Generation(generation),
        length,
        code: ErasureCode {
            data: code as u32,
            parity: (code >> 32) as u32,
        },
        first: BlockId(first),
        digest: 0,
    };
    let is_valid = magic == MAGIC && stripe.code.is_valid() && (1..=MAX_BLOCK).contains(&length);
    is_valid.then_some((stripe, block_size))
}

impl Label {
    /// `checksums`: the [`piece_checksums`] of all parts, one part after the other.
    pub(crate) fn new(mut stripe: Stripe, block_size: u64, checksums: Vec<u8>) -> Label {
        let mut bytes = checksums;
        bytes.resize(stripe.label_bytes() as usize - FOOTER, 0);
        bytes.extend(MAGIC);
        let code = u64::from(stripe.code.parity) << 32 | u64::from(stripe.code.data);
        let fields = [
            stripe.block.0,
            stripe.generation.0,
            stripe.length,
            stripe.first.0,
            block_size,
            code,
        ];
        bytes.extend(fields.into_iter().flat_map(u64::to_le_bytes));
        stripe.digest = digest_number(&bytes).max(1);
        bytes.extend(stripe.digest.to_le_bytes());
        Label {
            stripe,
            block_size,
            bytes,
        }
    }

    /// The length of the label that ends with these bytes.
    pub(crate) fn length(tail: &[u8]) -> Option<u64> {
        footer(tail).map(|(stripe, _)| stripe.label_bytes())
    }

    /// `None` unless the bytes are an intact label.
    pub(crate) fn parse(bytes: Vec<u8>) -> Option<Label> {
        let (mut stripe, block_size) = footer(&bytes)?;
        let (covered, digest) = bytes.split_last_chunk()?;
        stripe.digest = digest_number(covered).max(1);
        let is_intact = u64::from_le_bytes(*digest) == stripe.digest
            && bytes.len() as u64 == stripe.label_bytes();
        is_intact.then_some(Label {
            stripe,
            block_size,
            bytes,
        })
    }

    /// Whether these are the chunk checksums of whole pieces of a part, from an offset on.
    pub(crate) fn matches(&self, index: usize, offset: u64, chunks: &[u32]) -> bool {
        let start = 4 * ((index as u64 * self.stripe.part_bytes() + offset) / PIECE) as usize;
        let found = piece_checksums(chunks);
        index < self.stripe.code.parts()
            && self.bytes.get(start..start + found.len()) == Some(&found)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn label() -> Label {
        let stripe = Stripe {
            block: BlockId(7),
            generation: Generation(2),
            length: 100_000,
            code: ErasureCode { data: 2, parity: 1 },
            first: BlockId(20),
            digest: 0,
        };
        let parts =
            [1, 2, 3].map(|byte| piece_checksums(&chunk_checksums(&vec![byte; PIECE as usize])));
        Label::new(stripe, 1 << 20, parts.concat())
    }

    #[test]
    fn a_label_keeps_its_format_and_detects_any_changed_byte() {
        let label = label();
        assert_eq!(
            (label.bytes.len(), label.stripe.digest),
            (4096, 3_756_501_589_254_497_524)
        );
        assert_eq!(
            Label::parse(label.bytes.clone()).map(|read| read.stripe),
            Some(label.stripe)
        );
        for at in 0..label.bytes.len() {
            let mut bytes = label.bytes.clone();
            bytes[at] ^= 1;
            assert!(Label::parse(bytes).is_none(), "byte {at}");
        }
    }

    #[test]
    fn a_piece_matches_only_its_own_part() {
        let matches =
            |index, byte| label().matches(index, 0, &chunk_checksums(&vec![byte; PIECE as usize]));
        assert_eq!(
            [matches(2, 3), matches(1, 3), matches(2, 0)],
            [true, false, false]
        );
    }
}
