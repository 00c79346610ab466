//! The harness of whole-system tests: clusters of real processes of the `boomfs` binary.
//!
//! A [`TestEnv`] is the temporary directory of one test. Its processes and mounts end on drop, even if
//! the test fails.
//!
//! **Invariant:** every wait has a deadline, no port is fixed, and a test kills only its own children.
#![allow(clippy::disallowed_methods)] // Tests watch real processes, with real clocks and files.

mod cluster;
mod fuse;
mod mounts;
mod numbers;
mod test_env;
mod tree;
mod watchdog;

pub use boomfs_drill::{Port, Process, eventually, within};
pub use cluster::{MultiProcess, Up, address};
pub use fuse::{Fuse, fuse};
pub use mounts::Mounts;
pub use numbers::Numbers;
pub use test_env::{Outcome, TestEnv};
pub use tree::{Tree, differences};
