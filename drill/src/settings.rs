//! The configuration of a drill.

use crate::cluster::Plan;
use crate::existing::ExistingCluster;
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
