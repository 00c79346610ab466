//! Layer 6: the public [`Client`](connect::Client), with its methods grouped by topic.
//!
//! A new wire operation needs only a method here, and its target in `partitions/targets.rs`. The lower layers treat an operation that they do not list
//! conservatively: a command evicts the cache of delegated directories, and a read request waits for all locally
//! completed commands to be committed.

mod admin;
mod attributes;
pub(crate) mod changes;
pub(crate) mod connect;
mod contents;
mod delegations;
mod journal;
mod locks;
pub(crate) mod namespace;
mod partitions;
pub(crate) mod query;
mod rename;
mod snapshots;
mod totals;
mod trash;
mod trees;
