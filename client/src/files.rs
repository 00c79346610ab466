//! The files that a client has open.

use crate::layout::Layout;
use crate::tails::Tails;
use crate::unsynced::ClosedFiles;
use crate::writer::{Shared, Turn};
use crate::{Error, limits};
use boomfs_wire::Ino;
use std::collections::{BTreeMap, HashMap};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};

/// Opens of a file for writing that share its failures. They outlast its writers, of which there is one for each time
/// that this client has the lease.
#[derive(Default)]
pub struct Opens(Mutex<Kept>);

#[derive(Default)]
struct Kept {
    count: usize,
    failed: Option<Error>,
    /// Something that was written was lost with that.
    has_lost: bool,
    /// The session ended while it had the lease, or all are closed: who opens the file for writing from now on begins
    /// anew.
    over: bool,
    /// The last turn that has ended.
    turn: Turn,
}

impl Opens {
    /// Keeps the first failure. `has_lost`: something that was written was lost.
    pub fn fail(&self, error: &Error, has_lost: bool) {
        let mut kept = lock(&self.0);
        kept.failed.get_or_insert_with(|| error.clone());
        kept.has_lost |= has_lost;
    }

    /// The session ended, and the lease with it.
    pub fn lose(&self, error: &Error, has_lost: bool) {
        self.fail(error, has_lost);
        lock(&self.0).over = true;
    }

    /// The failure that was kept.
    pub fn check(&self) -> Result<(), Error> {
        lock(&self.0).failed.clone().map_or(Ok(()), Err)
    }

    /// The same, if something that was written was lost.
    fn check_lost(&self) -> Result<(), Error> {
        let kept = lock(&self.0);
        let failed = kept.failed.clone().filter(|_| kept.has_lost);
        failed.map_or(Ok(()), Err)
    }

    /// A turn has ended.
    pub fn note(&self, turn: Turn) {
        lock(&self.0).turn = turn;
    }

    /// The last turn that has ended.
    pub fn last_turn(&self) -> Turn {
        lock(&self.0).turn
    }

    /// Somebody has the file open.
    pub fn are_there(&self) -> bool {
        lock(&self.0).count > 0
    }
}

/// Where the writer of one file is found.
#[derive(Default)]
pub struct Slot {
    /// Held while the lease is taken or given back: the two do not overlap.
    pub door: tokio::sync::Mutex<()>,
    current: Mutex<Option<Arc<Shared>>>,
    opens: Mutex<Arc<Opens>>,
}

impl Slot {
    /// One more open.
    pub fn open(&self) -> Arc<Opens> {
        let mut opens = lock(&self.opens);
        if lock(&opens.0).over {
            *opens = Arc::default();
        }
        lock(&opens.0).count += 1;
        Arc::clone(&opens)
    }

    /// A failure of a writer, told to those that have the file open now: they may have written to it, too.
    pub fn fail(&self, error: &Error, has_lost: bool) {
        let opens = lock(&self.opens);
        if opens.are_there() {
            opens.fail(error, has_lost);
        }
    }

    /// One open less; true when it was the last.
    pub fn close(&self, of: &Opens) -> bool {
        // Nobody joins these opens in between.
        let _opens = lock(&self.opens);
        let mut kept = lock(&of.0);
        kept.count = kept.count.saturating_sub(1);
        let last = kept.count == 0;
        kept.over |= last;
        last
    }

    /// The failure of those that wrote the file last, if something that they wrote was lost. It stays for others that
    /// have the file open, until somebody opens it for writing anew.
    pub fn check(&self) -> Result<(), Error> {
        lock(&self.opens).check_lost()
    }

    /// The writer, if there is one.
    pub fn current(&self) -> Option<Arc<Shared>> {
        lock(&self.current).clone()
    }
}

