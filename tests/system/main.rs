//! Tests of the whole system: real processes of the `boomfs` binary, mounted.
//!
//! Most need root and `/dev/fuse` and fail without them. `BOOMFS_SKIP_FUSE=1` skips those.
#![allow(clippy::disallowed_methods)] // Tests watch real processes, with real clocks and files.

mod backup;
mod certificates;
mod clocks;
mod commands;
mod crashes;
mod deaths;
mod disks;
mod docs;
mod everything;
mod failover;
mod files;
mod hdfs;
mod host_names;
mod http;
mod imports;
mod install;
mod kernel;
mod lent;
mod listings;
mod locks;
mod logs;
mod losses;
mod machines;
mod mount_options;
mod mounts;
mod olg;
mod open_files;
mod partitions;
mod parts;
mod paths;
mod permissions;
mod placement;
mod promises;
mod provenance;
mod queries;
mod query_guide;
mod query_tool;
mod ranges;
mod recovered_replicas;
mod replication;
mod rolling_upgrades;
mod rot;
mod saved_text;
mod shared;
mod shortage;
mod sparse_files;
mod strangers;
mod together;
mod trash;
mod trees;
mod unmount;
mod upgrades;
mod xattrs;

use boomfs_tests::Lab;
use std::time::Duration;

/// A deadline that only a failure should reach.
const MINUTE: Duration = Duration::from_secs(60);

fn lab() -> anyhow::Result<Lab> {
    Lab::new(env!("CARGO_BIN_EXE_boomfs"))
}
