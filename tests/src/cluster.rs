//! Test clusters, in a single process or with one process per node.

use crate::{Lab, Port, Process, eventually};
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

/// Deadline for a process to start or stop.
const PART: Duration = Duration::from_secs(60);

/// A `boomfs up`.
pub struct Up<'a> {
    lab: &'a Lab,
    /// The mount point.
    pub mount: PathBuf,
    /// The data directory.
    pub data: PathBuf,
    /// The process.
    pub process: Process,
}

impl<'a> Up<'a> {
    /// Starts `boomfs up` on the lab's directories `data` and `mnt`, and waits until it is ready.
    pub fn start(lab: &'a Lab, more: &[&str]) -> Result<Up<'a>> {
        let mount = lab.mountpoint("mnt")?;
        let data = lab.path("data");
        let (place, folder) = (mount.display().to_string(), data.display().to_string());
        let mut args = vec!["up", "--mount", &place, "--data", &folder];
        args.extend(more);
        let mut process = lab.start(&args)?;
        process.ready(PART)?;
        Ok(Up {
            lab,
            mount,
            data,
            process,
        })
    }

    /// Stops it cleanly.
    pub fn stop(mut self) -> Result<()> {
        self.process.stop(PART)
    }

    /// Kills it.
    pub fn kill(mut self) -> Result<()> {
        self.process.kill()
    }

    /// Runs a subcommand against this cluster and returns its stdout.
    pub fn boomfs(&self, args: &[&str]) -> Result<String> {
        let data = self.data.display().to_string();
        let mut all = args.to_vec();
        let at = if args.first() == Some(&"fs") {
            1
        } else {
            args.len()
        };
        all.splice(at..at, ["--data", data.as_str()]);
        self.lab.boomfs(&all)?.ok()
    }

    /// The output of `boomfs status --json`.
    pub fn status(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.boomfs(&["status", "--json"])?)?)
    }
}

/// A cluster in which each node and the mount is a separate process.
pub struct Parts<'a> {
    lab: &'a Lab,
    /// Where the NameNode listens.
    pub address: String,
    _port: Port,
    /// The NameNode.
    pub namenode: Process,
    /// The DataNodes.
    pub datanodes: Vec<Process>,
    /// The mount.
    pub mount: Process,
    /// The mount point.
    pub mountpoint: PathBuf,
}

impl<'a> Parts<'a> {
    /// Starts a NameNode, some DataNodes and a mount, with three replicas of each block.
    pub fn start(lab: &'a Lab, datanodes: usize) -> Result<Parts<'a>> {
        let data = lab.path("namenode").display().to_string();
        lab.boomfs(&["namenode", "format", "--data", &data])?.ok()?;
        let port = Port::take()?;
        let address = port.addr();
        let namenode = namenode(lab, &address)?;
        let nodes = (1..=datanodes)
            .map(|number| datanode(lab, number, &address))
            .collect::<Result<Vec<_>>>()?;
        let mountpoint = lab.mountpoint("mnt")?;
        let place = mountpoint.display().to_string();
        let mut mount = lab.start(&["mount", &place, "--namenodes", &address])?;
        mount.ready(PART)?;
        let parts = Parts {
            lab,
            address,
            _port: port,
            namenode,
            datanodes: nodes,
            mount,
            mountpoint,
        };
        parts.settled(PART, |status| {
            status.get("live").and_then(Value::as_u64) == Some(datanodes as u64)
        })?;
        Ok(parts)
    }

    /// Restarts the NameNode with the same address and data directory.
    pub fn restart_namenode(&mut self) -> Result<()> {
        // The killed process may hold its resources for a moment longer.
        let restart = || namenode(self.lab, &self.address);
        self.namenode = eventually(PART, "the NameNode's start", restart)?;
        Ok(())
    }

    /// Starts one more DataNode.
    pub fn add_datanode(&mut self) -> Result<()> {
        let process = datanode(self.lab, self.datanodes.len() + 1, &self.address)?;
        self.datanodes.push(process);
        Ok(())
    }

    /// Restarts a DataNode, numbered from 1, on its data directory.
    pub fn restart_datanode(&mut self, number: usize) -> Result<()> {
        let process = datanode(self.lab, number, &self.address)?;
        *self
            .datanodes
            .get_mut(number - 1)
            .context("no such DataNode")? = process;
        Ok(())
    }

    /// Kills a DataNode, counted from 1.
    pub fn kill_datanode(&mut self, number: usize) -> Result<()> {
        self.datanodes
            .get_mut(number - 1)
            .context("no such DataNode")?
            .kill()
    }

    /// The output of `boomfs status --json`.
    pub fn status(&self) -> Result<Value> {
        let ran = self
            .lab
            .boomfs(&["status", "--json", "--namenodes", &self.address])?;
        Ok(serde_json::from_str(&ran.ok()?)?)
    }

    /// Polls the status until it satisfies `fits`.
    pub fn settled(&self, deadline: Duration, fits: impl Fn(&Value) -> bool) -> Result<Value> {
        eventually(deadline, "the status", || {
            let status = self.status()?;
            if fits(&status) {
                Ok(status)
            } else {
                bail!("{status}")
            }
        })
    }
}

fn namenode(lab: &Lab, listen: &str) -> Result<Process> {
    let data = lab.path("namenode").display().to_string();
    let mut process = lab.start(&["namenode", "--data", &data, "--listen", listen])?;
    process.ready(PART)?;
    Ok(process)
}

fn datanode(lab: &Lab, number: usize, namenode: &str) -> Result<Process> {
    let data = lab
        .path(&format!("datanode-{number}"))
        .display()
        .to_string();
    let mut process = lab.start(&["datanode", "--data", &data, "--namenodes", namenode])?;
    process.ready(PART)?;
    Ok(process)
}

/// The last word of a line `ready: .. on 127.0.0.1:4711`.
pub fn address(ready: &str) -> Result<String> {
    ready
        .rsplit(' ')
        .next()
        .map(str::to_owned)
        .with_context(|| format!("no address in: {ready}"))
}
