//! Orders page cache reads after the writes that they overlap.
//!
//! The kernel copies a write into its pages, unlocks them, and then sends the request. If they are invalidated before
//! the reply, a read would fill them with the old contents, and those would stay cached.

use boomfs_client::Ino;
use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::SetOnce;

struct Write {
    ino: Ino,
    range: Range<u64>,
    done: SetOnce<()>,
}

/// The write requests in progress.
#[derive(Default)]
pub(crate) struct PendingWrites(Mutex<Vec<Arc<Write>>>);

impl PendingWrites {
    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Write>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(&self, ino: Ino, offset: u64, length: usize) -> PendingWrite<'_> {
        let write = Arc::new(Write {
            ino,
            range: offset..offset + length as u64,
            done: SetOnce::new(),
        });
        self.lock().push(write.clone());
        PendingWrite { all: self, write }
    }

    /// Waits for a write that overlaps the range. False if there is none.
    pub(crate) async fn wait(&self, ino: Ino, range: &Range<u64>) -> bool {
        let overlaps = |write: &&Arc<Write>| {
            write.ino == ino && write.range.start < range.end && range.start < write.range.end
        };
        let Some(write) = self.lock().iter().find(overlaps).cloned() else {
            return false;
        };
        write.done.wait().await;
        true
    }
}

/// Ends the write when dropped.
pub(crate) struct PendingWrite<'a> {
    all: &'a PendingWrites,
    write: Arc<Write>,
}

impl Drop for PendingWrite<'_> {
    fn drop(&mut self) {
        self.all
            .lock()
            .retain(|other| !Arc::ptr_eq(other, &self.write));
        let _ = self.write.done.set(());
    }
}
