//! Timed histories of client operations.

use serde::{Deserialize, Serialize};
use std::sync::{Mutex, PoisonError};

/// One operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation<O, A> {
    /// The client, which runs one operation at a time.
    pub process: u64,
    /// The request.
    pub op: O,
    /// Start time, in ns since the drill started.
    pub begun_ns: u64,
    /// End time and result. If `None`, the operation may have taken effect at any time after its start, or never.
    pub ended: Option<(u64, A)>,
}

/// Gathers operations of many clients.
#[derive(Debug)]
pub struct Recorder<O, A>(Mutex<Vec<Operation<O, A>>>);

impl<O, A> Default for Recorder<O, A> {
    fn default() -> Self {
        Recorder(Mutex::default())
    }
}

impl<O, A> Recorder<O, A> {
    /// Records a completed or abandoned operation.
    pub fn add(&self, operation: Operation<O, A>) {
        let mut all = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        all.push(operation);
    }

    /// Removes and returns all operations, sorted by start time.
    pub fn take(&self) -> Vec<Operation<O, A>> {
        let mut all = std::mem::take(&mut *self.0.lock().unwrap_or_else(PoisonError::into_inner));
        all.sort_by_key(|operation| operation.begun_ns);
        all
    }
}
