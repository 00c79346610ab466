//! Tells a panic hook which request was being served.

use fuser::RequestId;

tokio::task_local! {
    static CURRENT: RequestId;
}

pub(crate) fn scope<F: Future>(id: RequestId, work: F) -> impl Future<Output = F::Output> {
    CURRENT.scope(id, work)
}

/// The ID of the request whose operation this thread is running.
pub fn current_request() -> Option<u64> {
    CURRENT.try_with(|id| id.0).ok()
}
