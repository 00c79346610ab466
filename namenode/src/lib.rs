//! The NameNode: Overlog rules that make all metadata decisions, and a server that connects them to disk and network.
//!
//! This crate is internal to boomfs and has no supported API.

#[doc(hidden)]
pub mod changes;
#[doc(hidden)]
pub mod codec;
#[doc(hidden)]
pub mod fsck;
#[doc(hidden)]
pub mod metrics;
#[doc(hidden)]
pub mod mutant;
#[doc(hidden)]
pub mod policy;
#[doc(hidden)]
pub mod queries;
#[doc(hidden)]
pub mod rules;
#[doc(hidden)]
pub mod server;
#[doc(hidden)]
pub mod store;
#[doc(hidden)]
pub mod trace;

#[doc(hidden)]
pub use metrics::Metrics;
#[doc(hidden)]
pub use server::{Config, Reads, Server, ServerError, Timing, check_new, format};
#[doc(hidden)]
pub use store::{StoreError, record::BootstrapSettings};
