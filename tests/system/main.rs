//! Tests of the whole system: real processes of the `boomfs` binary, mounted.
//!
//! They run only with `--test system`. Most need root, `/dev/fuse` and the packages in `.ci/install-tools`.
//! `BOOMFS_SKIP_FUSE=1` skips those.
#![allow(clippy::disallowed_methods)] // Tests watch real processes, with real clocks and files.

#[macro_use]
extern crate boomfs_tests;

mod applications;
mod backup;
mod certificates;
mod changes;
mod clocks;
mod cluster_identity;
mod concurrent_mounts;
mod copies;
mod crashes;
mod data_loss;
mod delegations;
mod disks;
mod docs;
mod drills;
mod erasure;
mod everything;
mod expiry;
mod failover;
mod file_ranges;
mod files;
mod guarantees;
mod host_names;
mod install;
mod invalidation;
mod journals;
mod kernel;
mod listings;
mod locks;
mod logs;
mod many_disks;
mod mount_crashes;
mod mount_options;
mod mounts;
mod node_failures;
mod olg;
mod olg_serve;
mod open_files;
mod page_cache;
mod partitions;
mod paths;
mod permissions;
mod placement;
mod provenance;
mod query_checks;
mod query_guide;
mod query_library;
mod query_tool;
mod query_tree;
mod read_times;
mod recovered_replicas;
mod remote_hosts;
mod replication;
mod rolling_upgrades;
mod round_trips;
mod scrubbing;
mod shared_writers;
mod shortage;
mod snapshots;
mod sparse_files;
mod stale_state;
mod supervisor;
mod testbed;
mod text_encodings;
mod tokens;
mod trash;
mod unmount;
mod upgrades;
mod views;
mod xattrs;

use boomfs_tests::TestEnv;
use std::time::Duration;

/// A deadline that only a failure should reach.
const MINUTE: Duration = Duration::from_secs(60);

fn test_env() -> anyhow::Result<TestEnv> {
    TestEnv::new(env!("CARGO_BIN_EXE_boomfs"))
}
