//! Fault scenarios.

use crate::action::Action;
use serde::{Deserialize, Serialize};

/// A type of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Scenario {
    /// See [`Scenario::about`].
    KillLeader,
    /// See [`Scenario::about`].
    PauseLeader,
    /// See [`Scenario::about`].
    CutLeader,
    /// See [`Scenario::about`].
    StopLeader,
    /// See [`Scenario::about`].
    FillDisk,
    /// See [`Scenario::about`].
    KillFollower,
    /// See [`Scenario::about`].
    PauseFollower,
    /// See [`Scenario::about`].
    CutFollower,
    /// See [`Scenario::about`].
    KillMinority,
    /// See [`Scenario::about`].
    KillMajority,
    /// See [`Scenario::about`].
    KillAll,
    /// See [`Scenario::about`].
    LoseNamenode,
    /// See [`Scenario::about`].
    ChangeNamenodes,
    /// See [`Scenario::about`].
    KillDatanode,
    /// See [`Scenario::about`].
    PauseDatanode,
    /// See [`Scenario::about`].
    Random,
    /// See [`Scenario::about`].
    Calm,
    /// See [`Scenario::about`].
    KillGateway,
    /// See [`Scenario::about`].
    PauseGateway,
    /// See [`Scenario::about`].
    HangLeaderDisk,
    /// See [`Scenario::about`].
    HangDatanodeDisk,
    /// See [`Scenario::about`].
    SlowDatanode,
    /// See [`Scenario::about`].
    CutOneWay,
    /// See [`Scenario::about`].
    CutFromDatanodes,
    /// See [`Scenario::about`].
    CutFromClients,
    /// See [`Scenario::about`].
    KillMount,
}

impl Scenario {
    /// All scenarios.
    pub const ALL: &[Scenario] = &[
        Scenario::KillLeader,
        Scenario::PauseLeader,
        Scenario::CutLeader,
        Scenario::StopLeader,
        Scenario::FillDisk,
        Scenario::KillFollower,
        Scenario::PauseFollower,
        Scenario::CutFollower,
        Scenario::KillMinority,
        Scenario::KillMajority,
        Scenario::KillAll,
        Scenario::LoseNamenode,
        Scenario::ChangeNamenodes,
        Scenario::KillDatanode,
        Scenario::PauseDatanode,
        Scenario::KillMount,
        Scenario::KillGateway,
        Scenario::PauseGateway,
        Scenario::HangLeaderDisk,
        Scenario::HangDatanodeDisk,
        Scenario::SlowDatanode,
        Scenario::CutOneWay,
        Scenario::CutFromDatanodes,
        Scenario::CutFromClients,
        Scenario::Random,
        Scenario::Calm,
    ];

