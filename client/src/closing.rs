//! Files in lent directories whose `close` has returned, and whose bytes are still on their way.

use crate::client::{Client, Inner};
use crate::pool::nanos;
use crate::retry::{Backoff, Deadline};
use crate::{Error, limits};
use boomfs_wire::{Caller, Ino, Op};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// See the module.
#[derive(Default)]
pub struct Closings {
    state: Mutex<State>,
    /// One has ended.
    fewer: Notify,
}

#[derive(Default)]
struct State {
    last: u64,
    under_way: BTreeSet<u64>,
    /// Nothing is closed behind until then, monotonic clock, ns.
    pause_until_ns: u64,
    /// Until then the DataNodes surely have room for all that is under way, monotonic clock, ns.
    roomy_until_ns: u64,
}

/// Whether one more may be closed behind its `close`.
enum Begun {
    Yes(u64),
    No,
    /// Too many are under way.
    Later,
}

/// A file that is being closed behind its `close`, until this is dropped.
pub struct Closing {
    inner: Arc<Inner>,
    ino: Ino,
    number: u64,
}

impl Closing {
    /// Bytes of it were lost, and its program does not know: the next ones are to hear of such things, and whoever syncs
    /// next hears of this one.
    pub fn failed(&self) {
        let until_ns = self.inner.io.mono_ns() + nanos(limits::CLOSING_PAUSE);
        self.inner.closing.pause_until(until_ns);
        let why = format!("bytes of inode {} were lost after it was closed", self.ino);
        self.inner.link.breaks(&why);
    }
}

impl Drop for Closing {
    fn drop(&mut self) {
        let closing = &self.inner.closing;
        closing.state().under_way.remove(&self.number);
        closing.fewer.notify_waiters();
    }
}

impl Closings {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn pause_until(&self, until_ns: u64) {
        let mut state = self.state();
        state.pause_until_ns = state.pause_until_ns.max(until_ns);
    }

    fn begin(&self, now_ns: u64) -> Begun {
        let mut state = self.state();
        if now_ns < state.pause_until_ns {
            return Begun::No;
        }
        if state.under_way.len() >= limits::CLOSING {
            return Begun::Later;
        }
        state.last += 1;
        let number = state.last;
        state.under_way.insert(number);
        Begun::Yes(number)
    }

    /// Some are under way.
    pub fn are_there(&self) -> bool {
        !self.state().under_way.is_empty()
    }

    /// Waits until those have ended that are under way now.
    async fn ended(&self) {
        let last = self.state().last;
        loop {
            let fewer = self.fewer.notified();
            tokio::pin!(fewer);
            // From here on no end is missed.
            fewer.as_mut().enable();
            if self.state().under_way.first().is_none_or(|n| *n > last) {
                return;
            }
            fewer.await;
        }
    }
}

impl Client {
    /// Has directories lent to this client that it makes from now on: it answers by itself what is done in them, and the
    /// NameNode decides it a moment later, in order. [`Client::settle`] waits for that. Others see it all the same, for who
    /// looks there has this client called back first.
    pub fn borrow_directories(&self) {
        self.inner.link.borrow_directories();
    }

    /// Waits until the NameNode has decided everything that this client has answered by itself.
    ///
    /// # Errors
    /// EIO, once, when some of it did not come to be, for the session ended; ETIMEDOUT.
    pub async fn settle(&self) -> Result<(), Error> {
        self.inner.link.settle().await
    }

    /// The same, once the bytes have left of all files that were closed until now.
    ///
    /// # Errors
    /// As [`Client::settle`].
    pub async fn settle_closed(&self) -> Result<(), Error> {
        self.inner.closing.ended().await;
        self.settle().await
    }

    /// Waits like [`Client::settle_closed`], but leaves any failure for the next `fsync` to report.
    pub async fn wait_closed(&self) {
        flush(&self.inner).await;
    }

    /// Makes every later `close` wait for its data, because the process is about to exit.
    pub fn stop_closing_behind(&self) {
        self.inner.closing.pause_until(u64::MAX);
    }

    /// How often the NameNode has decided otherwise than this client had answered. Anything but 0 is a defect.
    pub fn broken_promises(&self) -> u64 {
        self.inner.link.broken_promises()
    }

    /// Whether a file that this client writes may be closed before its bytes have left: a small one that nobody else can
    /// reach. Whoever wants to look there waits until what this gives is dropped. Waits while too many are under way.
    pub async fn close_behind(&self, ino: Ino) -> Option<Closing> {
        let inner = &self.inner;
        loop {
            let fewer = inner.closing.fewer.notified();
            tokio::pin!(fewer);
            // From here on no end is missed.
            fewer.as_mut().enable();
            let (_, writer) = inner.files.writer(ino)?;
            let may_be = writer.is_small_and_well() && inner.link.mine(ino).is_some();
            if !may_be || !self.is_roomy().await {
                return None;
            }
            match inner.closing.begin(inner.io.mono_ns()) {
                Begun::Yes(number) => {
                    let inner = Arc::clone(inner);
                    let closing = Closing { inner, ino, number };
                    // Whoever returns what is lent waits for this one from here on, or has returned it already.
                    self.inner.link.mine(ino)?;
                    writer.end_behind();
                    return Some(closing);
                }
                Begun::No => return None,
                Begun::Later => fewer.await,
            }
        }
    }

    /// Whether the DataNodes have room for all that may be closed behind its `close`. Asked once in a while.
    async fn is_roomy(&self) -> bool {
        let inner = &self.inner;
        let now_ns = inner.io.mono_ns();
        if now_ns < inner.closing.state().roomy_until_ns {
            return true;
        }
        let Ok(Ok(space)) = inner.io.timeout(limits::ROOM_ASKED, self.statfs()).await else {
            return false;
        };
        // No DataNode begins a block that it could not hold whole.
        let under_way = limits::CLOSING_BYTES * limits::CLOSING as u64;
        let needed = under_way.saturating_add(space.block_size.saturating_mul(2));
        let is_roomy = space.free / u64::from(space.replication.max(1)) >= needed;
        if is_roomy {
            inner.closing.state().roomy_until_ns = now_ns + nanos(limits::ROOM_KNOWN);
        }
        is_roomy
    }
}

/// Waits until the files closed and the operations completed so far are committed. Later work does not prolong the wait.
pub async fn flush(inner: &Inner) {
    inner.closing.ended().await;
    let _ = inner.link.wait_decided().await;
}

/// Returns everything that is lent to this client, for somebody looks at this directory: first what was closed is brought
/// to its replicas, then all that was done is decided.
pub async fn return_loans(inner: &Arc<Inner>, dir: Ino) {
    let _one = inner.returning.lock().await;
    if !inner.link.is_lent(dir) {
        return;
    }
    let _pause = inner.link.stop_lending();
    // Whoever keeps others waiting for longer loses the session, and all that is under way with it.
    let _ = inner
        .io
        .timeout(limits::BROUGHT, inner.closing.ended())
        .await;
    let deadline = Deadline::after(&inner.io, limits::BROUGHT);
    let (link, caller) = (&inner.link, Caller::CHECKED);
    let mut pause = Backoff::new();
    while let Err(error) = link
        .command_within(&caller, Op::ReturnLoans, None, deadline)
        .await
    {
        tracing::debug!("lent directories were not returned: {error}");
        // A NameNode whose disk is full refuses what is not promised to somebody.
        let is_refused = matches!(error, Error::Refused(_));
        if !is_refused || !pause.wait_within(&inner.io, deadline).await {
            break;
        }
    }
}
