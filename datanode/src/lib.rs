//! The DataNode: a store of checksummed block replicas, and its server.
//! This crate is internal and has no supported API.
//!
//! * `store` keeps replicas in a data directory; `docs/internals/FORMATS.md` specifies the files.
//! * `server` handles [`boomfs_wire::ToDataNode`]: write pipelines and verified reads.
//! * `downstream` connects to the next DataNode in a pipeline.
//! * `block_tokens` verifies block access tokens.
//! * `erasure` reads erasure-coded blocks, and writes and rebuilds their parts.
//! * `sources` combines the intact chunks of corrupt replicas, and `reconstruction` stores the result.
//! * `scrub` periodically verifies all replicas.
//! * `link` sends block reports and heartbeats to a NameNode and executes its commands.
//! * `namenodes` learns the NameNodes of the root partition, and `root_links` keeps links to them.
//! * `partitions` learns the other partitions, and `partition_links` keeps links to their NameNodes.
//! * `reporter` queues incremental block reports for the links.
//! * `revocations` stores the revoked certificates, which restored NameNodes ask for.
//! * `read_rates` measures which blocks clients read most.
//! * `quarantine` removes corrupt files, which may have data that no other has, after a week.
//!
//! **Architecture invariant:** a DataNode makes no cluster decisions. It deletes replicas only on command, accepts
//! commands only from a block's own partition and with the highest ballot that it has stored for that partition, and
//! never serves a client data that fails its checksum.
#![doc(hidden)]

mod block_tokens;
mod body;
mod coding_queue;
mod context;
mod downstream;
mod erasure;
mod errno;
mod error;
mod link;
mod metrics;
#[cfg(feature = "mutants")]
pub mod mutant;
mod mutex;
mod namenodes;
mod network_meter;
mod node;
mod outgoing_copy;
mod pacer;
mod part_label;
mod partial_chunks;
mod partition_links;
mod partitions;
mod quarantine;
mod read_rates;
mod reconstruction;
mod reporter;
mod revocations;
mod root_links;
mod scrub;
mod server;
mod sources;
mod store;
mod stripe_cache;

pub use {
    boomfs_wire::Site,
    error::Error,
    metrics::Metrics,
    node::{Config, DEFAULT_RACK, DataNode},
    scrub::Scrub,
    store::{FORMAT, cluster_of},
};
