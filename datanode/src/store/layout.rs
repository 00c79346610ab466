//! The replica file format and data directory layout, as specified in `docs/internals/FORMATS.md`.

use boomfs_wire::{BlockId, CHUNK, Generation};
use std::path::{Path, PathBuf};

/// The latest supported replica format.
pub(crate) const REPLICA_VERSION: u32 = 1;
/// Bytes of the header; the checksum slots follow it.
pub(crate) const HEADER_LEN: usize = 128;
/// Largest block size, bytes.
const MAX_BLOCK_SIZE: u64 = 1 << 30;

const MAGIC: [u8; 8] = *b"boomblk\n";
const FLAG_BAD: u32 = 1;
const FLAG_LOST_WRITES: u32 = 2;
const CRC_AT: usize = HEADER_LEN - 4;

/// [`CHUNK`] as the type of offsets.
pub(crate) const CHUNK64: u64 = CHUNK as u64;

/// The number of chunks that hold this many bytes.
pub(crate) fn chunks_of(length: u64) -> u32 {
    u32::try_from(length.div_ceil(CHUNK64)).unwrap_or(u32::MAX)
}

pub(crate) fn chunk_start(chunk: u32) -> u64 {
    u64::from(chunk) * CHUNK64
}

pub(crate) fn chunk_len(chunk: u32, length: u64) -> usize {
    usize::try_from(length.saturating_sub(chunk_start(chunk)).min(CHUNK64)).unwrap_or(CHUNK)
}

/// Offsets in a replica file, which depend only on the block size.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Layout {
    /// Block size, bytes.
    pub block_size: u64,
}

impl Layout {
    /// Returns `None` for an invalid block size.
    pub(crate) fn new(block_size: u64) -> Option<Layout> {
        let fits = block_size > 0 && block_size <= MAX_BLOCK_SIZE;
        (fits && block_size.is_multiple_of(CHUNK64)).then_some(Layout { block_size })
    }

    /// Chunks of a full block.
    pub(crate) fn chunks(self) -> u32 {
        chunks_of(self.block_size)
    }

    /// Where the data starts in the file.
    pub(crate) fn data_at(self) -> u64 {
        (HEADER_LEN as u64 + 4 * u64::from(self.chunks())).next_multiple_of(CHUNK64)
    }

    /// Where a chunk's checksum is in the file.
    pub(crate) fn slot_at(self, chunk: u32) -> u64 {
        HEADER_LEN as u64 + 4 * u64::from(chunk)
    }

