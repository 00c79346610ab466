//! Handles whose `close` returned before the flush. RELEASE normally follows at once and flushes them. If a duplicate
//! descriptor keeps a handle open, it is flushed after a short time instead.
//!
//! One task waits for all handles, because a timer for each would wake a thread twice for every file.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use std::collections::VecDeque;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::time::Instant;

/// How long a handle waits for RELEASE, at least. It waits up to twice as long.
const RELEASE_SOON: Duration = Duration::from_millis(10);

/// Handle numbers and the times at which they are due, in order. `None` while no task waits for them.
type Queue = Option<VecDeque<(Instant, u64)>>;

#[derive(Default)]
pub(crate) struct DeferredFlushes {
    queue: Mutex<Queue>,
    expedited: Notify,
}

impl DeferredFlushes {
    fn queue(&self) -> MutexGuard<'_, Queue> {
        self.queue.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Returns true if the caller must start a task that calls [`DeferredFlushes::next`] until it returns `None`.
    pub(crate) fn add(&self, handle: u64) -> bool {
        let mut queue = self.queue();
        let needs_task = queue.is_none();
        let due = Instant::now() + RELEASE_SOON;
        queue.get_or_insert_default().push_back((due, handle));
        needs_task
    }

    /// Makes all handles due, for a call that waits for their flushes.
    pub(crate) fn expedite(&self) {
        if let Some(waiting) = self.queue().as_mut().filter(|waiting| !waiting.is_empty()) {
            let now = Instant::now();
            waiting.iter_mut().for_each(|(due, _)| *due = now);
            self.expedited.notify_one();
        }
    }

    /// Waits for the next handles that are due.
    pub(crate) async fn next(&self) -> Option<Vec<u64>> {
        let _ = tokio::time::timeout(RELEASE_SOON, self.expedited.notified()).await;
        let mut queue = self.queue();
        queue.take_if(|waiting| waiting.is_empty());
        let (waiting, now) = (queue.as_mut()?, Instant::now());
        let due = waiting.partition_point(|(at, _)| *at <= now);
        Some(waiting.drain(..due).map(|(_, handle)| handle).collect())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::pin::pin;
    use std::task::{Context, Poll, Waker};

    #[tokio::test]
    async fn one_task_gets_every_handle_once_after_its_delay() {
        let (deferred, start) = (DeferredFlushes::default(), Instant::now());
        assert_eq!([deferred.add(1), deferred.add(2)], [true, false]);
        assert_eq!(deferred.next().await, Some(vec![1, 2]));
        assert!(start.elapsed() >= RELEASE_SOON);
        assert!(!deferred.add(3), "the task is still running");
        assert_eq!(deferred.next().await, Some(vec![3]));
        assert_eq!(deferred.next().await, None);
        assert!(deferred.add(4), "the task has ended");
    }

    #[tokio::test]
    async fn expedited_handles_need_no_timer() {
        let deferred = DeferredFlushes::default();
        deferred.add(1);
        deferred.expedite();
        let next = pin!(deferred.next()).poll(&mut Context::from_waker(Waker::noop()));
        assert_eq!(next, Poll::Ready(Some(vec![1])));
    }
}
