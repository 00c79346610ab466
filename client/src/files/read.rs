//! Reading a file, with readahead.

use crate::blocks::budget::Permit;
use crate::blocks::fetch::Fetch;
use crate::blocks::layout::{Layout, read_end};
use crate::error::Error;
use crate::files::open_files::Files;
use crate::files::readahead::{Part, Readahead};
use crate::files::table::Slot;
use crate::limits;
use crate::sync::Mutex;
use boomfs_io::{Boxed, Io, watch};
use boomfs_wire::Ino;
use bytes::{Bytes, BytesMut};
use std::ops::Range;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock, Weak};

/// Reads one file. Clones share readahead. When this client also has the file open for writing,
/// reads see what its writer has not yet sent.
#[derive(Clone)]
pub struct FileReader {
    reader: Arc<Reader>,
}

struct Reader {
    files: Arc<Files>,
    ino: Ino,
    layout: Arc<Layout>,
    /// Keeps a writer's error available for `fsync` on this reader.
    _slot: Arc<Slot>,
    /// Orders the replicas for this reader.
    seed: u64,
    ahead: Mutex<Readahead<Window>>,
    /// The bytes that are being fetched, for windows or directly.
    in_flight: AtomicU64,
    /// The version of the contents at the open, and that of the layout at the same time.
    opened: OnceLock<(u64, u64)>,
}

/// The bytes of a window and their part of the readahead budget. Empty after a failure, `None` while in flight.
type Fetched = Option<Arc<(Bytes, Permit)>>;

type Window = watch::Receiver<Fetched>;

/// Counts the bytes of a fetch until it ends or is canceled.
struct InFlight<'a> {
    total: &'a AtomicU64,
    bytes: u64,
}

impl Drop for InFlight<'_> {
    fn drop(&mut self) {
        self.total.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

/// Frees the windows of a reader that has gone idle.
async fn expire_windows(reader: Weak<Reader>, io: Io) {
    loop {
        io.sleep(limits::MAINTENANCE_INTERVAL).await;
        let Some(reader) = reader.upgrade() else {
            return;
        };
        let mut ahead = reader.ahead.lock();
        ahead.expire(io.mono_ns());
        if ahead.windows().next().is_none() {
            ahead.is_watched = false;
            return;
        }
    }
}

impl FileReader {
    pub(crate) fn new(files: &Arc<Files>, ino: Ino) -> FileReader {
        let reader = Reader {
            files: Arc::clone(files),
            ino,
            layout: files.blocks.layout(ino),
            _slot: files.table.slot(ino),
            seed: files.meta.io.random_u64(),
            ahead: Mutex::new(Readahead::new()),
            in_flight: AtomicU64::new(0),
            opened: OnceLock::new(),
        };
        FileReader {
            reader: Arc::new(reader),
        }
    }

    /// The file's inode number.
    pub fn ino(&self) -> Ino {
        self.reader.ino
    }

    /// Lets reads use what [`Client::prefetch`](crate::Client::prefetch) has read for this version, until the file is
    /// known to have changed. The NameNode must have reported the version after the open began.
    #[doc(hidden)]
    pub fn use_prefetched(&self, contents: u64) {
        let reader = &self.reader;
        let _ = reader.opened.set((contents, reader.layout.version()));
    }

    /// Reads `len` bytes at `offset`, or fewer at the end of the file. Holes read as zeros.
    ///
    /// # Errors
    /// EIO if no replica has valid data, ETIMEDOUT if the replicas do not respond, ENOENT or ESTALE if the file was
    /// deleted, EINVAL beyond the maximum file size.
    pub fn read_at(&self, offset: u64, len: usize) -> Boxed<'_, Result<Bytes, Error>> {
        Box::pin(self.read_range(offset, len))
    }

    async fn read_range(&self, offset: u64, len: usize) -> Result<Bytes, Error> {
        let reader = &self.reader;
        let end = read_end(reader.ino, offset, len)?;
        let holder = || reader.files.table.lease_holder(reader.ino);
        while let Some(writer) = holder() {
            // After the lease has ended, the next writer may have truncated the file.
            let is_holder = || holder().is_some_and(|now| Arc::ptr_eq(&now, &writer));
            if let Some(read) = writer.read(offset, len, reader.seed).await
                && (is_holder() || matches!(read, Err(Error::TimedOut { .. })))
            {
                return read;
            }
        }
        if let Some(bytes) = reader.read_cached(offset..end) {
            return Ok(bytes);
        }
        let prefetches = &reader.files.prefetches;
        if let Some(&(contents, version)) = reader.opened.get()
            && version == reader.layout.version()
            && let Some(read) = prefetches.read(reader.ino, contents, offset..end).await
        {
            return read;
        }
        reader.read(offset..end).await
    }
}

