//! What the store does by itself: brings writes to the disk within seconds, cuts the journal.

use super::Store;
use crate::errno::{EIO, ENOSPC, ESTALE, Res, fail};
use crate::store::replica::Replica;
use crate::store::shared::lock;
use boomfs_wire::{BlockId, Failure, ReplicaInfo};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::task::JoinSet;

/// How long a write may stay unsynced before it is brought to the disk; with the second that a
/// round may take and the sync itself it is there within 5 s.
const MAX_UNSYNCED: Duration = Duration::from_secs(2);
/// A journal of more bytes, or older, is cut.
const MAX_JOURNAL: u64 = 64 << 20;
const MAX_JOURNAL_AGE: Duration = Duration::from_secs(60);
/// So is one to which nothing was added for so long: a start has nothing to replay then.
const QUIET: Duration = Duration::from_secs(5);
/// Handles that were not used for so long are closed.
const MAX_IDLE: Duration = Duration::from_secs(10);
/// Replicas brought to the disk at the same time.
const PARALLEL: usize = 32;

/// Journal files to which nothing is added any more.
pub(crate) struct Old {
    /// Their numbers, ascending.
    pub numbers: Vec<u64>,
    /// The blocks that they speak of.
    pub blocks: BTreeSet<BlockId>,
}

/// A journal cut that has begun.
#[derive(Default)]
pub(crate) struct Pending {
    /// What is to be removed.
    old: Option<Old>,
    /// The last attempt did not finish.
    unfinished: bool,
    /// When the last cut ended, monotonic ns.
    cut_at: u64,
    /// Bytes of the newest file when last looked at, and since when it has had so many,
    /// monotonic ns.
    grown: (u64, u64),
}

impl Pending {
    /// A start has left journals that are to be removed.
    pub fn new(old: Option<Old>) -> Pending {
        Pending {
            old,
            ..Pending::default()
        }
    }

    /// Whether the journal is to be cut, which has so many bytes now.
    fn is_due(&mut self, bytes: u64, now: u64) -> bool {
        if self.grown.0 != bytes {
            self.grown = (bytes, now);
        }
        let quiet = now.saturating_sub(self.grown.1) > ns(QUIET);
        let old = now.saturating_sub(self.cut_at) > ns(MAX_JOURNAL_AGE);
        self.unfinished
            || self.old.is_some()
            || bytes > MAX_JOURNAL
            || (bytes > 0 && (quiet || old))
    }
}

fn ns(d: Duration) -> u64 {
    u64::try_from(d.as_nanos()).unwrap_or(u64::MAX)
}