/// See the module.
#[derive(Default)]
pub struct Files {
    /// A slot lives as long as someone has it: a reader, a writer, or whoever is about to open or close one.
    slots: Mutex<BTreeMap<Ino, Weak<Slot>>>,
    /// Slots with a writer.
    writing: AtomicUsize,
    layouts: Mutex<HashMap<Ino, Weak<Layout>>>,
    /// Those whose bytes may not be on disk yet.
    closed: Mutex<ClosedFiles>,
    tails: Mutex<Tails>,
    /// How often a lease was given back because another client wants to write.
    recalled: AtomicU64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    // Nothing under these locks is left half-done by a panic.
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Files {
    /// The slot of a file, made when it is missing.
    pub fn slot(&self, ino: Ino) -> Arc<Slot> {
        let mut slots = lock(&self.slots);
        let slot = slots.entry(ino).or_default();
        slot.upgrade().unwrap_or_else(|| {
            let new = Arc::default();
            *slot = Arc::downgrade(&new);
            new
        })
    }

    /// Puts a writer into its slot.
    pub fn enter(&self, slot: &Slot, shared: &Arc<Shared>) {
        if lock(&slot.current).replace(Arc::clone(shared)).is_none() {
            self.writing.fetch_add(1, Ordering::Relaxed);
        }
    }

    /// Takes a writer out of its slot, unless another took its place.
    pub fn leave(&self, slot: &Slot, shared: &Arc<Shared>) {
        let mut current = lock(&slot.current);
        if current
            .as_ref()
            .is_some_and(|current| Arc::ptr_eq(current, shared))
        {
            *current = None;
            self.writing.fetch_sub(1, Ordering::Relaxed);
        }
    }

    /// The slot of a file that is open for writing.
    pub fn writer(&self, ino: Ino) -> Option<(Arc<Slot>, Arc<Shared>)> {
        let slot = lock(&self.slots).get(&ino)?.upgrade()?;
        let shared = slot.current()?;
        Some((slot, shared))
    }

    /// The writer of a file that knows it better than the NameNode: its session stands.
    pub fn knows(&self, ino: Ino) -> Option<Arc<Shared>> {
        let (_, shared) = self.writer(ino)?;
        Some(shared).filter(|shared| shared.has_lease())
    }

    /// All writers.
    pub fn writers(&self) -> Vec<(Arc<Slot>, Arc<Shared>)> {
        // Those who only read have slots, too, and there may be many.
        if self.writing.load(Ordering::Relaxed) == 0 {
            return Vec::new();
        }
        let slots: Vec<_> = lock(&self.slots)
            .values()
            .filter_map(Weak::upgrade)
            .collect();
        slots
            .into_iter()
            .filter_map(|slot| slot.current().map(|shared| (slot, shared)))
            .collect()
    }

    /// How many files have a writer.
    pub fn writing(&self) -> usize {
        self.writing.load(Ordering::Relaxed)
    }

    /// How much memory one writer may fill, bytes: less when there are many.
    pub fn share(&self) -> usize {
        let writers = self.writing.load(Ordering::Relaxed).max(1);
        (limits::DIRTY_IN_ALL / writers).clamp(limits::DIRTY_LEAST, limits::DIRTY_BYTES)
    }

    /// How many pipelines one writer may keep open: fewer when there are many.
    pub fn pipelines(&self) -> usize {
        let writers = self.writing.load(Ordering::Relaxed).max(1);
        (limits::PIPELINES_IN_ALL / writers).clamp(limits::PIPELINES_LEAST, limits::PIPELINES)
    }

    /// Whether any file is open for writing or has bytes that may not be on disk.
    pub fn is_quiet(&self) -> bool {
        self.writing.load(Ordering::Relaxed) == 0 && self.closed().is_empty()
    }

    /// Closed files whose bytes may not be on disk.
    pub fn closed(&self) -> MutexGuard<'_, ClosedFiles> {
        lock(&self.closed)
    }

    /// The last bytes of closed files.
    pub fn tails(&self) -> MutexGuard<'_, Tails> {
        lock(&self.tails)
    }

    /// The places of a file, shared by all who read it.
    pub fn layout(&self, ino: Ino) -> Arc<Layout> {
        let mut layouts = lock(&self.layouts);
        if let Some(layout) = layouts.get(&ino).and_then(Weak::upgrade) {
            return layout;
        }
        let layout = Arc::new(Layout::new(ino));
        layouts.insert(ino, Arc::downgrade(&layout));
        layout
    }

    /// The length of a file changed by other means than its writer.
    pub fn resized(&self, ino: Ino, size: u64) {
        self.closed().resized(ino, size);
        self.changed(ino);
    }

    /// A file changed by other means than its writer.
    pub fn changed(&self, ino: Ino) {
        if let Some(layout) = lock(&self.layouts).get(&ino).and_then(Weak::upgrade) {
            layout.forget();
        }
    }

    /// The NameNode reported this version of a file's contents.
    pub fn observed(&self, ino: Ino, contents: u64) {
        if let Some(layout) = lock(&self.layouts).get(&ino).and_then(Weak::upgrade) {
            layout.observe(contents);
        }
    }

    /// A lease was given back because another client wants to write.
    pub fn note_recalled(&self) {
        self.recalled.fetch_add(1, Ordering::Release);
    }

    /// How often that was so.
    pub fn recalled(&self) -> u64 {
        self.recalled.load(Ordering::Acquire)
    }

    /// Forgets what is of no use any more.
    pub fn prune(&self) {
        lock(&self.slots).retain(|_, slot| slot.strong_count() > 0);
        lock(&self.layouts).retain(|_, layout| layout.strong_count() > 0);
    }
}
