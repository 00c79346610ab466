//! Background close: in a delegated directory, `close` of a small file returns before its data is sent.

use crate::error::Error;
use crate::files::table::FileTable;
use crate::limits;
use crate::metadata::dispatch::Metadata;
use crate::retry::{Backoff, Deadline, nanos};
use crate::sync::Mutex;
use boomfs_wire::{Caller, Ino, Op};
use std::collections::BTreeSet;
use std::sync::Arc;
use tokio::sync::Notify;

pub(crate) struct BackgroundCloses {
    meta: Arc<Metadata>,
    state: Mutex<Progress>,
    /// Notified when a background close ends.
    finished: Notify,
    /// Held while delegations are being returned.
    returning: tokio::sync::Mutex<()>,
}

#[derive(Default)]
struct Progress {
    last: u64,
    in_flight: BTreeSet<u64>,
    /// What they count toward [`limits::CLOSING_TOTAL`].
    bytes: u64,
    /// Closes are synchronous until this monotonic time.
    pause_until_ns: u64,
    /// They also are during a flush for another client.
    flushes: usize,
}

enum CloseStart {
    Yes(u64),
    No,
    /// Too many are in progress.
    Later,
}

/// A background close, which is in progress until this guard is dropped.
pub struct BackgroundClose {
    closings: Arc<BackgroundCloses>,
    ino: Ino,
    number: u64,
    bytes: u64,
}

impl BackgroundClose {
    /// Records that the data cannot be stored. The next sync reports the error, as does a rename or link of the file, and
    /// closes are synchronous for a while.
    pub fn failed(&self) {
        let until_ns = self.closings.meta.io.mono_ns() + nanos(limits::CLOSING_PAUSE);
        self.closings.pause_until(until_ns);
        self.closings.meta.fail_close(self.ino);
    }
}

impl Drop for BackgroundClose {
    fn drop(&mut self) {
        {
            let mut state = self.closings.state.lock();
            state.in_flight.remove(&self.number);
            state.bytes -= self.bytes;
        }
        self.closings.finished.notify_waiters();
    }
}

impl BackgroundCloses {
    pub(crate) fn new(meta: Arc<Metadata>) -> BackgroundCloses {
        BackgroundCloses {
            meta,
            state: Mutex::default(),
            finished: Notify::new(),
            returning: tokio::sync::Mutex::default(),
        }
    }

    pub(crate) fn pause_until(&self, until_ns: u64) {
        let mut state = self.state.lock();
        state.pause_until_ns = state.pause_until_ns.max(until_ns);
    }

    fn begin(&self, bytes: u64, now_ns: u64) -> CloseStart {
        let mut state = self.state.lock();
        if now_ns < state.pause_until_ns || state.flushes > 0 {
            return CloseStart::No;
        }
        if state.bytes + bytes > limits::CLOSING_TOTAL {
            return CloseStart::Later;
        }
        state.bytes += bytes;
        state.last += 1;
        let number = state.last;
        state.in_flight.insert(number);
        CloseStart::Yes(number)
    }

    /// Waits for the closes that are in progress now.
    pub(crate) async fn wait(&self) {
        let last = self.state.lock().last;
        let _urgent = self.meta.urgently();
        loop {
            let finished = self.finished.notified();
            if self
                .state
                .lock()
                .in_flight
                .first()
                .is_none_or(|n| *n > last)
            {
                return;
            }
            finished.await;
        }
    }

    /// Counts a file from the journal of an earlier process as a background close.
    pub(crate) fn adopt(self: &Arc<Self>, ino: Ino) -> BackgroundClose {
        let mut state = self.state.lock();
        state.last += 1;
        let number = state.last;
        state.in_flight.insert(number);
        BackgroundClose {
            closings: Arc::clone(self),
            ino,
            number,
            bytes: 0,
        }
    }

    /// Starts a background close, if the file qualifies.
    pub(crate) async fn start(
        self: &Arc<Self>,
        table: &FileTable,
        ino: Ino,
    ) -> Option<BackgroundClose> {
        loop {
            let finished = self.finished.notified();
            let (_, writer) = table.writer(ino)?;
            let qualifies =
                writer.may_close_in_background() && self.meta.cached_attr(ino).is_some();
            if !qualifies || self.meta.has_ample_space(0).await != Some(true) {
                return None;
            }
            // Closes that hold back renames complete one after another, so fewer of them may be waiting.
            let bytes = match self.meta.is_holding_barrier() {
                true => limits::CLOSING_BYTES,
                false => writer.state().size.max(limits::CLOSING_MIN_BYTES),
            };
            match self.begin(bytes, self.meta.io.mono_ns()) {
                CloseStart::Yes(number) => {
                    let closing = BackgroundClose {
                        closings: Arc::clone(self),
                        ino,
                        number,
                        bytes,
                    };
                    // Any later recall waits for this close, but one may have started already.
                    self.meta.cached_attr(ino)?;
                    return writer.close_in_background().then_some(closing);
                }
                CloseStart::No => return None,
                CloseStart::Later => {
                    let _urgent = self.meta.urgently();
                    let (pool, within) = (&writer.pool, writer.timeout);
                    pool.unless_stalled(within, finished).await?;
                }
            }
        }
    }

    /// Waits until the files closed and the operations completed so far are committed. Later work does not prolong the
    /// wait.
    pub(crate) async fn flush(&self) {
        self.wait().await;
        let _ = self.meta.wait_committed().await;
    }

    /// Handles a flush request. The other client may see operations that complete meanwhile, so those must not follow
    /// a close whose data is still missing.
    pub(crate) async fn flush_for_reader(&self) {
        self.state.lock().flushes += 1;
        self.flush().await;
        self.meta.flushed();
        self.pause_until(self.meta.io.mono_ns() + nanos(limits::RECALL_GRACE));
        self.state.lock().flushes -= 1;
    }

    /// Handles a recall of `dir`: waits for background closes, then returns all delegations.
    pub(crate) async fn return_delegations(&self, dir: Ino) {
        let _guard = self.returning.lock().await;
        if !self.meta.is_delegated(dir) {
            return;
        }
        let _pause = self.meta.pause_delegations(dir);
        self.return_all().await;
    }

    /// The caller must have paused delegations.
    pub(crate) async fn return_all(&self) {
        // A longer delay would cost the session.
        let _ = self
            .meta
            .io
            .timeout(limits::RECALL_TIMEOUT, self.wait())
            .await;
        let deadline = Deadline::after(&self.meta.io, limits::RECALL_TIMEOUT);
        let (meta, caller) = (&self.meta, Caller::CHECKED);
        let mut pause = Backoff::new();
        while let Err(error) = meta
            .command_within(&caller, Op::ReturnLoans, None, deadline)
            .await
        {
            tracing::debug!("cannot return directory delegations: {error}");
            // A NameNode that is low on disk space rejects commands that were not completed under a delegation.
            let is_refused = matches!(error, Error::Refused(_));
            if !is_refused || !pause.wait_within(&self.meta.io, deadline).await {
                break;
            }
        }
    }
}
