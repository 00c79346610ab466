//! Tracks whether the store is waiting out a shortage, so that requests which time out behind it report the cause.

use crate::mutex::lock;
use boomfs_io::{Io, is_full, shortage_errno};
use std::io;
use std::sync::Mutex;

/// How long after a failed retry the store still counts as stalled, ns.
const RECENT_NS: u64 = 1_000_000_000;

/// The errno and monotonic time of the last retry that lacked descriptors or memory.
#[derive(Default)]
pub(crate) struct Stall(Mutex<Option<(i32, u64)>>);

impl Stall {
    /// [`Io::retry_shortage`], recording the failures.
    pub(crate) async fn retry<T, F: Future<Output = io::Result<T>>>(
        &self,
        io: &Io,
        what: &str,
        operation: impl Fn() -> F,
    ) -> io::Result<T> {
        let note = |e: &io::Error| {
            if let Some(errno) = shortage_errno(e).filter(|_| !is_full(e)) {
                *lock(&self.0) = Some((errno, io.mono_ns()));
            }
        };
        io.retry_shortage(what, || async { operation().await.inspect_err(note) })
            .await
    }

    /// The errno of the shortage being waited for, if any.
    pub(crate) fn errno(&self, io: &Io) -> Option<i32> {
        let (errno, at_ns) = (*lock(&self.0))?;
        (io.mono_ns().saturating_sub(at_ns) < RECENT_NS).then_some(errno)
    }
}
