//! The NameNode: Overlog rules that make all metadata decisions, and a server that connects them to disk and network.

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
pub use mutant as planted;
pub use server::{Config, Reads, Server, ServerError, check_new, format};
pub use store::StoreError;
pub use store::record::{BootstrapSettings, Founding};
