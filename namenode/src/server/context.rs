//! State shared by readers, writers and the engine.

use super::audit::Audit;
use super::block_tokens::BlockTokens;
use super::config::Config;
use super::conn::Item;
use super::inbox::Inbox;
use super::members::Members;
use super::outbox::Outbox;
use super::peers::Peers;
use super::queue::Queue;
use super::uplink::Uplink;
use crate::changes::ChangeStore;
use crate::codec::output::Cluster;
use crate::codec::{Inputs, PeerEvents};
use crate::metrics::Metrics;
use crate::store;
use boomfs_io::trust::Authority;
use boomfs_io::{Io, watch};
use boomfs_wire::FromNameNode;
use overlog::api::Time;
use overlog::ir::{Program, RelId};
use std::sync::atomic::AtomicI64;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::runtime::Handle;

/// The time of a run.
pub(crate) fn now(io: &Io) -> Time {
    Time {
        wall_ns: io.now_ns(),
        mono_ns: i64::try_from(io.mono_ns()).unwrap_or(i64::MAX),
    }
}

/// Whether this NameNode serves clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Role {
    /// It is the active leader.
    Leads,
    /// It redirects clients to the leader's address, if known.
    Follows(Option<String>),
}

/// The input events of the rules.
#[derive(Debug)]
pub(crate) struct Events {
    pub inputs: Inputs,
    /// The conditions of a command. A server can run other rules than the filesystem's, which lack them.
    pub(super) expected_paths: Option<RelId>,
    /// Messages of other NameNodes.
    pub peers: PeerEvents,
    /// The rules' declarations.
    pub program: Arc<Program>,
}

/// State shared by readers, writers and the engine.
#[derive(Debug)]
pub(crate) struct Context {
    pub io: Io,
    /// The runtime for computation that must not delay the engine and the connections.
    pub background: Handle,
    pub config: Config,
    pub metrics: Arc<Metrics>,
    /// The input events of the rules.
    pub events: Events,
    /// The cluster information sent in `Welcome`.
    pub about: Mutex<Cluster>,
    /// Whether this NameNode bootstrapped the cluster.
    pub founder: bool,
    /// The active rule level.
    pub level: AtomicI64,
    /// Leader or follower.
    pub role: watch::Sender<Role>,
    pub outbox: Arc<Outbox>,
    /// Incoming Paxos messages.
    pub inbox: Arc<Inbox>,
    pub peers: Arc<Peers>,
    /// The member addresses, and the connections that watch them.
    pub(super) member_list: Members,
    /// The link to the root partition.
    pub(super) uplink: Uplink,
    /// The data directory, for checkpoint transfers.
    pub data_dir: Arc<store::SharedDir>,
    pub(super) changes: Arc<ChangeStore>,
    pub queue: Queue,
    /// The cluster's CA, or `None` without authentication.
    pub authority: Option<Authority>,
    /// The issuer of block access tokens, or `None` without authentication.
    pub block_tokens: Option<BlockTokens>,
    /// The audit log, if enabled.
    pub audit: Option<Audit>,
}

impl Context {
    /// The cluster information sent in `Welcome`.
    pub(crate) fn about(&self) -> MutexGuard<'_, Cluster> {
        self.about.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Notifies clients and DataNodes if the members, their addresses or the ballot have changed.
    pub(crate) fn refresh_members(&self) {
        self.member_list
            .refresh(&self.peers, || self.about().ballot);
    }

    /// A redirect to the leader.
    pub(crate) fn not_leader(&self) -> Item {
        let leader = match self.role.get() {
            Role::Leads => None,
            Role::Follows(leader) => leader,
        };
        Item::message(FromNameNode::NotLeader { leader })
    }
}
