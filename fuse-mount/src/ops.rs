//! Filesystem operations, as methods of [`State`](crate::state::State). Their errnos go directly to applications.

mod attrs;
mod cached_paths;
pub(crate) mod coherent_write;
mod conditional;
mod export;
mod files;
mod final_lookups;
mod growth;
mod listing;
mod locked_names;
pub(crate) mod locks;
mod names;
mod permissions;
mod read;
mod revalidate;
mod set_id;
mod under_locks;
mod writeback;
mod xattrs;

pub(crate) use attrs::Space;
