//! What all replicas of a store share.

use super::journal::{Journal, Record, STEP};
use super::layout::Names;
use super::recheck::Recheck;
use super::room::Room;
use crate::errno::{self, Res, fail};
use crate::error::Error;
use crate::metrics::Metrics;
use crate::reporter::Reporter;
use boomfs_io::{Io, LockGuard, watch};
use boomfs_wire::{BlockId, Generation};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

/// Files kept open between operations, at most, and how many descriptors the process must be allowed for each.
const MAX_HANDLES: u64 = 512;
const DESCRIPTORS_EACH: u64 = 16;

/// Locks a mutex; what it guards is whole after every statement, so a panic elsewhere is no harm.
pub(crate) fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// What all replicas of a store share.
pub(crate) struct Shared {
    pub io: Io,
    pub names: Names,
    pub journal: Journal,
    pub metrics: Arc<Metrics>,
    pub reporter: Arc<Reporter>,
    pub room: Room,
    /// Open handles that are kept.
    pub handles: AtomicU64,
    /// Bytes of chunks that are in the journal and not yet in place.
    pub pending: AtomicU64,
    /// Replicas with something that is not synced or not in place.
    pub dirty: Mutex<BTreeSet<BlockId>>,
    /// Replicas that are marked bad.
    pub rechecks: Mutex<BTreeMap<BlockId, Recheck>>,
    /// Set once: why the DataNode cannot go on.
    pub failure: watch::Sender<Option<Arc<Error>>>,
    tokens: AtomicU64,
    // Held until the last operation has ended, or the store was closed after all that writes had.
    folder: std::sync::Mutex<Option<LockGuard>>,
}

impl Shared {
    #[expect(clippy::too_many_arguments, reason = "called once")]
    pub fn new(
        io: Io,
        names: Names,
        journal: Journal,
        metrics: Arc<Metrics>,
        reporter: Arc<Reporter>,
        room: Room,
        failure: watch::Sender<Option<Arc<Error>>>,
        guard: LockGuard,
    ) -> Shared {
        Shared {
            io,
            names,
            journal,
            metrics,
            reporter,
            room,
            handles: AtomicU64::new(0),
            pending: AtomicU64::new(0),
            dirty: Mutex::new(BTreeSet::new()),
            rechecks: Mutex::default(),
            failure,
            tokens: AtomicU64::new(1),
            folder: std::sync::Mutex::new(Some(guard)),
        }
    }

    /// Lets go of the data folder: another life of this DataNode may open it.
    pub fn release(&self) {
        let mut folder = self
            .folder
            .lock()
            .unwrap_or_else(std::sync::PoisonError::into_inner);
        drop(folder.take());
    }

    /// How many replica files may stay open between operations.
    pub fn max_handles(&self) -> u64 {
        MAX_HANDLES.min(self.io.descriptor_limit().unwrap_or(u64::MAX) / DESCRIPTORS_EACH)
    }

    /// A number for a pipeline that no other has had since the start.
    pub fn token(&self) -> u64 {
        self.tokens.fetch_add(1, Ordering::Relaxed)
    }

    /// Where something goes that is in a replica's way.
    pub fn aside(&self, block: BlockId, generation: Generation) -> PathBuf {
        let name = format!("{:016x}.{}.{}", block.0, generation.0, self.io.now_ns());
        self.names.quarantine().join(name)
    }

    /// Stops the DataNode, for the first reason given.
    pub fn fail(&self, error: Error) {
        self.failure.change(|now| {
            if now.is_some() {
                return false;
            }
            tracing::error!("{error}");
            *now = Some(Arc::new(error));
            true
        });
    }

    /// Turns an error of the journal into the writer's; one that spoiled it stops the DataNode.
    pub fn journal_failed(&self, block: BlockId, error: &io::Error) -> boomfs_wire::Failure {
        if let Some(reason) = self.journal.failed() {
            self.fail(Error::DiskFailed {
                path: self.names.root().to_path_buf(),
                reason: reason.to_owned(),
            });
        }
        errno::disk("cannot write to the journal", block, error)
    }

    /// Appends one record.
    pub async fn append(&self, record: Record) -> Res<u64> {
        self.append_all(&[record]).await
    }

    /// Appends records, in the place of deleted replicas if need be.
    pub async fn append_all(&self, records: &[Record]) -> Res<u64> {
        let mut written = self.journal.append(records).await;
        if written.as_ref().is_err_and(boomfs_io::is_full) && self.room.reclaim(STEP).await {
            written = self.journal.append(records).await;
        }
        let block = records.first().map_or(BlockId(0), |r| r.block);
        written.map_err(|e| self.journal_failed(block, &e))
    }

    /// Appends and syncs the record of a change that cannot be undone, waiting out shortages.
    pub async fn commit(&self, record: &Record) -> Res<()> {
        let append = || self.journal.append(std::slice::from_ref(record));
        let lsn = self.persist("write to the journal", append).await;
        let lsn = lsn.map_err(|e| self.journal_failed(record.block, &e))?;
        self.sync_journal(record.block, lsn).await
    }

    /// [`Io::retry_shortage`], emptying the trash while the disk is full.
    pub async fn persist<T, F: Future<Output = io::Result<T>>>(
        &self,
        what: &str,
        operation: impl Fn() -> F,
    ) -> io::Result<T> {
        let attempt = || async {
            let outcome = operation().await;
            if outcome.as_ref().is_err_and(boomfs_io::is_full) {
                self.room.reclaim(STEP).await;
            }
            outcome
        };
        self.journal.stall.retry(&self.io, what, attempt).await
    }

    /// Waits until a record is on disk.
    pub async fn sync_journal(&self, block: BlockId, lsn: u64) -> Res<()> {
        let synced = self.journal.sync(lsn).await;
        synced.map_err(|e| self.journal_failed(block, &e))
    }

    /// Refuses writes on a disk that failed.
    pub fn check(&self) -> Res<()> {
        match self.journal.failed() {
            Some(reason) => Err(fail(
                errno::EIO,
                format!("this DataNode's disk is out of service: {reason}"),
            )),
            None => Ok(()),
        }
    }
}
