//! When replicas that are marked bad are verified again: at startup, at a requested scrub, and at growing intervals.

use super::Store;
use super::shared::lock;
use crate::errno::EIO;
use boomfs_wire::BlockId;

const FIRST_PAUSE_NS: u64 = 5_000_000_000;
const LONGEST_PAUSE_NS: u64 = 86_400_000_000_000;

/// The schedule of one bad replica. The default is due at once.
#[derive(Clone, Copy, Default)]
pub(crate) struct Recheck {
    /// Monotonic time.
    due_ns: u64,
    pause_ns: u64,
}

impl Recheck {
    /// Doubles the pause and starts it.
    pub fn postpone(&mut self, now_ns: u64) {
        self.pause_ns = (self.pause_ns * 2).clamp(FIRST_PAUSE_NS, LONGEST_PAUSE_NS);
        self.due_ns = now_ns.saturating_add(self.pause_ns);
    }
}

impl Store {
    /// Makes all bad replicas due.
    pub fn recheck_soon(&self) {
        lock(&self.shared.rechecks)
            .values_mut()
            .for_each(|recheck| *recheck = Recheck::default());
    }

    /// Tries to reinstate the bad replicas that are due. Starts none after a second, so that a shutdown need not wait.
    pub async fn recheck(&self) {
        const ROUND_NS: u64 = 1_000_000_000;
        let (io, rechecks) = (&self.shared.io, &self.shared.rechecks);
        let started_ns = io.mono_ns();
        let due: Vec<BlockId> = lock(rechecks)
            .iter()
            .filter(|(_, recheck)| recheck.due_ns <= started_ns)
            .map(|(block, _)| *block)
            .collect();
        for block in due {
            if io.mono_ns() - started_ns > ROUND_NS {
                return;
            }
            let mut recheck = lock(rechecks).remove(&block).unwrap_or_default();
            if let Ok(replica) = self.get(block)
                && let Err(failure) = replica.reinstate().await
            {
                tracing::info!("{failure}");
                if failure.errno != EIO {
                    // A shortage is no evidence against the replica.
                    recheck = Recheck::default();
                }
                recheck.postpone(io.mono_ns());
                lock(rechecks).insert(block, recheck);
            }
        }
    }
}
