//! Deterministic simulation: whole clusters run in one thread, in virtual time.
//!
//! A run depends only on its seed, so every failure can be reproduced.

mod backpressure;
mod busy;
mod changed;
mod clocks;
mod cluster;
mod deaths;
mod everything;
mod existing;
mod failover;
mod faults;
mod frozen;
mod fuzz;
mod gateways;
mod group;
mod hostile;
mod lent;
mod locks;
mod losses;
mod members;
mod membership_changes;
mod partitions;
mod publishing;
mod queries;
mod rollback;
mod seeds;
mod shortage;
mod smoke;
mod space;
mod timestamps;
mod trace;
mod unsynced;
mod user;

/// As in the binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
