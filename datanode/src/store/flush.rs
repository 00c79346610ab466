//! Background work: flushes, journal checkpoints and rechecks of bad replicas.

use super::Store;
use super::checkpoint::{OldJournals, ns};
use super::recheck::Recheck;
use crate::errno::{EIO, ENOSPC, ESTALE, Res, fail};
use crate::mutex::lock;
use crate::store::replica::{MAX_PENDING, Replica, bad_replica_info};
use boomfs_wire::{BlockId, Failure, ReplicaInfo};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;

/// The age at which writes are flushed. With the 1 s tick and the sync itself, they are durable within 5 s.
const MAX_UNSYNCED: Duration = Duration::from_secs(2);
/// Idle timeout for cached file handles.
const MAX_IDLE: Duration = Duration::from_secs(10);
/// Maximum concurrent replica syncs. Small replicas share one sync of the journal, which needs no thread for each.
const PARALLEL: usize = 32;
/// Maximum replica files that a checkpoint writes at once. Each needs a thread, and competes with clients for the CPU.
const PARALLEL_CHECKPOINTS: usize = 8;

impl Store {
    /// Makes all bad replicas due.
    pub(crate) fn recheck_soon(&self) {
        lock(&self.shared.rechecks)
            .values_mut()
            .for_each(|recheck| *recheck = Recheck::default());
    }

    /// Tries to reinstate the bad replicas that are due. Starts none after a second, so that a shutdown need not wait.
    pub(crate) async fn recheck(&self) {
        const ROUND_NS: u64 = 1_000_000_000;
        let (io, rechecks) = (&self.shared.io, &self.shared.rechecks);
        let started_ns = io.mono_ns();
        let due: Vec<BlockId> = lock(rechecks)
            .iter()
            .filter(|(_, recheck)| recheck.due_ns <= started_ns)
            .map(|(block, _)| *block)
            .collect();
        for block in due {
            if io.mono_ns() - started_ns > ROUND_NS {
                return;
            }
            let mut recheck = lock(rechecks).remove(&block).unwrap_or_default();
            if let Ok(replica) = self.get(block)
                && let Err(failure) = replica.reinstate().await
            {
                tracing::info!("{failure}");
                if failure.errno != EIO {
                    // A shortage is no evidence against the replica.
                    recheck = Recheck::default();
                }
                recheck.postpone(io.mono_ns());
                lock(rechecks).insert(block, recheck);
                // The damage may have grown, so the leader has the block reconstructed again.
                self.shared.reporter.changed(bad_replica_info(block));
            }
        }
    }

    /// Runs every second. Checkpoints run in the background, so that they do not delay flushes.
    pub(crate) async fn tick(self: &Arc<Store>) {
        self.shared.disk_space.refresh().await;
        let now = self.shared.io.mono_ns();
        self.flush_since(now.saturating_sub(ns(MAX_UNSYNCED))).await;
        self.save_positions().await;
        self.unload_packed();
        self.estimate_packing_gain();
        self.shared.segments.close_excess();
        let bytes = self.shared.journal.bytes();
        // The lock is held while a checkpoint runs.
        let due = self.flushing.try_lock();
        // Beyond `MAX_PENDING`, small blocks would get files of their own.
        let is_crowded =
            self.shared.packs() && self.shared.pending.load(Ordering::Relaxed) > MAX_PENDING / 4;
        if due.is_ok_and(|mut pending| pending.is_due(bytes, now) || is_crowded) {
            let store = self.clone();
            boomfs_io::spawn(async move { store.checkpoint_or_warn().await });
        }
        let handles = self.shared.handles.load(Ordering::Relaxed);
        // The descriptor limit can be lowered while the process runs.
        let before = if handles > self.shared.max_handles() {
            u64::MAX
        } else {
            now.saturating_sub(ns(MAX_IDLE))
        };
        if handles > 0 {
            lock(&self.index)
                .values()
                .for_each(|r| r.close_idle(before));
        }
    }

