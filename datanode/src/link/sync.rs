//! Syncs all replicas when the leader asks, which it does before a snapshot.

use crate::context::Context;
use crate::reporter::Queue;
use crate::store::detached;
use std::sync::Arc;
use tokio::sync::mpsc;

/// Answers the numbered requests of one connection. The leader repeats a request until it has the answer.
pub(super) async fn serve(
    context: Arc<Context>,
    queue: Arc<Queue>,
    mut requests: mpsc::Receiver<u64>,
) {
    let mut answered = 0;
    while let Some(number) = requests.recv().await {
        if number <= answered {
            continue;
        }
        #[cfg(feature = "mutants")]
        if crate::mutant::SKIPS_SNAPSHOT_SYNC.get() {
            queue.synced(number);
            continue;
        }
        let store = context.store.clone();
        let Ok(failed) = detached(async move { Ok(store.sync_all().await) }).await else {
            continue;
        };
        match failed.first() {
            Some((block, why)) => tracing::warn!("cannot sync block {block} for a snapshot: {why}"),
            None => {
                answered = number;
                queue.synced(number);
            }
        }
    }
}