    /// Where a chunk's data is in the file.
    pub(crate) fn chunk_at(self, chunk: u32) -> u64 {
        self.data_at() + chunk_start(chunk)
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Header {
    pub block: BlockId,
    pub generation: Generation,
    /// Block size, bytes.
    pub block_size: u64,
    /// The length that was durable before this header was written.
    pub synced: u64,
    /// The replica was found corrupt, or a sync of it failed: not served until it verifies.
    pub bad: bool,
    /// With `bad`: a disk error may have left old chunks with matching old checksums, so verifying proves nothing.
    pub lost_writes: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Parsed {
    Good(Header),
    /// The header was never synced.
    Blank,
    /// An unsupported format version.
    Newer(u32),
    /// Corruption, with its cause.
    Bad(&'static str),
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    bytes
        .get(at..at + 4)
        .and_then(|b| b.try_into().ok())
        .map_or(0, u32::from_le_bytes)
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    bytes
        .get(at..at + 8)
        .and_then(|b| b.try_into().ok())
        .map_or(0, u64::from_le_bytes)
}

impl Header {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut out = Vec::with_capacity(HEADER_LEN);
        out.extend_from_slice(&MAGIC);
        out.extend_from_slice(&REPLICA_VERSION.to_le_bytes());
        let flags = u32::from(self.bad) * FLAG_BAD + u32::from(self.lost_writes) * FLAG_LOST_WRITES;
        out.extend_from_slice(&flags.to_le_bytes());
        out.extend_from_slice(&self.block.0.to_le_bytes());
        out.extend_from_slice(&self.generation.0.to_le_bytes());
        out.extend_from_slice(&self.block_size.to_le_bytes());
        out.extend_from_slice(&self.synced.to_le_bytes());
        out.resize(CRC_AT, 0);
        let crc = crc32c::crc32c(&out);
        out.extend_from_slice(&crc.to_le_bytes());
        out
    }

    /// Reads a header from the first bytes of a file.
    pub(crate) fn parse(bytes: &[u8]) -> Parsed {
        let head = bytes.get(..HEADER_LEN).unwrap_or(bytes);
        if head.iter().all(|b| *b == 0) {
            return Parsed::Blank;
        }
        let Some(covered) = head.get(..CRC_AT) else {
            return Parsed::Bad("the header is truncated");
        };
        if head.get(..8) != Some(&MAGIC) {
            return Parsed::Bad("invalid magic number");
        }
        // Verify the checksum first, because the version field may be corrupt too.
        if crc32c::crc32c(covered) != u32_at(head, CRC_AT) {
            return Parsed::Bad("header checksum mismatch");
        }
        let version = u32_at(head, 8);
        if version > REPLICA_VERSION {
            return Parsed::Newer(version);
        }
        let header = Header {
            block: BlockId(u64_at(head, 16)),
            generation: Generation(u64_at(head, 24)),
            block_size: u64_at(head, 32),
            synced: u64_at(head, 40),
            bad: u32_at(head, 12) & FLAG_BAD != 0,
            lost_writes: u32_at(head, 12) & FLAG_LOST_WRITES != 0,
        };
        if Layout::new(header.block_size).is_none() || header.synced > header.block_size {
            return Parsed::Bad("invalid block size or length in the header");
        }
        Parsed::Good(header)
    }
}

pub(crate) fn encode_slots(crcs: &[u32]) -> Vec<u8> {
    crcs.iter().flat_map(|c| c.to_le_bytes()).collect()
}

/// Decodes checksum slots. Missing slots are 0, which never matches a chunk of zeros.
pub(crate) fn decode_slots(bytes: &[u8], count: u32) -> Vec<u32> {
    let (slots, _) = bytes.as_chunks();
    let mut out = Vec::from_iter(slots.iter().copied().map(u32::from_le_bytes));
    out.resize(count as usize, 0);
    out
}

/// What the name of a link to a base says (`bases.rs`).
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct LinkName {
    /// A higher level has the newer version of a chunk.
    pub level: u32,
    /// The block whose file the base is or was.
    pub source: BlockId,
    /// The length of the file, bytes.
    pub file_len: u64,
}

impl LinkName {
    pub(crate) fn suffix(&self) -> String {
        format!("+{}.{:016x}.{}", self.level, self.source.0, self.file_len)
    }

    /// Splits a file name into its start and its suffix, if it has a valid one.
    pub(crate) fn split(name: &str) -> (&str, Option<LinkName>) {
        let parse = || {
            let (start, suffix) = name.split_once('+')?;
            let mut parts = suffix.splitn(3, '.');
            let link = LinkName {
                level: parts.next()?.parse().ok()?,
                source: BlockId(u64::from_str_radix(parts.next()?, 16).ok()?),
                file_len: parts.next()?.parse().ok()?,
            };
            Some((start, Some(link)))
        };
        parse().unwrap_or((name, None))
    }
}

#[derive(Clone, Debug)]
pub(crate) struct Paths {
    root: PathBuf,
}

impl Paths {
    pub(crate) fn new(root: &Path) -> Paths {
        Paths {
            root: root.to_path_buf(),
        }
    }

    /// The data directory.
    pub(crate) fn root(&self) -> &Path {
        &self.root
    }

    /// The directory of the segments.
    pub(crate) fn segments(&self) -> PathBuf {
        self.root.join("segments")
    }

    /// A segment file.
    pub(crate) fn segment(&self, number: u32) -> PathBuf {
        self.segments().join(format!("{number:08x}"))
    }

    /// The index of a segment.
    pub(crate) fn segment_index(&self, number: u32) -> PathBuf {
        self.segments().join(format!("{number:08x}.index"))
    }

    /// The lock file.
    pub(crate) fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }

    /// The identity file.
    pub(crate) fn identity(&self) -> PathBuf {
        self.root.join("identity")
    }

    /// The file with the highest ballot accepted from a partition.
    pub(crate) fn ballot(&self, partition: u32) -> PathBuf {
        match partition {
            0 => self.root.join("ballot"),
            _ => self.root.join(format!("ballot-{partition}")),
        }
    }

    /// The directory of replicas.
    pub(crate) fn blocks(&self) -> PathBuf {
        self.root.join("blocks")
    }

    /// The index of the replica files.
    pub(crate) fn file_index(&self) -> PathBuf {
        self.root.join("blocks.index")
    }

    /// The positions of blocks in their files.
    pub(crate) fn positions(&self) -> PathBuf {
        self.root.join("positions")
    }

    /// The directory of deleted replicas.
    pub(crate) fn trash(&self) -> PathBuf {
        self.root.join("trash")
    }

    /// The directory of incomplete incoming copies.
    pub(crate) fn copies(&self) -> PathBuf {
        self.root.join("copy")
    }

    /// The directory of bad replicas that have been replaced.
    pub(crate) fn quarantine(&self) -> PathBuf {
        self.root.join("quarantine")
    }

    /// A journal file.
    pub(crate) fn journal(&self, number: u64) -> PathBuf {
        self.root.join(format!("journal.{number:016x}"))
    }

    /// A replica's directory. Each holds at most 4,096 blocks, and at most 4,096 share a parent.
    pub(crate) fn block_dir(&self, block: BlockId) -> PathBuf {
        let upper = format!("{:x}", block.0 >> 24);
        let lower = format!("{:03x}", (block.0 >> 12) & 0xfff);
        self.blocks().join(upper).join(lower)
    }

    /// A replica's link to a base.
    pub(crate) fn link(&self, block: BlockId, link: LinkName) -> PathBuf {
        self.block_dir(block)
            .join(block.file_name() + &link.suffix())
    }

    /// A replica's file.
    pub(crate) fn replica(&self, block: BlockId) -> PathBuf {
        self.block_dir(block).join(block.file_name())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_encoding_matches_the_specification() {
        let header = Header {
            block: BlockId(0x0102),
            generation: Generation(7),
            block_size: 1 << 26,
            synced: 4097,
            bad: true,
            lost_writes: false,
        };
        let bytes = header.encode();
        assert_eq!(bytes.len(), HEADER_LEN);
        assert_eq!(&bytes[..16], b"boomblk\n\x01\0\0\0\x01\0\0\0");
        assert_eq!(&bytes[16..24], &[2, 1, 0, 0, 0, 0, 0, 0]);
        assert_eq!(&bytes[24..32], &[7, 0, 0, 0, 0, 0, 0, 0]);
        assert_eq!(&bytes[32..40], &[0, 0, 0, 4, 0, 0, 0, 0]);
        assert_eq!(&bytes[40..48], &[1, 16, 0, 0, 0, 0, 0, 0]);
        assert_eq!(Header::parse(&bytes), Parsed::Good(header));
    }

    #[test]
    fn every_flipped_bit_of_a_header_is_noticed() {
        let header = Header {
            block: BlockId(1),
            generation: Generation(1),
            block_size: 4096,
            synced: 0,
            bad: false,
            lost_writes: false,
        };
        let good = header.encode();
        for bit in 0..good.len() * 8 {
            let mut bytes = good.clone();
            bytes[bit / 8] ^= 1 << (bit % 8);
            assert_ne!(Header::parse(&bytes), Parsed::Good(header), "bit {bit}");
        }
        assert_eq!(Header::parse(&[]), Parsed::Blank);
        assert_eq!(Header::parse(&[0; 128]), Parsed::Blank);
        assert_eq!(
            Header::parse(&good[..50]),
            Parsed::Bad("the header is truncated")
        );
    }

    #[test]
    fn no_run_of_zeros_has_the_checksum_of_an_empty_slot() {
        let zeros = [0u8; CHUNK];
        assert!((1..=CHUNK).all(|n| crc32c::crc32c(&zeros[..n]) != 0));
    }

    #[test]
    fn a_small_replica_takes_one_page_more_than_its_data() {
        let layout = Layout::new(1 << 26).unwrap();
        assert_eq!(layout.slot_at(0), 128);
        assert_eq!(layout.data_at(), 69_632);
        assert_eq!(Layout::new(4096).unwrap().data_at(), 4096);
        assert_eq!(Layout::new(0), None);
        assert_eq!(Layout::new(4097), None);
    }

    #[test]
    fn number_of_block_directories_is_bounded() {
        let names = Paths::new(Path::new("/d"));
        assert_eq!(
            names.replica(BlockId(0x1_2345_6789)),
            Path::new("/d/blocks/123/456/0000000123456789")
        );
    }
}
