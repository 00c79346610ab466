//! Background write-back. A bounded set of workers flushes dirty files: the oldest first or, when the dirty budget runs
//! low, the largest first.

use crate::client::Inner;
use crate::pool::nanos;
use crate::writer::Shared;
use crate::{Error, FileWriter, limits};
use boomfs_io::Boxed;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// The write-back queue of one client.
#[derive(Default)]
pub struct Writeback(Mutex<Queue>);

#[derive(Default)]
struct Queue {
    files: VecDeque<Weak<Shared>>,
    workers: usize,
    /// A task is watching the dirty budget.
    is_reclaiming: bool,
}

impl Writeback {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The next file for a worker. After `None` the worker must exit.
    fn next(&self) -> Option<Weak<Shared>> {
        let mut queue = self.queue();
        let next = queue.files.pop_front();
        queue.workers -= usize::from(next.is_none());
        next
    }
}

impl Inner {
    fn is_low_on_memory(&self) -> bool {
        let dirty = &self.pool.budgets.dirty;
        dirty.used() >= dirty.capacity() / 4 * 3
    }

    /// Rebuilds the queue and starts workers for it.
    pub(crate) fn schedule_writeback(self: &Arc<Self>) {
        let writers = self.files.writers();
        let mut due: Vec<_> = writers
            .iter()
            .filter_map(|(_, writer)| Some((writer.backlog()?, Arc::downgrade(writer))))
            .collect();
        let now_ns = self.io.mono_ns();
        let is_old = |since_ns: u64| now_ns.saturating_sub(since_ns) >= nanos(limits::DIRTY_AGE);
        due.sort_by_key(|(backlog, _)| backlog.since_ns);
        // Under lasting memory pressure small files must still leave, so the oldest few keep their place.
        let max_workers = self.pool.budgets.transfers.capacity() * 3 / 4;
        let old = due.partition_point(|(backlog, _)| is_old(backlog.since_ns));
        if self.is_low_on_memory() {
            let (_, rest) = due.split_at_mut(old.min(max_workers / 2));
            rest.sort_by_key(|(backlog, _)| Reverse(backlog.bytes));
        } else {
            due.truncate(old);
        }
        let missing = {
            let mut queue = self.writeback.queue();
            queue.files = due.into_iter().map(|(_, writer)| writer).collect();
            let missing = queue.files.len().min(max_workers - queue.workers);
            queue.workers += missing;
            missing
        };
        for _ in 0..missing {
            let inner = Arc::clone(self);
            tokio::spawn(async move {
                while let Some(writer) = inner.writeback.next() {
                    if let Some(writer) = writer.upgrade() {
                        writer.write_back().await;
                    }
                }
            });
        }
    }

    /// Starts write-back early if the dirty budget is running low.
    pub(crate) fn reclaim_memory(self: &Arc<Self>) {
        if !self.is_low_on_memory()
            || std::mem::replace(&mut self.writeback.queue().is_reclaiming, true)
        {
            return;
        }
        let inner = Arc::clone(self);
        tokio::spawn(async move {
            while inner.is_low_on_memory() {
                inner.schedule_writeback();
                inner.io.sleep(limits::RECLAIM_INTERVAL).await;
            }
            // Takes the files that are not old yet off the queue.
            inner.schedule_writeback();
            inner.writeback.queue().is_reclaiming = false;
        });
    }
}

/// Flushes files, a bounded number at a time, and returns the first error after all have ended. `flush` must start its
/// work when called, without being polled.
pub async fn flush_many(
    writers: Vec<FileWriter>,
    flush: fn(&FileWriter) -> Boxed<'static, Result<(), Error>>,
) -> Result<(), Error> {
    let mut result = Ok(());
    let mut running = VecDeque::new();
    for writer in writers {
        running.push_back(flush(&writer));
        if running.len() >= limits::PARALLEL_FLUSHES
            && let Some(oldest) = running.pop_front()
        {
            result = result.and(oldest.await);
        }
    }
    for flush in running {
        result = result.and(flush.await);
    }
    result
}
