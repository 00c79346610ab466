//! What is remembered to find the locks that cover a caller (`ops/under_locks.rs`).

use crate::calls::per_thread::PerThread;
use crate::procfs;
use boomfs_client::Ino;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

const LINEAGE_AGE: Duration = Duration::from_secs(1);
/// Far less than the time between a session's last confirmation and its expiry.
const RESULT_AGE: Duration = Duration::from_millis(250);

pub(crate) struct LockCover {
    lineages: PerThread<Arc<[u32]>>,
    /// The locks that cover each thread, and the version for which they were found.
    results: PerThread<(u64, Vec<Ino>)>,
    version: AtomicU64,
}

impl LockCover {
    pub(crate) fn new() -> LockCover {
        LockCover {
            lineages: PerThread::new(LINEAGE_AGE),
            results: PerThread::new(RESULT_AGE),
            version: AtomicU64::new(0),
        }
    }

    /// A thread, its process and the ancestors of that.
    pub(crate) async fn lineage(&self, thread: u32) -> Arc<[u32]> {
        if let Some(known) = self.lineages.get(thread) {
            return known;
        }
        let found: Arc<[u32]> = procfs::lineage(thread).await.into();
        self.lineages.insert(thread, found.clone());
        found
    }

    /// The number of locks that have been taken.
    pub(crate) fn version(&self) -> u64 {
        self.version.load(Ordering::SeqCst)
    }

    pub(crate) fn lock_taken(&self) {
        self.version.fetch_add(1, Ordering::SeqCst);
    }

    pub(crate) fn recent(&self, thread: u32, version: u64) -> Option<Vec<Ino>> {
        let (found_at, locks) = self.results.get(thread)?;
        (found_at == version).then_some(locks)
    }

    pub(crate) fn remember(&self, thread: u32, version: u64, locks: Vec<Ino>) {
        self.results.insert(thread, (version, locks));
    }
}
