//! Truncates the replicas of truncated blocks, on the leader's order.

use super::Store;
use crate::mutex::lock;
use boomfs_wire::ReplicaInfo;
use futures_util::StreamExt;
use std::sync::Arc;

/// The replicas that share a sync of the journal.
const PARALLEL: usize = 16;
/// How long a former length is remembered. Clients sync a closed file within seconds.
const REMEMBERED_NS: u64 = 600_000_000_000;

impl Store {
    /// Skips an order that arrives during another. The leader repeats it until the new lengths are reported.
    pub(crate) async fn shorten(self: Arc<Self>, replicas: Vec<ReplicaInfo>) {
        let Ok(_turn) = self.shortening.try_lock() else {
            return;
        };
        let now_ns = self.shared.io.mono_ns();
        lock(&self.shortened).retain(|_, (at_ns, _)| now_ns - *at_ns < REMEMBERED_NS);
        futures_util::stream::iter(replicas)
            .for_each_concurrent(PARALLEL, |wanted| self.shorten_one(wanted, now_ns))
            .await;
    }

    async fn shorten_one(&self, wanted: ReplicaInfo, now_ns: u64) {
        let Ok(replica) = self.get(wanted.block) else {
            return;
        };
        if let Some(before) = replica.info() {
            let key = (before.block, before.generation);
            lock(&self.shortened)
                .entry(key)
                .or_insert((now_ns, before.length));
        }
        if let Err(e) = replica.shorten(wanted.generation, wanted.length).await {
            tracing::warn!("cannot shorten a replica: {e}");
        }
        if let Some(info) = replica.info() {
            self.shared.reporter.changed_now(info);
        }
    }

    /// What a sync can still require of a replica. Its writer may not know that another client has truncated the file.
    pub(super) fn required_for_sync(&self, mut written: ReplicaInfo) -> ReplicaInfo {
        let before = lock(&self.shortened)
            .get(&(written.block, written.generation))
            .copied();
        if before.is_some_and(|(_, length)| length >= written.length) {
            written.length = 0;
        }
        written
    }
}
