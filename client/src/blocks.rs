//! Layer 3: block I/O with DataNodes.
//!
//! This layer locates, reads, writes and syncs blocks within the client's connection and memory budgets. It knows
//! nothing of open files.

pub mod budget;
mod bundles;
pub mod chunks;
mod commits;
pub mod connection;
pub mod fetch;
mod health;
mod hedging;
pub mod layer;
pub mod layout;
pub mod pipeline;
pub mod pool;
pub mod replica;
mod seek;
pub mod stripes;
pub mod sync;
pub mod tails;
pub mod unsynced;
pub mod verify;
