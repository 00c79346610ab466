//! The log writer. It writes all pending entries as one record and syncs once (group commit).
//!
//! A full-size spare segment is preallocated, so a full disk is detected while one segment of space is still left.
//!
//! To switch segments, the NameNode syncs the first group in the spare, renames the spare, and syncs a *sealed* mark in
//! the old segment. Only then does it send messages that depend on that group.
//!
//! Before it sends any message, a starting NameNode rewrites and syncs the last group and everything after it. That
//! data may exist only in the page cache, either because the process was killed before its sync or because a failed
//! sync left the pages marked clean.

use super::error::StoreError;
use super::layout::{SharedDir, preallocate};
use super::record::{self, Entry, Group, MARK, Mark, SEGMENT, Segment, encode};
use boomfs_io::{File, Open, watch};
use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;

/// Maximum bytes of entries per record. A single entry may exceed it.
const MAX_GROUP: usize = 4 << 20;

/// Pending bytes above which the engine must wait for the log.
const MAX_PENDING: usize = 64 << 20;

/// Upper bound on the bytes of a record without its entries.
const RECORD_OVERHEAD: usize = 64;

/// Encoding overhead of each entry and each change, in bytes.
const ENTRY_OVERHEAD: usize = 32;

/// Space reserved for the mark that seals a segment.
const MARK_SPACE: u64 = 80;

/// Idle time after which a mark is written.
const QUIET: Duration = Duration::from_millis(50);

/// How long to wait before a step that failed with a resource shortage is tried again.
const FULL_PAUSE: Duration = Duration::from_millis(250);

/// Called on the writer's thread with the last durable entry.
pub type OnDurable = Arc<dyn Fn(u64) + Send + Sync>;

/// How much log space is left.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Room {
    /// Enough.
    Plenty,
    /// The disk is full; the remaining space is reserved for the NameNode's own commands.
    Reserve,
    /// No more commands can be committed.
    None,
}

/// The engine's handle to the log. Clones share the log.
#[derive(Clone)]
pub struct Log {
    inner: Arc<Inner>,
    _owner: Arc<Owner>,
}

/// Stops the writer when the last handle is dropped.
struct Owner(Arc<Inner>);

impl Drop for Owner {
    fn drop(&mut self) {
        self.0.kill();
    }
}

impl std::fmt::Debug for Log {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Log")
            .field("state", &self.inner.lock())
            .finish_non_exhaustive()
    }
}

struct Inner {
    shared: Arc<SharedDir>,
    /// The runtime for tasks that must not block the writer.
    others: Handle,
    state: Mutex<State>,
    on_durable: OnDurable,
    work: Notify,
    /// The last mark is current, so the writer sleeps until it is notified.
    quiet: AtomicBool,
    durable: watch::Sender<u64>,
    failed: watch::Sender<Option<Arc<StoreError>>>,
    done: watch::Sender<bool>,
}

#[derive(Debug)]
struct State {
    /// Each entry with the applied slot at the time it was appended.
    pending: VecDeque<(u64, Entry)>,
    pending_bytes: usize,
    /// The last entry that was appended.
    appended: u64,
    /// Slots up to here are known to be committed.
    applied: u64,
    /// Bytes free in the segment.
    free: u64,
    spare: Spare,
    /// When the last attempt to make the spare began, monotonic ns.
    spare_tried_ns: u64,
    closing: bool,
    /// Nothing more is to be written.
    killed: bool,
}

#[derive(Debug)]
enum Spare {
    /// The previous spare has just become the active segment.
    None,
    Making,
    Ready(File),
    /// The disk has no space for one.
    Full,
}

pub(super) struct Start {
    pub file: File,
    pub path: PathBuf,
    pub end: u64,
    pub len: u64,
    pub next: u64,
    pub applied: u64,
}

impl Inner {
    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Stops the writer and discards pending entries.
    fn kill(&self) {
        {
            let mut state = self.lock();
            state.killed = true;
            state.closing = true;
        }
        self.work.notify_one();
    }

