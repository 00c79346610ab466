//! The state to which recovery brings a replica.

use crate::store::journal::Record;
use crate::store::layout::{Header, chunk_len, chunks_of};
use crate::store::segments::MAX_PACKED;
use crate::store::sparse::Piece;
use bytes::Bytes;
use std::collections::BTreeMap;

/// The combined journal records of one block.
#[derive(Clone, Default)]
pub(super) struct Plan {
    /// The final state.
    pub(super) state: Record,
    /// The lowest truncation point. File contents beyond it are obsolete.
    pub(super) cut: Option<u64>,
    /// The latest image of each chunk.
    pub(super) images: BTreeMap<u32, Bytes>,
}

impl Plan {
    pub(super) fn add(&mut self, record: Record) {
        if record.applied || record.deleted {
            self.cut = None;
            self.images.clear();
        }
        if let Some(cut) = record.cut {
            self.cut = Some(self.cut.map_or(cut, |c| c.min(cut)));
            self.images.split_off(&chunks_of(cut));
        }
        for image in &record.images {
            self.images.insert(image.chunk, image.data.clone());
        }
        // The mark stays until the replica is replaced or reinstated.
        let bad = record.bad || (self.state.bad && !self.state.deleted && !record.applied);
        self.state = Record {
            images: Vec::new(),
            bad,
            ..record
        };
    }

    /// Whether the images cover the whole synced length.
    pub(super) fn is_whole(&self) -> bool {
        let synced = self.state.synced;
        synced > 0
            && (0..chunks_of(synced)).all(|c| {
                self.images
                    .get(&c)
                    .is_some_and(|i| i.len() >= chunk_len(c, synced))
            })
    }

    /// Whether the images alone are a good replica that a segment can hold.
    pub(super) fn is_small_and_whole(&self) -> bool {
        let is_plain = !self.state.deleted && !self.state.bad && self.cut.is_none();
        let length: u64 = self.images.values().map(|data| data.len() as u64).sum();
        is_plain && self.is_whole() && length == self.state.synced && length <= MAX_PACKED
    }

    pub(super) fn pieces(&self) -> Vec<Piece> {
        self.images
            .iter()
            .map(|(chunk, data)| Piece::new(*chunk, data.clone()))
            .collect()
    }

    pub(super) fn header(&self) -> Header {
        Header {
            block: self.state.block,
            generation: self.state.generation,
            block_size: self.state.block_size,
            synced: self.state.synced,
            bad: self.state.bad,
            lost_writes: self.state.lost_writes,
        }
    }
}
