//! Encoding and parsing of journal files, as specified in `docs/internals/FORMATS.md`.

use boomfs_wire::{BlockId, CHUNK, Generation};
use bytes::Bytes;
use std::collections::VecDeque;
use std::ops::RangeInclusive;

/// The latest supported journal format.
pub(crate) const JOURNAL_VERSION: u32 = 1;
/// Bytes before the first record.
pub(crate) const FILE_HEADER: usize = 64;

const FILE_MAGIC: [u8; 8] = *b"boomjrn\n";
const RECORD_MAGIC: u32 = u32::from_le_bytes(*b"jrec");
const RECORD_HEADER: usize = 32;
const FIXED: usize = 56;
const NO_CUT: u64 = u64::MAX;
const DELETED: u32 = 1;
const APPLIED: u32 = 2;
const BAD: u32 = 4;
const LOST_WRITES: u32 = 8;
/// Longest record, bytes; a packet of one MiB needs little more than one MiB.
const MAX_RECORD: usize = 8 << 20;

/// The after-image of a chunk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Image {
    /// The chunk's index in the block.
    pub chunk: u32,
    /// The whole chunk. Only a replica's last chunk may be shorter than [`CHUNK`].
    pub data: Bytes,
}

/// A change to a replica: its new state and the modified chunks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Record {
    pub block: BlockId,
    pub generation: Generation,
    /// Its block size, bytes.
    pub block_size: u64,
    /// The length that is durable, in place or in the journal, once this record is.
    pub synced: u64,
    /// Truncate to this length before applying `images`.
    pub cut: Option<u64>,
    /// The replica is in the trash.
    pub deleted: bool,
    /// All earlier records of this block are synced in place.
    pub applied: bool,
    /// The replica is out of service.
    pub bad: bool,
    /// As in the replica's header.
    pub lost_writes: bool,
    /// Chunks, in ascending order.
    pub images: Vec<Image>,
}

impl Record {
    /// Appends the record's bytes.
    pub(crate) fn encode(&self, lsn: u64, durable: u64, out: &mut Vec<u8>) {
        let images: usize = self.images.iter().map(|i| 8 + i.data.len()).sum();
        let len = FIXED + images;
        let mut head = Vec::with_capacity(RECORD_HEADER);
        head.extend_from_slice(&RECORD_MAGIC.to_le_bytes());
        head.extend_from_slice(&u32::try_from(len).unwrap_or(u32::MAX).to_le_bytes());
        head.extend_from_slice(&lsn.to_le_bytes());
        head.extend_from_slice(&durable.to_le_bytes());
        let start = out.len();
        out.reserve((RECORD_HEADER + len).next_multiple_of(8));
        out.extend_from_slice(&head);
        out.extend_from_slice(&[0; 8]);
        let flags = [
            (self.deleted, DELETED),
            (self.applied, APPLIED),
            (self.bad, BAD),
            (self.lost_writes, LOST_WRITES),
        ];
        let flags: u32 = flags.iter().filter(|f| f.0).map(|f| f.1).sum();
        for word in [
            self.block.0,
            self.generation.0,
            self.block_size,
            self.synced,
        ] {
            out.extend_from_slice(&word.to_le_bytes());
        }
        out.extend_from_slice(&self.cut.unwrap_or(NO_CUT).to_le_bytes());
        out.extend_from_slice(&flags.to_le_bytes());
        out.extend_from_slice(
            &u32::try_from(self.images.len())
                .unwrap_or(u32::MAX)
                .to_le_bytes(),
        );
        out.extend_from_slice(&[0; 8]);
        for image in &self.images {
            out.extend_from_slice(&image.chunk.to_le_bytes());
            out.extend_from_slice(
                &u32::try_from(image.data.len())
                    .unwrap_or(u32::MAX)
                    .to_le_bytes(),
            );
            out.extend_from_slice(&image.data);
        }
        let payload = out.get(start + RECORD_HEADER..).unwrap_or_default();
        let crc = crc32c::crc32c_append(crc32c::crc32c(&head), payload);
        if let Some(place) = out.get_mut(start + 24..start + 28) {
            place.copy_from_slice(&crc.to_le_bytes());
        }
        out.resize(out.len().next_multiple_of(8), 0);
    }

