//! The NameNode: Overlog rules that make all metadata decisions, and a server that connects them to disk and network.
//!
//! This crate is internal to boomfs and has no supported API.
#![doc(hidden)]

pub mod changes;
pub mod codec;
pub mod fsck;
pub mod metrics;
pub mod mutant;
pub mod policy;
pub mod queries;
pub mod rules;
pub mod server;
pub mod store;
pub mod trace;

pub use metrics::Metrics;
pub use server::{Config, Reads, Server, ServerError, Timing, check_new, format};
pub use store::{StoreError, record::BootstrapSettings};
