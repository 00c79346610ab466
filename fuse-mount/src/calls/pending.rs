//! Requests in progress, which other requests can wait for.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::SetOnce;

struct Request<T> {
    subject: T,
    done: SetOnce<()>,
}

pub(crate) struct Pending<T>(Mutex<Vec<Arc<Request<T>>>>);

impl<T> Pending<T> {
    pub(crate) fn new() -> Self {
        Pending(Mutex::default())
    }

    fn lock(&self) -> MutexGuard<'_, Vec<Arc<Request<T>>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn begin(&self, subject: T) -> Guard<'_, T> {
        let done = SetOnce::new();
        let request = Arc::new(Request { subject, done });
        self.lock().push(request.clone());
        Guard { all: self, request }
    }

    pub(crate) fn for_each(&self, visit: impl Fn(&T)) {
        self.lock()
            .iter()
            .for_each(|request| visit(&request.subject));
    }

    /// Waits for one matching request. False if there is none.
    pub(crate) async fn wait(&self, matches: impl Fn(&T) -> bool) -> bool {
        let Some(request) = self.lock().iter().find(|r| matches(&r.subject)).cloned() else {
            return false;
        };
        request.done.wait().await;
        true
    }
}

/// Ends the request when dropped.
pub(crate) struct Guard<'a, T> {
    all: &'a Pending<T>,
    request: Arc<Request<T>>,
}

impl<T> Guard<'_, T> {
    pub(crate) fn subject(&self) -> &T {
        &self.request.subject
    }
}

impl<T> Drop for Guard<'_, T> {
    fn drop(&mut self) {
        self.all
            .lock()
            .retain(|other| !Arc::ptr_eq(other, &self.request));
        let _ = self.request.done.set(());
    }
}
