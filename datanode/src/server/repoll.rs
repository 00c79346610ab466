//! Lets the parts of one task wake each other cheaply.
//!
//! Tokio treats a task that is woken while it runs as yielding, and wakes another worker thread to take it over.

use futures_util::task::AtomicWaker;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::task::{Context, Poll, Wake, Waker};

/// After so many polls in a row, other tasks get a turn.
const MAX_POLLS: usize = 8;

#[derive(Default)]
struct Wakeup {
    is_woken: AtomicBool,
    /// Empty during a poll.
    task: AtomicWaker,
}

impl Wake for Wakeup {
    fn wake(self: Arc<Self>) {
        self.is_woken.store(true, Ordering::SeqCst);
        self.task.wake();
    }
}

/// Awaits a future, and polls it again at once if it is woken during a poll.
pub(super) async fn repoll<F: Future>(mut future: Pin<&mut F>) -> F::Output {
    let wakeup = Arc::new(Wakeup::default());
    let waker = Waker::from(wakeup.clone());
    poll_fn(|task| {
        for _ in 0..MAX_POLLS {
            wakeup.task.take();
            // A swap also acquires what the last waker has written.
            wakeup.is_woken.swap(false, Ordering::SeqCst);
            let poll = future.as_mut().poll(&mut Context::from_waker(&waker));
            if poll.is_ready() {
                return poll;
            }
            wakeup.task.register(task.waker());
            if !wakeup.is_woken.load(Ordering::SeqCst) {
                return Poll::Pending;
            }
        }
        task.waker().wake_by_ref();
        Poll::Pending
    })
    .await
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::cell::Cell;
    use std::pin::pin;

    #[test]
    fn the_task_is_woken_only_between_polls_or_to_yield() {
        for (wakeups, expected) in [(0, (1, false)), (2, (3, false)), (99, (MAX_POLLS, true))] {
            let (polls, waker) = (Cell::new(0), AtomicWaker::new());
            let inner = pin!(poll_fn(|context| {
                waker.register(context.waker());
                if polls.replace(polls.get() + 1) < wakeups {
                    context.waker().wake_by_ref();
                }
                Poll::<()>::Pending
            }));
            let (task, outer) = (Arc::new(Wakeup::default()), pin!(repoll(inner)));
            let poll = outer.poll(&mut Context::from_waker(&task.clone().into()));
            assert!(poll.is_pending());
            assert_eq!(
                (polls.get(), task.is_woken.swap(false, Ordering::SeqCst)),
                expected
            );
            waker.wake();
            assert!(task.is_woken.load(Ordering::SeqCst));
        }
    }
}
