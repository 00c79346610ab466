//! Admission of written bytes into a writer's buffer, and their write-back in the background.

use crate::blocks::budget::Permit;
use crate::blocks::pipeline::PacketFlags;
use crate::describe::Subject;
use crate::error::Error;
use crate::files::writer::shared::Writer;
use crate::limits;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The buffered bytes of a file that no write-back worker is flushing.
pub struct Backlog {
    /// When the buffer became dirty, monotonic ns.
    pub since_ns: u64,
    pub bytes: usize,
}

impl Writer {
    /// Buffers bytes. Waits while this file or the whole client has too many.
    pub async fn put(
        self: &Arc<Writer>,
        mut offset: u64,
        data: &Bytes,
        reclaim: impl Fn(),
    ) -> Result<(), Error> {
        if offset < self.block_size && !self.is_written.swap(true, Ordering::Relaxed) {
            let comes = self.meta.want_first_block(self.ino);
            self.has_block.fetch_or(comes, Ordering::Relaxed);
        }
        self.in_background.store(false, Ordering::Relaxed);
        let packet = usize::try_from(limits::PACKET).unwrap_or(usize::MAX);
        let within = self.timeout;
        for part in data.chunks(packet) {
            let put = self.put_part(offset, part, &reclaim);
            let put = self.pool.unless_stalled(within, put).await;
            put.ok_or_else(|| Error::TimedOut {
                what: Subject::ino("write", self.ino).to_string(),
                within,
                who: "the write buffer is full and the DataNodes are not accepting data".to_owned(),
            })??;
            offset += part.len() as u64;
        }
        Ok(())
    }

    async fn put_part(
        self: &Arc<Writer>,
        offset: u64,
        part: &[u8],
        reclaim: impl Fn(),
    ) -> Result<(), Error> {
        let budget = &self.pool.budgets.dirty;
        loop {
            reclaim();
            let memory = budget.take(part.len() + limits::PIECE_OVERHEAD).await;
            let buffer_space = self.buffer_space.notified();
            self.check("write")?;
            if self.try_put(offset, part, memory) {
                return Ok(());
            }
            buffer_space.await;
        }
    }

    fn try_put(self: &Arc<Writer>, offset: u64, part: &[u8], memory: Permit) -> bool {
        let (io, limit) = (&self.io, self.pool.budgets.buffer_limit());
        let mut state = self.state();
        let buffered = state.buffered();
        let has_space = buffered == 0 || buffered + part.len() <= limit;
        let fits = has_space && state.pauses == 0;
        state.space_wanted |= !fits;
        if fits {
            state.memory.merge(memory);
            state.insert(offset, part, self.meta.timestamp(), io.mono_ns());
            // Another descriptor may have started a background close while this write waited.
            self.in_background.store(false, Ordering::Relaxed);
        }
        if state.dirty.has_full() {
            self.sendable.notify_waiters();
        }
        let send = state.dirty.has_full() || state.dirty.cost() >= limit / 2 || !fits;
        if send && !state.sender_runs {
            state.sender_runs = true;
            let sender = Arc::clone(self);
            boomfs_io::spawn(async move { sender.send_full().await });
        }
        fits
    }

    pub fn backlog(&self) -> Option<Backlog> {
        let state = self.state();
        Some(Backlog {
            since_ns: state.dirty_since_ns.filter(|_| !state.in_writeback)?,
            bytes: state.dirty.cost(),
        })
    }

    /// Sends and commits the buffer. Errors are sticky, so the application sees them later.
    pub async fn write_back(&self) {
        if self.has_ended() || std::mem::replace(&mut self.state().in_writeback, true) {
            return;
        }
        let _ = self.send_and_commit().await;
        self.state().in_writeback = false;
    }

    async fn send_and_commit(&self) -> Result<(), Error> {
        let mut sender = self.sender.lock().await;
        if self.has_ended() {
            return Ok(());
        }
        self.check("flush")?;
        // Half of the pipeline cache is reserved for files that stream or sync.
        let cache = &self.pool.budgets.cached_pipelines;
        let how = PacketFlags {
            sync: false,
            close: sender.pipelines.is_empty() && cache.is_half_used(),
        };
        // One packet usually empties the buffer. After it writes wait, or a busy file would keep its worker forever.
        self.send_next(&mut sender, how).await?;
        let pause = self.pause();
        self.drain(&mut sender, how).await?;
        let mut submitted = self.submit_commit(false).await?;
        drop((pause, sender));
        // No call waits for this commit, so it can outlast an outage.
        if let Some((_, pending)) = &mut submitted {
            pending.deadline.postpone(Duration::MAX);
        }
        self.committed(submitted).await
    }
}
