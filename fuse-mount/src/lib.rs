//! The FUSE mount of boomfs. `docs/using/SEMANTICS.md` lists its guarantees. This crate is internal to boomfs and has
//! no supported API.
//!
//! `Mount::new` checks the mount point, mounts, and reads requests on several threads. A request that must wait, for
//! example for a NameNode failover, continues as a tokio task and does not block other requests.
//!
//! Under `boomfs mount`, a supervisor mounts and keeps the `Connection`, and each of its workers serves it in turn
//! through `Mount::inherit`.
//!
//! **Invariant:** this crate makes no namespace decisions and holds no unwritten data. It tracks the kernel's inode
//! references, open handles, cached names, file versions and clean pages, and briefly keeps directory pages.
//!
//! **Invariant:** request threads never invalidate pages, which could deadlock with the kernel (see `notify`).
#![doc(hidden)]

mod abi;
mod acl;
mod attach;
mod caller;
mod clean_pages;
mod connection;
mod convert;
mod counters;
mod culprit;
mod deferred;
mod dentries;
mod dirs;
mod eager;
mod error;
mod features;
mod filesystem;
mod fills;
mod flags;
mod flush;
mod fusermount;
mod gate;
mod handles;
mod hash;
mod inherited;
mod inode_update;
mod inodes;
mod kernel_permissions;
mod kernel_size;
mod lock_cover;
mod lock_grants;
mod lookup_errors;
mod mapped_pages;
mod mount;
mod mountinfo;
mod name_log;
mod notify;
mod open_reads;
mod ops;
mod options;
mod overtaking_reads;
mod pending;
mod per_thread;
mod prefetch;
mod preflight;
mod procfs;
mod requests;
mod retries;
mod scans;
mod state;
mod stats;
mod substitutes;
mod syncfs;
mod takeover;
mod unmount;
mod unreleased;
mod upkeep;
mod watchdog;

pub use self::{
    acl::{decode as decode_acl, encode as encode_acl},
    connection::{Connection, Terms},
    counters::{Call, Monitor, RequestStats},
    culprit::current_request,
    error::Error,
    flags::Flags,
    flush::return_delegations,
    mount::{Mount, Prepared},
    name_log::new_name_log,
    options::Options,
    preflight::{check as check_mountpoint, mount_points},
    stats::{Stats, stats},
    takeover::{Inheritance, Slot, check_terms},
    unmount::{identify, remount, remount_flags, unmount, unmount_force, unmount_lazy},
};
