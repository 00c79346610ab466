//! Background write-back. A bounded set of workers flushes dirty files: the oldest first or, when the dirty budget runs
//! low, the largest first.

use crate::blocks::pool::Pool;
use crate::files::table::FileTable;
use crate::files::writer::shared::Writer;
use crate::journal::log::Journal;
use crate::limits;
use crate::retry::nanos;
use crate::sync::Mutex;
use std::cmp::Reverse;
use std::collections::VecDeque;
use std::sync::{Arc, Weak};

pub(crate) struct Writeback {
    pool: Arc<Pool>,
    table: Arc<FileTable>,
    journal: Journal,
    queue: Mutex<Queue>,
}

#[derive(Default)]
struct Queue {
    files: VecDeque<Weak<Writer>>,
    workers: usize,
    /// A task is watching the dirty budget.
    is_reclaiming: bool,
}

impl Writeback {
    pub(crate) fn new(pool: Arc<Pool>, table: Arc<FileTable>, journal: Journal) -> Writeback {
        Writeback {
            pool,
            table,
            journal,
            queue: Mutex::default(),
        }
    }

    /// The next file for a worker. After `None` the worker must exit.
    fn next(&self) -> Option<Weak<Writer>> {
        let mut queue = self.queue.lock();
        let next = queue.files.pop_front();
        queue.workers -= usize::from(next.is_none());
        next
    }

    fn is_low_on_memory(&self) -> bool {
        let dirty = &self.pool.budgets.dirty;
        dirty.used() >= dirty.capacity() / 4 * 3 || self.journal.is_filling()
    }

    /// Rebuilds the queue and starts workers for it.
    pub(crate) fn schedule(self: &Arc<Self>) {
        let writers = self.table.writers();
        let mut due: Vec<_> = writers
            .iter()
            .filter_map(|(_, writer)| Some((writer.backlog()?, Arc::downgrade(writer))))
            .collect();
        let now_ns = self.pool.io.mono_ns();
        let is_old = |since_ns: u64| now_ns.saturating_sub(since_ns) >= nanos(limits::DIRTY_AGE);
        due.sort_by_key(|(backlog, _)| backlog.since_ns);
        // Small files must not starve under lasting memory pressure, so the oldest few keep their position.
        let max_workers = self.pool.budgets.transfers.capacity() * 3 / 4;
        let old = due.partition_point(|(backlog, _)| is_old(backlog.since_ns));
        if self.is_low_on_memory() {
            let (_, rest) = due.split_at_mut(old.min(max_workers / 2));
            rest.sort_by_key(|(backlog, _)| Reverse(backlog.bytes));
        } else {
            due.truncate(old);
        }
        let missing = {
            let mut queue = self.queue.lock();
            queue.files = due.into_iter().map(|(_, writer)| writer).collect();
            let missing = queue.files.len().min(max_workers - queue.workers);
            queue.workers += missing;
            missing
        };
        for _ in 0..missing {
            let this = Arc::clone(self);
            boomfs_io::spawn(async move {
                while let Some(writer) = this.next() {
                    if let Some(writer) = writer.upgrade() {
                        writer.write_back().await;
                    }
                }
            });
        }
    }

    /// Starts write-back early if the dirty budget is running low.
    pub(crate) fn reclaim_memory(self: &Arc<Self>) {
        if !self.is_low_on_memory() || std::mem::replace(&mut self.queue.lock().is_reclaiming, true)
        {
            return;
        }
        let this = Arc::clone(self);
        boomfs_io::spawn(async move {
            while this.is_low_on_memory() {
                this.schedule();
                this.pool.io.sleep(limits::RECLAIM_INTERVAL).await;
            }
            // Takes the files that are not old yet off the queue.
            this.schedule();
            this.queue.lock().is_reclaiming = false;
        });
    }
}