    /// Preallocates the next segment in the background.
    fn make_spare(self: &Arc<Self>) {
        {
            let mut state = self.lock();
            if matches!(state.spare, Spare::Making | Spare::Ready(_)) {
                return;
            }
            state.spare = Spare::Making;
            state.spare_tried_ns = self.shared.io.mono_ns();
        }
        let inner = self.clone();
        self.others.spawn(async move {
            let made = new_spare(&inner.shared).await;
            inner.lock().spare = match made {
                Ok(file) => Spare::Ready(file),
                Err(e) => {
                    inner
                        .shared
                        .metrics
                        .log_full
                        .fetch_add(1, Ordering::Relaxed);
                    tracing::warn!("cannot preallocate the next log segment: {e}");
                    Spare::Full
                }
            };
            inner.work.notify_one();
        });
    }
}

async fn new_spare(shared: &SharedDir) -> Result<File, StoreError> {
    let path = shared.layout.spare();
    let how = Open {
        truncate: true,
        ..Open::write_create()
    };
    let file = shared
        .io
        .open(&path, how)
        .await
        .map_err(StoreError::io("create", &path))?;
    if let Err(e) = preallocate(&file, &path, shared.options.segment_bytes).await {
        // A partial spare would waste scarce space.
        let _ = shared.io.remove_file(&path).await;
        return Err(e);
    }
    Ok(file)
}

impl Log {
    /// Starts the writer, on a dedicated thread unless simulated.
    ///
    /// # Errors
    /// Its thread cannot be started.
    pub(super) fn start(
        shared: Arc<SharedDir>,
        on_durable: OnDurable,
        start: Start,
    ) -> Result<Log, StoreError> {
        let io = shared.io.clone();
        let log = shared.layout.log();
        let durable = start.next - 1;
        shared.metrics.log_entry.store(durable, Ordering::Relaxed);
        let state = State {
            pending: VecDeque::new(),
            pending_bytes: 0,
            appended: durable,
            applied: start.applied,
            free: start.len.saturating_sub(start.end + MARK_SPACE),
            spare: Spare::None,
            spare_tried_ns: 0,
            closing: false,
            killed: false,
        };
        let start_applied = start.applied;
        let inner = Arc::new(Inner {
            shared,
            others: Handle::current(),
            state: Mutex::new(state),
            on_durable,
            work: Notify::new(),
            quiet: AtomicBool::new(false),
            durable: watch::Sender::new(durable),
            failed: watch::Sender::new(None),
            done: watch::Sender::new(false),
        });
        inner.make_spare();
        let Start {
            file,
            path,
            end,
            len,
            ..
        } = start;
        let writer = Writer {
            inner: inner.clone(),
            file,
            path,
            end,
            len,
            last: durable,
            applied: start_applied,
            marked: true,
        };
        io.spawn_apart("log", writer.run())
            .map_err(StoreError::io("start the writer thread for", &log))?;
        Ok(Log {
            _owner: Arc::new(Owner(inner.clone())),
            inner,
        })
    }

    /// Queues an entry and returns its number. `OnDurable` is called after it is synced.
    pub fn append(&self, entry: Entry) -> u64 {
        let number = self.enqueue(entry);
        self.wake_writer();
        number
    }

    /// Like [`Log::append`], but the entry may wait for [`Log::wake_writer`].
    pub(crate) fn enqueue(&self, entry: Entry) -> u64 {
        let mut state = self.inner.lock();
        state.appended += 1;
        state.pending_bytes += size_of(&entry);
        let applied = state.applied;
        state.pending.push_back((applied, entry));
        state.appended
    }

    pub(crate) fn wake_writer(&self) {
        self.inner.work.notify_one();
    }

    /// Sets the applied slot, which is stored with the next group or mark.
    pub(crate) fn set_applied(&self, slot: u64) {
        self.inner.lock().applied = slot;
        // Wake only an idle writer. Under load, the next group carries the slot.
        if !self.inner.quiet.swap(false, Ordering::Relaxed) {
            return;
        }
        self.inner.work.notify_one();
    }

    /// The last entry appended.
    pub fn appended(&self) -> u64 {
        self.inner.lock().appended
    }

    /// The last entry on disk.
    pub fn durable(&self) -> u64 {
        self.inner.durable.get()
    }

