//! Briefly remembers a result for each calling thread, so that a series of writes computes it once.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::hash::HashMap;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

type Known<T> = Option<(Instant, HashMap<u32, T>)>;

pub(crate) struct PerThread<T> {
    max_age: Duration,
    known: Mutex<Known<T>>,
}

impl<T: Clone> PerThread<T> {
    pub(crate) fn new(max_age: Duration) -> PerThread<T> {
        let known = Mutex::default();
        PerThread { max_age, known }
    }

    fn known(&self) -> MutexGuard<'_, Known<T>> {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        known.take_if(|(since, _)| since.elapsed() > self.max_age);
        known
    }

    pub(crate) fn get(&self, thread: u32) -> Option<T> {
        self.known().as_ref()?.1.get(&thread).cloned()
    }

    pub(crate) fn insert(&self, thread: u32, value: T) {
        let mut known = self.known();
        let (_, all) = known.get_or_insert_with(|| (Instant::now(), HashMap::default()));
        all.insert(thread, value);
    }
}
