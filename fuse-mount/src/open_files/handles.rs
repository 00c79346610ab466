//! Open file and directory handles.

use crate::convert::OpenMode;
use crate::hash::HashMap;
use boomfs_client::{BackgroundClose, Caller, FileReader, FileWriter, Ino, LeasePeriod};
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Instant;
use tokio::sync::OnceCell;

/// A handle table. A handle's number is the ID of the request that opened it, which is unique across the processes that
/// serve a connection.
#[derive(Debug)]
pub(crate) struct Handles<T> {
    table: Mutex<HashMap<u64, Arc<T>>>,
}

impl<T> Default for Handles<T> {
    fn default() -> Self {
        Handles {
            table: Mutex::default(),
        }
    }
}

impl<T> Handles<T> {
    fn with<R>(&self, act: impl FnOnce(&mut HashMap<u64, Arc<T>>) -> R) -> R {
        act(&mut self.table.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Returns the handle that an earlier process has opened for the same request.
    pub(crate) fn insert(&self, number: u64, item: T) -> Option<Arc<T>> {
        self.with(|table| table.insert(number, Arc::new(item)))
    }

    pub(crate) fn get_or_insert(&self, number: u64, new: impl FnOnce() -> T) -> Arc<T> {
        self.with(|table| table.entry(number).or_insert_with(|| new().into()).clone())
    }

    pub(crate) fn get(&self, number: u64) -> Option<Arc<T>> {
        self.with(|table| table.get(&number).cloned())
    }

    pub(crate) fn remove(&self, number: u64) -> Option<Arc<T>> {
        self.with(|table| table.remove(&number))
    }

    pub(crate) fn len(&self) -> usize {
        self.with(|table| table.len())
    }

    pub(crate) fn map<U>(&self, part: impl Fn(&T) -> U) -> Vec<U> {
        self.with(|table| table.values().map(|handle| part(handle)).collect())
    }

    pub(crate) fn drain(&self) -> Vec<(u64, Arc<T>)> {
        self.with(|table| table.drain().collect())
    }
}

/// An open file description.
pub(crate) struct OpenFile {
    pub ino: Ino,
    pub opened: OpenMode,
    pub opened_at: Instant,
    /// The identity for its writes.
    pub writes_as: Caller,
    /// See [`crate::open_files::open_reads`].
    pub has_read: AtomicBool,
    pub may_read_cache: AtomicBool,
    /// The thread that opened it.
    pub opener: u32,
    /// An earlier process of the mount has opened it.
    pub is_inherited: bool,
    /// That process could not apply the file's writes.
    pub has_conflict: bool,
    /// The process that opened it is in `/proc`.
    pub is_opener_visible: bool,
    pub reader: FileReader,
    /// This handle's share of the write lease. Set by the first write, or by an open that creates or truncates.
    pub writer: OnceCell<FileWriter>,
    /// Set if `close` returned before the data was flushed.
    pub closing: Mutex<Option<BackgroundClose>>,
}

impl OpenFile {
    pub(crate) fn has_deferred_flush(&self) -> bool {
        let closing = self.closing.lock().unwrap_or_else(PoisonError::into_inner);
        closing.is_some()
    }

    /// Takes responsibility for a deferred flush, if one is pending.
    pub(crate) fn take_closing(&self) -> Option<BackgroundClose> {
        let mut closing = self.closing.lock().unwrap_or_else(PoisonError::into_inner);
        closing.take()
    }
}

#[derive(Default)]
pub(crate) struct Releasing(Mutex<HashMap<Ino, FileWriter>>);

impl Releasing {
    fn table(&self) -> MutexGuard<'_, HashMap<Ino, FileWriter>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(&self, writer: &FileWriter) {
        self.table().insert(writer.ino(), writer.clone());
    }

    pub(crate) fn end(&self, ino: Ino) {
        self.table().remove(&ino);
    }

    /// The last lease period of a file that is being released.
    pub(crate) fn last_turn(&self, ino: Ino) -> Option<LeasePeriod> {
        let writer = self.table().get(&ino)?.clone();
        Some(writer.last_turn())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_open_replaces_its_handle() {
        let (handles, a, b) = (Handles::default(), 2, 4);
        assert_eq!(
            (handles.insert(a, 'a'), handles.insert(b, 'b')),
            (None, None)
        );
        assert_eq!(handles.get(a).as_deref(), Some(&'a'));
        assert_eq!(handles.remove(a).as_deref(), Some(&'a'));
        assert_eq!(handles.get(a), None);
        assert_eq!(handles.insert(b, 'c').as_deref(), Some(&'b'));
        assert_eq!(*handles.get_or_insert(b, || 'd'), 'c');
        assert_eq!(*handles.get_or_insert(a, || 'd'), 'd');
        assert_eq!(handles.drain().len(), 2);
        assert_eq!(handles.get(b), None);
    }
}
