//! A value that tasks wait on.
//!
//! Like `tokio::sync::watch`, but deterministic: waiters wake in FIFO order, whereas tokio uses unseeded randomness.

use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The sender was dropped, so the value is final.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the watch channel is closed")]
pub struct Closed;

struct Shared<T> {
    state: Mutex<State<T>>,
    changed: Notify,
}

struct State<T> {
    value: T,
    /// Counts the changes.
    version: u64,
    closed: bool,
}

impl<T> Shared<T> {
    fn lock(&self) -> MutexGuard<'_, State<T>> {
        // A panicking closure may leave a partial update, which is kept.
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Updates the value. Dropping it closes the channel.
pub struct Sender<T>(Arc<Shared<T>>);

/// Observes the value. Clones track changes independently.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    /// The version that was seen last.
    seen: u64,
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Receiver<T> {
        Receiver {
            shared: self.shared.clone(),
            seen: self.seen,
        }
    }
}

/// Creates a channel. The initial value counts as seen.
#[must_use]
pub fn channel<T: Clone>(value: T) -> (Sender<T>, Receiver<T>) {
    let sender = Sender::new(value);
    let receiver = sender.subscribe();
    (sender, receiver)
}

impl<T: Clone> Sender<T> {
    /// Creates a channel without receivers.
    #[must_use]
    pub fn new(value: T) -> Sender<T> {
        Sender(Arc::new(Shared {
            state: Mutex::new(State {
                value,
                version: 0,
                closed: false,
            }),
            changed: Notify::new(),
        }))
    }

    /// Adds a receiver. The current value counts as seen.
    #[must_use]
    pub fn subscribe(&self) -> Receiver<T> {
        Receiver {
            seen: self.0.lock().version,
            shared: self.0.clone(),
        }
    }

    /// The current value.
    #[must_use]
    pub fn get(&self) -> T {
        self.0.lock().value.clone()
    }

    /// Replaces the value and wakes all waiters.
    pub fn set(&self, value: T) {
        self.change(|now| {
            *now = value;
            true
        });
    }

    /// Modifies the value, and wakes all waiters if the closure returns true.
    pub fn change(&self, change: impl FnOnce(&mut T) -> bool) -> bool {
        let changed = {
            let mut state = self.0.lock();
            let changed = change(&mut state.value);
            state.version += u64::from(changed);
            changed
        };
        if changed {
            self.0.changed.notify_waiters();
        }
        changed
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        self.0.lock().closed = true;
        self.0.changed.notify_waiters();
    }
}

impl<T: Clone> Receiver<T> {
    /// The current value, without marking it as seen.
    #[must_use]
    pub fn get(&self) -> T {
        self.shared.lock().value.clone()
    }

    /// Waits for an unseen change and marks it as seen. Cancel-safe.
    ///
    /// # Errors
    /// The sender is gone and the last value was seen.
    pub async fn changed(&mut self) -> Result<(), Closed> {
        loop {
            // Register before checking, so that no change is missed.
            let notified = self.shared.changed.notified();
            {
                let state = self.shared.lock();
                if state.version != self.seen {
                    self.seen = state.version;
                    return Ok(());
                }
                if state.closed {
                    return Err(Closed);
                }
            }
            notified.await;
        }
    }

    /// Waits until the value satisfies `wanted` and marks it as seen. Cancel-safe.
    ///
    /// # Errors
    /// The sender was dropped and the final value does not satisfy `wanted`.
    pub async fn wait_for(&mut self, mut wanted: impl FnMut(&T) -> bool) -> Result<T, Closed> {
        loop {
            let notified = self.shared.changed.notified();
            {
                let state = self.shared.lock();
                self.seen = state.version;
                if wanted(&state.value) {
                    return Ok(state.value.clone());
                }
                if state.closed {
                    return Err(Closed);
                }
            }
            notified.await;
        }
    }
}

impl<T: fmt::Debug> fmt::Debug for Sender<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Sender").field(&self.0.lock().value).finish()
    }
}

impl<T: fmt::Debug> fmt::Debug for Receiver<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let state = self.shared.lock();
        f.debug_tuple("Receiver").field(&state.value).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::World;
    use std::time::Duration;

    #[test]
    fn waiters_wake_in_arrival_order() {
        let world = World::new(1);
        world.run(async {
            let io = world.node("a");
            let sender = Sender::new(0);
            let order = Arc::new(Mutex::new(Vec::new()));
            let mut tasks = Vec::new();
            for number in 0..100 {
                let (mut receiver, order) = (sender.subscribe(), order.clone());
                tasks.push(tokio::spawn(async move {
                    receiver.wait_for(|v| *v == 7).await.unwrap();
                    order.lock().unwrap().push(number);
                }));
            }
            io.sleep(Duration::from_millis(1)).await;
            sender.set(7);
            for task in tasks {
                task.await.unwrap();
            }
            assert_eq!(*order.lock().unwrap(), (0..100).collect::<Vec<_>>());
        });
    }

    #[test]
    fn change_is_seen_once_and_close_is_reported() {
        let world = World::new(1);
        world.run(async {
            let (sender, mut receiver) = channel(1);
            assert!(!sender.change(|_| false));
            sender.set(2);
            sender.set(3);
            let mut other = receiver.clone();
            assert_eq!(receiver.changed().await, Ok(()));
            assert_eq!((receiver.get(), sender.get()), (3, 3));
            let mut late = sender.subscribe();
            drop(sender);
            assert_eq!(receiver.changed().await, Err(Closed));
            assert_eq!(late.changed().await, Err(Closed));
            assert_eq!(other.changed().await, Ok(()));
            assert_eq!(other.wait_for(|v| *v == 3).await, Ok(3));
            assert_eq!(other.wait_for(|v| *v == 4).await, Err(Closed));
        });
    }

    #[test]
    fn change_wakes_a_pending_wait() {
        let world = World::new(1);
        world.run(async {
            let io = world.node("a");
            let (sender, mut receiver) = channel(false);
            let waiting = tokio::spawn(async move { receiver.changed().await });
            io.sleep(Duration::from_millis(1)).await;
            assert!(!waiting.is_finished());
            assert!(sender.change(|v| !std::mem::replace(v, true)));
            assert_eq!(waiting.await.unwrap(), Ok(()));
        });
    }
}
