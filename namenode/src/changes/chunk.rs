//! A file of the change log: all records of a range of slots. It is never modified, only replaced.

use crate::store::record::{self, BASE_FORMAT, BadRecord, CHANGE_ROWS, CHANGES};
use boomfs_wire::{Blob, ClusterId, FrameError, encode_record};
use overlog::packed;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

/// Slot, time, action, path, new path, kind, inode, UID, client and certificate.
const COLUMNS: usize = 10;
/// Bytes of rows in one frame.
const FRAME_BYTES: usize = 1 << 20;

/// What a file covers. Its name says the same, so that a start reads no file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Span {
    pub first: u64,
    pub last: u64,
    /// The last slot with a record, or 0.
    pub last_change: u64,
    /// No record is later than this.
    pub time_ns: i64,
}

impl Span {
    pub(crate) fn file_name(&self) -> String {
        let Span {
            first,
            last,
            last_change,
            time_ns,
        } = self;
        format!("{first:020}-{last}-{last_change}-{time_ns}.changes")
    }

    pub(crate) fn parse(name: &str) -> Option<Span> {
        let mut parts = name.strip_suffix(".changes")?.splitn(4, '-');
        let mut slot = || parts.next()?.parse().ok();
        let (first, last, last_change) = (slot()?, slot()?, slot()?);
        let span = Span {
            first,
            last,
            last_change,
            time_ns: parts.next()?.parse().ok()?,
        };
        (first <= last && span.file_name() == name).then_some(span)
    }
}

#[derive(Serialize, Deserialize)]
struct Header {
    cluster: ClusterId,
    span: Span,
    bytes: u64,
}

/// The contents of a file.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Chunk {
    pub span: Span,
    /// Packed rows, in the order of the log.
    pub rows: Arc<Vec<u8>>,
}

/// The slot and the bytes of each row.
pub(crate) fn rows(mut bytes: &[u8]) -> impl Iterator<Item = (u64, &[u8])> {
    std::iter::from_fn(move || {
        let (slot, _) = packed::split_int(bytes)?;
        let rest = (0..COLUMNS).fold(bytes, |rest, _| packed::split_first(rest).1);
        let (row, rest) = bytes.split_at(bytes.len() - rest.len());
        bytes = rest;
        Some((slot.cast_unsigned(), row))
    })
}

impl Chunk {
    pub(crate) fn encode(&self, cluster: ClusterId) -> Result<Vec<u8>, FrameError> {
        let header = Header {
            cluster,
            span: self.span,
            bytes: self.rows.len() as u64,
        };
        let mut file = encode_record(CHANGES, BASE_FORMAT, &header)?;
        for piece in self.rows.chunks(FRAME_BYTES) {
            file.extend(encode_record(
                CHANGE_ROWS,
                BASE_FORMAT,
                &Blob(piece.to_vec()),
            )?);
        }
        Ok(file)
    }

    pub(crate) fn decode(file: &[u8], cluster: ClusterId) -> Result<Chunk, BadRecord> {
        let (header, mut at): (Header, _) = record::read_at(CHANGES, file, 0)?;
        let mut rows = Vec::with_capacity(file.len());
        while at < file.len() {
            let (Blob(piece), next) = record::read_at(CHANGE_ROWS, file, at)?;
            rows.extend(piece);
            at = next;
        }
        if header.cluster != cluster {
            return Err(BadRecord("it belongs to another cluster".to_owned()));
        } else if header.bytes != rows.len() as u64 {
            return Err(BadRecord("it is truncated".to_owned()));
        }
        Ok(Chunk {
            span: header.span,
            rows: Arc::new(rows),
        })
    }

    /// The part within a range of slots, if there is any.
    pub(crate) fn within(&self, first: u64, last: u64) -> Option<Chunk> {
        let mut span = Span {
            first: first.max(self.span.first),
            last: last.min(self.span.last),
            last_change: 0,
            time_ns: self.span.time_ns,
        };
        let mut kept = Vec::new();
        for (slot, row) in rows(&self.rows).filter(|(slot, _)| (first..=last).contains(slot)) {
            span.last_change = slot;
            kept.extend_from_slice(row);
        }
        let rows = Arc::new(kept);
        (span.first <= span.last).then_some(Chunk { span, rows })
    }
}
