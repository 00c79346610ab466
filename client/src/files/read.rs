//! Reading a file, with readahead.

use crate::blocks::budget::Permit;
use crate::blocks::fetch::Fetch;
use crate::blocks::layout::{Layout, read_end};
use crate::error::Error;
use crate::files::layer::Files;
use crate::files::table::Slot;
use crate::limits;
use crate::retry::nanos;
use crate::sync::Mutex;
use boomfs_io::{Boxed, Io, watch};
use boomfs_wire::Ino;
use bytes::{Bytes, BytesMut};
use std::collections::BTreeMap;
use std::ops::Range;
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
    ahead: Mutex<Readahead>,
    /// The version of the contents at the open, and that of the layout at the same time.
    opened: OnceLock<(u64, u64)>,
}

/// The bytes of a window and their part of the readahead budget. Empty after a failure, `None` while in flight.
type Fetched = Option<Arc<(Bytes, Permit)>>;

/// One readahead window, in flight or complete.
#[derive(Clone)]
struct Window {
    /// The offset of its first byte. The first window of a run omits what the run has read already.
    from: u64,
    asked_ns: u64,
    fetched: watch::Receiver<Fetched>,
}

#[derive(Default)]
struct Readahead {
    /// The layout version that the windows belong to.
    version: u64,
    windows: BTreeMap<u64, Window>,
    /// The expected offset of the next sequential read.
    next: u64,
    /// The number of consecutive sequential reads.
    run: u64,
    /// A task is running [`expire_windows`].
    is_watched: bool,
    /// How many windows the link delivers well before they expire; `None` before the first fetch.
    affordable: Option<u64>,
}

impl Readahead {
    fn affordable(&self) -> u64 {
        self.affordable.unwrap_or(2)
    }

