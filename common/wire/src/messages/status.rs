//! The state of a cluster and its nodes.

use crate::ids::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};

/// Space and counts of the filesystem.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StatFs {
    /// Raw capacity over all live DataNodes, bytes; a disk that several share counts once.
    pub capacity: u64,
    /// Raw free bytes over all live DataNodes; a shared disk counts once.
    pub free: u64,
    /// Inodes in use.
    pub inodes: u64,
    /// Blocks.
    pub blocks: u64,
    /// Default replication.
    pub replication: u32,
    /// Default block size, bytes.
    pub block_size: u64,
    /// Deleted files and replicas whose space is about to be freed.
    pub returning: u64,
}

/// A DataNode's failure domains. Replicas are spread across them where possible.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Site {
    /// Its machine.
    pub host: String,
    /// The rack of that machine.
    pub rack: String,
}

/// One DataNode in [`Status`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeStatus {
    /// The node.
    pub node: NodeId,
    /// Where it listens.
    pub addr: String,
    /// Its host and rack.
    pub site: Site,
    /// Whether it sent a heartbeat in the last 10 seconds.
    pub live: bool,
    /// Capacity, bytes.
    pub capacity: u64,
    /// Free space, bytes.
    pub free: u64,
    /// Replicas reported.
    pub blocks: u64,
    /// Start of the last completed scrub, in ns since the epoch, or 0.
    pub scrubbed_ns: i64,
    /// Progress of the current scrub, in percent.
    pub scrub_percent: u32,
    /// Corrupt replicas found since the data directory was created.
    pub bad: u64,
}

/// Health of the cluster, as the NameNode sees it.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Status {
    /// All registered DataNodes.
    pub nodes: Vec<NodeStatus>,
    /// Space and counts.
    pub space: StatFs,
    /// Under-replicated blocks, including missing ones.
    pub under_replicated: u64,
    /// Blocks without a live replica.
    pub missing: u64,
    /// Recorded data losses that have not been dismissed.
    pub lost: u64,
    /// Open sessions.
    pub sessions: u64,
    /// Safe mode: the leader is waiting, for at most 30 s, for block reports from all DataNodes.
    pub starting: bool,
    /// Last slot of the log that is applied.
    pub applied_slot: u64,
    /// The NameNodes.
    pub namenodes: Vec<NameNodeStatus>,
    /// The ballot of the leader, `[round, node]`; `None` while there is none.
    pub ballot: Option<(u64, NodeId)>,
}

impl Status {
    /// Adds the counts of another partition. The NameNodes, the ballot and the DataNodes' states stay those of this one.
    pub fn absorb(&mut self, other: &Status) {
        self.space.inodes += other.space.inodes;
        self.space.blocks += other.space.blocks;
        self.under_replicated += other.under_replicated;
        self.missing += other.missing;
        self.lost += other.lost;
        self.sessions += other.sessions;
        self.starting |= other.starting;
        let blocks: std::collections::BTreeMap<_, _> = other
            .nodes
            .iter()
            .map(|node| (node.node, node.blocks))
            .collect();
        for node in &mut self.nodes {
            node.blocks += blocks.get(&node.node).unwrap_or(&0);
        }
    }
}

/// One NameNode in [`Status`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NameNodeStatus {
    /// Its id.
    pub node: NodeId,
    /// Where it listens, `host:port`.
    pub addr: String,
    /// It has a vote.
    pub votes: bool,
    /// The commit index that it last reported.
    pub slot: u64,
    /// Whether it is the leader or answered the leader in the last second.
    pub live: bool,
}

/// A NameNode's identity and state.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// Its cluster.
    pub cluster: ClusterId,
    /// Its id; 0 while it is not admitted.
    pub node: NodeId,
    /// The nonce of its data directory.
    pub nonce: u64,
    /// It leads.
    pub leads: bool,
    /// The last slot that it has applied.
    pub slot: u64,
}

/// A running observer process.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct ObserverInfo {
    /// Chosen at startup, and higher for a later start. The observer with the lowest ID coordinates the others.
    pub id: u64,
    /// Where clients and other observers connect.
    pub addr: String,
    /// The worker threads that it offers.
    pub workers: u32,
}

/// The state of a materialized view on the observers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ViewReport {
    /// Its name.
    pub name: String,
    /// The version of its definition.
    pub version: u64,
    /// `loading`, `current`, `stale` or `failed`.
    pub state: String,
    /// Its rows.
    pub rows: u64,
    /// Its memory, in bytes.
    pub bytes: u64,
    /// The cause of its state, or a warning.
    pub message: String,
}

/// A node that is live but does not complete its work.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Impairment {
    /// The node.
    pub node: NodeId,
    /// `stalled`, `slow`, or for a NameNode `isolated` from DataNodes.
    pub state: String,
    /// `disk` or `link`.
    pub cause: String,
    /// Writers drop this DataNode from their pipelines.
    pub is_avoided: bool,
}
