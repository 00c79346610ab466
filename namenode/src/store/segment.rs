//! Reads a log segment and distinguishes torn writes from corruption.

use super::error::StoreError;
use super::record::{self, BadRecord, Entry, Group, Mark, Segment};
use boomfs_wire::ClusterId;
use std::path::Path;

/// The contents of a segment.
#[derive(Debug)]
pub(crate) struct Scan {
    /// Its first record.
    pub header: Segment,
    /// Entries and their numbers.
    pub entries: Vec<(u64, Entry)>,
    /// Number of the next entry.
    pub next: u64,
    /// Slots up to here are known to be committed.
    pub applied: u64,
    /// Where the next record goes, bytes.
    pub end: u64,
    /// Where the last group starts, bytes; all before it was synced. The header's end if there is none.
    pub last_group: u64,
    /// The decoding error, if a torn write must be truncated at `end`.
    pub torn: Option<String>,
    /// The last record says that another segment follows.
    pub sealed: bool,
    /// A mark is the last record.
    pub marked: bool,
}

/// Reads the bytes of a segment. `following` is the first entry of the next segment, if there is one.
///
/// An invalid record is a torn write only if no valid record follows it, here or in the next segment. Each group is
/// written after the previous one is synced, so an invalid group before a valid one is corruption. Marks are not
/// synced, so a power failure can lose a mark and keep later records. Consecutive entry numbers identify that harmless
/// case.
///
/// # Errors
/// [`StoreError::Corrupt`] with the place of the first bad record, and
/// [`StoreError::OtherCluster`].
pub(crate) fn scan(
    file: &Path,
    bytes: &[u8],
    cluster: ClusterId,
    following: Option<u64>,
) -> Result<Scan, StoreError> {
    let (header, mut at) = match record::read_at::<Segment>(record::SEGMENT, bytes, 0) {
        Ok(read) => read,
        Err(BadRecord(why)) => return Err(StoreError::corrupt(file, 0, why)),
    };
    if header.cluster != cluster {
        let file = file.display().to_string();
        return Err(StoreError::OtherCluster {
            file,
            got: header.cluster,
            want: cluster,
        });
    }
    let next = header.first;
    let mut scan = Scan {
        header,
        entries: Vec::new(),
        next,
        applied: 0,
        end: 0,
        last_group: at as u64,
        torn: None,
        sealed: false,
        marked: false,
    };
    loop {
        scan.end = at as u64;
        let rest = bytes.get(at..).unwrap_or_default();
        if rest.iter().all(|b| *b == 0) {
            return Ok(scan);
        }
        if scan.sealed {
            return Err(StoreError::corrupt(
                file,
                at as u64,
                "unexpected data after the segment's end mark",
            ));
        }
        match read_next(&mut scan, bytes, at) {
            Ok(next) => at = next,
            Err(BadRecord(why)) => match next_valid(bytes, at + 1) {
                Some((behind, record)) if record.continues_at(scan.next) => {
                    tracing::warn!(
                        "{}: skipped a damaged sync mark at byte {at}; no log entries were lost: {why}",
                        file.display()
                    );
                    at = behind;
                }
                None if following.is_none_or(|first| first == scan.next) => {
                    scan.torn = Some(why);
                    return Ok(scan);
                }
                _ => return Err(StoreError::corrupt(file, at as u64, why)),
            },
        }
    }
}

/// Reads one record and returns the offset of the next.
fn read_next(scan: &mut Scan, bytes: &[u8], at: usize) -> Result<usize, BadRecord> {
    let expected = scan.next;
    if record::kind_of(record::slice_at(bytes, at)?) == Some(record::MARK) {
        let (mark, next) = record::read_at::<Mark>(record::MARK, bytes, at)?;
        if mark.last + 1 != expected {
            return Err(BadRecord(format!(
                "a sync mark refers to entry {}, but the last entry is {}",
                mark.last,
                expected - 1
            )));
        }
        scan.sealed = mark.sealed;
        scan.applied = mark.applied;
        scan.marked = true;
        return Ok(next);
    }
    let (group, next) = record::read_at::<Group>(record::GROUP, bytes, at)?;
    if group.first != expected {
        return Err(BadRecord(format!(
            "a record starts at entry {}, but entry {expected} was expected",
            group.first
        )));
    }
    scan.last_group = at as u64;
    for entry in group.entries {
        scan.entries.push((scan.next, entry));
        scan.next += 1;
    }
    scan.applied = group.applied;
    scan.marked = false;
    Ok(next)
}

/// A valid record that follows an invalid one.
pub(super) enum LaterRecord {
    Group(Group),
    Mark(Mark),
}

impl LaterRecord {
    /// Whether the record continues the log at entry `next` without a gap.
    fn continues_at(&self, next: u64) -> bool {
        match self {
            LaterRecord::Group(group) => group.first == next,
            LaterRecord::Mark(mark) => mark.last.checked_add(1) == Some(next),
        }
    }
}

/// The first valid record at or after `from`, with its offset.
pub(super) fn next_valid(bytes: &[u8], from: usize) -> Option<(usize, LaterRecord)> {
    let rest = bytes.get(from..).unwrap_or_default();
    let starts = rest.windows(MAGIC.len()).enumerate();
    let starts = starts.filter(|(_, w)| *w == MAGIC).map(|(i, _)| from + i);
    let read = |at| {
        let group =
            record::read_at(record::GROUP, bytes, at).map(|(group, _)| LaterRecord::Group(group));
        let mark =
            || record::read_at(record::MARK, bytes, at).map(|(mark, _)| LaterRecord::Mark(mark));
        Some((at, group.or_else(|_| mark()).ok()?))
    };
    starts.filter_map(read).next()
}

/// The first bytes of every record.
const MAGIC: &[u8] = b"BOMF";
