//! Flushing, syncing and finishing a writer.

use crate::blocks::pipeline::PacketFlags;
use crate::blocks::sync::{SyncStatus, sync_blocks};
use crate::blocks::unsynced::Unsynced;
use crate::describe::Subject;
use crate::error::Error;
use crate::files::writer::shared::{Sender, Writer};
use crate::journal::record::Change;
use crate::limits;
use boomfs_io::Boxed;
use boomfs_wire::{LocatedBlock, errno};
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The guarantee of a flush.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Flush {
    /// The data is in the memory of every replica, and length and mtime are committed. New writes wait, so that a
    /// continuous writer cannot prolong the flush.
    ToMemory,
    /// Like `ToMemory`, for a file that is not being closed.
    Before,
    /// The data is also on every replica's disk.
    ToDisk,
    /// Like `ToDisk`, but a commit that changes only the mtime may be deferred.
    DataToDisk,
}

impl Writer {
    pub(crate) fn flush(self: &Arc<Writer>) -> Boxed<'_, Result<(), Error>> {
        Box::pin(self.flush_with(Flush::ToMemory))
    }

    /// Flushes in a task of its own, so that the caller can be canceled.
    pub(super) fn flush_detached(
        self: &Arc<Writer>,
        how: Flush,
    ) -> Boxed<'static, Result<(), Error>> {
        let (writer, what) = (Arc::clone(self), Subject::ino("flush", self.ino));
        let task = boomfs_io::spawn(async move { writer.flush_with(how).await });
        Box::pin(async move {
            task.await
                .map_err(|why| Error::data(errno::EIO, what, why))?
        })
    }

    pub(crate) async fn flush_with(self: &Arc<Writer>, how: Flush) -> Result<(), Error> {
        let deadline = self.deadline();
        loop {
            match self.flush_once(how).await {
                Err(error) if self.retries_at_once(&error, deadline).await => {}
                result => return result,
            }
        }
    }

    async fn flush_once(self: &Arc<Writer>, how: Flush) -> Result<(), Error> {
        self.check("flush")?;
        // Pauses first, because the current sender keeps the lock for as long as writes arrive.
        let pause = matches!(how, Flush::ToMemory | Flush::Before).then(|| self.pause());
        let _waiter = self.waiter();
        let mut sender = self.sender.lock().await;
        self.check("flush")?;
        // A small new file is usually flushed by its close. Storing it whole needs one message instead of a pipeline.
        let is_whole = how == Flush::ToMemory && {
            let state = self.state();
            state.blocks.is_empty() && state.size <= limits::WHOLE_FILE
        };
        let syncs_early =
            is_whole && self.state().size > 0 && self.blocks.closed.lock().take_early_sync();
        let flags = if is_whole {
            PacketFlags::CLOSE
        } else {
            PacketFlags::default()
        };
        self.drain(&mut sender, flags).await?;
        // All replicas have the data in memory, so the commit and the disk sync can overlap.
        let submitted = match how {
            Flush::DataToDisk if self.defer_mtime() => None,
            _ => self.submit_commit(false).await?,
        };
        drop(pause);
        if matches!(how, Flush::ToMemory | Flush::Before) && !syncs_early {
            drop(sender);
            return self.committed(submitted).await;
        }
        // The commit makes the data visible without waiting for slow disks.
        let (synced, committed) = tokio::join!(self.sync(&mut sender), self.committed(submitted));
        synced.and(committed)?;
        // The sender lock has kept later writes from being committed.
        if let Some(journal) = &self.journal
            && let Some(last) = journal.read(|saved| {
                Some(
                    saved
                        .unsynced
                        .get(&self.ino)
                        .filter(|kept| !kept.must_locate)?
                        .last,
                )
            })
        {
            journal.note(Change::Synced(self.ino, last));
        }
        Ok(())
    }

    /// If only the mtime is uncommitted, schedules its commit and returns true.
    fn defer_mtime(self: &Arc<Writer>) -> bool {
        let mut state = self.state();
        let only_time = state.has_only_time();
        state.mtime_deferred |= only_time;
        if only_time && !std::mem::replace(&mut state.mtime_task_runs, true) {
            let writer = Arc::clone(self);
            boomfs_io::spawn(async move { writer.commit_deferred_mtime().await });
        }
        only_time
    }

    /// Runs until no deferred mtime remains.
    async fn commit_deferred_mtime(self: Arc<Writer>) {
        loop {
            self.io.sleep(limits::MTIME_DELAY).await;
            self.state().mtime_deferred = false;
            // After an error, write-back tries again, or the application sees it later.
            let flushed = self.flush().await;
            let mut state = self.state();
            if flushed.is_err() || !state.mtime_deferred {
                state.mtime_task_runs = false;
                return;
            }
        }
    }

    /// Syncs all acknowledged data to every member's disk.
    pub(super) async fn sync(&self, sender: &mut Sender) -> Result<(), Error> {
        // An overwritten block whose pipeline could not be closed still needs its new generation.
        let needs_pipeline = |start: &u64| {
            let mut open = sender.pipelines.iter();
            open.any(|cached| cached.pipeline.block_start == *start)
                || self.state().is_overwritten(*start)
        };
        let (open, closed): (Unsynced, Unsynced) = {
            let unsynced = self.state().unsynced.clone();
            unsynced
                .into_iter()
                .partition(|(start, _)| needs_pipeline(start))
        };
        let status = sync_blocks(&self.pool, closed.values(), self.deadline()).await;
        let is_synced =
            |at: &LocatedBlock| status.get(&at.block).is_some_and(SyncStatus::is_synced);
        for (block_start, at) in open.into_iter().chain(closed) {
            // Syncing through a pipeline drops failed members and moves the others to a new generation.
            if !is_synced(&at)
                && let Err(error) = self
                    .send_empty(sender, block_start, PacketFlags::SYNC)
                    .await
            {
                let is_overwritten = self.state().is_overwritten(block_start);
                self.state().has_dropped |= is_overwritten && !self.is_journaled();
                self.fail(&error);
                return Err(error);
            }
            self.state().unsynced.remove(&block_start);
        }
        Ok(())
    }

    /// Finalizes all blocks, commits and releases the lease. An error stays with the remaining opens, unless the journal
    /// keeps the data. The writer has then not ended.
    pub(crate) async fn finish(&self) -> Result<(), Error> {
        let _gate = self.gate.write().await;
        if self.ended.swap(true, Ordering::AcqRel) {
            return self.opens.check();
        }
        let (_waiter, deadline) = (self.waiter(), self.deadline());
        let result = loop {
            match self.store_and_release().await {
                Err(error) if self.retries_at_once(&error, deadline).await => {}
                result => break result,
            }
        };
        if let Err(error) = &result {
            if self.is_journaled() && self.state().failed.is_none() {
                self.ended.store(false, Ordering::Release);
                return result;
            }
            self.opens.fail(error, self.state().has_lost());
            self.fail(error);
        }
        self.hand_over();
        result
    }

    async fn store_and_release(&self) -> Result<(), Error> {
        let mut sender = self.sender.lock().await;
        let mut result = self.check("close");
        if result.is_ok() {
            result = self.drain(&mut sender, PacketFlags::CLOSE).await;
        }
        if result.is_ok() && self.blocks.closed.lock().is_full() {
            result = self.sync(&mut sender).await;
        }
        let is_kept = |result: &Result<(), Error>| {
            result.is_err() && self.is_journaled() && self.state().failed.is_none()
        };
        if is_kept(&result) {
            return result;
        }
        if self.has_lease() || self.has_journaled_writes() {
            let deadline = self.deadline();
            self.close_pipelines(&mut sender, u64::MAX).await;
            if result.is_ok() && self.state().may_diverge() {
                result = self.sync(&mut sender).await;
                self.close_pipelines(&mut sender, u64::MAX).await;
            }
            if is_kept(&result) {
                return result;
            }
            if self.state().may_diverge() {
                self.request_fence(deadline).await;
            }
            // Acknowledged data is committed even if other data was lost.
            let last = self.submit_commit(true).await;
            let mut released = matches!(last, Ok(Some(_)));
            let committed = match last {
                Ok(submitted) => self.committed(submitted).await,
                Err(error) => Err(error),
            };
            released &= committed.is_ok();
            result = result.and(committed);
            if is_kept(&result) {
                // The commit may still release the lease.
                self.epoch.store(0, Ordering::Relaxed);
            } else if !released {
                let lazily = self.releases_lazily.load(Ordering::Relaxed);
                self.meta
                    .release_lease(&self.caller, self.ino, self.epoch(), lazily, deadline)
                    .await;
            }
        }
        result
    }
}