impl Store {
    /// One round; every second. A cut of the journal goes on behind it:
    /// meanwhile writes still have to reach the disk in time.
    pub async fn tick(self: &Arc<Store>) {
        self.shared.room.refresh().await;
        let now = self.shared.io.mono_ns();
        self.flush_since(now.saturating_sub(ns(MAX_UNSYNCED))).await;
        let bytes = self.shared.journal.bytes();
        // Who holds it is cutting.
        let due = self.flushing.try_lock();
        if due.is_ok_and(|mut pending| pending.is_due(bytes, now)) {
            let store = self.clone();
            tokio::spawn(async move { store.checkpoint_or_warn().await });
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

    /// Brings to the disk what was written before a moment (monotonic ns).
    pub async fn flush_since(&self, before: u64) {
        let blocks: Vec<BlockId> = lock(&self.shared.dirty).iter().copied().collect();
        let mut running = JoinSet::new();
        let mut failure = None;
        for block in blocks {
            let replica = self.get(block).ok();
            match replica.as_ref().map(|r| r.dirty_since()) {
                Some(Some(since)) if since > before => continue,
                Some(Some(_)) => {}
                Some(None) | None => {
                    lock(&self.shared.dirty).remove(&block);
                    // A writer may have come in between.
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
                running.spawn(bring(replica));
            }
        }
        while let Some(done) = running.join_next().await {
            failure = failure.or(done.ok().and_then(Result::err));
        }
        // One line a round: a shortage fails thousands of replicas at a time.
        if let Some(e) = failure {
            tracing::warn!("cannot flush a replica to disk: {e}");
        }
    }

    /// Brings to the disk those replicas that have at least this generation and length. Answers which have not, or
    /// cannot be.
    pub async fn sync(&self, wanted: &[ReplicaInfo]) -> Vec<(BlockId, Failure)> {
        let mut failed = Vec::new();
        let mut running = JoinSet::new();
        let mut note = |done: Result<(BlockId, Res<()>), tokio::task::JoinError>| match done {
            Ok((_, Ok(()))) => {}
            Ok((block, Err(failure))) => failed.push((block, failure)),
            // It panicked, and nobody knows which it was.
            Err(e) => failed.extend(wanted.iter().map(|r| (r.block, fail(EIO, e.to_string())))),
        };
        for info in wanted {
            let (info, replica) = (*info, self.get(info.block));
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
        self.shared.room.set_stalled(full);
        if let Err(e) = outcome {
            tracing::warn!(
                "{}: cannot checkpoint the journal: {e}",
                self.shared.names.root().display()
            );
        }
    }

    /// Cuts the journal: what it says is brought in place and synced there, then it is removed.
    pub async fn checkpoint(&self) -> Res<()> {
        let mut pending = self.flushing.lock().await;
        pending.unfinished = true;
        if pending.old.is_none() {
            let rotated = self.shared.journal.rotate().await;
            let rotated = rotated.map_err(|e| self.shared.journal_failed(BlockId(0), &e))?;
            pending.old = Some(Old {
                numbers: vec![rotated.0],
                blocks: rotated.1,
            });
        }
        let Some(old) = &pending.old else {
            return Ok(());
        };
        // A new block is in the journal before it is in the index: those of these journals get there first.
        self.wait_for_turns().await;
        let (brought, outcome) = self.bring_in_place(&old.blocks).await?;
        // What was being deleted was left out: its file has left, which is on disk with its folder before the journals go.
        self.wait_for_turns().await;
        let folders: BTreeSet<_> = old
            .blocks
            .iter()
            .map(|b| self.shared.names.folder(*b))
            .collect();
        for folder in folders {
            // Names of new replicas, and those that went to the trash. A folder that is not there
            // has no names.
            if self.shared.io.exists(&folder).await {
                let synced = self.shared.io.sync_dir(&folder).await;
                synced.map_err(|e| crate::errno::disk("cannot sync a directory", 0, &e))?;
            }
        }
        brought.iter().for_each(|replica| replica.named());
        outcome?;
        // In order and without exception: a journal that outlived its successors would be replayed over newer data.
        for number in &old.numbers {
            let removed = self.shared.journal.remove(*number).await;
            removed.map_err(|e| crate::errno::disk("cannot remove an old journal", 0, &e))?;
        }
        pending.old = None;
        pending.unfinished = false;
        pending.cut_at = self.shared.io.mono_ns();
        Ok(())
    }

    /// Returns when all who were making, replacing or deleting a replica have ended.
    async fn wait_for_turns(&self) {
        for turn in &self.making {
            drop(turn.lock().await);
        }
    }

    /// Answers the replicas that were written to, whose names may not be on disk yet, and why others were not.
    async fn bring_in_place(
        &self,
        blocks: &BTreeSet<BlockId>,
    ) -> Res<(Vec<Arc<Replica>>, Res<()>)> {
        let mut replicas: Vec<Arc<Replica>> = Vec::new();
        let mut last = 0;
        for block in blocks {
            if let Ok(replica) = self.get(*block)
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
                && running.len() < PARALLEL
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

    /// Brings everything to the disk and cuts the journal; for a clean end.
    pub async fn close(&self) {
        self.flush_since(u64::MAX).await;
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
    if !replica.is_as_good(wanted.generation, wanted.length) {
        let why = format!(
            "block {}: the replica is stale or lost bytes in a crash",
            wanted.block
        );
        return Err(fail(ESTALE, why));
    }
    replica.sync().await
}

/// Brings one replica to the disk.
async fn bring(replica: Arc<Replica>) -> Res<()> {
    let done = async {
        replica.sync().await?;
        replica.settle().await
    };
    let outcome = done.await;
    replica.settled();
    outcome
}
