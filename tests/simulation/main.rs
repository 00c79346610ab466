//! Deterministic simulation: whole clusters run in one thread, in virtual time.
//!
//! A run depends only on its seed, so every failure can be reproduced.

mod backpressure;
mod bit_rot;
mod call_pairs;
mod change_log;
mod checkpoint_transfer;
mod client_crashes;
mod clocks;
mod cluster;
mod damaged_namenode;
mod data_loss;
mod delegations;
mod erasure;
mod everything;
mod existing_directories;
mod failover;
mod faults;
mod file_size;
mod frozen;
mod full_disks;
mod fuzz;
mod gateways;
mod group;
mod hints;
mod interrupted_overwrites;
mod journals;
mod locks;
mod malicious_peer;
mod members;
mod membership_changes;
mod model_client;
mod mutated_input;
mod outages;
mod overload;
mod partial_failures;
mod partitions;
mod paths;
mod policies;
mod publishing;
mod queries;
mod referrals;
mod replica_files;
mod rollback;
mod seeds;
mod shortage;
mod smoke;
mod snapshots;
mod storage_classes;
mod timestamps;
mod trace;
mod truncation;
mod unsynced;

/// As in the binary.
#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;
