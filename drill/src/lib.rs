//! Fault-injection tests on clusters of real processes.
//!
//! Clients record their operations ([`history`]) while nodes are killed, paused and partitioned. [`linear`] checks the
//! histories for linearizability, and [`report`] presents the results and failover times.
//!
//! **Invariant:** a drill signals only processes that it started. Faults on an existing cluster are injected only
//! through the commands in its cluster file.
#![allow(clippy::disallowed_methods)] // Drills are about real processes, with real clocks and files.

mod action;
pub mod cluster;
#[cfg(test)]
mod cross;
mod disk;
pub mod drill;
pub mod everything;
pub mod given;
mod ground;
pub mod hdfs;
pub mod history;
mod leaders;
pub mod linear;
pub mod log;
mod look;
mod many;
pub mod model;
pub mod mounted;
pub mod network;
mod port;
mod process;
pub mod report;
pub mod scenario;
pub mod schedule;
mod settings;
pub mod target;
mod wait;
pub mod workload;

pub use port::Port;
pub use process::Process;
pub use wait::{eventually, within};
