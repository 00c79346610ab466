//! Whole clusters, rules and shells, in one thread, in virtual time, from a seed.
//!
//! A run is a function of its seed: what goes wrong once goes wrong again with the same one.

mod backpressure;
mod busy;
mod changed;
mod clocks;
mod cluster;
mod deaths;
mod failover;
mod faults;
mod frozen;
mod fuzz;
mod group;
mod hostile;
mod lent;
mod locks;
mod losses;
mod members;
mod queries;
mod seeds;
mod shortage;
mod smoke;
mod space;
mod trace;
mod user;

/// As in the binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
