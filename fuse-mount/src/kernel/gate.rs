//! Stops the threads that read requests, while the operations that they have started go on.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Condvar, Mutex, PoisonError};

#[derive(Default)]
pub(crate) struct Gate {
    is_closed: AtomicBool,
    waiting: AtomicUsize,
    lock: Mutex<()>,
    opened: Condvar,
}

impl Gate {
    /// Blocks while the gate is closed. A thread calls this between two requests.
    pub(crate) fn pass(&self) {
        let is_closed = || self.is_closed.load(Ordering::SeqCst);
        if !is_closed() {
            return;
        }
        let guard = self.lock.lock().unwrap_or_else(PoisonError::into_inner);
        self.waiting.fetch_add(1, Ordering::SeqCst);
        let _guard = self.opened.wait_while(guard, |()| is_closed());
        self.waiting.fetch_sub(1, Ordering::SeqCst);
    }

    pub(crate) fn set_closed(&self, is_closed: bool) {
        let _guard = self.lock.lock().unwrap_or_else(PoisonError::into_inner);
        self.is_closed.store(is_closed, Ordering::SeqCst);
        self.opened.notify_all();
    }

    /// The number of threads that it blocks.
    pub(crate) fn waiting(&self) -> usize {
        self.waiting.load(Ordering::SeqCst)
    }
}