    fn decode(payload: &Bytes) -> Option<Record> {
        let flags = u32_at(payload, 40)?;
        let cut = u64_at(payload, 32)?;
        let count = u32_at(payload, 44)?;
        let mut images = Vec::new();
        let mut at = FIXED;
        for _ in 0..count {
            let chunk = u32_at(payload, at)?;
            let len = usize::try_from(u32_at(payload, at + 4)?).ok()?;
            let end = (at + 8).checked_add(len)?;
            if len == 0 || len > CHUNK || end > payload.len() {
                return None;
            }
            images.push(Image {
                chunk,
                data: payload.slice(at + 8..end),
            });
            at = end;
        }
        (at == payload.len()).then_some(())?;
        Some(Record {
            block: BlockId(u64_at(payload, 0)?),
            generation: Generation(u64_at(payload, 8)?),
            block_size: u64_at(payload, 16)?,
            synced: u64_at(payload, 24)?,
            cut: (cut != NO_CUT).then_some(cut),
            deleted: flags & DELETED != 0,
            applied: flags & APPLIED != 0,
            bad: flags & BAD != 0,
            lost_writes: flags & LOST_WRITES != 0,
            images,
        })
    }
}

fn u32_at(bytes: &[u8], at: usize) -> Option<u32> {
    let word = bytes.get(at..at.checked_add(4)?)?;
    word.try_into().ok().map(u32::from_le_bytes)
}

fn u64_at(bytes: &[u8], at: usize) -> Option<u64> {
    let word = bytes.get(at..at.checked_add(8)?)?;
    word.try_into().ok().map(u64::from_le_bytes)
}

/// Encodes a file header. `last` is the last LSN of the previous file.
pub(crate) fn file_header(number: u64, first_lsn: u64, last: u64) -> Vec<u8> {
    let mut out = Vec::with_capacity(FILE_HEADER);
    out.extend_from_slice(&FILE_MAGIC);
    out.extend_from_slice(&JOURNAL_VERSION.to_le_bytes());
    out.extend_from_slice(&[0; 4]);
    out.extend_from_slice(&number.to_le_bytes());
    out.extend_from_slice(&first_lsn.to_le_bytes());
    out.extend_from_slice(&last.to_le_bytes());
    out.resize(FILE_HEADER - 4, 0);
    let crc = crc32c::crc32c(&out);
    out.extend_from_slice(&crc.to_le_bytes());
    out
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Contents {
    /// The last LSN of the previous file, which was fully synced before this one was created.
    pub before: u64,
    /// The LSN after the last record.
    pub next: u64,
    /// The records, in order.
    pub records: Vec<Record>,
    /// The byte range of the records that no later record proves durable.
    pub unproven: (usize, usize),
}

#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ParsedJournal {
    Good(Contents),
    /// A crash interrupted the file's creation, so it has no records.
    Uninitialized,
    /// An unsupported format version.
    Newer(u32),
    /// Corruption, with its offset and cause.
    Bad(u64, String),
}

struct Found {
    lsn: u64,
    durable: u64,
    record: Record,
    end: usize,
}

/// Parses the record at `at`, if it is valid and its LSN is in `numbers`.
fn record_at(bytes: &Bytes, at: usize, numbers: RangeInclusive<u64>) -> Option<Found> {
    let lsn = u64_at(bytes, at + 8)?;
    if u32_at(bytes, at)? != RECORD_MAGIC || !numbers.contains(&lsn) {
        return None;
    }
    let len = usize::try_from(u32_at(bytes, at + 4)?).ok()?;
    if !(FIXED..=MAX_RECORD).contains(&len) {
        return None;
    }
    let body = at + RECORD_HEADER;
    let end = body.checked_add(len)?;
    let payload = bytes.get(body..end)?;
    let head = bytes.get(at..at + 24)?;
    if crc32c::crc32c_append(crc32c::crc32c(head), payload) != u32_at(bytes, at + 24)? {
        return None;
    }
    Some(Found {
        lsn,
        durable: u64_at(bytes, at + 16)?,
        record: Record::decode(&bytes.slice(body..end))?,
        end: end.next_multiple_of(8),
    })
}

