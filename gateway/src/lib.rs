//! The HDFS gateway. To Hadoop clients it is an active NameNode (Hadoop RPC version 9) and a DataNode (DataTransfer
//! version 28), both on one port. It also has the routes of WebHDFS. It translates all calls to a boomfs
//! [`Client`](boomfs_client::Client).
//! This crate is internal and has no supported API.
//!
//! **Invariant:** a gateway keeps no state that a client depends on. Leases, the retry cache, accounts and tokens are in
//! the NameNodes' tables, so a client can continue any call or write through another gateway.
//!
//! **Invariant:** a packet is acknowledged only after its data is on all replicas and its length is committed.

mod accounts;
mod block;
mod cache;
mod checksums;
#[doc(hidden)]
pub mod client_config;
mod context;
mod data;
mod exception;
mod metrics;
mod namenode;
mod names;
mod networks;
mod peers;
#[doc(hidden)]
pub mod probe;
mod proto;
mod reading;
mod rpc;
mod server;
mod tokens;
mod topology;
mod webhdfs;
mod writers;

#[doc(hidden)]
pub use {
    accounts::LocalAccounts,
    exception::Exception,
    metrics::{CallCounts, Metrics},
    networks::parse_network,
    peers::webhdfs_url,
    server::{Auth, Config, Gateway, StartError},
};
