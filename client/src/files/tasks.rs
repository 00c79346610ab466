//! Flushes that run to completion even if the caller is canceled.

use crate::describe::Subject;
use crate::error::Error;
use crate::files::table::Occupied;
use crate::files::writer::flush::Flush;
use crate::limits;
use boomfs_io::Boxed;
use boomfs_wire::{Ino, errno};
use std::collections::VecDeque;

/// Runs `work` in its own task, so that canceling the caller cannot lose data in flight.
pub(crate) fn run_detached<T: Send + 'static>(
    what: &'static str,
    ino: Ino,
    work: impl Future<Output = Result<T, Error>> + Send + 'static,
) -> Boxed<'static, Result<T, Error>> {
    let task = boomfs_io::spawn(work);
    Box::pin(async move {
        task.await.unwrap_or_else(|e| {
            let what = Subject::ino(what, ino).to_string();
            let why = format!("background task failed: {e}");
            Err(Error::data(errno::EIO, what, why))
        })
    })
}

/// Flushes the data written so far. Unlike an ordinary flush, it ends even if writes keep arriving.
pub(crate) fn flush_before((slot, writer): Occupied) -> Boxed<'static, Result<(), Error>> {
    run_detached("flush", writer.ino, async move {
        slot.flush_with(&writer.opens, Flush::Before).await
    })
}

/// Finishes a file's writer even if the file is still open.
pub(crate) fn force_close((slot, writer): Occupied) -> Boxed<'static, Result<(), Error>> {
    run_detached("close", writer.ino, async move {
        let _guard = slot.lease_lock.lock().await;
        match slot.current() {
            Some(writer) => slot.end(&writer).await,
            None => Ok(()),
        }
    })
}

/// Flushes files, a bounded number at a time, and returns the first error after all have ended. `flush` must start its
/// work when called, without being polled.
pub(crate) async fn flush_many<T, R>(
    writers: Vec<T>,
    flush: fn(T) -> Boxed<'static, Result<R, Error>>,
) -> Result<(), Error> {
    let mut result = Ok(());
    let mut running = VecDeque::new();
    for writer in writers {
        running.push_back(flush(writer));
        if running.len() >= limits::PARALLEL_FLUSHES
            && let Some(oldest) = running.pop_front()
        {
            result = result.and(oldest.await.map(drop));
        }
    }
    for flush in running {
        result = result.and(flush.await.map(drop));
    }
    result
}
