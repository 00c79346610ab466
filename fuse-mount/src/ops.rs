//! Filesystem operations, as methods of [`State`](crate::state::State). Their errnos go directly to applications.

mod attrs;
pub(crate) mod coherent_write;
mod export;
mod files;
mod growth;
mod listing;
pub(crate) mod locks;
mod names;
mod permissions;
mod read;
mod set_id;
mod under_locks;
mod writeback;
mod xattrs;

pub(crate) use attrs::Space;
