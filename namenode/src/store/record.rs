//! The record types stored in a NameNode's data directory.

use super::error::StoreError;
use crate::mutant::next_level;
use boomfs_wire::{Blob, ClusterId, FrameError, decode_record, encode_record, record_len};
use overlog::Row;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The newest directory format that this release opens. A directory's format is the version of its identity record.
/// Each rule level has one, and a directory gets it only when the cluster is about to activate that level.
pub const FORMAT: u16 = 7;

const LEVEL_0_FORMAT: u16 = 3;

/// The format of a new directory, and the version of all records but the identity. It does not follow [`FORMAT`],
/// because the previous release must be able to read whatever is written before an upgrade is finished.
pub(crate) const BASE_FORMAT: u16 = 4;

/// The newest directory format that this process opens.
pub fn newest_format() -> u16 {
    FORMAT + u16::from(next_level().is_some())
}

/// The newest rule level of this release. A test checks that the rules agree.
pub fn supported_level() -> u16 {
    newest_format() - LEVEL_0_FORMAT
}

/// The format that releases without this rule level refuse.
pub(super) fn format_of_level(level: u16) -> u16 {
    level.saturating_add(LEVEL_0_FORMAT)
}

/// Kind of the identity record.
pub const IDENTITY: u16 = 0x0210;
/// Kind of a log segment's first record.
pub(crate) const SEGMENT: u16 = 0x0211;
/// Kind of a group of log entries.
pub const GROUP: u16 = 0x0212;
/// Kind of the mark that follows synced groups.
pub const MARK: u16 = 0x0213;
/// Kind of a checkpoint's first record.
pub(crate) const CHECKPOINT: u16 = 0x0214;
/// Kind of a piece of a table in a checkpoint.
pub(crate) const ROWS: u16 = 0x0215;
/// Kind of a checkpoint's last record.
pub(crate) const FOOTER: u16 = 0x0216;
/// Kind of the record that says where the root partition is.
pub const PARTITION: u16 = 0x0218;
/// Kind of the first record in a file of the change log.
pub const CHANGES: u16 = 0x0219;
/// Kind of the further records in such a file.
pub(crate) const CHANGE_ROWS: u16 = 0x021a;

/// Identifies a NameNode's data directory.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: ClusterId,
    /// Creation time, in ns since the epoch.
    pub created_ns: i64,
    /// A random number that identifies the directory, and with it the NameNode.
    pub nonce: u64,
    /// The bootstrap settings, or `None` if this NameNode joined an existing cluster.
    pub founding: Option<BootstrapSettings>,
}

/// A new cluster's settings, which its first leader commits to the log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BootstrapSettings {
    /// Default replication factor.
    pub replication: u32,
    /// Default block size in bytes.
    pub block_size: u64,
}

impl Default for BootstrapSettings {
    fn default() -> BootstrapSettings {
        BootstrapSettings {
            replication: 3,
            block_size: 64 << 20,
        }
    }
}

/// [`Identity`] in format 2, which kept the bootstrap settings only in the log.
#[derive(Deserialize)]
struct Identity2 {
    cluster: ClusterId,
    created_ns: i64,
    nonce: u64,
    founder: bool,
}

/// Starts a log segment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Segment {
    pub cluster: ClusterId,
    /// Number of its first entry.
    pub first: u64,
    /// Hash of the rules that wrote the segment.
    pub rules: u64,
}

/// A change to one row of a local table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// Name of the table.
    pub table: String,
    /// Whether to insert or replace the row, as opposed to deleting it.
    pub insert: bool,
    /// The packed row, or its key columns.
    pub row: Blob,
}

/// A log entry: the changes of one run.
pub type Entry = Vec<Change>;

/// Consecutive entries that are written and synced together.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Group {
    /// Number of the first entry.
    pub first: u64,
    /// Slots up to this one are known to be committed, and their values are in this log or in a checkpoint.
    pub applied: u64,
    pub entries: Vec<Entry>,
}

/// Records that all earlier groups were synced, so that an invalid one is corruption and not a torn write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Mark {
    /// The last entry before it.
    pub last: u64,
    /// As in [`Group`].
    pub applied: u64,
    /// The log continues in the next segment, which must exist.
    pub sealed: bool,
}

