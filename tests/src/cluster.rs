//! Test clusters, in a single process or with one process per node.

use crate::{Port, Process, TestEnv, eventually};
use anyhow::{Context, Result, bail};
use serde_json::Value;
use std::path::PathBuf;
use std::time::Duration;

/// Deadline for a process to start or stop.
const START: Duration = Duration::from_secs(60);

/// A `boomfs up`.
pub struct Up<'a> {
    env: &'a TestEnv,
    /// The mount point.
    pub mount: PathBuf,
    /// The data directory.
    pub data: PathBuf,
    /// The process.
    pub process: Process,
}

impl<'a> Up<'a> {
    /// Starts `boomfs up` on the environment's directories `data` and `mnt`, and waits until it is ready.
    pub fn start(env: &'a TestEnv, more: &[&str]) -> Result<Up<'a>> {
        let mount = env.mountpoint("mnt")?;
        let data = env.path("data");
        let (place, directory) = (mount.display().to_string(), data.display().to_string());
        let mut args = vec!["up", "--mount", &place, "--data", &directory];
        args.extend(more);
        let mut process = env.start(&args)?;
        process.ready(START)?;
        Ok(Up {
            env,
            mount,
            data,
            process,
        })
    }

    /// Stops it cleanly.
    pub fn stop(mut self) -> Result<()> {
        self.process.stop(START)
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
        self.env.boomfs(&all)?.ok()
    }

    /// Runs a script in the mount, in which `boomfs` finds this cluster. Returns its output.
    pub fn sh(&self, script: &str) -> Result<String> {
        let (data, mount) = (self.data.display(), self.mount.display());
        let prefix = format!(
            "export BOOMFS_DATA='{data}'; cd '{mount}'; boomfs() {{ \"$BOOMFS\" \"$@\"; }}"
        );
        self.env.script(&format!("{prefix}\n{script}"))?.ok()
    }

    /// The output of `boomfs status --json`.
    pub fn status(&self) -> Result<Value> {
        Ok(serde_json::from_str(&self.boomfs(&["status", "--json"])?)?)
    }
}

/// A cluster in which each node and the mount is a separate process.
pub struct MultiProcess<'a> {
    env: &'a TestEnv,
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

impl<'a> MultiProcess<'a> {
    /// Starts a NameNode, some DataNodes and a mount, with three replicas of each block.
    pub fn start(env: &'a TestEnv, datanodes: usize) -> Result<MultiProcess<'a>> {
        let data = env.path("namenode").display().to_string();
        env.boomfs(&["namenode", "format", "--data", &data])?.ok()?;
        let port = Port::take()?;
        let address = port.addr();
        let namenode = namenode(env, &address)?;
        let nodes = (1..=datanodes)
            .map(|number| datanode(env, number, &address))
            .collect::<Result<Vec<_>>>()?;
        let mountpoint = env.mountpoint("mnt")?;
        let place = mountpoint.display().to_string();
        let mut mount = env.start(&["mount", &place, "--namenodes", &address])?;
        mount.ready(START)?;
        let parts = MultiProcess {
            env,
            address,
            _port: port,
            namenode,
            datanodes: nodes,
            mount,
            mountpoint,
        };
        parts.wait_status(START, |status| {
            status.get("live").and_then(Value::as_u64) == Some(datanodes as u64)
        })?;
        Ok(parts)
    }

    /// Restarts the NameNode with the same address and data directory.
    pub fn restart_namenode(&mut self) -> Result<()> {
        // The killed process may hold its resources for a moment longer.
        let restart = || namenode(self.env, &self.address);
        self.namenode = eventually(START, "the NameNode's start", restart)?;
        Ok(())
    }

    /// Starts one more DataNode.
    pub fn add_datanode(&mut self) -> Result<()> {
        let process = datanode(self.env, self.datanodes.len() + 1, &self.address)?;
        self.datanodes.push(process);
        Ok(())
    }

    /// Restarts a DataNode, numbered from 1, on its data directory.
    pub fn restart_datanode(&mut self, number: usize) -> Result<()> {
        let process = datanode(self.env, number, &self.address)?;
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
            .env
            .boomfs(&["status", "--json", "--namenodes", &self.address])?;
        Ok(serde_json::from_str(&ran.ok()?)?)
    }

    /// Polls the status until it satisfies `fits`.
    pub fn wait_status(&self, deadline: Duration, fits: impl Fn(&Value) -> bool) -> Result<Value> {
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

fn namenode(env: &TestEnv, listen: &str) -> Result<Process> {
    let data = env.path("namenode").display().to_string();
    let mut process = env.start(&["namenode", "--data", &data, "--listen", listen])?;
    process.ready(START)?;
    Ok(process)
}

fn datanode(env: &TestEnv, number: usize, namenode: &str) -> Result<Process> {
    let data = env
        .path(&format!("datanode-{number}"))
        .display()
        .to_string();
    let mut process = env.start(&["datanode", "--data", &data, "--namenodes", namenode])?;
    process.ready(START)?;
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
