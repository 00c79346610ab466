//! Layer 3: block I/O with DataNodes.
//!
//! This layer locates, reads, writes and syncs blocks within the client's connection and memory budgets. It knows
//! nothing of open files.

pub(crate) mod budget;
mod bundles;
pub(crate) mod chunks;
mod commits;
pub(crate) mod connection;
pub(crate) mod datanodes;
pub(crate) mod fetch;
mod health;
mod hedging;
pub(crate) mod layout;
pub(crate) mod pipeline;
pub(crate) mod pool;
pub(crate) mod replica;
mod seek;
pub(crate) mod stripes;
pub(crate) mod sync;
pub(crate) mod tails;
pub(crate) mod unsynced;
pub(crate) mod verify;
