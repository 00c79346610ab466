//! Starts a future on the calling thread, and moves it to the runtime only when it is first woken.
//!
//! Spawning a future that is waiting for the cluster would wake a worker thread just to register its waker.

use boomfs_io::Boxed;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Wake, Waker};
use tokio::runtime::Handle;

struct Task {
    runtime: Handle,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// The future, after its first poll and until the runtime takes it.
    waiting: Option<Boxed<'static, ()>>,
    is_woken: bool,
}

impl Task {
    fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Wake for Task {
    fn wake(self: Arc<Self>) {
        let is_due = {
            let mut state = self.state();
            !std::mem::replace(&mut state.is_woken, true) && state.waiting.is_some()
        };
        if is_due {
            // A runtime that has shut down drops a new task at once. That must not drop the future here, under the
            // locks of whatever woke it.
            self.runtime.clone().spawn(boomfs_io::boxed(async move {
                let future = self.state().waiting.take();
                if let Some(future) = future {
                    future.await;
                }
            }));
        }
    }
}

/// Runs a future to completion: here until it waits, and then on the runtime.
pub(crate) fn spawn(runtime: &Handle, mut future: Boxed<'static, ()>) {
    let task = Arc::new(Task {
        runtime: runtime.clone(),
        state: Mutex::default(),
    });
    let _entered = runtime.enter();
    let waker = Waker::from(Arc::clone(&task));
    if future
        .as_mut()
        .poll(&mut Context::from_waker(&waker))
        .is_ready()
    {
        return;
    }
    let mut state = task.state();
    if state.is_woken {
        drop(state);
        runtime.spawn(future);
    } else {
        state.waiting = Some(future);
    }
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "real threads are what is tested")]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::sync::oneshot;

    #[tokio::test]
    async fn a_waiting_future_becomes_a_task_only_when_it_is_woken() {
        let runtime = Handle::current();
        let ((wake, woken), (done, is_done)) = (oneshot::channel(), oneshot::channel());
        let future = async move { done.send(woken.await.unwrap()).unwrap() };
        spawn(&runtime, Box::pin(future));
        assert_eq!(runtime.metrics().num_alive_tasks(), 0);
        wake.send(7).unwrap();
        assert_eq!(runtime.metrics().num_alive_tasks(), 1);
        assert_eq!(is_done.await, Ok(7));
    }

    #[tokio::test(flavor = "multi_thread", worker_threads = 2)]
    async fn no_wakeup_is_lost_when_it_races_with_the_first_poll() {
        let runtime = Handle::current();
        for number in 0..5_000 {
            let ((wake, woken), (done, is_done)) = (oneshot::channel(), oneshot::channel());
            runtime.spawn(async move { wake.send(number).unwrap() });
            let future = async move { done.send(woken.await.unwrap()).unwrap() };
            spawn(&runtime, Box::pin(future));
            let result = tokio::time::timeout(Duration::from_secs(30), is_done).await;
            assert_eq!(result, Ok(Ok(number)));
        }
    }
}
