//! Client-wide budgets for DataNode connections and memory.
//!
//! **Invariant:** a task waits for a budget only if its holders are doing work that has a deadline, or can be made to
//! start it. Resources held by idle files (cached pipelines, readahead) are optional and never waited for.
//!
//! **Invariant:** time spent waiting for a budget does not count against the deadline of a transfer.

use crate::limits;
use crate::retry::Deadline;
use boomfs_io::Io;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use tokio::sync::{OwnedSemaphorePermit, Semaphore};

/// The budgets of one client.
pub(crate) struct Budgets {
    /// Pipelines that are being opened or are carrying a packet.
    pub transfers: Budget,
    /// Pipelines that stay open between packets.
    pub cached_pipelines: Budget,
    /// Small blocks that are being allocated or are waiting for a bundle.
    pub small_blocks: Budget,
    /// Bundles and sync requests in flight.
    pub requests: Budget,
    /// Reads in flight.
    pub reads: Budget,
    /// Bytes written by the application and not yet acknowledged by the replicas.
    pub dirty: Budget,
    /// Bytes of readahead, in flight or cached.
    pub readahead: Budget,
    /// The number of writers that share these budgets.
    pub writers: AtomicUsize,
}

impl Budgets {
    /// Budgets for a process that may open `max_open_files` descriptors.
    pub(crate) fn new(max_open_files: u64) -> Budgets {
        let connections = usize::try_from(max_open_files / limits::DESCRIPTORS_PER_CONNECTION)
            .unwrap_or(usize::MAX)
            .clamp(limits::MIN_CONNECTIONS, limits::MAX_CONNECTIONS);
        Budgets {
            transfers: Budget::new(connections),
            cached_pipelines: Budget::new(2 * connections),
            small_blocks: Budget::new(limits::BUNDLE * limits::BUNDLES),
            requests: Budget::new(connections),
            reads: Budget::new(connections),
            dirty: Budget::new(limits::DIRTY_TOTAL),
            readahead: Budget::new(limits::READAHEAD_BYTES),
            writers: AtomicUsize::new(0),
        }
    }

    pub(crate) fn writers(&self) -> usize {
        self.writers.load(Ordering::Relaxed)
    }

    /// The most bytes that one writer may buffer. Idle writers reduce it only once memory is scarce.
    pub(crate) fn buffer_limit(&self) -> usize {
        if !self.dirty.is_half_used() {
            return limits::DIRTY_BYTES;
        }
        let share = limits::DIRTY_TOTAL / self.writers().max(1);
        share.clamp(limits::DIRTY_MIN, limits::DIRTY_BYTES)
    }

    /// The most pipelines that one writer may keep open.
    pub(crate) fn pipeline_limit(&self) -> usize {
        let share = limits::PIPELINES_TOTAL / self.writers().max(1);
        share.clamp(limits::PIPELINES_MIN, limits::PIPELINES)
    }
}

/// A fixed number of units, granted in request order.
pub(crate) struct Budget {
    units: Arc<Semaphore>,
    capacity: usize,
}

impl Budget {
    fn new(capacity: usize) -> Budget {
        Budget {
            units: Arc::new(Semaphore::new(capacity)),
            capacity,
        }
    }

    pub(crate) fn capacity(&self) -> usize {
        self.capacity
    }

    pub(crate) fn used(&self) -> usize {
        self.capacity - self.units.available_permits()
    }

    pub(crate) fn is_half_used(&self) -> bool {
        self.used() >= self.capacity / 2
    }

    /// Takes units if they are free now.
    pub(crate) fn try_take(&self, units: usize) -> Option<Permit> {
        let taken = Arc::clone(&self.units).try_acquire_many_owned(u32::try_from(units).ok()?);
        Some(Permit(Some(taken.ok()?)))
    }

    /// Waits for units.
    pub(crate) async fn take(&self, units: usize) -> Permit {
        let units = u32::try_from(units.min(self.capacity)).unwrap_or(u32::MAX);
        // The semaphore is never closed.
        Permit(Arc::clone(&self.units).acquire_many_owned(units).await.ok())
    }

    /// Waits for one unit and postpones `deadline` by the time that took.
    pub(crate) async fn admit(&self, io: &Io, deadline: &mut Deadline) -> Permit {
        deadline.suspended(io, self.take(1)).await
    }
}

/// Units of a [`Budget`], returned on drop.
#[derive(Debug, Default)]
pub(crate) struct Permit(Option<OwnedSemaphorePermit>);

impl Permit {
    /// Adds units of the same budget.
    pub(crate) fn merge(&mut self, other: Permit) {
        match (&mut self.0, other.0) {
            (Some(held), Some(more)) => held.merge(more),
            (None, more) => self.0 = more,
            (Some(_), None) => {}
        }
    }

    /// Returns everything beyond `units`.
    pub(crate) fn shrink_to(&mut self, units: usize) {
        if let Some(held) = &mut self.0 {
            drop(held.split(held.num_permits().saturating_sub(units)));
        }
    }
}
