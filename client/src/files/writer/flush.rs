//! Flushing, syncing and finishing a writer.

use crate::blocks::pipeline::PacketFlags;
use crate::blocks::sync::{SyncStatus, sync_blocks};
use crate::blocks::unsynced::Unsynced;
use crate::error::Error;
use crate::files::writer::shared::{Sender, Writer};
use crate::limits;
use boomfs_io::Boxed;
use boomfs_wire::LocatedBlock;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// How far bytes are to be brought.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flush {
    /// Into the memory of every replica; length and time are committed.
    ToMemory,
    /// The same, of what was written before. New bytes wait until that has left, or else a program that writes without
    /// pause would keep this from ending.
    Before,
    /// And onto their disks.
    ToDisk,
    /// The same, but a time that is all that is new may be committed later.
    DataToDisk,
}

impl Writer {
    pub fn flush(self: &Arc<Writer>) -> Boxed<'_, Result<(), Error>> {
        Box::pin(self.flush_with(Flush::ToMemory))
    }

    pub async fn flush_with(self: &Arc<Writer>, how: Flush) -> Result<(), Error> {
        self.check("flush")?;
        // Before the core is there: whoever has it may be sending for as long as something is written.
        let pause = (how == Flush::Before).then(|| self.pause());
        let mut sender = self.sender.lock().await;
        self.check("flush")?;
        self.drain(&mut sender, PacketFlags::default()).await?;
        // All replicas have the bytes in memory: their disks and the NameNodes' can be at it at the same time.
        let submitted = match how {
            Flush::DataToDisk if self.defer_mtime() => None,
            _ => self.submit_commit(false).await?,
        };
        drop(pause);
        if matches!(how, Flush::ToMemory | Flush::Before) {
            drop(sender);
            return self.committed(submitted).await;
        }
        // Others see what is committed, however long disks take.
        let (synced, committed) = tokio::join!(self.sync(&mut sender), self.committed(submitted));
        synced.and(committed)
    }

    /// Whether the time of the last write is all that is to be committed. Then it is owed, and committed a moment later.
    fn defer_mtime(self: &Arc<Writer>) -> bool {
        let mut state = self.state();
        let only_time = state.has_only_time();
        state.mtime_deferred |= only_time;
        if only_time && !std::mem::replace(&mut state.mtime_task_runs, true) {
            let writer = Arc::clone(self);
            tokio::spawn(async move { writer.commit_deferred_mtime().await });
        }
        only_time
    }

    /// Commits times of writes until none is owed any more.
    async fn commit_deferred_mtime(self: Arc<Writer>) {
        loop {
            self.io.sleep(limits::MTIME_DELAY).await;
            self.state().mtime_deferred = false;
            // A failure is kept for the application.
            let flushed = self.flush().await;
            let mut state = self.state();
            if flushed.is_err() || !state.mtime_deferred {
                state.mtime_task_runs = false;
                return;
            }
        }
    }

    /// Has all acknowledged bytes on every member's disk.
    pub(super) async fn sync(&self, sender: &mut Sender) -> Result<(), Error> {
        let is_open = |start: &u64| {
            sender
                .pipelines
                .iter()
                .any(|cached| cached.pipeline.block_start == *start)
        };
        let (open, closed): (Unsynced, Unsynced) = {
            let unsynced = self.state().unsynced.clone();
            unsynced.into_iter().partition(|(start, _)| is_open(start))
        };
        let status = sync_blocks(&self.pool, closed.values(), self.deadline()).await;
        let is_synced =
            |at: &LocatedBlock| status.get(&at.block).is_some_and(SyncStatus::is_synced);
        for (block_start, at) in open.into_iter().chain(closed) {
            // Where a member has lost something, or is gone, those left get a generation of their own.
            if !is_synced(&at) {
                if let Err(error) = self
                    .send_empty(sender, block_start, PacketFlags::SYNC)
                    .await
                {
                    self.state().fail(&error);
                    return Err(error);
                }
            }
            self.state().unsynced.remove(&block_start);
        }
        Ok(())
    }

    /// The last open was closed, or another client wants to write: finishes all blocks, commits, gives the lease back.
    /// A failure is kept for those that still have the file open.
    pub async fn finish(&self) -> Result<(), Error> {
        let _gate = self.gate.write().await;
        if self.ended.swap(true, Ordering::AcqRel) {
            return self.opens.check();
        }
        let mut sender = self.sender.lock().await;
        let mut result = self.check("close");
        if result.is_ok() {
            result = self.drain(&mut sender, PacketFlags::CLOSE).await;
        }
        if result.is_ok() && self.blocks.closed.lock().is_full() {
            result = self.sync(&mut sender).await;
        }
        if self.has_lease() {
            let deadline = self.deadline();
            self.close_pipelines(&mut sender, u64::MAX).await;
            // What was acknowledged is committed even when other bytes were lost.
            let last = self.submit_commit(true).await;
            let mut released = matches!(last, Ok(Some(_)));
            let committed = match last {
                Ok(submitted) => self.committed(submitted).await,
                Err(error) => Err(error),
            };
            released &= committed.is_ok();
            result = result.and(committed);
            if !released {
                self.meta
                    .release_lease(&self.caller, self.ino, self.epoch, deadline)
                    .await;
            }
        }
        if let Err(error) = &result {
            self.opens.fail(error, self.state().has_lost());
        }
        self.hand_over();
        result
    }
}