    /// How much log space is left.
    pub(crate) fn room(&self) -> Room {
        let state = self.inner.lock();
        let segment = self.inner.shared.options.segment_bytes;
        let left = state.free.saturating_sub(state.pending_bytes as u64);
        match state.spare {
            Spare::None | Spare::Making | Spare::Ready(_) => Room::Plenty,
            Spare::Full if left > segment / 4 => Room::Plenty,
            Spare::Full if left > segment / 16 => Room::Reserve,
            Spare::Full => Room::None,
        }
    }

    /// Whether the engine should wait for pending entries to be written.
    pub fn is_behind(&self) -> bool {
        self.inner.lock().pending_bytes > MAX_PENDING
    }

    /// Waits until an entry is on disk.
    ///
    /// # Errors
    /// The log has failed permanently.
    pub async fn wait_durable(&self, entry: u64) -> Result<(), Arc<StoreError>> {
        let mut durable = self.inner.durable.subscribe();
        let mut failed = self.inner.failed.subscribe();
        tokio::select! {
            biased;
            // The senders live as long as the log.
            _ = durable.wait_for(|d| *d >= entry) => Ok(()),
            e = failed.wait_for(Option::is_some) => Err(e.ok().flatten().unwrap_or_else(ended)),
        }
    }

    /// Completes only if the log fails.
    pub async fn failure(&self) -> Arc<StoreError> {
        let mut failed = self.inner.failed.subscribe();
        let e = failed.wait_for(Option::is_some).await;
        e.ok().flatten().unwrap_or_else(ended)
    }

    /// Writes and syncs all pending entries and a final mark.
    ///
    /// # Errors
    /// The log has failed, or the disk is full.
    pub async fn close(&self) -> Result<(), Arc<StoreError>> {
        self.inner.lock().closing = true;
        self.inner.work.notify_one();
        let mut done = self.inner.done.subscribe();
        let _ = done.wait_for(|done| *done).await;
        match self.inner.failed.get() {
            Some(e) => Err(e),
            None => Ok(()),
        }
    }

    /// Stops the writer and discards pending entries.
    pub(crate) async fn abandon(&self) {
        self.inner.kill();
        let mut done = self.inner.done.subscribe();
        let _ = done.wait_for(|done| *done).await;
    }

    /// The log has failed; [`Log::failure`] says why.
    pub fn has_failed(&self) -> bool {
        self.inner.failed.get().is_some()
    }
}

fn ended() -> Arc<StoreError> {
    let source = std::io::Error::other("the log writer has stopped");
    Arc::new(StoreError::Io {
        what: "write",
        file: "log".to_owned(),
        source,
    })
}

struct Writer {
    inner: Arc<Inner>,
    file: File,
    path: PathBuf,
    /// Where the next record goes.
    end: u64,
    /// Length of the segment, which holds zeros from `end` on.
    len: u64,
    /// The last entry written.
    last: u64,
    /// The applied slot in the last record.
    applied: u64,
    /// A mark is the last record, or there is nothing to mark.
    marked: bool,
}

enum Work {
    Kill,
    Group(Group),
    Mark,
    Spare,
    Close,
}

impl Writer {
    async fn run(mut self) {
        if let Err(e) = self.work().await {
            tracing::error!("{e}");
            self.inner.failed.set(Some(Arc::new(e)));
        }
        self.inner.done.set(true);
    }

    async fn work(&mut self) -> Result<(), StoreError> {
        loop {
            match self.next().await {
                Work::Kill => return Ok(()),
                Work::Group(group) => self.write(group).await?,
                Work::Mark => self.mark().await?,
                Work::Spare => self.inner.make_spare(),
                Work::Close => {
                    self.mark().await?;
                    // Every group is on disk already; only the mark is at stake.
                    return match self.sync().await {
                        Err(e) if e.is_shortage() => Ok(()),
                        synced => synced,
                    };
                }
            }
        }
    }

