//! Encoding and parsing of segment files and their indexes, as specified in `docs/internals/FORMATS.md`. No I/O.

use crate::store::layout::{CHUNK64, Layout, chunks_of, decode_slots, u32_at, u64_at};
use boomfs_wire::frame::{FrameError, decode_record, encode_record};
use boomfs_wire::{BlockId, Generation};
use serde::{Deserialize, Serialize};

/// The latest supported segment format.
pub(super) const VERSION: u32 = 1;
/// Bytes before the first record.
pub(super) const FILE_HEADER: u32 = 20;
/// The longest replica that is packed, bytes.
pub(crate) const MAX_PACKED: u64 = 64 << 10;

const FILE_MAGIC: [u8; 8] = *b"boomseg\n";
const REPLICA_MAGIC: [u8; 4] = *b"srep";
const MARK_MAGIC: [u8; 4] = *b"smrk";
const REPLICA_HEADER: u32 = 36;
const MARK: u32 = 16;
const INDEX_KIND: u16 = 0x208;
const INDEX_VERSION: u16 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum State {
    Live,
    /// Out of service until it verifies or is replaced.
    Bad,
    /// Deleted, and still recoverable.
    Trashed,
    /// Compaction may discard it.
    Dead,
}

impl State {
    const BY_CODE: [State; 4] = [State::Live, State::Bad, State::Trashed, State::Dead];

    fn decode(code: u32) -> Option<State> {
        State::BY_CODE.get(code as usize).copied()
    }
}

/// A packed replica, without its block ID and its data.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Entry {
    pub generation: Generation,
    pub segment: u32,
    /// Where its record starts.
    pub offset: u32,
    /// Bytes of data.
    pub length: u32,
    /// The block size, in chunks.
    pub block_chunks: u32,
    pub state: State,
}

/// Bytes that a replica of this length takes in a segment.
pub(crate) fn record_size(length: u64) -> u64 {
    u64::from(REPLICA_HEADER) + 4 * u64::from(chunks_of(length)) + length
}

impl Entry {
    pub(crate) fn size(&self) -> u64 {
        record_size(self.length.into())
    }

    pub(crate) fn block_size(&self) -> u64 {
        u64::from(self.block_chunks) * CHUNK64
    }

    /// Where the checksums and data of its record start, and their length.
    pub(super) fn body(&self) -> (u64, usize) {
        let length = 4 * chunks_of(self.length.into()) + self.length;
        (
            u64::from(self.offset) + u64::from(REPLICA_HEADER),
            length as usize,
        )
    }
}

/// Stored checksums depend on the replica's identity, so that the body of another record never verifies.
fn checksum_mask(block: BlockId, generation: Generation) -> u32 {
    crc32c::crc32c([block.0, generation.0].map(u64::to_le_bytes).as_flattened())
}

pub(crate) fn encode_body(
    block: BlockId,
    generation: Generation,
    crcs: &[u32],
    data: &[u8],
) -> Vec<u8> {
    let mask = checksum_mask(block, generation);
    let mut body = Vec::with_capacity(4 * crcs.len() + data.len());
    body.extend(crcs.iter().flat_map(|crc| (crc ^ mask).to_le_bytes()));
    body.extend_from_slice(data);
    body
}

/// The data and checksums in a body, which are not verified.
pub(super) fn decode_body(block: BlockId, entry: &Entry, mut body: Vec<u8>) -> (Vec<u8>, Vec<u32>) {
    let (mask, chunks) = (
        checksum_mask(block, entry.generation),
        chunks_of(entry.length.into()),
    );
    let slots: Vec<u8> = body.drain(..body.len().min(4 * chunks as usize)).collect();
    let crcs = decode_slots(&slots, chunks);
    (body, crcs.into_iter().map(|crc| crc ^ mask).collect())
}

pub(super) fn file_header(salt: u32) -> Vec<u8> {
    let mut out = [&FILE_MAGIC[..], &VERSION.to_le_bytes(), &salt.to_le_bytes()].concat();
    out.extend(crc32c::crc32c(&out).to_le_bytes());
    out
}

