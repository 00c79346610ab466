//! What all requests share: their caller, scheduling, interruption and statistics.

pub(crate) mod caller;
pub(crate) mod counters;
pub(crate) mod culprit;
pub(crate) mod eager;
pub(crate) mod pending;
pub(crate) mod per_thread;
pub(crate) mod requests;
pub(crate) mod stats;
