//! The configuration of a drill.

use crate::application::Application;
use crate::cluster::Plan;
use crate::existing::ExistingCluster;
use crate::hosts::Links;
use crate::schedule::FaultPlan;
use std::time::Duration;

/// The configuration of a drill.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The cluster to start, and the binary to mount with.
    pub plan: Plan,
    /// An existing cluster to use instead.
    pub given: Option<ExistingCluster>,
    /// The faults and their timing.
    pub course: FaultPlan,
    /// The number of read-write clients. One read-only client is always added.
    pub clients: u64,
    /// Pause between two operations of one client.
    pub pause: Duration,
    /// Add a client that uses a FUSE mount.
    pub mount: bool,
    /// The number of files to create before the first fault.
    pub files: u64,
}

/// The optional parts of a drill.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// Gives a cluster that the drill starts a host for each node and for the mounts.
    pub testbed: Option<Links>,
    /// Determines the faults and the pauses between them. The default is random.
    pub seed: Option<u64>,
    /// The drill fails if a failover takes longer.
    pub max_failover: Option<Duration>,
    /// More arguments of `boomfs namenode`, for a cluster that the drill starts.
    pub namenode_args: Vec<String>,
    /// The user's commands, which run beside the drill's own clients.
    pub application: Option<Application>,
}
