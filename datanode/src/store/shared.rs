//! State shared by all replicas of a store.

use super::bases::{Bases, Link};
use super::journal::{Journal, Record, STEP};
use super::layout::Paths;
use super::recheck::Recheck;
use super::segments::{Pressure, Segments};
use super::space::DiskSpace;
use crate::errno::{self, Res, fail};
use crate::error::Error;
use crate::metrics::Metrics;
use crate::mutex::lock;
use crate::reporter::Reporter;
use boomfs_io::{File, Io, LockGuard, Open, watch};
use boomfs_wire::{BlockId, Generation};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

/// The handle cache holds at most `MAX_HANDLES` files, and one per `DESCRIPTORS_EACH` of the descriptor limit.
const MAX_HANDLES: u64 = 512;
const DESCRIPTORS_EACH: u64 = 16;

pub(crate) struct Shared {
    pub io: Io,
    pub names: Paths,
    pub journal: Journal,
    pub metrics: Arc<Metrics>,
    pub reporter: Arc<Reporter>,
    pub disk_space: DiskSpace,
    pub segments: Segments,
    pub(super) bases: Mutex<Bases>,
    /// The directory's format has segments.
    pub packs: AtomicBool,
    /// A replica has been a part of a stripe.
    pub has_parts: AtomicBool,
    /// The number of packed replicas that are also in the store's index.
    pub loaded_packed: AtomicU64,
    /// The number of cached file handles.
    pub handles: AtomicU64,
    /// Bytes of chunks that are in the journal and not yet in place.
    pub pending: AtomicU64,
    /// Replicas that need a flush.
    pub dirty: Mutex<BTreeSet<BlockId>>,
    /// Replicas that are marked bad.
    pub rechecks: Mutex<BTreeMap<BlockId, Recheck>>,
    /// The first fatal error.
    pub failure: watch::Sender<Option<Arc<Error>>>,
    tokens: AtomicU64,
    // The data directory lock, held until the store is closed or its last operation ends.
    directory: Mutex<Option<LockGuard>>,
}

impl Shared {
    #[expect(clippy::too_many_arguments, reason = "called once")]
    pub(crate) fn new(
        io: Io,
        names: Paths,
        journal: Journal,
        metrics: Arc<Metrics>,
        reporter: Arc<Reporter>,
        disk_space: DiskSpace,
        segments: Segments,
        failure: watch::Sender<Option<Arc<Error>>>,
        guard: LockGuard,
    ) -> Shared {
        Shared {
            io,
            names,
            journal,
            metrics,
            reporter,
            disk_space,
            segments,
            bases: Mutex::default(),
            packs: AtomicBool::new(false),
            has_parts: AtomicBool::new(false),
            loaded_packed: AtomicU64::new(0),
            handles: AtomicU64::new(0),
            pending: AtomicU64::new(0),
            dirty: Mutex::new(BTreeSet::new()),
            rechecks: Mutex::default(),
            failure,
            tokens: AtomicU64::new(1),
            directory: Mutex::new(Some(guard)),
        }
    }

    /// Unlocks the data directory.
    pub(crate) fn release(&self) {
        drop(lock(&self.directory).take());
    }

    /// Whether small replicas are stored in segments.
    pub(crate) fn packs(&self) -> bool {
        self.packs.load(Ordering::Relaxed)
    }

    /// [`DiskSpace::take`], compacting segments if necessary.
    pub(crate) async fn take_space(&self, bytes: u64, block: BlockId) -> Res<()> {
        loop {
            let taken = self.disk_space.take(bytes, block).await;
            if taken.is_ok() || !self.segments.compact(Pressure::Full).await {
                return taken;
            }
        }
    }

    /// Frees space after ENOSPC, regardless of the reported free space. Returns whether anything was removed.
    pub(crate) async fn reclaim(&self, bytes: u64) -> bool {
        self.disk_space.reclaim(bytes).await || self.segments.compact(Pressure::Full).await
    }

    /// How many replica files may stay open between operations.
    pub(crate) fn max_handles(&self) -> u64 {
        MAX_HANDLES.min(self.io.descriptor_limit().unwrap_or(u64::MAX) / DESCRIPTORS_EACH)
    }

