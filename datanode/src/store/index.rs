//! Lookups and listings of replicas. A packed replica enters the store's index only while it is in use.

use super::Store;
use super::replica::{Replica, bad_replica_info};
use super::segments::State;
use crate::errno::{ENOENT, Res, fail};
use crate::error::Error;
use crate::mutex::lock;
use boomfs_wire::{BlockId, ReplicaInfo};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Store {
    /// The replica of a block.
    pub(crate) fn get(&self, block: BlockId) -> Res<Arc<Replica>> {
        let mut index = lock(&self.index);
        if let Some(replica) = index.get(&block) {
            return Ok(replica.clone());
        }
        let entry = self.shared.segments.get(block);
        let packed = entry.and_then(|entry| Replica::from_segment(&self.shared, block, &entry));
        let Some(replica) = packed.map(Arc::new) else {
            let why = format!("block {block}: no replica on this DataNode");
            return Err(fail(ENOENT, why));
        };
        index.insert(block, replica.clone());
        lock(&self.loaded_packed).push(block);
        Ok(replica)
    }

    /// The replica of a block, if it is in the index.
    pub(super) fn loaded(&self, block: BlockId) -> Option<Arc<Replica>> {
        lock(&self.index).get(&block).cloned()
    }

    /// Brings the file index up to date for these blocks.
    pub(super) async fn index_files(&self, blocks: &BTreeSet<BlockId>) -> io::Result<()> {
        let mut file_index = self.file_index.lock().await;
        if !self.shared.packs() {
            // An earlier release may open this directory, and would not maintain the index.
            return Ok(());
        }
        let header = |block: &BlockId| (*block, self.loaded(*block).and_then(|r| r.dense_header()));
        let headers = blocks.iter().map(header).collect();
        let (io, names) = (&self.shared.io, &self.shared.names);
        file_index.update(io, names, headers).await
    }

    /// Brings the whole file index up to date.
    pub(super) async fn index_all_files(&self) -> Result<(), Error> {
        let mut blocks = BTreeSet::from_iter(self.file_index.lock().await.blocks());
        blocks.extend(lock(&self.index).keys());
        let path = self.shared.names.file_index();
        let indexed = self.index_files(&blocks).await;
        indexed.map_err(Error::io("cannot write or remove the index", &path))
    }

    /// The full block report in block order, including bad replicas.
    pub(crate) fn report(&self) -> Vec<ReplicaInfo> {
        let index = lock(&self.index);
        let mut report: Vec<_> = index.values().filter_map(|r| r.reported_info()).collect();
        self.shared.segments.with_replicas(BlockId(0), |packed| {
            report.extend(packed.map(|(block, entry)| match entry.state {
                State::Live => ReplicaInfo {
                    block,
                    generation: entry.generation,
                    length: entry.length.into(),
                },
                _ => bad_replica_info(block),
            }));
        });
        drop(index);
        report.extend(lock(&self.unreadable).iter().copied().map(bad_replica_info));
        // The sort is stable, so the first of these sources wins.
        report.sort_by_key(|replica| replica.block);
        report.dedup_by_key(|replica| replica.block);
        report
    }

    /// The first good replica with an ID of at least `block`.
    pub(crate) fn next_from(&self, mut block: BlockId) -> Option<Arc<Replica>> {
        loop {
            let next = *self.blocks_from(block, 1).first()?;
            if let Some(replica) = self.get(next).ok().filter(|r| r.info().is_some()) {
                return Some(replica);
            }
            block = BlockId(next.0.checked_add(1)?);
        }
    }

    /// Up to `max` blocks of a partition that have a replica here, good or bad.
    pub(crate) fn blocks_of(&self, partition: u32, max: usize) -> Vec<BlockId> {
        let mut blocks = self.blocks_from(BlockId::first_of(partition), max);
        blocks.retain(|block| block.partition() == partition);
        blocks
    }

    /// The first `max` blocks from an ID on.
    fn blocks_from(&self, first: BlockId, max: usize) -> Vec<BlockId> {
        let index = lock(&self.index);
        let mut blocks: Vec<BlockId> = index.range(first..).take(max).map(|(b, _)| *b).collect();
        self.shared.segments.with_replicas(first, |packed| {
            blocks.extend(packed.take(max).map(|(block, _)| block));
        });
        blocks.sort();
        blocks.dedup();
        blocks.truncate(max);
        blocks
    }

    /// The number of replicas and their total bytes.
    pub(crate) fn size(&self) -> (u64, u64) {
        let listed = lock(&self.index).len() + self.shared.segments.count();
        let twice = self.shared.loaded_packed.load(Ordering::Relaxed);
        let bytes = self.shared.disk_space.used();
        ((listed as u64).saturating_sub(twice), bytes)
    }
}
