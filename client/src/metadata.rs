//! Layer 2: metadata requests, directory delegations and write leases.
//!
//! Operations in a delegated directory complete locally and are sent to the NameNode afterwards. Other requests go
//! through the session and are retried while the NameNode recalls a conflicting lease or delegation.

mod background;
pub(crate) mod cache;
mod clock;
mod closes;
mod delegations;
mod directory;
pub(crate) mod dispatch;
mod existing;
mod first_blocks;
mod flushes;
mod free_space;
mod leases;
mod listing;
mod loading;
mod local_ops;
pub(crate) mod lost_found;
mod policy;
pub(crate) mod query;
mod races;
pub(crate) mod recall;
mod replay;
pub(crate) mod revoked;
pub(crate) mod setattr;

#[cfg(test)]
pub(crate) mod tests;
