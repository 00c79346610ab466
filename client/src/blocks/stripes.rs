//! Where the data of erasure-coded blocks is, as DataNodes have said. Any of a block's DataNodes serves all of it, so an
//! outdated entry costs only traffic.

use crate::sync::Mutex;
use boomfs_wire::{BlockId, NodeId};
use std::collections::BTreeMap;

const KEPT_NS: u64 = 30_000_000_000;
const MAX_BLOCKS: usize = 4096;

struct Entry {
    learned_ns: u64,
    part_bytes: u64,
    holders: Vec<Vec<NodeId>>,
}

/// The data part at an offset of a block.
pub(crate) struct DataPart {
    /// Its end in the block.
    pub end: u64,
    pub holders: Vec<NodeId>,
}

#[derive(Default)]
pub(crate) struct Stripes(Mutex<BTreeMap<BlockId, Entry>>);

impl Stripes {
    pub(crate) fn learn(
        &self,
        block: BlockId,
        part_bytes: u64,
        holders: Vec<Vec<NodeId>>,
        now_ns: u64,
    ) {
        let mut all = self.0.lock();
        if all.len() >= MAX_BLOCKS {
            all.clear();
        }
        let part_bytes = part_bytes.max(1);
        all.insert(
            block,
            Entry {
                learned_ns: now_ns,
                part_bytes,
                holders,
            },
        );
    }

    /// `None` unless the block is known to be coded.
    pub(crate) fn part_at(&self, block: BlockId, offset: u64, now_ns: u64) -> Option<DataPart> {
        let all = self.0.lock();
        let entry = all
            .get(&block)
            .filter(|entry| now_ns < entry.learned_ns + KEPT_NS)?;
        let index = offset / entry.part_bytes;
        Some(DataPart {
            end: (index + 1).saturating_mul(entry.part_bytes),
            holders: entry
                .holders
                .get(index as usize)
                .cloned()
                .unwrap_or_default(),
        })
    }
}