    /// Flushes replicas that became dirty by `before` (monotonic ns).
    pub(crate) async fn flush_since(&self, before: u64) {
        let blocks: Vec<BlockId> = lock(&self.shared.dirty).iter().copied().collect();
        let mut running = JoinSet::new();
        let mut failure = None;
        for block in blocks {
            let replica = self.loaded(block);
            match replica.as_ref().map(|r| r.dirty_since()) {
                Some(Some(since)) if since > before => continue,
                Some(Some(_)) => {}
                Some(None) | None => {
                    lock(&self.shared.dirty).remove(&block);
                    // A concurrent write may have dirtied the replica again.
                    if replica.is_some_and(|r| r.dirty_since().is_some()) {
                        lock(&self.shared.dirty).insert(block);
                    }
                    continue;
                }
            }
            if let Some(replica) = replica {
                if running.len() >= PARALLEL
                    && let Some(Ok(Err(e))) = running.join_next().await
                {
                    failure = Some(e);
                }
                running.spawn(flush_replica(replica));
            }
        }
        while let Some(done) = running.join_next().await {
            failure = failure.or(done.ok().and_then(Result::err));
        }
        // Log once per tick: a shortage fails thousands of replicas at a time.
        if let Some(e) = failure {
            tracing::warn!("cannot flush a replica to disk: {e}");
        }
    }

    /// Syncs all that has been written so far. Returns the failures.
    pub(crate) async fn sync_all(&self) -> Vec<(BlockId, Failure)> {
        let blocks: Vec<BlockId> = lock(&self.shared.dirty).iter().copied().collect();
        let info = |block| self.loaded(block)?.info();
        self.sync(&Vec::from_iter(blocks.into_iter().filter_map(info)))
            .await
    }

    /// Syncs replicas, which must have at least the given generation and length. Returns the failures.
    pub(crate) async fn sync(&self, wanted: &[ReplicaInfo]) -> Vec<(BlockId, Failure)> {
        let mut failed = Vec::new();
        let mut running = JoinSet::new();
        let mut note = |done: Result<(BlockId, Res<()>), tokio::task::JoinError>| match done {
            Ok((_, Ok(()))) => {}
            Ok((block, Err(failure))) => failed.push((block, failure)),
            // The block of a panicked task is unknown, so fail them all.
            Err(e) => failed.extend(wanted.iter().map(|r| (r.block, fail(EIO, e.to_string())))),
        };
        for info in wanted {
            let (info, replica) = (self.required_for_sync(*info), self.get(info.block));
            if running.len() >= PARALLEL
                && let Some(done) = running.join_next().await
            {
                note(done);
            }
            running.spawn(async move { (info.block, sync_one(replica, info).await) });
        }
        while let Some(done) = running.join_next().await {
            note(done);
        }
        failed
    }

    async fn checkpoint_or_warn(&self) {
        let outcome = self.checkpoint().await;
        let full = outcome.as_ref().is_err_and(|e| e.errno == ENOSPC);
        self.shared.disk_space.set_stalled(full);
        if let Err(e) = outcome {
            tracing::warn!(
                "{}: cannot checkpoint the journal: {e}",
                self.shared.names.root().display()
            );
        }
    }