    async fn next(&mut self) -> Work {
        loop {
            let full = {
                let mut state = self.inner.lock();
                if state.killed {
                    return Work::Kill;
                }
                // Also under load: otherwise commands would be refused long after the shortage has ended.
                if matches!(state.spare, Spare::Full) && !state.closing {
                    let since_ns = self.inner.shared.io.mono_ns() - state.spare_tried_ns;
                    if Duration::from_nanos(since_ns) >= FULL_PAUSE {
                        return Work::Spare;
                    }
                }
                if let Some(group) = take_group(&mut state) {
                    return Work::Group(group);
                }
                self.marked &= state.applied == self.applied;
                if state.closing {
                    return Work::Close;
                }
                matches!(state.spare, Spare::Full | Spare::None)
            };
            self.inner.quiet.store(self.marked, Ordering::Relaxed);
            let work = self.inner.work.notified();
            let io = &self.inner.shared.io;
            if !self.marked {
                if io.timeout(QUIET, work).await.is_err() {
                    return Work::Mark;
                }
            } else if full {
                if io.timeout(FULL_PAUSE, work).await.is_err() {
                    return Work::Spare;
                }
            } else {
                work.await;
            }
        }
    }

    async fn write(&mut self, group: Group) -> Result<(), StoreError> {
        let shared = self.inner.shared.clone();
        let metrics = &shared.metrics;
        let last = group.first + group.entries.len() as u64 - 1;
        let started = shared.io.mono_ns();
        let bytes = encode(&self.path, record::GROUP, &group)?;
        let len = bytes.len() as u64;
        if self.end + len + MARK_SPACE > self.len {
            self.roll(group.first, &bytes).await?;
        } else {
            self.commit(&[&bytes]).await?;
        }
        self.last = last;
        self.applied = group.applied;
        self.marked = false;
        metrics.log_entry.store(last, Ordering::Relaxed);
        metrics.log_groups.fetch_add(1, Ordering::Relaxed);
        metrics.log_bytes.fetch_add(len, Ordering::Relaxed);
        metrics.log_ns.fetch_add(
            shared.io.mono_ns().saturating_sub(started),
            Ordering::Relaxed,
        );
        self.inner.lock().free = self.len.saturating_sub(self.end + MARK_SPACE);
        self.inner.durable.set(last);
        (self.inner.on_durable)(last);
        Ok(())
    }

    /// Repeats a step while it fails with a resource shortage, unless the log is closing.
    async fn retry<F: Future<Output = Result<(), StoreError>>>(
        &self,
        step: impl Fn() -> F,
    ) -> Result<(), StoreError> {
        loop {
            match step().await {
                Err(e) if e.is_shortage() && !self.inner.lock().closing => {
                    tracing::warn!("{e}; retrying");
                    self.inner.shared.io.sleep(FULL_PAUSE).await;
                }
                outcome => return outcome,
            }
        }
    }

    /// Appends records and syncs them. A retry repeats the write too, because a failed sync may have discarded it.
    async fn commit(&mut self, records: &[&[u8]]) -> Result<(), StoreError> {
        self.retry(|| async {
            let mut at = self.end;
            for record in records {
                let written = self.file.write_at(at, record.to_vec()).await;
                written.map_err(StoreError::io("write", &self.path))?;
                at += record.len() as u64;
            }
            self.sync().await
        })
        .await?;
        self.end += records.iter().map(|r| r.len() as u64).sum::<u64>();
        Ok(())
    }

    async fn sync(&self) -> Result<(), StoreError> {
        self.file
            .sync_data()
            .await
            .map_err(StoreError::sync(&self.path))
    }

