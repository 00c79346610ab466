//! What a gateway has done since it started.

use std::collections::BTreeMap;
use std::sync::atomic::AtomicU64;
use std::sync::{Mutex, PoisonError};

/// The counters of a gateway.
#[derive(Debug, Default)]
pub struct Metrics {
    /// Connections accepted on the port for `hdfs://`.
    pub connections: AtomicU64,
    /// Calls, requests and transfers that failed to authenticate.
    pub refused_logins: AtomicU64,
    /// File data sent to clients, in bytes.
    pub read_bytes: AtomicU64,
    /// The part of it that the gateway has read from replica files itself.
    pub short_circuit_bytes: AtomicU64,
    /// File data received from clients, in bytes.
    pub written_bytes: AtomicU64,
    /// Pipelines that clients have recovered through this gateway.
    pub recoveries: AtomicU64,
    calls: Mutex<BTreeMap<String, CallCounts>>,
}

/// The finished calls of one method or WebHDFS operation.
#[derive(Clone, Copy, Debug, Default)]
pub struct CallCounts {
    /// All calls.
    pub total: u64,
    /// Those that ended with an exception.
    pub failed: u64,
    /// The sum of their durations.
    pub time_ns: u64,
}

impl Metrics {
    /// `method` must be one that exists, or clients could add any number of series.
    pub(crate) fn count_call(&self, method: &str, has_failed: bool, time_ns: u64) {
        let mut calls = self.calls.lock().unwrap_or_else(PoisonError::into_inner);
        let counts = match calls.get_mut(method) {
            Some(counts) => counts,
            None => calls.entry(method.to_owned()).or_default(),
        };
        counts.total += 1;
        counts.failed += u64::from(has_failed);
        counts.time_ns += time_ns;
    }

    /// The calls by method.
    pub fn calls(&self) -> BTreeMap<String, CallCounts> {
        self.calls
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}