/// The version and salt in an intact file header.
pub(super) fn parse_file_header(bytes: &[u8]) -> Option<(u32, u32)> {
    let covered = bytes.get(..16)?;
    (covered.starts_with(&FILE_MAGIC) && crc32c::crc32c(covered) == u32_at(bytes, 16))
        .then(|| (u32_at(bytes, 8), u32_at(bytes, 12)))
}

/// With the offset and the random salt, users' data cannot pass for a record when a scan searches for the next one.
fn header_checksum(salt: u32, offset: u32, fields: &[u8]) -> u32 {
    crc32c::crc32c_append(crc32c::crc32c(&offset.to_le_bytes()), fields) ^ salt
}

fn encode_header(out: &mut Vec<u8>, magic: [u8; 4], salt: u32, offset: u32, fields: &[&[u8]]) {
    let fields = fields.concat();
    out.extend(magic);
    out.extend(header_checksum(salt, offset, &fields).to_le_bytes());
    out.extend(fields);
}

pub(super) fn encode_replica(
    out: &mut Vec<u8>,
    salt: u32,
    block: BlockId,
    entry: &Entry,
    body: &[u8],
) {
    let fields: [&[u8]; 5] = [
        &block.0.to_le_bytes(),
        &entry.generation.0.to_le_bytes(),
        &entry.block_chunks.to_le_bytes(),
        &entry.length.to_le_bytes(),
        &(entry.state as u32).to_le_bytes(),
    ];
    encode_header(out, REPLICA_MAGIC, salt, entry.offset, &fields);
    out.extend_from_slice(body);
}

/// Encodes new states of the records at these offsets, to be written at `at`.
pub(super) fn encode_marks(salt: u32, at: u32, marks: &[(u32, State)]) -> Vec<u8> {
    let mut out = Vec::with_capacity(marks.len() * MARK as usize);
    for ((target, state), at) in marks.iter().zip((at..).step_by(MARK as usize)) {
        let fields: [&[u8]; 2] = [&target.to_le_bytes(), &(*state as u32).to_le_bytes()];
        encode_header(&mut out, MARK_MAGIC, salt, at, &fields);
    }
    out
}

/// The records in a part of a segment.
#[derive(Debug, Default)]
pub(super) struct Scanned {
    pub replicas: Vec<(BlockId, Entry)>,
    pub marks: Vec<(u32, State)>,
    /// The end of the bytes, or of a record that they cut short.
    pub end: u32,
    /// Some bytes other than zeros belong to no record.
    pub has_gaps: bool,
}

/// Parses the bytes of a segment from offset `start` on. After a damaged header it searches for the next record.
pub(super) fn scan(segment: u32, salt: u32, start: u32, bytes: &[u8]) -> Scanned {
    let mut found = Scanned {
        end: start,
        ..Scanned::default()
    };
    while let Some(rest @ [first, ..]) = bytes.get((found.end - start) as usize..) {
        let offset = found.end;
        let header = |magic: [u8; 4], length: u32| {
            let fields = rest.strip_prefix(&magic)?.get(4..length as usize - 4)?;
            (header_checksum(salt, offset, fields) == u32_at(rest, 4)).then_some(fields)
        };
        let size = if let Some(fields) = header(REPLICA_MAGIC, REPLICA_HEADER)
            && let Some(entry) = parse_entry(segment, offset, fields)
        {
            found.replicas.push((BlockId(u64_at(fields, 0)), entry));
            u32::try_from(entry.size()).unwrap_or(u32::MAX)
        } else if let Some(fields) = header(MARK_MAGIC, MARK)
            && let Some(state) = State::decode(u32_at(fields, 4))
        {
            found.marks.push((u32_at(fields, 0), state));
            MARK
        } else {
            found.has_gaps |= *first != 0;
            1
        };
        let Some(end) = offset.checked_add(size) else {
            break;
        };
        found.end = end;
    }
    found
}