    /// Switches to the spare segment. It is renamed only after its first group is durable, so a named segment is valid
    /// up to its tail. The old segment is then sealed, so that loss of the new one is detectable. Only then may the
    /// group be acknowledged.
    async fn roll(&mut self, first: u64, group: &[u8]) -> Result<(), StoreError> {
        let file = self.take_spare().await?;
        let shared = self.inner.shared.clone();
        let spare = shared.layout.spare();
        let path = shared.layout.segment(first);
        let header = Segment {
            cluster: shared.cluster,
            first,
            rules: shared.options.rules,
        };
        let header = encode(&path, SEGMENT, &header)?;
        let mut old = Writer {
            inner: self.inner.clone(),
            file: std::mem::replace(&mut self.file, file),
            path: std::mem::replace(&mut self.path, path),
            end: std::mem::replace(&mut self.end, 0),
            len: std::mem::replace(&mut self.len, shared.options.segment_bytes),
            last: self.last,
            applied: self.applied,
            marked: self.marked,
        };
        self.commit(&[&header, group]).await?;
        self.retry(|| async {
            let renamed = shared.io.rename(&spare, &self.path).await;
            renamed.map_err(StoreError::io("rename", &spare))
        })
        .await?;
        let dir = shared.layout.log();
        self.retry(|| async {
            let synced = shared.io.sync_dir(&dir).await;
            synced.map_err(StoreError::sync(&dir))
        })
        .await?;
        let seal = Mark {
            last: old.last,
            // The seal must not claim slots whose votes are in the next segment.
            applied: old.applied,
            sealed: true,
        };
        old.commit(&[&encode(&old.path, MARK, &seal)?]).await?;
        self.inner.make_spare();
        Ok(())
    }

    async fn take_spare(&self) -> Result<File, StoreError> {
        loop {
            let (full, closing) = {
                let mut state = self.inner.lock();
                if let Spare::Ready(_) = state.spare
                    && let Spare::Ready(file) = std::mem::replace(&mut state.spare, Spare::None)
                {
                    return Ok(file);
                }
                (matches!(state.spare, Spare::Full), state.closing)
            };
            if full && closing {
                let source = std::io::Error::from(std::io::ErrorKind::StorageFull);
                return Err(StoreError::io("create", &self.inner.shared.layout.spare())(
                    source,
                ));
            }
            let io = &self.inner.shared.io;
            if full {
                // A failed attempt notifies `work`, so waiting on that would spin.
                io.sleep(FULL_PAUSE).await;
                self.inner.make_spare();
            } else {
                // Preallocation is in progress.
                let _ = io.timeout(FULL_PAUSE, self.inner.work.notified()).await;
            }
        }
    }

    /// Records that the preceding groups were synced. The mark needs no sync of its own: it only helps to distinguish
    /// corruption from a torn write.
    async fn mark(&mut self) -> Result<(), StoreError> {
        if self.marked || self.end + MARK_SPACE > self.len {
            self.marked = true;
            self.applied = self.inner.lock().applied;
            return Ok(());
        }
        let mark = Mark {
            last: self.last,
            applied: self.inner.lock().applied,
            sealed: false,
        };
        let bytes = encode(&self.path, MARK, &mark)?;
        let len = bytes.len() as u64;
        match self
            .file
            .write_at(self.end, bytes)
            .await
            .map_err(StoreError::io("write", &self.path))
        {
            Ok(()) => {
                self.end += len;
                self.marked = true;
                self.applied = mark.applied;
                self.inner.lock().free = self.len.saturating_sub(self.end + MARK_SPACE);
                Ok(())
            }
            Err(e) if e.is_shortage() => Ok(()),
            Err(e) => Err(e),
        }
    }
}

/// Takes up to [`MAX_GROUP`] bytes of pending entries.
fn take_group(state: &mut State) -> Option<Group> {
    let first = state.appended + 1 - state.pending.len() as u64;
    let mut entries: Vec<Entry> = Vec::new();
    let (mut size, mut applied) = (0, 0);
    while let Some((_, entry)) = state.pending.front() {
        let more = size_of(entry);
        if !entries.is_empty() && RECORD_OVERHEAD + size + more > MAX_GROUP {
            break;
        }
        size += more;
        if let Some((known, entry)) = state.pending.pop_front() {
            applied = known;
            entries.push(entry);
        }
    }
    state.pending_bytes = state.pending_bytes.saturating_sub(size);
    (!entries.is_empty()).then_some(Group {
        first,
        applied,
        entries,
    })
}

/// Approximate encoded size of an entry.
fn size_of(entry: &Entry) -> usize {
    let change = |c: &super::record::Change| ENTRY_OVERHEAD + c.table.len() + c.row.0.len();
    ENTRY_OVERHEAD + entry.iter().map(change).sum::<usize>()
}
