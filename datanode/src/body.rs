//! The body of a request while it arrives. A DataNode forwards each part at once, so all hops of a pipeline overlap.

use crate::errno::{EIO, Res, fail};
use crate::mutex::lock;
use bytes::Bytes;
use std::sync::{Arc, Mutex};
use tokio::sync::Notify;

/// Clones share the data.
#[derive(Clone)]
pub(crate) struct Body {
    len: usize,
    shared: Arc<Shared>,
}

#[derive(Default)]
struct Shared {
    state: Mutex<State>,
    changed: Notify,
}

#[derive(Default)]
struct State {
    /// What has arrived, with the offsets, until there is an outcome.
    parts: Vec<(usize, Bytes)>,
    outcome: Option<Res<Bytes>>,
    /// When data last reached this or a later member, in monotonic ns.
    progress_ns: u64,
}

impl From<Bytes> for Body {
    fn from(bytes: Bytes) -> Body {
        let body = Body::arriving(bytes.len());
        body.finish(Some(bytes));
        body
    }
}

impl Body {
    pub(crate) fn arriving(len: usize) -> Body {
        Body {
            len,
            shared: Arc::default(),
        }
    }

    pub(crate) fn empty() -> Body {
        Bytes::new().into()
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// Publishes what is new in the bytes that have arrived so far.
    pub(crate) fn extend_to(&self, arrived: &[u8], now_ns: u64) {
        let mut state = lock(&self.shared.state);
        let end = state.parts.last().map_or(0, |(at, part)| at + part.len());
        if let Some(new) = arrived.get(end..).filter(|new| !new.is_empty()) {
            state.parts.push((end, Bytes::copy_from_slice(new)));
            state.progress_ns = now_ns;
            self.shared.changed.notify_waiters();
        }
    }

    /// Publishes the whole body, or that the rest will not arrive.
    pub(crate) fn finish(&self, whole: Option<Bytes>) {
        let mut state = lock(&self.shared.state);
        state.parts = Vec::new();
        state.outcome =
            Some(whole.ok_or_else(|| fail(EIO, "the connection ended in the middle of a request")));
        self.shared.changed.notify_waiters();
    }

    pub(crate) fn note_progress(&self, now_ns: u64) {
        lock(&self.shared.state).progress_ns = now_ns;
    }

    pub(crate) fn progress_ns(&self) -> u64 {
        lock(&self.shared.state).progress_ns
    }

    /// The whole body, if it has arrived.
    pub(crate) fn complete(&self) -> Option<Bytes> {
        lock(&self.shared.state).outcome.clone()?.ok()
    }

    pub(crate) async fn whole(&self) -> Res<Bytes> {
        self.wait(|state| state.outcome.clone()).await
    }

    /// The next bytes. `offset` must be 0 or the end of an earlier result.
    pub(crate) async fn part(&self, offset: usize) -> Res<Bytes> {
        self.wait(|state| match &state.outcome {
            Some(outcome) => Some(outcome.clone().map(|whole| whole.slice(offset..))),
            None => {
                let next = state.parts.partition_point(|(at, _)| *at < offset);
                state.parts.get(next).map(|(_, part)| Ok(part.clone()))
            }
        })
        .await
    }

    async fn wait<T>(&self, find: impl Fn(&State) -> Option<T>) -> T {
        loop {
            let changed = self.shared.changed.notified();
            if let Some(found) = find(&lock(&self.shared.state)) {
                return found;
            }
            changed.await;
        }
    }
}
