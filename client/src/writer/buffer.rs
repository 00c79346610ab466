//! Admission of written bytes into a writer's buffer, and their write-back in the background.

use super::Shared;
use crate::budget::Permit;
use crate::pipeline::How;
use crate::{Error, describe, limits};
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The buffered bytes of a file that no write-back worker is flushing.
pub(crate) struct Backlog {
    /// When the buffer became dirty, monotonic ns.
    pub since_ns: u64,
    pub bytes: usize,
}

impl Shared {
    /// Buffers bytes. Waits while this file or the whole client has too many.
    pub(super) async fn put(
        self: &Arc<Shared>,
        mut offset: u64,
        data: &Bytes,
    ) -> Result<(), Error> {
        if offset < self.block_size && !self.is_written.swap(true, Ordering::Relaxed) {
            let comes = self.inner.link.want_first_block(self.ino);
            self.has_block.fetch_or(comes, Ordering::Relaxed);
        }
        self.ends_behind.store(false, Ordering::Relaxed);
        let packet = usize::try_from(limits::PACKET).unwrap_or(usize::MAX);
        let within = self.inner.config.deadline;
        for part in data.chunks(packet) {
            let put = self.put_part(offset, part);
            let put = self.inner.pool.unless_stalled(within, put).await;
            put.ok_or_else(|| Error::TimedOut {
                what: describe::Subject::ino("write", self.ino).to_string(),
                within,
                who: "the DataNodes do not take the bytes that wait".to_owned(),
            })??;
            offset += part.len() as u64;
        }
        Ok(())
    }

    async fn put_part(self: &Arc<Shared>, offset: u64, part: &[u8]) -> Result<(), Error> {
        let budget = &self.inner.pool.budgets.dirty;
        loop {
            self.inner.reclaim_memory();
            let memory = budget.take(part.len() + limits::PIECE_OVERHEAD).await;
            let room = self.room.notified();
            tokio::pin!(room);
            // Registered before the checks, so that no wake-up is missed.
            room.as_mut().enable();
            self.check("write")?;
            if self.try_put(offset, part, memory) {
                return Ok(());
            }
            room.await;
        }
    }

    /// The most bytes this file may buffer. Idle writers reduce it only once memory is scarce.
    pub(super) fn buffer_limit(&self) -> usize {
        if self.inner.pool.budgets.dirty.is_half_used() {
            self.inner.files.share()
        } else {
            limits::DIRTY_BYTES
        }
    }

    fn try_put(self: &Arc<Shared>, offset: u64, part: &[u8], memory: Permit) -> bool {
        let (io, limit) = (&self.inner.io, self.buffer_limit());
        let mut state = self.state();
        let has_room = state.dirty.is_empty() || state.dirty.cost() + part.len() <= limit;
        let fits = has_room && state.pauses == 0;
        state.room_wanted |= !fits;
        if fits {
            state.memory.merge(memory);
            state.insert(offset, part, io.now_ns(), io.mono_ns());
            // Another descriptor may have been closed behind while this write waited for room.
            self.ends_behind.store(false, Ordering::Relaxed);
        }
        let send = state.dirty.has_full() || state.dirty.cost() >= limit / 2 || !fits;
        if send && !state.sender_runs {
            state.sender_runs = true;
            let sender = Arc::clone(self);
            tokio::spawn(async move { sender.send_full().await });
        }
        fits
    }

    pub(crate) fn backlog(&self) -> Option<Backlog> {
        let state = self.state();
        Some(Backlog {
            since_ns: state.dirty_since_ns.filter(|_| !state.in_writeback)?,
            bytes: state.dirty.cost(),
        })
    }

    /// Sends the buffer and commits it. A failure is kept for the application.
    pub(crate) async fn write_back(&self) {
        if self.has_ended() || std::mem::replace(&mut self.state().in_writeback, true) {
            return;
        }
        let _ = self.send_and_commit().await;
        self.state().in_writeback = false;
    }

    async fn send_and_commit(&self) -> Result<(), Error> {
        let mut core = self.core.lock().await;
        if self.has_ended() {
            return Ok(());
        }
        self.check("flush")?;
        // Half of the pipeline cache is reserved for files that stream or sync.
        let cache = &self.inner.pool.budgets.cached_pipelines;
        let how = How {
            sync: false,
            close: core.pipelines.is_empty() && cache.is_half_used(),
        };
        // One packet usually empties the buffer. After it writes wait, or a busy file would keep its worker for ever.
        self.send_next(&mut core, how).await?;
        let pause = self.pause();
        self.drain(&mut core, how).await?;
        let submitted = self.submit_commit(false).await?;
        drop((pause, core));
        self.committed(submitted).await
    }
}
