//! The writes in progress in this gateway.

use boomfs_client::Ino;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{OwnedMutexGuard, Semaphore, oneshot};

/// The most unacknowledged data of all writes, in bytes.
const BUFFERED: usize = 96 << 20;

/// The writes in progress. A file has one at a time, because all writers of a client share a buffer and a lease.
pub(crate) struct Writers {
    files: Mutex<BTreeMap<Ino, LatestWrite>>,
    pub buffered: Semaphore,
}

struct LatestWrite {
    epoch: u64,
    /// Dropping it tells the write to stop.
    _running: oneshot::Receiver<()>,
    lock: Arc<tokio::sync::Mutex<()>>,
}

/// The right to write a file in this gateway.
pub(crate) struct WriteGuard<'a> {
    writers: &'a Writers,
    ino: Ino,
    /// Closed when a later write wants the file.
    pub superseded: oneshot::Sender<()>,
    _guard: Option<OwnedMutexGuard<()>>,
}

impl Default for Writers {
    fn default() -> Writers {
        Writers {
            files: Mutex::default(),
            buffered: Semaphore::new(BUFFERED),
        }
    }
}

impl Writers {
    fn files(&self) -> MutexGuard<'_, BTreeMap<Ino, LatestWrite>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn count(&self) -> usize {
        self.files().len()
    }

    /// Stops the file's current write and waits for it to end. `None` if that write has a later epoch.
    pub(crate) async fn acquire(&self, ino: Ino, epoch: u64) -> Option<WriteGuard<'_>> {
        let (superseded, _running) = oneshot::channel();
        let lock = {
            let mut files = self.files();
            let lock = match files.get(&ino) {
                Some(latest) if latest.epoch > epoch => return None,
                Some(latest) => Arc::clone(&latest.lock),
                None => Arc::default(),
            };
            files.insert(
                ino,
                LatestWrite {
                    epoch,
                    _running,
                    lock: Arc::clone(&lock),
                },
            );
            lock
        };
        let mut guard = WriteGuard {
            writers: self,
            ino,
            superseded,
            _guard: None,
        };
        guard._guard = Some(lock.lock_owned().await);
        Some(guard)
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        let mut files = self.writers.files();
        if !self.superseded.is_closed() {
            files.remove(&self.ino);
        }
    }
}
