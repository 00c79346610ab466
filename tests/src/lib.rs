//! The harness of whole-system tests: clusters of real processes of the `boomfs` binary.
//!
//! A [`Lab`] is the temporary directory of one test. Processes are killed and filesystems unmounted on drop, even if
//! the test fails.
//!
//! **Invariant:** every wait has a deadline, no port is fixed, and a test kills only its own children.
#![allow(clippy::disallowed_methods)] // Tests watch real processes, with real clocks and files.

mod cluster;
mod fuse;
mod lab;
mod mounts;
mod numbers;
mod tree;

pub use boomfs_drill::{Port, Process, eventually, within};
pub use cluster::{Parts, Up, address};
pub use fuse::{Fuse, fuse};
pub use lab::{Lab, Ran};
pub use mounts::Mounts;
pub use numbers::Numbers;
pub use tree::{Tree, differences};
