//! Fault-injection tests on clusters of real processes. This crate is internal and has no supported API.
//!
//! Clients record their operations (`history`) while nodes are killed, paused and partitioned. `linearizability` checks
//! the histories, and `report` presents the results and failover times.
//!
//! **Invariant:** a drill signals only processes that it started. Faults on an existing cluster are injected only
//! through the commands in its cluster file.
#![doc(hidden)]
#![allow(clippy::disallowed_methods)] // Drills are about real processes, with real clocks and files.

mod action;
mod append_log;
mod application;
pub mod cluster;
#[cfg(test)]
mod cross_check;
pub mod digests;
mod disk;
pub mod drill;
mod elections;
pub mod everything;
pub mod existing;
pub mod hdfs;
pub mod history;
pub mod hosts;
mod html;
mod identify;
pub mod junit;
mod leaders;
pub mod linearizability;
pub mod model;
pub mod mounted;
pub mod network;
mod port;
mod preload;
mod process;
mod random;
pub mod report;
pub mod scenario;
pub mod schedule;
mod settings;
mod supervised;
pub mod target;
mod tool;
mod wait;
mod work_dir;
pub mod workload;

pub use {
    port::Port,
    process::Process,
    supervised::Supervised,
    wait::{eventually, within},
};
