//! A common interface for injecting faults into local and existing clusters.

pub use crate::action::Action;

use crate::cluster::{Cluster, Running};
use crate::existing::ExistingCluster;
use crate::hosts::Hosts;
use crate::identify;
use crate::scenario::Scenario;
use crate::tool::require_root;
use anyhow::{Result, bail, ensure};
use boomfs_client::{Identity, NodeId};
use boomfs_io::Io;

const NOT_OURS: &str =
    "this scenario deletes a data directory and cannot run on an existing cluster; omit --cluster";

/// The cluster under test.
#[expect(clippy::large_enum_variant, reason = "a drill has one target")]
pub enum Target {
    /// A cluster that the drill started.
    Own(Cluster),
    /// An existing cluster, described by a cluster file.
    Given(ExistingCluster),
}

impl Target {
    /// The NameNode addresses.
    pub fn addrs(&self) -> Vec<String> {
        match self {
            Target::Own(cluster) => cluster.addrs(),
            Target::Given(given) => given.addrs(),
        }
    }

    /// The number of NameNodes.
    pub fn namenodes(&self) -> usize {
        match self {
            Target::Own(cluster) => cluster.namenodes(),
            Target::Given(given) => given.namenodes(),
        }
    }

    /// The number of DataNodes that the drill can control.
    pub fn datanodes(&self) -> usize {
        match self {
            Target::Own(cluster) => cluster.datanodes(),
            Target::Given(given) => given.datanodes(),
        }
    }

    /// The addresses of the HDFS gateways that the drill started.
    pub fn gateways(&self) -> Vec<String> {
        match self {
            Target::Own(cluster) => cluster.gateways(),
            Target::Given(_) => Vec::new(),
        }
    }

    /// Kills, starts, pauses or resumes the gateway at index `at`.
    pub fn gateway(&mut self, at: usize, action: Action) -> Result<()> {
        match (self, action) {
            (Target::Own(cluster), Action::Kill) => cluster.kill_gateway(at),
            (Target::Own(cluster), Action::Start) => cluster.start_gateway(at),
            (Target::Own(cluster), Action::Pause | Action::Resume) => {
                cluster.pause_gateway(at, action == Action::Pause)
            }
            _ => bail!(
                "the \"{}\" action does not apply to gateways",
                action.name()
            ),
        }
    }

    pub(crate) fn testbed(&self) -> Result<&Hosts> {
        match self {
            Target::Own(cluster) => cluster.testbed(),
            Target::Given(_) => bail!("this scenario starts its own hosts; omit --cluster"),
        }
    }

    /// Checks that the cluster supports a scenario.
    ///
    /// # Errors
    /// Names the unmet requirement.
    pub(crate) fn can(&self, scenario: Scenario) -> Result<()> {
        let namenodes = self.namenodes();
        if scenario.needs_testbed() {
            let can_hang = self.testbed()?.disk("namenode-1").is_some();
            ensure!(
                can_hang || scenario != Scenario::HangLeaderDisk,
                "a tmpfs cannot hang; omit --disks"
            );
            ensure!(
                self.datanodes() > 2 && (namenodes > 2 || scenario.hits_datanode()),
                "this scenario requires at least 3 NameNodes and 3 DataNodes"
            );
        }
        if scenario.needs_gateways() {
            ensure!(
                matches!(self, Target::Own(_)),
                "this scenario starts its own gateways and cannot run on an existing cluster; omit --cluster"
            );
            ensure!(
                !self.gateways().is_empty() && self.datanodes() > 1,
                "this scenario requires at least 2 DataNodes"
            );
        }
        for action in scenario.deeds() {
            match self {
                Target::Own(cluster) => match action {
                    Action::Cut => ensure!(
                        cluster.has_namespaces(),
                        "this scenario requires --namespaces"
                    ),
                    Action::Fill => ensure!(cluster.has_disks(), "this scenario requires --disks"),
                    _ => {}
                },
                Target::Given(given) if scenario.hits_datanode() => ensure!(
                    given.can_datanodes(*action),
                    "the cluster file must list at least one DataNode, with a \"{}\" command for each",
                    action.name()
                ),
                Target::Given(given) => ensure!(
                    given.can(*action),
                    "the cluster file must define a \"{}\" command for every NameNode",
                    action.name()
                ),
            }
        }
        match scenario {
            Scenario::LoseNamenode | Scenario::ChangeNamenodes
                if matches!(self, Target::Given(_)) =>
            {
                bail!("{NOT_OURS}")
            }
            Scenario::LoseNamenode | Scenario::ChangeNamenodes | Scenario::KillMinority => ensure!(
                namenodes > 2,
                "this scenario requires at least 3 NameNodes to keep a quorum; the cluster has {namenodes}"
            ),
            Scenario::KillFollower
            | Scenario::PauseFollower
            | Scenario::CutFollower
            | Scenario::KillMajority => {
                ensure!(
                    namenodes > 1,
                    "this scenario requires at least 2 NameNodes; the cluster has no follower"
                );
            }
            Scenario::FillDisk => ensure!(
                namenodes > 1,
                "fill-disk requires at least 2 NameNodes, so that a follower can take over"
            ),
            Scenario::KillDatanode | Scenario::PauseDatanode => {
                ensure!(
                    self.datanodes() > 0,
                    "this scenario requires at least one DataNode"
                );
            }
            Scenario::Random => ensure!(
                !self.possible().is_empty(),
                "no scenario can run: the cluster file must define a pair of commands, such as \"kill\" and \"start\""
            ),
            _ => {}
        }
        if matches!(scenario, Scenario::LoseNamenode | Scenario::ChangeNamenodes) {
            require_root()?;
        }
        Ok(())
    }