    /// Applies the journal to the segments and replica files, syncs them, and removes the journal.
    pub(crate) async fn checkpoint(&self) -> Res<()> {
        let mut pending = self.flushing.lock().await;
        pending.unfinished = true;
        if pending.old.is_none() {
            let rotated = self.shared.journal.rotate().await;
            let rotated = rotated.map_err(|e| self.shared.journal_failed(BlockId(0), &e))?;
            pending.old = Some(OldJournals {
                numbers: vec![rotated.0],
                blocks: rotated.1,
            });
        }
        let Some(old) = &pending.old else {
            return Ok(());
        };
        // New blocks are journaled before they are indexed. Wait until they are in the index.
        self.wait_for_stripes().await;
        // First, so that no block gets a second record while its first one still counts.
        self.save_packed_states().await?;
        let packed = self.pack_journaled(&old.blocks).await;
        packed.map_err(|e| crate::errno::disk("cannot write to a segment", 0, &e))?;
        let (brought, outcome) = self.checkpoint_replicas(&old.blocks).await?;
        // Replicas being deleted were skipped. Their files must move before the directory syncs below.
        self.wait_for_stripes().await;
        let block_dirs: BTreeSet<_> = old
            .blocks
            .iter()
            .map(|b| self.shared.names.block_dir(*b))
            .collect();
        for directory in block_dirs {
            // Persist the creation and deletion of replica files.
            if self.shared.io.exists(&directory).await {
                let synced = self.shared.io.sync_dir(&directory).await;
                synced.map_err(|e| crate::errno::disk("cannot sync a directory", 0, &e))?;
            }
        }
        brought.iter().for_each(|replica| replica.named());
        outcome?;
        // Again, for the changes that were in progress.
        self.save_packed_states().await?;
        let indexed = self.index_files(&old.blocks).await;
        indexed.map_err(|e| crate::errno::disk("cannot write or remove the index", 0, &e))?;
        // In order and without exception: a journal that outlived its successors would be replayed over newer data.
        for number in &old.numbers {
            let removed = self.shared.journal.remove(*number).await;
            removed.map_err(|e| crate::errno::disk("cannot remove an old journal", 0, &e))?;
        }
        self.convert_later(&old.blocks);
        self.review_later(&old.blocks);
        self.unload_packed();
        pending.old = None;
        pending.unfinished = false;
        pending.finished_ns = self.shared.io.mono_ns();
        Ok(())
    }

    async fn save_packed_states(&self) -> Res<()> {
        let saved = self.shared.segments.save_states().await;
        saved.map_err(|e| crate::errno::disk("cannot write to a segment", 0, &e))
    }

    /// Waits for the replica creations, replacements and deletions in progress.
    async fn wait_for_stripes(&self) {
        for turn in &self.stripes {
            drop(turn.lock().await);
        }
    }

    /// Checkpoints replicas. Returns those written, whose directories still need a sync, and any error.
    async fn checkpoint_replicas(
        &self,
        blocks: &BTreeSet<BlockId>,
    ) -> Res<(Vec<Arc<Replica>>, Res<()>)> {
        let mut replicas: Vec<Arc<Replica>> = Vec::new();
        let mut last = 0;
        for block in blocks {
            if let Some(replica) = self.loaded(*block)
                && let Some(lsn) = replica.checkpoint_record().await?
            {
                replicas.push(replica);
                last = last.max(lsn);
            }
        }
        self.shared.sync_journal(BlockId(0), last).await?;
        let mut running = JoinSet::new();
        let (mut brought, mut outcome) = (Vec::new(), Ok(()));
        let mut waiting = replicas.into_iter();
        loop {
            // After a failure the rest waits for the next attempt.
            while outcome.is_ok()
                && running.len() < PARALLEL_CHECKPOINTS
                && let Some(replica) = waiting.next()
            {
                running.spawn(async move { replica.checkpoint().await.map(|()| replica) });
            }
            match running.join_next().await {
                None => return Ok((brought, outcome)),
                Some(Ok(Ok(replica))) => brought.push(replica),
                Some(Ok(Err(e))) => outcome = Err(e),
                Some(Err(e)) => outcome = Err(fail(EIO, e.to_string())),
            }
        }
    }

    /// Flushes and checkpoints everything for a clean shutdown.
    pub(crate) async fn close(&self) {
        self.flush_since(u64::MAX).await;
        self.save_positions().await;
        let left = self.flushing.lock().await.old.is_some();
        for due in [left, !self.shared.journal.is_idle()] {
            if due && self.shared.journal.failed().is_none() {
                self.checkpoint_or_warn().await;
            }
        }
        self.shared.release();
    }
}

async fn sync_one(replica: Res<Arc<Replica>>, wanted: ReplicaInfo) -> Res<()> {
    let replica = replica?;
    if !replica.contains(wanted.generation, wanted.length) {
        let why = format!(
            "block {}: the replica is stale or lost bytes in a crash",
            wanted.block
        );
        return Err(fail(ESTALE, why));
    }
    replica.sync().await
}

/// Syncs a replica and applies its journaled chunks.
async fn flush_replica(replica: Arc<Replica>) -> Res<()> {
    let done = async {
        replica.sync().await?;
        replica.write_pending().await
    };
    let outcome = done.await;
    replica.settled();
    outcome
}