fn parse_entry(segment: u32, offset: u32, fields: &[u8]) -> Option<Entry> {
    let entry = Entry {
        generation: Generation(u64_at(fields, 8)),
        segment,
        offset,
        block_chunks: u32_at(fields, 16),
        length: u32_at(fields, 20),
        state: State::decode(u32_at(fields, 24))?,
    };
    let layout = Layout::new(entry.block_size())?;
    (u64::from(entry.length) <= MAX_PACKED.min(layout.block_size)).then_some(entry)
}

/// What a scan of the first `covered` bytes of a segment would find, without the dead records.
#[derive(Debug, Serialize, Deserialize)]
pub(super) struct Index {
    pub salt: u32,
    pub covered: u32,
    /// An earlier scan could not read all records.
    pub is_damaged: bool,
    /// In the order of their offsets.
    pub replicas: Vec<(BlockId, Entry)>,
}

impl Index {
    pub(crate) fn encode(&self) -> Result<Vec<u8>, FrameError> {
        encode_record(INDEX_KIND, INDEX_VERSION, self)
    }

    pub(crate) fn decode(bytes: &[u8]) -> Result<Index, FrameError> {
        decode_record(INDEX_KIND, INDEX_VERSION, bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SALT: u32 = 0x5eed;

    fn append(out: &mut Vec<u8>, salt: u32, block: u64, data: &[u8]) -> (BlockId, Entry) {
        let entry = Entry {
            generation: Generation(3),
            segment: 1,
            offset: out.len() as u32,
            length: data.len() as u32,
            block_chunks: 16,
            state: State::Live,
        };
        let block = BlockId(block);
        let body = encode_body(block, entry.generation, &[crc32c::crc32c(data)], data);
        encode_replica(out, salt, block, &entry, &body);
        (block, entry)
    }

    #[test]
    fn a_damaged_byte_costs_at_most_its_own_record() {
        let mut bytes = Vec::new();
        let all = [1, 2, 3].map(|block| append(&mut bytes, SALT, block, &[7; 50]));
        let marks = [(all[0].1.offset, State::Trashed)];
        bytes.extend(encode_marks(SALT, bytes.len() as u32, &marks));
        let Entry { offset, .. } = all[1].1;
        for at in offset..all[2].1.offset {
            let mut damaged = bytes.clone();
            damaged[at as usize] ^= 4;
            let found = scan(1, SALT, 0, &damaged);
            let is_in_header = at < offset + REPLICA_HEADER;
            let expected = all.iter().filter(|(b, _)| !is_in_header || b.0 != 2);
            assert!(found.replicas.iter().eq(expected), "byte {at}");
            assert_eq!((found.marks, found.has_gaps), (marks.into(), is_in_header));
        }
    }

    #[test]
    fn stored_data_does_not_pass_for_a_record() {
        // The inner record has the offset at which it will be stored, but not the salt.
        let start = record_size(1) as usize - 1;
        let mut inner = vec![0; start];
        append(&mut inner, SALT + 1, 9, b"forged");
        let mut bytes = Vec::new();
        append(&mut bytes, SALT, 1, &inner[start..]);
        bytes[0] = 0;
        assert_eq!(scan(1, SALT, 0, &bytes).replicas, []);
        assert_eq!(scan(1, SALT + 1, 0, &bytes).replicas.len(), 1);
    }

    #[test]
    fn a_torn_record_keeps_its_whole_extent() {
        let mut bytes = Vec::new();
        append(&mut bytes, SALT, 1, &[7; 500]);
        assert_eq!(scan(1, SALT, 0, &bytes[..100]).end as usize, bytes.len());
    }

    #[test]
    fn a_body_verifies_only_for_its_own_block() {
        let mut bytes = Vec::new();
        let (block, entry) = append(&mut bytes, SALT, 1, b"data");
        let body = bytes.split_off(REPLICA_HEADER as usize);
        let expected = (b"data".to_vec(), vec![crc32c::crc32c(b"data")]);
        assert_eq!(decode_body(block, &entry, body.clone()), expected);
        assert_ne!(decode_body(BlockId(2), &entry, body).1, expected.1);
    }
}