    /// Opens a base of a replica, using a cache that is emptied every second.
    pub(super) async fn open_base(&self, block: BlockId, link: Link) -> io::Result<File> {
        if let Some(file) = lock(&self.bases).open_files.get(&link.base()) {
            return Ok(file.clone());
        }
        let how = Open {
            write: true,
            ..Open::read()
        };
        let file = self
            .io
            .open(&self.names.link(block, link.name), how)
            .await?;
        let open = &mut lock(&self.bases).open_files;
        if (open.len() as u64) < self.max_handles() / 4 {
            open.insert(link.base(), file.clone());
        }
        Ok(file)
    }

    /// Moves a link to the trash. The last link of a base takes its space along.
    pub(super) async fn trash_link(&self, block: BlockId, link: Link) -> io::Result<()> {
        let bytes = lock(&self.bases).remove(block, link);
        let path = self.names.link(block, link.name);
        self.disk_space
            .throw_link(&path, block, link.name, bytes)
            .await
    }

    /// A fencing token that is unique since startup.
    pub(crate) fn token(&self) -> u64 {
        self.tokens.fetch_add(1, Ordering::Relaxed)
    }

    /// A new path in the quarantine directory.
    pub(crate) fn aside(&self, block: BlockId, generation: Generation) -> PathBuf {
        let name = format!("{:016x}.{}.{}", block.0, generation.0, self.io.now_ns());
        self.names.quarantine().join(name)
    }

    /// Stops the DataNode. Only the first error is kept.
    pub(crate) fn fail(&self, error: Error) {
        self.failure.change(|now| {
            if now.is_some() {
                return false;
            }
            tracing::error!("{error}");
            *now = Some(Arc::new(error));
            true
        });
    }

    /// Converts a journal error for the writer, and stops the DataNode if the journal is unusable.
    pub(crate) fn journal_failed(&self, block: BlockId, error: &io::Error) -> boomfs_wire::Failure {
        if let Some(reason) = self.journal.failed() {
            self.fail(Error::DiskFailed {
                path: self.names.root().to_path_buf(),
                reason: reason.to_owned(),
            });
        }
        errno::disk("cannot write to the journal", block, error)
    }

    /// Appends one record.
    pub(crate) async fn append(&self, record: Record) -> Res<u64> {
        self.append_all(&[record]).await
    }

    /// Appends records, purging the trash if the disk is full.
    pub(crate) async fn append_all(&self, records: &[Record]) -> Res<u64> {
        let mut written = self.journal.append(records).await;
        if written.as_ref().is_err_and(boomfs_io::is_full) && self.reclaim(STEP).await {
            written = self.journal.append(records).await;
        }
        let block = records.first().map_or(BlockId(0), |r| r.block);
        written.map_err(|e| self.journal_failed(block, &e))
    }

    /// Appends and syncs the record of a change that cannot be undone, waiting out shortages.
    pub(crate) async fn commit(&self, record: &Record) -> Res<()> {
        let append = || self.journal.append(std::slice::from_ref(record));
        let lsn = self.persist("write to the journal", append).await;
        let lsn = lsn.map_err(|e| self.journal_failed(record.block, &e))?;
        self.sync_journal(record.block, lsn).await
    }

    /// [`Io::retry_shortage`], emptying the trash while the disk is full.
    pub(crate) async fn persist<T, F: Future<Output = io::Result<T>>>(
        &self,
        what: &str,
        operation: impl Fn() -> F,
    ) -> io::Result<T> {
        let attempt = || async {
            let outcome = operation().await;
            if outcome.as_ref().is_err_and(boomfs_io::is_full) {
                self.reclaim(STEP).await;
            }
            outcome
        };
        self.journal.stall.retry(&self.io, what, attempt).await
    }

    /// Waits until a record is on disk.
    pub(crate) async fn sync_journal(&self, block: BlockId, lsn: u64) -> Res<()> {
        let synced = self.journal.sync(lsn).await;
        synced.map_err(|e| self.journal_failed(block, &e))
    }

    /// Refuses writes on a disk that failed.
    pub(crate) fn check(&self) -> Res<()> {
        match self.journal.failed() {
            Some(reason) => Err(fail(
                errno::EIO,
                format!("this DataNode's disk is out of service: {reason}"),
            )),
            None => Ok(()),
        }
    }
}
