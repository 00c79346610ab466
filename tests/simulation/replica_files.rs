//! Finds a replica among the files of a DataNode, by the layouts in docs/internals/FORMATS.md.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::PathBuf;

/// Offsets in a replica file: of the generation, the checksums, and the data for the simulation's block size.
const GENERATION_AT: usize = 24;
const SUMS_AT: usize = 128;
const DATA_AT: usize = 4096;
/// Bytes per checksum.
const CHUNK: usize = 4096;
/// Sizes in a segment.
const SEGMENT_HEADER: usize = 20;
const RECORD_HEADER: usize = 36;
const MARK: usize = 16;
/// The first state of a record that is no longer in service.
const TRASHED: usize = 2;

/// The path and contents of a file.
pub(crate) type Stored = (PathBuf, Vec<u8>);

/// A block of a closed file: its number, its generation and its length.
pub(crate) type Closed = (u64, u64, usize);

/// The parts of a replica in a file.
pub(crate) struct Found<'a> {
    pub file: &'a Stored,
    /// For a packed replica, without the fields that this module needs to find the next record.
    pub header: Range<usize>,
    pub sums: Range<usize>,
    pub data: Range<usize>,
    /// What the stored checksums are XORed with.
    mask: u32,
}

fn u32_at(bytes: &[u8], at: usize) -> Option<usize> {
    let word = bytes.get(at..)?.first_chunk()?;
    usize::try_from(u32::from_le_bytes(*word)).ok()
}

/// The replica, if it is complete and current. A file of its own takes precedence over a segment.
pub(crate) fn find<'a>(disk: &'a [Stored], closed: &Closed) -> Option<Found<'a>> {
    let (block, generation, length) = *closed;
    let (upper, lower) = (block >> 24, block >> 12 & 0xfff);
    let path = PathBuf::from(format!(
        "/datanode/blocks/{upper:x}/{lower:03x}/{block:016x}"
    ));
    let found = match disk.iter().find(|(file, _)| *file == path) {
        Some(file)
            if file
                .1
                .get(GENERATION_AT..)?
                .starts_with(&generation.to_le_bytes()) =>
        {
            Found {
                file,
                header: 0..SUMS_AT,
                sums: SUMS_AT..SUMS_AT + 4 * length.div_ceil(CHUNK),
                data: DATA_AT..DATA_AT + length,
                mask: 0,
            }
        }
        Some(_) => return None,
        None => {
            let is_segment = |(path, _): &&Stored| {
                path.starts_with("/datanode/segments") && path.extension().is_none()
            };
            let mut segments = disk.iter().filter(is_segment);
            segments.find_map(|file| find_packed(file, closed))?
        }
    };
    (found.data.end <= found.file.1.len()).then_some(found)
}

fn find_packed<'a>(file: &'a Stored, &(block, generation, length): &Closed) -> Option<Found<'a>> {
    let identity = [block, generation].map(u64::to_le_bytes).concat();
    let (mut at, mut states) = (SEGMENT_HEADER, BTreeMap::new());
    while let Some(rest) = file.1.get(at..).filter(|rest| rest.len() >= MARK) {
        if rest.starts_with(b"smrk") {
            if let Some(state) = states.get_mut(&u32_at(rest, 8)?) {
                *state = u32_at(rest, 12)?;
            }
            at += MARK;
        } else if rest.starts_with(b"srep") {
            let stored = u32_at(rest, 28)?;
            if stored == length && rest.get(8..)?.starts_with(&identity) {
                states.insert(at, u32_at(rest, 32)?);
            }
            at += RECORD_HEADER + 4 * stored.div_ceil(CHUNK) + stored;
        } else {
            at += 1;
        }
    }
    let (at, _) = states.into_iter().find(|(_, state)| *state < TRASHED)?;
    let sums = at + RECORD_HEADER..at + RECORD_HEADER + 4 * length.div_ceil(CHUNK);
    Some(Found {
        file,
        header: at + 4..at + 28,
        data: sums.end..sums.end + length,
        sums,
        mask: crc32c::crc32c(&identity),
    })
}

/// The checksums and data of a replica, if it is complete and current.
pub(crate) fn contents<'a>(disk: &'a [Stored], closed: &Closed) -> Option<(Vec<u32>, &'a [u8])> {
    let found = find(disk, closed)?;
    let (sums, _) = found.file.1.get(found.sums)?.as_chunks();
    let sums = sums.iter().map(|sum| u32::from_le_bytes(*sum) ^ found.mask);
    Some((sums.collect(), found.file.1.get(found.data)?))
}
