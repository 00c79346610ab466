//! Calls that can block for as long as another process wants, such as reads of its files in `/proc`.

use std::sync::OnceLock;
use std::time::Duration;
use tokio::runtime::{Builder, Runtime};

/// Only its blocking threads are used. Stuck calls thus take no threads from disk I/O, and do not delay the shutdown of
/// the main runtime.
static THREADS: OnceLock<Option<Runtime>> = OnceLock::new();

pub(crate) async fn call<T: Send + 'static>(
    limit: Duration,
    call: impl FnOnce() -> T + Send + 'static,
) -> Option<T> {
    let threads = THREADS.get_or_init(|| {
        Builder::new_current_thread()
            .thread_name("isolated")
            .build()
            .ok()
    });
    let mut running = threads.as_ref()?.spawn_blocking(call);
    let outcome = tokio::time::timeout(limit, &mut running).await;
    // This removes a call that still waits for a thread.
    running.abort();
    outcome.ok()?.ok()
}
