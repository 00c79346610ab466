//! The write-ahead journal. Changes to existing chunks, generations and replica locations are synced here before they
//! are applied in place. Concurrent writers share a sync (group commit).
//!
//! A checkpoint starts a new journal file, applies and syncs the records of the old one, and then removes it. Records
//! are identified by a log sequence number (LSN).
//!
//! Concurrent sync requests share one journal sync. A replica with up to 16 unsynced chunks is synced by copying them
//! to the journal; with more, its own file is synced.
//!
//! A small replica that arrives in one message is stored only in the journal until the next checkpoint. If it is
//! deleted before then, it leaves nothing in the trash.

mod record;

pub(crate) use record::{Contents, Image, JOURNAL_VERSION, ParsedJournal, Record, parse};

use super::layout::Paths;
use super::stall::Stall;
use crate::error::Error;
use crate::metrics::{Metrics, add, count};
use boomfs_io::{File, Io, Open, is_full, is_shortage};
use boomfs_wire::BlockId;
use bytes::Bytes;
use std::collections::BTreeSet;
use std::io;
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use tokio::sync::Mutex;

/// The preallocation step. Preallocating detects a full disk before a record is partially written.
pub(crate) const STEP: u64 = 1 << 20;
/// Space reserved for the records of one delete command, so that a full disk can be freed. Half of it is also available
/// to records without data, which checkpoints and recovery need.
const SPARE: u64 = 512 << 10;
/// LSNs skipped at each startup.
const SKIPPED: u64 = 1 << 20;
const PAGE: u64 = 4096;
/// Bytes to zero ahead of the records when syncs are frequent. Syncing an overwrite costs half as much as a sync that
/// must also update filesystem metadata.
const AHEAD: u64 = 256 << 10;
/// Zeroing ahead does not help with more than this many bytes between syncs.
const CLOSE: u64 = 32 << 10;

/// The append position in the newest file.
struct Writer {
    file: File,
    number: u64,
    offset: u64,
    allocated: u64,
    /// The end of the written or zeroed region.
    filled: u64,
    /// Where the last sync began.
    synced: u64,
    /// The records written since then, for a sync that fails and discards them.
    unsynced: Vec<u8>,
    next_lsn: u64,
    /// The LSN of the last record written.
    last: u64,
    /// The blocks that this file refers to.
    touched: BTreeSet<BlockId>,
}

pub(crate) struct Journal {
    io: Io,
    names: Paths,
    metrics: Arc<Metrics>,
    writer: Mutex<Writer>,
    syncing: Mutex<()>,
    durable: AtomicU64,
    bytes: AtomicU64,
    /// The first LSN that this process assigned in the newest file.
    first: AtomicU64,
    failed: OnceLock<String>,
    pub stall: Stall,
}

/// Creates a journal file with [`SPARE`] bytes allocated.
async fn create(
    io: &Io,
    names: &Paths,
    number: u64,
    first_lsn: u64,
    last: u64,
) -> io::Result<File> {
    let path = names.journal(number);
    let file = io.open(&path, Open::create_new()).await?;
    let made = async {
        file.write_at(0, record::file_header(number, first_lsn, last))
            .await?;
        file.sync_data().await?;
        file.allocate(0, SPARE).await?;
        io.sync_dir(names.root()).await
    };
    if let Err(e) = made.await {
        // Remove the incomplete file, so that a retry can reuse the name.
        let remove = || io.remove_file(&path);
        let _ = io.retry_shortage("remove a new journal", remove).await;
        return Err(e);
    }
    Ok(file)
}

/// The newest journal file found at startup.
pub(crate) struct Tail {
    pub number: u64,
    /// The whole file.
    pub bytes: Bytes,
    /// The last records, which no later record proves to be on disk.
    pub unproven: Range<usize>,
}

impl Tail {
    /// Writes the unproven records again and syncs them: after a failed sync they may be in the page cache only.
    pub(crate) async fn secure(&self, io: &Io, names: &Paths) -> io::Result<File> {
        let file = io
            .open(&names.journal(self.number), Open::write_create())
            .await?;
        let records = self.bytes.slice(self.unproven.clone()).to_vec();
        file.write_at(self.unproven.start as u64, records).await?;
        file.sync_data().await?;
        Ok(file)
    }
}

impl Writer {
    fn new(file: File, number: u64, next_lsn: u64) -> Writer {
        Writer {
            file,
            number,
            offset: record::FILE_HEADER as u64,
            allocated: SPARE,
            filled: 0,
            synced: 0,
            unsynced: Vec::new(),
            next_lsn,
            last: next_lsn.saturating_sub(1),
            touched: BTreeSet::new(),
        }
    }

