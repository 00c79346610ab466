//! The HDFS gateway. To Hadoop clients it is an active NameNode (Hadoop RPC version 9) and a DataNode (DataTransfer
//! version 28), both on one port. It also has the routes of WebHDFS. It translates all calls to a boomfs
//! [`Client`](boomfs_client::Client).
//! This crate is internal and has no supported API.
//!
//! **Invariant:** a gateway keeps no state that a client depends on. Leases, the retry cache, accounts and tokens are in
//! the NameNodes' tables, so a client can continue any call or write through another gateway.
//!
//! **Invariant:** a packet is acknowledged only after its data is on all replicas and its length is committed.
//!
//! - **Blocks are virtual.** An HDFS block is a byte range: its pool ID names the inode, and its block ID is the
//!   offset. `addBlock` therefore needs no log entry.
//! - **Only the first gateway of a pipeline receives data.** It writes to the DataNodes as any client does, commits the
//!   length, and then acknowledges for the whole pipeline. The others are fallbacks, and a gateway can appear several
//!   times under different IDs. Java is told a large replication factor, so it asks for a replacement after each
//!   failure, and gets a whole new pipeline. Other clients get a long pipeline instead.
//! - **Epochs fence gateways.** An HDFS lease is a row of `stream` with an epoch, which the client sees as the
//!   generation stamp. A gateway gets the file's write lease only for the current epoch. Pipeline recovery starts a new
//!   epoch and drops that lease, so a stalled gateway cannot commit later. The client resends unacknowledged packets,
//!   and the next gateway skips what is already committed.
//! - **Gateways ask each other** whether they have a leader. While none has, heartbeats keep writers waiting.
//! - **Readers pin their block.** The NameNode counts how often each file was truncated or overwritten, and that count
//!   is part of a reader's pool ID. Before it sends data, the gateway checks the count. The same request keeps the
//!   block's replicas for 30 s, even if the block is deleted.
//! - **DataNodes report overwrites.** The NameNode cannot see an overwrite before its commit, or tell it from an append
//!   if the file also grows. A DataNode therefore says how long ago the bytes of a read were changed. If that is later
//!   than the reader's version, the gateway has the NameNode count it. A DataNode keeps this time only in memory, so
//!   such an overwrite is missed on a replica that has since been restarted or copied. So is one that only fills a hole
//!   outside a replica.
//! - **Short-circuit reads.** A local DataNode authorizes each piece and sends its checksums, and the gateway reads the
//!   replica's file. If it cannot, or the data does not match, the DataNode sends the piece. Clients get the same
//!   checksums, so the gateway does not compute them a second time.
//! - **Calls run on one thread,** with the gateway's connections to the NameNodes, so that they move in batches. Data
//!   transfers and WebHDFS use all cores.
//! - **The retry cache** stores a command's reply in the same step as its effect, under a hash of the client ID, call
//!   ID and request.
#![doc(hidden)]

mod accounts;
mod block;
mod cache;
mod checksums;
pub mod client_config;
mod context;
mod data;
mod exception;
mod metrics;
mod namenode;
mod names;
mod networks;
mod peers;
pub mod probe;
mod proto;
mod reading;
mod rpc;
mod server;
mod tokens;
mod topology;
mod webhdfs;
mod writers;

pub use {
    accounts::LocalAccounts,
    exception::Exception,
    metrics::{CallCounts, Metrics},
    networks::parse_network,
    peers::webhdfs_url,
    server::{Auth, Config, Gateway, StartError},
};