/// Starts a checkpoint.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Checkpoint {
    pub cluster: ClusterId,
    /// The last slot whose effects it holds; for local tables, the last log entry.
    pub slot: u64,
    /// Hash of the rules.
    pub rules: u64,
    /// Names of the tables and their numbers of columns.
    pub tables: Vec<(String, u32)>,
}

/// Concatenated packed rows of one table.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rows {
    /// Index into [`Checkpoint::tables`].
    pub table: u32,
    /// Row count.
    pub count: u64,
    pub rows: Blob,
}

/// Ends a checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Footer {
    /// As in the header.
    pub slot: u64,
    /// Total row count.
    pub rows: u64,
    /// Digest of all rows; equal for equal states, whatever the order.
    pub digest: u64,
}

/// Why a record is invalid.
#[derive(Debug)]
pub struct BadRecord(pub String);

impl From<FrameError> for BadRecord {
    fn from(e: FrameError) -> BadRecord {
        BadRecord(e.to_string())
    }
}

/// The record's kind, from a prefix that [`record_len`] accepted.
pub(crate) fn kind_of(bytes: &[u8]) -> Option<u16> {
    match bytes.get(4..6)? {
        &[a, b] => Some(u16::from_le_bytes([a, b])),
        _ => None,
    }
}

/// The bytes of the record that starts at `at`.
pub(crate) fn slice_at(bytes: &[u8], at: usize) -> Result<&[u8], BadRecord> {
    let rest = bytes.get(at..).unwrap_or_default();
    let len = record_len(FORMAT, rest)?;
    rest.get(..len).ok_or_else(|| {
        BadRecord(format!(
            "a record of {len} bytes extends past the end of the data ({} bytes)",
            bytes.len()
        ))
    })
}

/// Decodes the record at `at` and returns it with the offset of the next one.
pub fn read_at<T: DeserializeOwned>(
    kind: u16,
    bytes: &[u8],
    at: usize,
) -> Result<(T, usize), BadRecord> {
    let record = slice_at(bytes, at)?;
    Ok((decode_record(kind, FORMAT, record)?, at + record.len()))
}

/// Decodes a file that is one record. A version that is too new gets its own error.
pub(crate) fn decode_file<T: DeserializeOwned>(
    kind: u16,
    file: &Path,
    bytes: &[u8],
) -> Result<T, StoreError> {
    decode_record(kind, newest_format(), bytes).map_err(|e| match e {
        FrameError::UnknownVersion { got, max, .. } => StoreError::NewerFormat {
            file: file.display().to_string(),
            got,
            max,
        },
        e => StoreError::corrupt(file, 0, e.to_string()),
    })
}

/// The format in which a record was written.
pub(super) fn format_of(record: &[u8]) -> Option<u16> {
    Some(u16::from_le_bytes(*record.get(6..)?.first_chunk()?))
}

/// Decodes the identity file of any supported format.
pub(crate) fn decode_identity(file: &Path, bytes: &[u8]) -> Result<Identity, StoreError> {
    if format_of(bytes) != Some(2) {
        return decode_file(IDENTITY, file, bytes);
    }
    let old: Identity2 = decode_file(IDENTITY, file, bytes)?;
    Ok(Identity {
        cluster: old.cluster,
        created_ns: old.created_ns,
        nonce: old.nonce,
        founding: old.founder.then(BootstrapSettings::default),
    })
}

/// Splits packed rows.
pub fn split(bytes: &[u8], count: u64, columns: u32) -> Option<Vec<Row>> {
    let mut rest = bytes;
    let mut rows = Vec::new();
    for _ in 0..count {
        let row;
        (row, rest) = Row::check_first(rest, columns as usize)?;
        rows.push(row);
    }
    rest.is_empty().then_some(rows)
}

pub(super) fn encode<T: serde::Serialize>(
    file: &Path,
    kind: u16,
    value: &T,
) -> Result<Vec<u8>, StoreError> {
    encode_as(file, kind, BASE_FORMAT, value)
}

pub(super) fn encode_as<T: serde::Serialize>(
    file: &Path,
    kind: u16,
    version: u16,
    value: &T,
) -> Result<Vec<u8>, StoreError> {
    encode_record(kind, version, value).map_err(|e| StoreError::Encode {
        file: file.display().to_string(),
        why: e.to_string(),
    })
}
