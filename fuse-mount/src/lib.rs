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

mod acl;
mod cached_names;
mod calls;
mod convert;
mod directories;
mod error;
mod filesystem;
mod hash;
mod inodes;
mod kernel;
mod kernel_permissions;
mod mount;
mod mounting;
mod open_files;
mod ops;
mod page_cache;
mod procfs;
mod state;
mod upkeep;

pub use self::{
    acl::{decode as decode_acl, encode as encode_acl},
    calls::counters::{Call, Monitor, RequestStats},
    calls::culprit::current_request,
    calls::stats::{Stats, stats},
    error::Error,
    kernel::connection::{Connection, Terms},
    kernel::name_log::new_name_log,
    kernel::takeover::{Inheritance, Slot, check_terms},
    mount::{Mount, Prepared},
    mounting::flags::Flags,
    mounting::flush::return_delegations,
    mounting::options::Options,
    mounting::preflight::{check as check_mountpoint, mount_points},
    mounting::unmount::{identify, remount, remount_flags, unmount, unmount_force, unmount_lazy},
};
