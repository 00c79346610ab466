//! Runs the nodes of a cluster with other binaries than the one that started it.

use super::{Cluster, NODE_TIMEOUT, Running};
use crate::Process;
use anyhow::{Context, Result, ensure};
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

/// The contents of all files below a directory.
fn contents(dir: &Path) -> Result<BTreeMap<PathBuf, Vec<u8>>> {
    let mut files = BTreeMap::new();
    for entry in std::fs::read_dir(dir)? {
        let path = entry?.path();
        if path.is_dir() {
            files.append(&mut contents(&path)?);
        } else {
            let bytes = std::fs::read(&path)?;
            files.insert(path, bytes);
        }
    }
    Ok(files)
}

impl Cluster {
    /// Sets the binary for a NameNode's later starts.
    pub(crate) fn install_on_namenode(&mut self, at: usize, binary: &Path) -> Result<()> {
        let node = self.namenodes.get_mut(at).context("no such NameNode")?;
        binary.clone_into(&mut node.binary);
        Ok(())
    }

    /// Stops a DataNode with SIGTERM, and starts it with another binary.
    ///
    /// # Errors
    /// The node does not stop cleanly, or fails to start.
    pub(crate) fn restart_datanode_with(&mut self, at: usize, binary: &Path) -> Result<()> {
        let node = self.datanodes.get_mut(at).context("no such DataNode")?;
        binary.clone_into(&mut node.binary);
        if let Some(mut process) = node.process.take() {
            process.stop(NODE_TIMEOUT)?;
        }
        self.start_datanode(at)
    }

    /// Tries a binary on the data directory of a stopped NameNode, and returns the error that it exits with.
    ///
    /// # Errors
    /// The binary starts, or changes the directory.
    pub(crate) fn refusal_by(&self, at: usize, binary: &Path) -> Result<String> {
        let node = self.namenodes.get(at).context("no such NameNode")?;
        let data = self.data("namenode", at);
        let read = || contents(&data).with_context(|| format!("cannot read {}", data.display()));
        let before = read()?;
        let mut process = self.launch(binary, node)?;
        ensure!(process.ready(NODE_TIMEOUT).is_err(), "it started");
        let status = process.wait(NODE_TIMEOUT)?;
        ensure!(status.code() == Some(1), "it ended with {status}");
        ensure!(read()? == before, "it changed {}", data.display());
        Ok(process.stderr().join(" "))
    }

    /// Runs a shell command in which `boomfs` commands find this cluster, and returns its stdout.
    ///
    /// # Errors
    /// The command fails. The error includes its stderr.
    pub fn shell(&self, script: &str) -> Result<String> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        command.env("XDG_CONFIG_HOME", &self.plan.config);
        command.env("XDG_STATE_HOME", &self.plan.config);
        command.env("BOOMFS_NAMENODES", self.addrs().join(","));
        command.env("BOOMFS", &self.plan.binary);
        let what = format!("probe `{script}`");
        let process = Process::start(&what, &mut command)?;
        Running { what, process }.end()
    }
}