/// Parses a journal file. An unreadable record is a torn tail, unless a later record proves that it was synced, in
/// which case the file is corrupt.
///
/// Each crash during startup may leave a file without a header. The next journal's header shows whether any synced
/// records are missing.
pub(crate) fn parse(bytes: &Bytes) -> ParsedJournal {
    let head = bytes.get(..FILE_HEADER).unwrap_or(bytes);
    if head.get(..8) != Some(&FILE_MAGIC) {
        // Its header is synced before the first record is written.
        if bytes.iter().all(|b| *b == 0) {
            return ParsedJournal::Uninitialized;
        }
        return ParsedJournal::Bad(0, "invalid magic number".into());
    }
    let covered = head.get(..FILE_HEADER - 4).map(crc32c::crc32c);
    if covered.is_none() || covered != u32_at(head, FILE_HEADER - 4) {
        if bytes.len() <= FILE_HEADER {
            return ParsedJournal::Uninitialized;
        }
        return ParsedJournal::Bad(0, "header checksum mismatch".into());
    }
    let version = u32_at(head, 8).unwrap_or(0);
    if version > JOURNAL_VERSION {
        return ParsedJournal::Newer(version);
    }
    let mut next = u64_at(head, 24).unwrap_or(0);
    let before = u64_at(head, 32).unwrap_or(0);
    let mut at = FILE_HEADER;
    let mut records = Vec::new();
    let mut unproven = VecDeque::new();
    while let Some(found) = record_at(bytes, at, next..=u64::MAX) {
        unproven.push_back((found.lsn, at));
        while unproven
            .pop_front_if(|(lsn, _)| *lsn <= found.durable)
            .is_some()
        {}
        next = found.lsn + 1;
        at = found.end;
        records.push(found.record);
    }
    let unproven = (unproven.front().map_or(at, |(_, from)| *from), at);
    let mut behind = at;
    // No record starts in the preallocated zeros at the end, which can be most of the file.
    const ZEROS: &[u8] = &[0; 4096];
    let last_used = bytes
        .chunks(ZEROS.len())
        .rposition(|page| !ZEROS.starts_with(page));
    let used = last_used.map_or(0, |page| (page + 1) * ZEROS.len());
    while behind < used {
        // User data may resemble a record. A real record's LSN is bounded by the number of records that fit in the gap,
        // and exceeds its own durable LSN.
        let between = (behind - at) / (RECORD_HEADER + FIXED);
        let max = next.saturating_add(between as u64);
        let Some(found) = record_at(bytes, behind, next..=max) else {
            behind += 8;
            continue;
        };
        if (next..found.lsn).contains(&found.durable) {
            let why = format!(
                "record {next} is unreadable, although record {} shows that it was synced",
                found.lsn
            );
            return ParsedJournal::Bad(at as u64, why);
        }
        behind = found.end;
    }
    ParsedJournal::Good(Contents {
        before,
        next,
        records,
        unproven,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(block: u64, fill: u8) -> Record {
        Record {
            lost_writes: false,
            block: BlockId(block),
            generation: Generation(2),
            block_size: 8192,
            synced: 5000,
            cut: Some(4999),
            deleted: false,
            applied: true,
            bad: false,
            images: vec![Image {
                chunk: 1,
                data: Bytes::from(vec![fill; 903]),
            }],
        }
    }

    /// No record marks an earlier one as durable.
    fn good(records: Vec<Record>, next: u64) -> ParsedJournal {
        let mut bytes = FILE_HEADER;
        for record in &records {
            let mut out = Vec::new();
            record.encode(next, 9, &mut out);
            bytes += out.len();
        }
        ParsedJournal::Good(Contents {
            before: 9,
            next,
            records,
            unproven: (FILE_HEADER, bytes),
        })
    }

    #[test]
    fn records_not_proven_durable_are_reported() {
        let lens: Vec<usize> = (1..=4)
            .map(|n| {
                let mut out = Vec::new();
                sample(n, 1).encode(n, 9, &mut out);
                out.len()
            })
            .collect();
        // Each record's durable LSN, and how many of the four records that proves.
        for (durable, proven) in [
            ([9, 9, 9, 9], 0),
            ([9, 10, 11, 11], 2),
            ([9, 9, 9, 10], 1),
            ([9, 10, 11, 12], 3),
        ] {
            let records = (10..)
                .zip(durable)
                .map(|(lsn, d)| (lsn, d, sample(lsn - 9, 1)));
            let bytes = file(&records.collect::<Vec<_>>());
            let from = FILE_HEADER + lens[..proven].iter().sum::<usize>();
            let to = bytes.len();
            let ParsedJournal::Good(contents) = parse(&bytes.into()) else {
                panic!("taken for bad")
            };
            assert_eq!(contents.unproven, (from, to), "{durable:?}");
        }
    }

    fn file(records: &[(u64, u64, Record)]) -> Vec<u8> {
        let mut bytes = file_header(3, 10, 9);
        for (lsn, durable, record) in records {
            record.encode(*lsn, *durable, &mut bytes);
        }
        bytes
    }

    #[test]
    fn record_encoding_matches_the_specification() {
        let bytes = file(&[(10, 9, sample(0x55, 7))]);
        assert_eq!(&bytes[..12], b"boomjrn\n\x01\0\0\0");
        assert_eq!(bytes[16], 3);
        assert_eq!(bytes[24], 10);
        let record = &bytes[FILE_HEADER..];
        assert_eq!(&record[..4], b"jrec");
        assert_eq!(u32_at(record, 4), Some(56 + 8 + 903));
        assert_eq!((record[8], record[16]), (10, 9));
        assert_eq!(u64_at(record, 32), Some(0x55));
        assert_eq!(u64_at(record, 64), Some(4999));
        assert_eq!(u32_at(record, 72), Some(APPLIED));
        assert_eq!(record.len() % 8, 0);
        let parsed = parse(&bytes.into());
        assert_eq!(parsed, good(vec![sample(0x55, 7)], 11));
    }

    #[test]
    fn a_torn_tail_ends_the_journal() {
        let two = [(10, 9, sample(1, 1)), (11, 9, sample(2, 2))];
        let whole = file(&two);
        let first = file(&two[..1]).len();
        for cut in first..whole.len() - 8 {
            let parsed = parse(&whole[..cut].to_vec().into());
            assert_eq!(parsed, good(vec![sample(1, 1)], 11), "cut at {cut}");
        }
        // The second survived and the first did not: neither had been synced.
        let mut lost = whole.clone();
        lost[FILE_HEADER..first].fill(0);
        assert_eq!(parse(&lost.into()), good(vec![], 10));
    }

    #[test]
    fn file_data_in_torn_tail_is_not_parsed_as_record() {
        for (lsn, durable) in [(12, u64::MAX), (u64::MAX, u64::MAX - 1), (1000, 11)] {
            let mut written = Vec::new();
            sample(3, 3).encode(lsn, durable, &mut written);
            let mut torn = sample(2, 2);
            torn.images[0].data = written.into();
            let first = file(&[(10, 9, sample(1, 1))]).len();
            let mut bytes = file(&[(10, 9, sample(1, 1)), (11, 9, torn)]);
            bytes[first..first + 8].fill(0);
            let parsed = parse(&bytes.into());
            assert_eq!(parsed, good(vec![sample(1, 1)], 11), "{lsn}, {durable}");
        }
    }

    #[test]
    fn corrupt_synced_record_is_detected() {
        let mut bytes = file(&[(10, 9, sample(1, 1)), (11, 10, sample(2, 2))]);
        bytes[FILE_HEADER + 100] ^= 4;
        let ParsedJournal::Bad(at, why) = parse(&bytes.into()) else {
            panic!("taken for good")
        };
        assert_eq!(at, FILE_HEADER as u64);
        assert_eq!(
            why,
            "record 10 is unreadable, although record 11 shows that it was synced"
        );
    }

    #[test]
    fn partly_created_journal_is_not_an_error() {
        assert_eq!(parse(&Bytes::new()), ParsedJournal::Uninitialized);
        assert_eq!(parse(&vec![0; 64].into()), ParsedJournal::Uninitialized);
        std::assert_matches!(parse(&vec![1; 64].into()), ParsedJournal::Bad(0, _));
    }
}
