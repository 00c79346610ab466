//! Tests of the NameNode's rules on the engine, without a server: requests in, batches decided, replies out.
//!
//! `BOOMFS_RULES` names a directory of rule files to test instead of the built-in ones; `BOOMFS_CASES` is the number of
//! cases of each property (7 by default, 64 with `BOOMFS_TEST_SCALE=10`); `BOOMFS_SEED` is the seed of the model's.
//! Each input goes both to the generated rules and to an interpreted copy with invariants (`lockstep.rs`).

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]
#![allow(
    clippy::disallowed_methods,
    reason = "tests read rule files and variables of the environment"
)]

#[allow(
    dead_code,
    reason = "the driver serves more kinds of test than there are yet"
)]
#[path = "suite/driver.rs"]
mod driver;

#[path = "suite/helpers.rs"]
mod helpers;

#[path = "suite/lockstep.rs"]
mod lockstep;

#[path = "suite/resource_limits.rs"]
mod resource_limits;

#[path = "suite/plans.rs"]
mod plans;

#[path = "suite/namespace.rs"]
mod namespace;

#[path = "suite/order.rs"]
mod order;

#[path = "suite/sessions.rs"]
mod sessions;

#[path = "suite/block_views.rs"]
mod block_views;
#[path = "suite/blocks.rs"]
mod blocks;

#[path = "suite/changes.rs"]
mod changes;

#[path = "suite/expiry.rs"]
mod expiry;

#[path = "suite/read_times.rs"]
mod read_times;

#[path = "suite/recalls.rs"]
mod recalls;

#[path = "suite/delegations.rs"]
mod delegations;

#[path = "suite/existing_directories.rs"]
mod existing_directories;

#[path = "suite/adoption.rs"]
mod adoption;

#[path = "suite/stripes.rs"]
mod stripes;

#[path = "suite/fencing.rs"]
mod fencing;

#[path = "suite/locks.rs"]
mod locks;

#[path = "suite/make_directories.rs"]
mod make_directories;

#[path = "suite/members.rs"]
mod members;

#[path = "suite/datanodes.rs"]
mod datanodes;

#[path = "suite/deletions.rs"]
mod deletions;

#[path = "suite/datanode_removal.rs"]
mod datanode_removal;

#[path = "suite/admission.rs"]
mod admission;

#[path = "suite/time.rs"]
mod time;

#[path = "suite/repair.rs"]
mod repair;

#[path = "suite/placement.rs"]
mod placement;

#[path = "suite/replica_moves.rs"]
mod replica_moves;

#[path = "suite/policies.rs"]
mod policies;

#[path = "suite/open_file_repair.rs"]
mod open_file_repair;

#[path = "suite/rollback.rs"]
mod rollback;

#[path = "suite/salvage.rs"]
mod salvage;

#[path = "suite/paxos.rs"]
mod paxos;

#[path = "suite/permissions.rs"]
mod permissions;

#[path = "suite/reads.rs"]
mod reads;

#[path = "suite/quotas.rs"]
mod quotas;

#[path = "suite/tree.rs"]
mod tree;

#[path = "suite/totals.rs"]
mod totals;

#[path = "suite/trace.rs"]
mod trace;

#[path = "suite/model.rs"]
mod model;

#[path = "suite/xattrs.rs"]
mod xattrs;

#[path = "suite/holes.rs"]
mod holes;

#[path = "suite/streams.rs"]
mod streams;

#[path = "suite/sweep.rs"]
mod sweep;

#[path = "suite/trash.rs"]
mod trash;

#[path = "suite/accounts.rs"]
mod accounts;

#[path = "suite/levels.rs"]
mod levels;

#[path = "suite/reclaim.rs"]
mod reclaim;

#[path = "suite/restore.rs"]
mod restore;

#[path = "suite/shared_blocks.rs"]
mod shared_blocks;

#[path = "suite/snapshots.rs"]
mod snapshots;

#[path = "suite/fsck.rs"]
mod fsck;

#[path = "suite/upgrades.rs"]
mod upgrades;

/// The allocator of the binary. The engine allocates heavily.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

#[path = "suite/outdated_log.rs"]
mod outdated_log;

#[path = "suite/settings.rs"]
mod settings;
