//! The tests with real processes that `cargo test` runs by default. They are quick, and need no further packages.
//!
//! Most need root and `/dev/fuse`. `BOOMFS_SKIP_FUSE=1` skips those.
#![allow(clippy::disallowed_methods)] // Tests watch real processes, with real clocks and files.

#[macro_use]
extern crate boomfs_tests;

mod commands;
mod hdfs;
mod http;
mod imports;
mod queries;
mod smoke;
mod takeover;
mod trees;

use boomfs_tests::TestEnv;
use std::time::Duration;

/// A deadline that only a failure should reach.
const MINUTE: Duration = Duration::from_secs(60);

fn test_env() -> anyhow::Result<TestEnv> {
    TestEnv::new(env!("CARGO_BIN_EXE_boomfs"))
}
