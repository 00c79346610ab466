//! Admission of written bytes into a writer's buffer, and their write-back in the background.

use crate::blocks::budget::Permit;
use crate::blocks::pipeline::PacketFlags;
use crate::describe::Subject;
use crate::error::Error;
use crate::files::writer::flush::Flush;
use crate::files::writer::shared::Writer;
use crate::journal::log::NewWrite;
use crate::journal::record::Position;
use crate::limits;
use bytes::Bytes;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The buffered bytes of a file that no write-back worker is flushing.
pub(crate) struct Backlog {
    /// When the buffer became dirty, monotonic ns.
    pub since_ns: u64,
    pub bytes: usize,
}

/// Where a write goes.
#[derive(Clone, Copy)]
pub(crate) enum Place {
    At(u64),
    /// The end of the file at the moment when the data is buffered.
    End,
}

/// A part of a write that is in the buffer.
struct Buffered {
    offset: u64,
    /// Its place in the journal.
    position: Option<Position>,
    /// False if the journal could not record it on disk.
    is_safe: bool,
}

impl Writer {
    /// Buffers bytes and returns their offset. Waits while this file or the whole client has too many.
    pub(crate) async fn put(
        self: &Arc<Writer>,
        mut place: Place,
        data: &Bytes,
        reclaim: impl Fn(),
    ) -> Result<u64, Error> {
        if self.state().is_unverified {
            Box::pin(self.await_verified()).await?;
        }
        let offset = match place {
            Place::At(offset) => offset,
            Place::End => self.state().size,
        };
        let may_not_fit = self.is_journaled() && self.reserve(offset, data.len() as u64).await?;
        if offset < self.block_size && !self.is_written.swap(true, Ordering::Relaxed) {
            let comes = self.meta.want_first_block(self.ino);
            self.has_block.fetch_or(comes, Ordering::Relaxed);
        }
        self.in_background.store(false, Ordering::Relaxed);
        let packet = usize::try_from(limits::PACKET).unwrap_or(usize::MAX);
        let (within, mut first, mut last, mut is_safe) = (self.timeout, None, None, true);
        for part in data.chunks(packet) {
            let put = self.put_part(place, part, &reclaim);
            let put = self.pool.unless_stalled(within, put).await;
            let put = put.ok_or_else(|| Error::TimedOut {
                what: Subject::ino("write", self.ino).to_string(),
                within,
                who: "the write buffer is full and the DataNodes are not accepting data".to_owned(),
            })??;
            first.get_or_insert(put.offset);
            (last, is_safe) = (put.position, is_safe && put.is_safe);
            if let Place::At(offset) = &mut place {
                *offset += part.len() as u64;
            }
        }
        if let Some(write) = last.filter(|_| may_not_fit) {
            Box::pin(self.store_or_withdraw(write)).await?;
        }
        if !is_safe {
            self.flush_detached(Flush::ToDisk).await?;
        }
        Ok(first.unwrap_or(offset))
    }

    async fn put_part(
        self: &Arc<Writer>,
        place: Place,
        part: &[u8],
        reclaim: impl Fn(),
    ) -> Result<Buffered, Error> {
        let (budget, mut yields) = (&self.pool.budgets.dirty, true);
        loop {
            reclaim();
            if let Some(journal) = &self.journal {
                journal.wait_for_space().await;
            }
            let memory = budget.take(part.len() + limits::PIECE_OVERHEAD).await;
            let buffer_space = self.buffer_space.notified();
            self.check("write")?;
            if let Some(put) = self.try_put(place, part, memory, yields) {
                return Ok(put);
            }
            match yields && self.is_journaled() {
                // A flush that makes no progress must not keep a log from being written.
                true => {
                    let waited = self.pool.unless_stalled(limits::PAUSE_LIMIT, buffer_space);
                    yields = waited.await.is_some();
                }
                false => buffer_space.await,
            }
        }
    }

    /// With `yields`, a flush in progress goes first.
    fn try_put(
        self: &Arc<Writer>,
        place: Place,
        part: &[u8],
        memory: Permit,
        yields: bool,
    ) -> Option<Buffered> {
        let (io, limit) = (&self.io, self.pool.budgets.buffer_limit());
        let mut state = self.state();
        let buffered = state.buffered();
        let has_space = buffered == 0 || buffered + part.len() <= limit;
        let is_paused = yields && state.pauses > 0 && state.stalled.is_none();
        let fits = has_space && !is_paused && state.failed.is_none();
        let (offset, is_append) = match place {
            Place::At(offset) => (offset, false),
            Place::End => (state.size, true),
        };
        let mut is_safe = true;
        state.space_wanted |= !fits;
        if fits {
            let (at_ns, mono_ns) = (self.meta.timestamp(), io.mono_ns());
            state.memory.merge(memory);
            state.insert(offset, part, at_ns, mono_ns);
            if let (Some(journal), Some(attr)) = (&self.journal, &state.attr) {
                let (position, is_recorded) = journal.record_write(&NewWrite {
                    caller: &self.caller,
                    attr,
                    offset,
                    is_append,
                    data: part,
                    at_ns,
                });
                (state.journaled, is_safe) = (Some(position), is_recorded);
                state.journaled_since_ns.get_or_insert(mono_ns);
            }
            // Another descriptor may have started a background close while this write waited.
            self.in_background.store(false, Ordering::Relaxed);
        }
        if state.dirty.has_full() {
            self.sendable.notify_waiters();
        }
        let send = state.dirty.has_full() || state.dirty.cost() >= limit / 2 || !fits;
        if send && !state.sender_runs && state.stalled.is_none() {
            state.sender_runs = true;
            let sender = Arc::clone(self);
            boomfs_io::spawn(async move { sender.send_full().await });
        }
        fits.then_some(Buffered {
            offset,
            position: state.journaled,
            is_safe,
        })
    }

    pub(crate) fn backlog(&self) -> Option<Backlog> {
        let state = self.state();
        Some(Backlog {
            since_ns: (state.journaled_since_ns.or(state.dirty_since_ns))
                .filter(|_| !state.in_writeback)?,
            bytes: state.dirty.cost(),
        })
    }

    /// Sends and commits the buffer. After an error, the next round tries again, or the application sees it later.
    pub(crate) async fn write_back(&self) {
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
        if self.is_journaled() {
            // Writes that arrive from now on are due a full period later.
            self.state().journaled_since_ns = Some(self.io.mono_ns());
        }
        let mut submitted = self.submit_commit(false).await?;
        drop((pause, sender));
        // No call waits for this commit, so it can outlast an outage.
        if let Some((_, pending)) = &mut submitted {
            pending.deadline.postpone(Duration::MAX);
        }
        self.committed(submitted).await
    }
}
