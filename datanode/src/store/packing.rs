//! Moves small replicas into segments, and keeps the segments compact.
//!
//! A replica that exists only in the journal is packed by its checkpoint. A small replica file is converted in the
//! background, once a checkpoint has covered its last change.

use super::Store;
use super::identity::{self, FORMAT, Identity};
use super::replica::Replica;
use crate::error::Error;
use crate::mutex::lock;
use boomfs_wire::BlockId;
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The most replicas and bytes that share one sync.
const BATCH: usize = 4096;
const BATCH_BYTES: usize = 8 << 20;
/// Background work starts no further step after this time, so that a shutdown need not wait.
const ROUND_NS: u64 = 1_000_000_000;

impl Store {
    /// Raises the directory's format, if this release knows the given one. Earlier releases then refuse the directory.
    pub(crate) async fn upgrade_format(&self, format: u64) -> Result<(), Error> {
        let mut identity = self.identity.lock().await;
        let format = format.min(FORMAT);
        if identity.format >= format {
            return Ok(());
        }
        let upgraded = Identity {
            format,
            ..*identity
        };
        identity::save(&self.shared.io, &self.shared.names, &upgraded).await?;
        *identity = upgraded;
        tracing::info!("the data directory now has format {format}");
        self.start_packing(&upgraded);
        self.index_all_files().await
    }

    /// Enables packing if the directory's format has segments.
    pub(super) fn start_packing(&self, identity: &Identity) {
        if identity.has_segments() {
            self.shared.packs.store(true, Ordering::Relaxed);
            let index = lock(&self.index);
            let small = index.values().filter(|replica| replica.is_small_file());
            lock(&self.small_files).extend(small.map(|replica| replica.block));
        }
    }

    /// Schedules the conversion of those blocks of a finished checkpoint that have small files.
    pub(super) fn convert_later(&self, blocks: &BTreeSet<BlockId>) {
        if self.shared.packs() {
            let is_small =
                |block: &&BlockId| self.loaded(**block).is_some_and(|r| r.is_small_file());
            let small: Vec<BlockId> = blocks.iter().filter(is_small).copied().collect();
            lock(&self.small_files).extend(small);
        }
    }

    /// Packs the blocks of a checkpoint that exist only in its journals.
    pub(super) async fn pack_journaled(&self, blocks: &BTreeSet<BlockId>) -> io::Result<()> {
        let is_due = |block: &BlockId| {
            self.shared.packs() && (self.loaded(*block)).is_some_and(|r| r.is_settled_in_journal())
        };
        let mut blocks = blocks.iter().copied().filter(is_due).peekable();
        while blocks.peek().is_some() {
            self.pack_batch(&mut blocks).await?;
        }
        self.estimate_packing_gain();
        Ok(())
    }

    /// The bytes that the replicas will take once they are packed. Until then a small one is charged for a file, and
    /// the balancer would consider a DataNode full that has just received many.
    pub(crate) fn settled_bytes(&self) -> u64 {
        let gain = self.packing_gain.load(Ordering::Relaxed);
        self.shared.disk_space.used().saturating_sub(gain)
    }

    pub(super) fn estimate_packing_gain(&self) {
        let gain = match self.shared.packs() && self.shared.pending.load(Ordering::Relaxed) > 0 {
            true => lock(&self.index).values().map(|r| r.packing_gain()).sum(),
            false => 0,
        };
        self.packing_gain.store(gain, Ordering::Relaxed);
    }

    /// A replica and its token, unless a pipeline or a reader holds it.
    fn unused(&self, block: BlockId) -> Option<(Arc<Replica>, u64)> {
        let index = lock(&self.index);
        let replica = index.get(&block).filter(|r| Arc::strong_count(r) == 1)?;
        Some((replica.clone(), replica.token()))
    }

    /// Packs the next batch of blocks, except those that are in use.
    async fn pack_batch(
        &self,
        blocks: &mut (impl Iterator<Item = BlockId> + Send),
    ) -> io::Result<()> {
        let (mut replicas, mut records, mut bytes) = (Vec::new(), Vec::new(), 0);
        while records.len() < BATCH
            && bytes < BATCH_BYTES
            && let Some(block) = blocks.next()
        {
            if let Some((replica, token)) = self.unused(block)
                && let Some(record) = replica.to_record(token).await
            {
                bytes += record.body.len();
                replicas.push((replica, token));
                records.push(record);
            }
            // Reads from memory never yield by themselves.
            tokio::task::consume_budget().await;
        }
        let mut appender = self.shared.segments.appender().await;
        let entries = appender.put(&records).await?;
        for ((replica, token), entry) in replicas.into_iter().zip(entries) {
            replica.switch_to_segment(&appender, token, entry).await;
            lock(&self.loaded_packed).push(replica.block);
            tokio::task::consume_budget().await;
        }
        appender.save_indexes().await;
        Ok(())
    }

    /// Drops the packed replicas that are not in use from the index. The catalog of the segments describes them.
    pub(super) fn unload_packed(&self) {
        let blocks = std::mem::take(&mut *lock(&self.loaded_packed));
        for block in blocks {
            let mut index = lock(&self.index);
            match index.get(&block).filter(|replica| replica.is_packed()) {
                Some(replica) if Arc::strong_count(replica) == 1 && replica.bad().is_none() => {
                    index.remove(&block);
                }
                Some(_) => lock(&self.loaded_packed).push(block),
                None => {}
            }
        }
    }

    /// Expires deleted replicas, compacts segments and converts small files. Runs every second.
    pub(crate) async fn tidy_segments(&self) {
        let (io, segments) = (&self.shared.io, &self.shared.segments);
        let disk_space = &self.shared.disk_space;
        let started_ns = io.mono_ns();
        let has_time = || io.mono_ns() - started_ns < ROUND_NS;
        if let Some(before_ns) = disk_space.expired_before() {
            segments.expire(before_ns);
        }
        while has_time() && segments.compact(disk_space.pressure()).await {
            disk_space.refresh().await;
        }
        while has_time() && self.convert_batch().await {}
    }

    /// Packs some small files. Returns whether more can follow at once.
    async fn convert_batch(&self) -> bool {
        // An unfinished checkpoint may have marks to write for earlier records of these blocks.
        let is_idle = self.flushing.try_lock().is_ok_and(|p| p.old.is_none());
        let blocks: Vec<BlockId> = lock(&self.small_files)
            .iter()
            .take(BATCH)
            .copied()
            .collect();
        if !is_idle || blocks.is_empty() || self.shared.journal.failed().is_some() {
            return false;
        }
        let mut rest = blocks.iter().copied();
        if let Err(e) = self.pack_batch(&mut rest).await {
            let root = self.shared.names.root().display();
            tracing::warn!("{root}: cannot pack small replicas: {e}");
            return false;
        }
        // A file that has changed returns after its next checkpoint.
        let tried = blocks.iter().take(blocks.len() - rest.len());
        let is_done = |block: &&BlockId| !self.loaded(**block).is_some_and(|r| r.is_convertible());
        let done: Vec<&BlockId> = tried.filter(is_done).collect();
        let mut small_files = lock(&self.small_files);
        for block in &done {
            small_files.remove(block);
        }
        !done.is_empty()
    }
}
