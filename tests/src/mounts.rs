//! Several mounts of one cluster.

use crate::{Process, TestEnv};
use anyhow::{Context, Result};
use boomfs_drill::cluster::Cluster;
use rustix::mount::{UnmountFlags, unmount};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Deadline for a mount to start or stop.
const MOUNT: Duration = Duration::from_secs(60);

/// A multi-process cluster with at least two mounts.
pub struct Mounts<'a> {
    env: &'a TestEnv,
    /// The servers.
    pub cluster: Cluster,
    places: Vec<PathBuf>,
    /// `None` for a mount that was killed.
    processes: Vec<Option<Process>>,
}

impl<'a> Mounts<'a> {
    /// Starts a cluster and two mounts of it.
    pub fn start(env: &'a TestEnv, namenodes: usize, datanodes: usize) -> Result<Mounts<'a>> {
        std::fs::create_dir(env.path("cluster"))?;
        let mut mounts = Mounts {
            env,
            cluster: Cluster::start(&env.plan(namenodes, datanodes))?,
            places: Vec::new(),
            processes: Vec::new(),
        };
        mounts.add(&[])?;
        mounts.add(&[])?;
        Ok(mounts)
    }

    /// Adds a mount with extra arguments and returns its index.
    pub fn add(&mut self, more: &[&str]) -> Result<usize> {
        let at = self.places.len();
        let place = self.env.mountpoint(&format!("mount-{at}"))?;
        let shown = place.display().to_string();
        let all = self.cluster.addrs().join(",");
        let mut args = vec!["mount", &shown, "--namenodes", &all];
        args.extend(more);
        let mut process = self.env.start(&args)?;
        process.ready(MOUNT)?;
        self.places.push(place);
        self.processes.push(Some(process));
        Ok(at)
    }

    /// The mount point with this index.
    pub fn place(&self, at: usize) -> Result<&Path> {
        let place = self.places.get(at);
        let place = place.with_context(|| format!("no mount {at}"))?;
        Ok(place)
    }

    /// The paths of one file on the first two mounts.
    pub fn files(&self, name: &str) -> [PathBuf; 2] {
        [0, 1].map(|at| {
            let place = self.places.get(at);
            place.map_or_else(PathBuf::new, |p| p.join(name))
        })
    }

    /// Kills the leader.
    pub fn kill_leader(&mut self) -> Result<()> {
        let runtime = tokio::runtime::Builder::new_current_thread()
            .enable_all()
            .build()?;
        let leader = runtime.block_on(self.cluster.wait_leader());
        self.cluster.kill_namenode(leader?)
    }

    /// Kills all DataNodes.
    pub fn kill_datanodes(&mut self) -> Result<()> {
        (0..self.cluster.datanodes()).try_for_each(|at| self.cluster.kill_datanode(at))
    }

    /// The process IDs of a mount's supervisor and worker.
    pub fn pids(&self, at: usize) -> Result<[u32; 2]> {
        let process = self.processes.get(at).and_then(Option::as_ref);
        let process = process.context("it does not run")?;
        Ok([process.pid(), process.worker_pid()])
    }

    /// Sends a signal to a mount process.
    pub fn signal(&self, at: usize, signal: rustix::process::Signal) -> Result<()> {
        let process = self.processes.get(at).and_then(Option::as_ref);
        process.context("it does not run")?.signal(signal)
    }

    /// Kills a mount process and unmounts its mount point.
    pub fn kill(&mut self, at: usize) -> Result<()> {
        let process = self.processes.get_mut(at).and_then(Option::take);
        process.context("it does not run")?.kill()?;
        let how = UnmountFlags::DETACH | UnmountFlags::FORCE;
        Ok(unmount(self.place(at)?, how)?)
    }

    /// Stops the remaining mounts cleanly.
    pub fn stop(mut self) -> Result<()> {
        let mut running = self.processes.iter_mut().flatten();
        running.try_for_each(|process| process.stop(MOUNT))
    }
}