    /// Writes records that end at `end` again, with all that were appended since.
    async fn rewrite(&self, end: u64, records: &[u8]) -> io::Result<()> {
        let all = [records, &self.unsynced].concat();
        self.file.write_at(end - records.len() as u64, all).await
    }
}

impl Journal {
    /// Creates journal file `number`. Earlier files hold all records before `next_lsn`.
    pub(crate) async fn create(
        io: &Io,
        names: &Paths,
        metrics: &Arc<Metrics>,
        number: u64,
        next_lsn: u64,
    ) -> Result<Journal, Error> {
        // Skip the LSNs that a torn tail may have used.
        let first_lsn = next_lsn.saturating_add(SKIPPED);
        let file = create(io, names, number, first_lsn, next_lsn.saturating_sub(1))
            .await
            .map_err(Error::io(
                "cannot create the journal",
                &names.journal(number),
            ))?;
        Ok(Journal::new(
            io,
            names,
            metrics,
            Writer::new(file, number, first_lsn),
        ))
    }

    /// Reopens the newest file when the disk is too full for a new one. `touched` covers the blocks of its records.
    pub(crate) async fn resume(
        io: &Io,
        names: &Paths,
        metrics: &Arc<Metrics>,
        tail: &Tail,
        next_lsn: u64,
        touched: BTreeSet<BlockId>,
    ) -> io::Result<Journal> {
        let file = tail.secure(io, names).await?;
        let offset = tail.unproven.end as u64;
        // Record numbers continue without a gap, so nothing of a torn write may remain.
        let rest = tail.bytes.slice(tail.unproven.end..);
        if let Some(last) = rest.iter().rposition(|byte| *byte != 0) {
            file.write_at(offset, vec![0; last + 1]).await?;
            file.sync_data().await?;
        }
        let writer = Writer {
            offset,
            allocated: tail.bytes.len() as u64,
            touched,
            ..Writer::new(file, tail.number, next_lsn)
        };
        Ok(Journal::new(io, names, metrics, writer))
    }

    fn new(io: &Io, names: &Paths, metrics: &Arc<Metrics>, writer: Writer) -> Journal {
        Journal {
            io: io.clone(),
            names: names.clone(),
            metrics: metrics.clone(),
            syncing: Mutex::new(()),
            durable: AtomicU64::new(writer.last),
            bytes: AtomicU64::new(writer.offset - record::FILE_HEADER as u64),
            first: AtomicU64::new(writer.next_lsn),
            stall: Stall::default(),
            failed: OnceLock::new(),
            writer: Mutex::new(writer),
        }
    }

    /// Whether this process wrote a record to the newest file.
    pub(crate) fn is_in_newest(&self, lsn: u64) -> bool {
        lsn >= self.first.load(Ordering::Relaxed)
    }

    /// The error that disabled the journal, if any.
    pub(crate) fn failed(&self) -> Option<&str> {
        self.failed.get().map(String::as_str)
    }

    fn check(&self) -> io::Result<()> {
        match self.failed.get() {
            Some(reason) => Err(io::Error::other(reason.clone())),
            None => Ok(()),
        }
    }

    fn fail(&self, what: &str, error: io::Error) -> io::Error {
        let _ = self.failed.set(format!("{what}: {error}"));
        error
    }