    /// The name on the command line.
    pub fn name(self) -> &'static str {
        match self {
            Scenario::KillLeader => "kill-leader",
            Scenario::PauseLeader => "pause-leader",
            Scenario::CutLeader => "cut-leader",
            Scenario::StopLeader => "stop-leader",
            Scenario::FillDisk => "fill-disk",
            Scenario::KillFollower => "kill-follower",
            Scenario::PauseFollower => "pause-follower",
            Scenario::CutFollower => "cut-follower",
            Scenario::KillMinority => "kill-minority",
            Scenario::KillMajority => "kill-majority",
            Scenario::KillAll => "kill-all",
            Scenario::LoseNamenode => "lose-namenode",
            Scenario::ChangeNamenodes => "change-namenodes",
            Scenario::KillDatanode => "kill-datanode",
            Scenario::PauseDatanode => "pause-datanode",
            Scenario::KillMount => "kill-mount",
            Scenario::KillGateway => "kill-gateway",
            Scenario::PauseGateway => "pause-gateway",
            Scenario::HangLeaderDisk => "hang-leader-disk",
            Scenario::HangDatanodeDisk => "hang-datanode-disk",
            Scenario::SlowDatanode => "slow-datanode",
            Scenario::CutOneWay => "cut-one-way",
            Scenario::CutFromDatanodes => "cut-from-datanodes",
            Scenario::CutFromClients => "cut-from-clients",
            Scenario::Random => "random",
            Scenario::Calm => "calm",
        }
    }

    /// The description shown by `--list` and in reports.
    pub fn about(self) -> &'static str {
        match self {
            Scenario::KillLeader => {
                "Kill the leader (SIGKILL); restart it after another NameNode takes over"
            }
            Scenario::PauseLeader => "Pause the leader (SIGSTOP) for 2 s",
            Scenario::CutLeader => {
                "Partition the leader from all nodes and clients for 2 s (requires root)"
            }
            Scenario::StopLeader => {
                "Stop the leader (SIGTERM), which transfers leadership; then restart it"
            }
            Scenario::FillDisk => {
                "Fill the leader's disk, a small tmpfs, until another NameNode takes over (requires root)"
            }
            Scenario::PauseFollower => "Pause a follower (SIGSTOP) for 2 s",
            Scenario::CutFollower => {
                "Partition a follower from all nodes and clients for 2 s (requires root)"
            }
            Scenario::KillFollower => "Kill a follower; restart it after 1 s",
            Scenario::KillMinority => {
                "Kill the largest minority of NameNodes, including the leader; restart them 2 s after failover"
            }
            Scenario::KillMajority => {
                "Kill enough NameNodes to lose the quorum, including the leader; restart them after 10 s"
            }
            Scenario::KillAll => "Kill all NameNodes at once, then restart them",
            Scenario::LoseNamenode => {
                "Kill a random NameNode, delete its data directory and replace it with a new NameNode"
            }
            Scenario::ChangeNamenodes => {
                "Remove a random NameNode and add a new one; kill and restart the leader during each change"
            }
            Scenario::KillDatanode => "Kill a random DataNode; restart it after 2 s",
            Scenario::PauseDatanode => "Pause a random DataNode (SIGSTOP) for 2 s",
            Scenario::KillMount => {
                "Kill the worker of a mount, whose supervisor replaces it (requires FUSE)"
            }
            Scenario::KillGateway => {
                "Kill an HDFS gateway, a DataNode and the leader while HDFS clients write; then restart them"
            }
            Scenario::PauseGateway => {
                "Pause an HDFS gateway (SIGSTOP) for 9 s, until its clients have moved to another"
            }
            Scenario::HangLeaderDisk => {
                "Freeze the leader's disk until another NameNode takes over (requires root)"
            }
            Scenario::HangDatanodeDisk => {
                "Freeze a random DataNode's disk until it is reported as stalled (requires root)"
            }
            Scenario::SlowDatanode => {
                "Limit a random DataNode to 1 Mbit/s until it is reported as slow (requires root)"
            }
            Scenario::CutOneWay => {
                "Lose the packets in one direction between the leader and a follower (requires root)"
            }
            Scenario::CutFromDatanodes => {
                "Partition the leader from the DataNodes until another NameNode takes over (requires root)"
            }
            Scenario::CutFromClients => {
                "Partition the leader from the clients, which must go through a follower (requires root)"
            }
            Scenario::Random => "Inject a randomly chosen fault in each round",
            Scenario::Calm => "Inject no faults, as a baseline",
        }
    }

    /// Finds a scenario by name.
    pub fn of(name: &str) -> Option<Scenario> {
        Scenario::ALL.iter().copied().find(|s| s.name() == name)
    }

    /// The error message for an unknown name, which lists the valid ones.
    pub fn names() -> String {
        let all: Vec<&str> = Scenario::ALL.iter().map(|s| s.name()).collect();
        format!("the scenario must be one of: {}", all.join(", "))
    }

    /// Whether the fault affects a DataNode.
    pub(crate) fn hits_datanode(self) -> bool {
        matches!(
            self,
            Scenario::KillDatanode
                | Scenario::PauseDatanode
                | Scenario::HangDatanodeDisk
                | Scenario::SlowDatanode
        )
    }

    /// Whether the fault takes the leader down, so that failover time is measured.
    pub fn hits_leader(self) -> bool {
        matches!(
            self,
            Scenario::KillLeader
                | Scenario::PauseLeader
                | Scenario::CutLeader
                | Scenario::StopLeader
                | Scenario::KillMinority
                | Scenario::KillMajority
                | Scenario::KillAll
        )
    }

    /// The actions that the scenario performs on nodes.
    pub(crate) fn deeds(self) -> &'static [Action] {
        match self {
            Scenario::KillLeader
            | Scenario::KillFollower
            | Scenario::KillMinority
            | Scenario::KillMajority
            | Scenario::KillAll
            | Scenario::LoseNamenode
            | Scenario::ChangeNamenodes
            | Scenario::KillGateway
            | Scenario::KillDatanode => &[Action::Kill, Action::Start],
            Scenario::PauseLeader
            | Scenario::PauseFollower
            | Scenario::PauseDatanode
            | Scenario::PauseGateway => &[Action::Pause, Action::Resume],
            Scenario::CutLeader | Scenario::CutFollower => &[Action::Cut, Action::Join],
            Scenario::StopLeader => &[Action::Stop, Action::Start],
            Scenario::FillDisk => &[Action::Fill, Action::Free],
            Scenario::HangLeaderDisk
            | Scenario::HangDatanodeDisk
            | Scenario::SlowDatanode
            | Scenario::CutOneWay
            | Scenario::CutFromDatanodes
            | Scenario::CutFromClients
            | Scenario::KillMount
            | Scenario::Random
            | Scenario::Calm => &[],
        }
    }

    /// Whether the scenario is a partial failure, which acts on a host of the testbed and not on a node.
    pub fn needs_testbed(self) -> bool {
        self.deeds().is_empty()
            && !matches!(
                self,
                Scenario::KillMount | Scenario::Random | Scenario::Calm
            )
    }

    /// Whether the scenario needs HDFS gateways and their clients.
    pub(crate) fn needs_gateways(self) -> bool {
        matches!(self, Scenario::KillGateway | Scenario::PauseGateway)
    }

    /// Whether the scenario partitions NameNodes, which requires network namespaces.
    pub fn needs_namespaces(self) -> bool {
        self.deeds().contains(&Action::Cut)
    }

    /// Whether the scenario fills disks, which requires a tmpfs per NameNode.
    pub fn needs_disks(self) -> bool {
        self.deeds().contains(&Action::Fill)
    }
}

/// The name of the lineage drill.
pub const LINEAGE: &str = "lineage";
/// Its description.
pub const ABOUT_LINEAGE: &str = "Trace an acknowledged write to its votes or replicas, kill all of them, and read it back from one";
/// The name of the upgrade drill.
pub const UPGRADE: &str = "upgrade";
/// Its description.
pub const ABOUT_UPGRADE: &str =
    "Upgrade one node at a time to another binary (--to), roll back, upgrade again and finish";
/// The name of the kill-partition drill.
pub const KILL_PARTITION: &str = "kill-partition";
/// Its description.
pub const ABOUT_KILL_PARTITION: &str = "Add a partition, and kill a majority of its NameNodes for 5 s while clients work inside and outside it";