impl Reader {
    /// Serves a read of a delegated file from its cached length and last page.
    fn read_cached(&self, range: Range<u64>) -> Option<Bytes> {
        let attr = self.files.meta.cached_attr(self.ino)?;
        let range = range.start..range.end.min(attr.size);
        if range.is_empty() {
            return Some(Bytes::new());
        }
        self.files.blocks.tails.lock().read(&attr, &range)
    }

    async fn fetch(&self, range: Range<u64>) -> Result<Bytes, Error> {
        let asked_ns = self.files.meta.io.mono_ns();
        // A longer range is fetched in parts, one at a time.
        let (total, bytes) = (
            &self.in_flight,
            (range.end - range.start).min(limits::WINDOW),
        );
        let others = total.fetch_add(bytes, Ordering::Relaxed);
        let _counted = InFlight { total, bytes };
        let fetch = Fetch {
            chunks: None,
            meta: &self.files.meta,
            pool: &self.files.blocks.pool,
            layout: &self.layout,
            writer: None,
            seed: self.seed,
            deadline: self.files.meta.deadline(),
        };
        let bytes = fetch.range(range).await?;
        if !bytes.is_empty() {
            let in_flight = others + bytes.len() as u64;
            let took_ns = self.files.meta.io.mono_ns().saturating_sub(asked_ns);
            self.ahead.lock().record_fetch(in_flight, took_ns);
        }
        Ok(bytes)
    }

    /// Reads from the readahead windows, and from the replicas where there is none.
    async fn read(self: &Arc<Reader>, range: Range<u64>) -> Result<Bytes, Error> {
        let mut gathered = BytesMut::new();
        for Part { wanted, window } in self.plan(range.clone()) {
            let len = wanted.end - wanted.start;
            let mut part = Bytes::new();
            if let Some((start, mut window)) = window
                && let Ok(Some(fetched)) = window.wait_for(Option::is_some).await
            {
                let bytes = &fetched.0;
                let here = |at: u64| {
                    usize::try_from(at - start)
                        .unwrap_or(usize::MAX)
                        .min(bytes.len())
                };
                part = bytes.slice(here(wanted.start)..here(wanted.end));
            }
            if (part.len() as u64) < len {
                // The window is missing, has failed, or ended where the file did at the time.
                part = self.fetch(wanted.clone()).await?;
            }
            let is_last = (part.len() as u64) < len || wanted.end == range.end;
            if is_last && gathered.is_empty() {
                return Ok(part);
            }
            gathered.extend_from_slice(&part);
            if is_last {
                break;
            }
        }
        Ok(gathered.freeze())
    }

    fn plan(self: &Arc<Reader>, range: Range<u64>) -> Vec<Part<Window>> {
        let (io, version) = (&self.files.meta.io, self.layout.version());
        let is_low_on_memory = self.files.blocks.pool.budgets.readahead.is_half_used();
        let mut ahead = self.ahead.lock();
        ahead.set_version(version);
        let in_flight = self.in_flight.load(Ordering::Relaxed);
        let parts = ahead.read(range, io.mono_ns(), in_flight, is_low_on_memory, |range| {
            self.start_window(range)
        });
        if ahead.windows().next().is_some() && !std::mem::replace(&mut ahead.is_watched, true) {
            boomfs_io::spawn(expire_windows(Arc::downgrade(self), io.clone()));
        }
        parts
    }

    /// Starts to fetch a window, if the budget allows.
    fn start_window(self: &Arc<Reader>, range: Range<u64>) -> Option<Window> {
        let budget = &self.files.blocks.pool.budgets.readahead;
        let mut memory = budget.try_take(usize::try_from(range.end - range.start).ok()?)?;
        let (sender, window) = watch::channel(None);
        let reader = Arc::clone(self);
        boomfs_io::spawn(async move {
            let bytes = reader.fetch(range).await.unwrap_or_default();
            memory.shrink_to(bytes.len());
            sender.set(Some(Arc::new((bytes, memory))));
        });
        Some(window)
    }
}
