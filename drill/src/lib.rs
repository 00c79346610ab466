//! Fault-injection tests on clusters of real processes. This crate is internal and has no supported API.
//!
//! Clients record their operations (`history`) while nodes are killed, paused and partitioned. `linearizability` checks
//! the histories, and `report` presents the results and failover times.
//!
//! **Invariant:** a drill signals only processes that it started. Faults on an existing cluster are injected only
//! through the commands in its cluster file.
#![allow(clippy::disallowed_methods)] // Drills are about real processes, with real clocks and files.

mod action;
#[doc(hidden)]
pub mod append_log;
mod application;
#[doc(hidden)]
pub mod cluster;
#[cfg(test)]
mod cross_check;
#[doc(hidden)]
pub mod digests;
mod disk;
#[doc(hidden)]
pub mod drill;
mod elections;
#[doc(hidden)]
pub mod everything;
#[doc(hidden)]
pub mod existing;
#[doc(hidden)]
pub mod hdfs;
#[doc(hidden)]
pub mod history;
#[doc(hidden)]
pub mod hosts;
mod html;
mod identify;
#[doc(hidden)]
pub mod junit;
mod leaders;
#[doc(hidden)]
pub mod linearizability;
#[doc(hidden)]
pub mod model;
#[doc(hidden)]
pub mod mounted;
#[doc(hidden)]
pub mod network;
mod port;
mod preload;
mod process;
mod random;
#[doc(hidden)]
pub mod report;
#[doc(hidden)]
pub mod scenario;
#[doc(hidden)]
pub mod schedule;
mod settings;
mod supervised;
#[doc(hidden)]
pub mod target;
mod tool;
mod wait;
mod work_dir;
#[doc(hidden)]
pub mod workload;

#[doc(hidden)]
pub use {
    port::Port,
    process::Process,
    supervised::Supervised,
    wait::{eventually, within},
};