    /// Bytes of records in the newest file.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes.load(Ordering::Relaxed)
    }

    /// Whether the newest file has no records.
    pub(crate) fn is_idle(&self) -> bool {
        self.bytes() == 0
    }

    /// The highest LSN known to be durable.
    pub(crate) fn durable(&self) -> u64 {
        self.durable.load(Ordering::Acquire)
    }

    /// Appends records and returns the last LSN. They are not durable until [`Journal::sync`]. On error, nothing is
    /// appended; the journal remains usable after a resource shortage.
    pub(crate) async fn append(&self, records: &[Record]) -> io::Result<u64> {
        let mut w = self.writer.lock().await;
        self.check()?;
        let durable = self.durable();
        let mut bytes = Vec::new();
        let mut lsn = w.next_lsn;
        for record in records {
            record.encode(lsn, durable, &mut bytes);
            lsn += 1;
        }
        let end = w.offset + bytes.len() as u64;
        let headroom = |r: &Record| match r.images.is_empty() {
            true if r.deleted || r.applied => 0,
            true => SPARE / 2,
            false => SPARE,
        };
        let wanted = end + records.iter().map(headroom).max().unwrap_or(0);
        if wanted > w.allocated {
            let step = self
                .allocate(&w.file, w.allocated, wanted - w.allocated)
                .await?;
            w.allocated += step;
        }
        // Consume the LSNs even if the write fails, so that its remains cannot pass for later records.
        w.next_lsn = lsn;
        let len = bytes.len() as u64;
        let kept = w.unsynced.len();
        w.unsynced.extend_from_slice(&bytes);
        if end > w.filled && end - w.synced <= CLOSE {
            w.filled = w.allocated.min(end + AHEAD);
            let zeros = usize::try_from(w.filled - end).unwrap_or(0);
            bytes.resize(bytes.len() + zeros, 0);
        }
        if let Err(e) = w.file.write_at(w.offset, bytes).await {
            w.unsynced.truncate(kept);
            if is_shortage(&e) {
                return Err(e);
            }
            return Err(self.fail("a write to the journal failed", e));
        }
        w.offset = end;
        w.last = lsn - 1;
        w.touched.extend(records.iter().map(|r| r.block));
        self.bytes.fetch_add(len, Ordering::Relaxed);
        add(&self.metrics.journal_records, records.len() as u64);
        Ok(lsn - 1)
    }

    /// Preallocates a full step at `at`, or only `needed` bytes on a nearly full disk.
    async fn allocate(&self, file: &File, at: u64, needed: u64) -> io::Result<u64> {
        let step = needed.next_multiple_of(STEP);
        match file.allocate(at, step).await {
            Err(e) if is_full(&e) => {
                let least = needed.next_multiple_of(PAGE);
                file.allocate(at, least).await.map(|()| least)
            }
            taken => taken.map(|()| step),
        }
    }

    /// Waits until record `lsn` is durable. The first waiter syncs for all.
    pub(crate) async fn sync(&self, lsn: u64) -> io::Result<()> {
        if self.durable() >= lsn {
            return Ok(());
        }
        let _turn = self.syncing.lock().await;
        if self.durable() >= lsn {
            return Ok(());
        }
        self.check()?;
        let (file, written, end, records) = {
            let mut w = self.writer.lock().await;
            w.synced = w.offset;
            (
                w.file.clone(),
                w.next_lsn - 1,
                w.offset,
                std::mem::take(&mut w.unsynced),
            )
        };
        let rewrite = || async { self.writer.lock().await.rewrite(end, &records).await };
        self.sync_file(&file, written, rewrite).await
    }

    /// Syncs the records up to `written`. A shortage is waited out, with `rewrite` before each new attempt.
    async fn sync_file<F: Future<Output = io::Result<()>>>(
        &self,
        file: &File,
        written: u64,
        rewrite: impl Fn() -> F,
    ) -> io::Result<()> {
        count(&self.metrics.journal_syncs);
        let mut synced = file.sync_data().await;
        if synced.as_ref().is_err_and(is_shortage) {
            let again = || async {
                rewrite().await?;
                file.sync_data().await
            };
            synced = self.stall.retry(&self.io, "sync the journal", again).await;
        }
        synced.map_err(|e| self.fail("a sync of the journal failed", e))?;
        self.durable.store(written, Ordering::Release);
        Ok(())
    }

    /// Syncs the current file and starts a new one. Returns the old file's number and blocks.
    pub(crate) async fn rotate(&self) -> io::Result<(u64, BTreeSet<BlockId>)> {
        let _turn = self.syncing.lock().await;
        let mut w = self.writer.lock().await;
        self.check()?;
        let written = w.next_lsn - 1;
        self.sync_file(&w.file, written, || w.rewrite(w.offset, &[]))
            .await?;
        w.unsynced.clear();
        let number = w.number + 1;
        let file = create(&self.io, &self.names, number, w.next_lsn, w.last).await?;
        let next = Writer {
            last: w.last,
            ..Writer::new(file, number, w.next_lsn)
        };
        let old = std::mem::replace(&mut *w, next);
        self.first.store(w.next_lsn, Ordering::Relaxed);
        self.bytes.store(0, Ordering::Relaxed);
        Ok((old.number, old.touched))
    }

    /// Removes a checkpointed file.
    pub(crate) async fn remove(&self, number: u64) -> io::Result<()> {
        match self.io.remove_file(&self.names.journal(number)).await {
            // An earlier attempt got this far.
            Err(e) if e.kind() == io::ErrorKind::NotFound => {}
            removed => removed?,
        }
        self.io.sync_dir(self.names.root()).await
    }
}