    /// Estimates the link from a fetch, during which `bytes` were in flight.
    fn record_fetch(&mut self, bytes: u64, took_ns: u64) {
        let estimate =
            bytes.saturating_mul(nanos(limits::LAYOUT_AGE) / 2) / took_ns.max(1) / limits::WINDOW;
        self.affordable = Some(match took_ns < nanos(limits::QUICK_FETCH) {
            true => estimate.max(self.affordable()),
            false => estimate,
        });
    }
    /// Drops windows that are too old to be served.
    fn expire(&mut self, now_ns: u64) {
        let oldest_ns = now_ns.saturating_sub(nanos(limits::LAYOUT_AGE));
        self.windows
            .retain(|_, window| window.asked_ns >= oldest_ns);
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
        if ahead.windows.is_empty() {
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
            ahead: Mutex::default(),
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
        if let Some(writer) = reader.files.table.lease_holder(reader.ino) {
            return writer.read(offset, len, reader.seed).await;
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
        if reader.is_sequential(offset, end) {
            reader.through_windows(offset..end).await
        } else {
            reader.fetch(offset..end).await
        }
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
        let is_in_flight = |window: &&Window| window.fetched.get().is_none();
        let windows = self
            .ahead
            .lock()
            .windows
            .values()
            .filter(is_in_flight)
            .count();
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
            let in_flight = (windows as u64 * limits::WINDOW).max(bytes.len() as u64);
            let took_ns = self.files.meta.io.mono_ns().saturating_sub(asked_ns);
            self.ahead.lock().record_fetch(in_flight, took_ns);
        }
        Ok(bytes)
    }

    /// Records a read. Sequential reads may arrive out of order by up to one window.
    fn is_sequential(&self, offset: u64, end: u64) -> bool {
        let version = self.layout.version();
        let now_ns = self.files.meta.io.mono_ns();
        let mut ahead = self.ahead.lock();
        if ahead.version != version {
            ahead.windows.clear();
            ahead.version = version;
        }
        ahead.expire(now_ns);
        let near =
            ahead.next.saturating_sub(limits::WINDOW)..=ahead.next.saturating_add(limits::WINDOW);
        if near.contains(&offset) && ahead.next > 0 {
            ahead.run += 1;
            ahead.next = ahead.next.max(end);
        } else {
            ahead.run = 0;
            ahead.next = end;
        }
        ahead.run >= 2
    }

    /// Reads from the readahead windows and starts fetching the next ones.
    async fn through_windows(self: &Arc<Reader>, range: Range<u64>) -> Result<Bytes, Error> {
        let first = range.start - range.start % limits::WINDOW;
        let mut windows = Vec::new();
        {
            let mut ahead = self.ahead.lock();
            // Readahead grows with the run, so short runs waste little.
            let steps = match self.files.blocks.pool.budgets.readahead.is_half_used() {
                true => 0,
                false => (ahead.run / 2).clamp(1, limits::WINDOWS_AHEAD),
            };
            // One consumed window stays, for reads that arrive out of order.
            ahead
                .windows
                .retain(|start, _| start.saturating_add(limits::WINDOW) >= first);
            let mut start = first;
            let mut behind = 0;
            while behind <= steps {
                let wanted = start < range.end;
                if wanted || ahead.run > 2 {
                    let window = self.window(&mut ahead, start, range.start);
                    if wanted {
                        windows.push((start, window));
                    }
                }
                behind += u64::from(!wanted);
                start = start.saturating_add(limits::WINDOW);
                if start >= limits::FILE_SIZE {
                    break;
                }
            }
            while ahead.windows.len() > limits::WINDOWS_KEPT {
                ahead.windows.pop_first();
            }
        }
        let mut gathered = BytesMut::new();
        for (start, window) in windows {
            let wanted =
                range.start.max(start)..range.end.min(start.saturating_add(limits::WINDOW));
            let len = wanted.end - wanted.start;
            let (from, window) = match window.filter(|window| window.from <= wanted.start) {
                Some(Window {
                    from, mut fetched, ..
                }) => (from, fetched.wait_for(Option::is_some).await.ok().flatten()),
                None => (start, None),
            };
            let window = window.map(|window| window.0.clone()).unwrap_or_default();
            let here = |at: u64| {
                usize::try_from(at - from)
                    .unwrap_or(usize::MAX)
                    .min(window.len())
            };
            let mut part = window.slice(here(wanted.start)..here(wanted.end));
            if (part.len() as u64) < len {
                // The window had no budget, failed, or ended where the file did at the time.
                part = self.fetch(wanted).await?;
            }
            let short = (part.len() as u64) < len;
            if part.len() as u64 == range.end - range.start {
                return Ok(part);
            }
            gathered.extend_from_slice(&part);
            if short {
                break;
            }
        }
        Ok(gathered.freeze())
    }

    /// The window at `start`. It is fetched if it is missing, and the link and the budget allow. The reader is at
    /// `position`.
    fn window(
        self: &Arc<Reader>,
        ahead: &mut Readahead,
        start: u64,
        position: u64,
    ) -> Option<Window> {
        if let Some(window) = ahead.windows.get(&start) {
            return Some(window.clone());
        }
        let (from, asked_ns) = (start.max(position), self.files.meta.io.mono_ns());
        if (from - position).div_ceil(limits::WINDOW) >= ahead.affordable() {
            return None;
        }
        let budget = &self.files.blocks.pool.budgets.readahead;
        let mut memory = budget.try_take(usize::try_from(limits::WINDOW).ok()?)?;
        if !std::mem::replace(&mut ahead.is_watched, true) {
            boomfs_io::spawn(expire_windows(
                Arc::downgrade(self),
                self.files.meta.io.clone(),
            ));
        }
        let (sender, fetched) = watch::channel(None);
        let reader = Arc::clone(self);
        let end = start.saturating_add(limits::WINDOW).min(limits::FILE_SIZE);
        boomfs_io::spawn(async move {
            let bytes = reader.fetch(from..end).await.unwrap_or_default();
            memory.shrink_to(bytes.len());
            sender.set(Some(Arc::new((bytes, memory))));
        });
        let window = Window {
            from,
            asked_ns,
            fetched,
        };
        ahead.windows.insert(start, window.clone());
        Some(window)
    }
}
