//! The jobs on stripes that a DataNode has accepted.

use boomfs_wire::BlockId;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::sync::atomic::AtomicU64;
use tokio::sync::Semaphore;

/// `rules/erasure/jobs.olg` has the same number.
const PARALLEL: usize = 2;

pub(crate) struct CodingQueue {
    pub ids: Mutex<BTreeSet<BlockId>>,
    pub running: Semaphore,
    /// The steps that all jobs have completed.
    pub steps: AtomicU64,
}

impl Default for CodingQueue {
    fn default() -> CodingQueue {
        CodingQueue {
            ids: Mutex::default(),
            running: Semaphore::new(PARALLEL),
            steps: AtomicU64::new(0),
        }
    }
}