    /// Scenarios that `random` draws from.
    pub(crate) fn possible(&self) -> Vec<Scenario> {
        let possible = |s: &Scenario| match s {
            Scenario::KillMount | Scenario::Random | Scenario::Calm => false,
            // Losing the only DataNode would stop all reads and writes.
            _ if s.hits_datanode() && self.datanodes() == 1 => false,
            _ => self.can(*s).is_ok(),
        };
        Scenario::ALL.iter().copied().filter(possible).collect()
    }

    /// Undoes the active faults on an existing cluster and returns any errors.
    pub(crate) fn mend(&mut self) -> Vec<anyhow::Error> {
        match self {
            Target::Own(_) => Vec::new(),
            Target::Given(given) => given.mend(),
        }
    }

    /// Applies an action to the NameNode at index `at`.
    pub fn namenode(&mut self, at: usize, action: Action) -> Result<()> {
        let cluster = match self {
            Target::Own(cluster) => cluster,
            Target::Given(given) => return given.namenode(at, action),
        };
        match action {
            Action::Kill => cluster.kill_namenode(at),
            Action::Stop => cluster.stop_namenode(at),
            Action::Start => cluster.start_namenode(at),
            Action::Pause | Action::Resume => cluster.pause_namenode(at, action == Action::Pause),
            Action::Cut | Action::Join => cluster.cut_namenode(at, action == Action::Cut),
            Action::Fill | Action::Free => cluster.fill_namenode(at, action == Action::Fill),
        }
    }

    /// Restarts all killed NameNodes: concurrently in a local cluster, sequentially in an existing one.
    pub fn start_namenodes(&mut self) -> Result<()> {
        match self {
            Target::Own(cluster) => cluster.start_namenodes(),
            Target::Given(given) => {
                let ended = (0..given.namenodes()).filter(|at| !given.runs(*at));
                let ended: Vec<usize> = ended.collect();
                ended
                    .into_iter()
                    .try_for_each(|at| given.namenode(at, Action::Start))
            }
        }
    }

    /// Replaces a killed NameNode with a new member.
    ///
    /// # Errors
    /// The node fails to start or join, or the drill did not start the cluster.
    pub fn replace_namenode(&mut self, at: usize, node: NodeId) -> Result<()> {
        match self {
            Target::Own(cluster) => cluster.replace_namenode(at, node),
            Target::Given(_) => bail!("{NOT_OURS}"),
        }
    }

    /// Restarts a killed NameNode with an empty data directory, without making it a member.
    ///
    /// # Errors
    /// The node fails to start, or the drill did not start the cluster.
    pub(crate) fn renew_namenode(&mut self, at: usize) -> Result<()> {
        match self {
            Target::Own(cluster) => cluster.renew_namenode(at),
            Target::Given(_) => bail!("{NOT_OURS}"),
        }
    }

    /// Starts a `boomfs` command against the cluster.
    ///
    /// # Errors
    /// The process cannot be spawned, or the drill did not start the cluster.
    pub(crate) fn begin(&self, args: &[&str]) -> Result<Running> {
        let Target::Own(cluster) = self else {
            bail!("{NOT_OURS}")
        };
        let all = self.addrs().join(",");
        cluster.begin(&[args, &["--namenodes", &all]].concat())
    }

    /// Kills, starts, pauses or resumes the DataNode at index `at`.
    pub fn datanode(&mut self, at: usize, action: Action) -> Result<()> {
        let cluster = match self {
            Target::Own(cluster) => cluster,
            Target::Given(given) => return given.datanode(at, action),
        };
        match action {
            Action::Kill => cluster.kill_datanode(at),
            Action::Start => cluster.start_datanode(at),
            Action::Pause | Action::Resume => cluster.pause_datanode(at, action == Action::Pause),
            Action::Stop | Action::Cut | Action::Join | Action::Fill | Action::Free => {
                bail!("the \"{}\" action applies only to NameNodes", action.name())
            }
        }
    }

    /// A NameNode's identity; `None` if it does not respond.
    pub async fn identity(&self, io: &Io, at: usize) -> Option<Identity> {
        identify::identity(io, self.addrs().get(at)?).await
    }

    /// The index of the leader.
    pub async fn leader(&self, io: &Io) -> Option<usize> {
        match self {
            Target::Own(cluster) => cluster.leader().await,
            Target::Given(given) => identify::leader(io, &given.addrs(), |at| given.runs(at)).await,
        }
    }
}
