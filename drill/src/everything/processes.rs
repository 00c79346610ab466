//! A testbed of local processes and FUSE mounts.

use super::fuse::Fuse;
use super::run::{CLIENTS, DATANODES, GATEWAYS, PARTITIONS};
use super::testbed::{
    BLOCK_SIZE, CALL_TIMEOUT, Mount, NAMENODES, Node, Task, Testbed, client_host, root_addrs,
};
use crate::cluster::{NAMESPACE_PORT, Plan};
use crate::hosts::{ActiveFault, Hosts, Links, PartialFault};
use crate::{Port, Process, eventually, mounted};
use anyhow::{Context, Result, ensure};
use boomfs_io::Io;
use rustix::process::Signal;
use serde::Deserialize;
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::rc::Rc;
use std::time::{Duration, Instant};

/// Timeout for a node to start, and for a command.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(crate) struct Processes {
    plan: Plan,
    progress: Box<dyn Fn(&str)>,
    /// The operations of the drill, and what each server wrote to stderr.
    log: File,
    started: Instant,
    capacities: RefCell<BTreeMap<Node, Option<u64>>>,
    running: RefCell<BTreeMap<Node, Process>>,
    addrs: BTreeMap<Node, String>,
    _ports: Vec<Port>,
    /// Declared after the processes, so that it is dropped after them.
    hosts: Option<Hosts>,
    /// Each mount gets a new directory, so that a late call of a crashed client cannot reach its successor.
    mounts: Cell<u64>,
}

/// A line of `boomfs fsck --json`.
#[derive(Deserialize)]
struct Finding {
    check: Option<String>,
    severity: Option<String>,
    healthy: Option<bool>,
}

async fn blocking<T: Send + 'static>(
    act: impl FnOnce() -> Result<T> + Send + 'static,
) -> Result<T> {
    tokio::task::spawn_blocking(act).await?
}

fn remove_tree(dir: &Path) -> Result<()> {
    match fs::remove_dir_all(dir) {
        Err(why) if why.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed.with_context(|| format!("cannot remove {}", dir.display())),
    }
}

fn copy_tree(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    fs::set_permissions(to, from.metadata()?.permissions())?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        match entry.file_type()?.is_dir() {
            true => copy_tree(&entry.path(), &to.join(entry.file_name()))?,
            false => drop(fs::copy(entry.path(), to.join(entry.file_name()))?),
        }
    }
    Ok(())
}

fn replace_tree(from: &Path, to: &Path) -> Result<()> {
    remove_tree(to)?;
    copy_tree(from, to)
        .with_context(|| format!("cannot copy {} to {}", from.display(), to.display()))
}

/// Waits until SIGSTOP has stopped every thread of a process.
fn wait_stopped(pid: u32) -> Result<()> {
    eventually(TIMEOUT, "pausing a node", || {
        for thread in fs::read_dir(format!("/proc/{pid}/task"))? {
            let status = fs::read_to_string(thread?.path().join("status"))?;
            ensure!(status.contains("State:\tT"), "a thread is still running");
        }
        Ok(())
    })
}

impl Processes {
    pub(crate) fn new(
        plan: &Plan,
        testbed: Option<Links>,
        progress: Box<dyn Fn(&str)>,
    ) -> Result<Processes> {
        let namenodes =
            |partition| (0..NAMENODES).map(move |slot| Node::NameNode { partition, slot });
        let nodes = PARTITIONS.into_iter().flat_map(namenodes);
        let nodes = nodes.chain((0..DATANODES).map(Node::DataNode));
        let nodes = nodes.chain((0..GATEWAYS).map(Node::Gateway));
        let mut hosts = testbed.map(Hosts::new).transpose()?;
        let (mut addrs, mut ports) = (BTreeMap::new(), Vec::new());
        for node in nodes {
            if let Some(hosts) = &mut hosts {
                let name = node.to_string();
                addrs.insert(node, format!("{}:{NAMESPACE_PORT}", hosts.add(&name)?));
                hosts.add_disk(&name, &plan.folder.join(format!("disk-{name}")))?;
            } else {
                let port = Port::take()?;
                addrs.insert(node, port.addr());
                ports.push(port);
            }
        }
        if let Some(hosts) = &mut hosts {
            (0..CLIENTS).try_for_each(|client| hosts.add(&client_host(client)).map(drop))?;
        }
        let log = plan.folder.join("drill.log");
        Ok(Processes {
            plan: plan.clone(),
            progress,
            log: File::create(&log).with_context(|| format!("cannot create {}", log.display()))?,
            started: Instant::now(),
            running: RefCell::default(),
            capacities: RefCell::default(),
            addrs,
            _ports: ports,
            hosts,
            mounts: Cell::new(0),
        })
    }

    fn path(&self, name: impl ToString) -> PathBuf {
        let name = name.to_string();
        let disk = self.hosts.as_ref().and_then(|hosts| hosts.disk(&name));
        disk.unwrap_or(&self.plan.folder).join(name)
    }

    fn command_on(&self, host: &str) -> Result<Command> {
        self.plan
            .command_on(self.hosts.as_ref(), host, &self.plan.binary)
    }

    fn server_command(&self, node: Node, join: &[String]) -> Result<Command> {
        let (name, root) = (node.to_string(), root_addrs(self).join(","));
        let mut command = self.command_on(&name)?;
        match node {
            Node::NameNode { partition: 0, .. } => command.arg("namenode"),
            Node::NameNode { .. } => command.args(["namenode", "--partition-of", &root]),
            Node::DataNode(_) => command.args(["datanode", "--namenodes", &root, "--host", &name]),
            Node::Gateway(_) => command.args([
                "gateway",
                "--namenodes",
                &root,
                "--hdfs-auth=simple",
                "--hdfs-plaintext",
            ]),
        };
        command
            .args(["--listen", &self.addr(node), "--data"])
            .arg(self.path(node));
        if let Some(Some(bytes)) = self.capacities.borrow().get(&node) {
            command.arg(format!("--capacity={bytes}"));
        }
        if !join.is_empty() {
            command.args(["--join", &join.join(",")]);
        }
        Ok(command)
    }

    fn command(&self, args: &[&str]) -> Command {
        let mut command = self.plan.command();
        command.args(args);
        command
    }

    fn client_command(&self, args: &[&str]) -> Command {
        let mut command = self.command(args);
        command.args(["--namenodes", &root_addrs(self).join(",")]);
        command
    }

    async fn finish(&self, mut command: Command) -> Result<(bool, Process)> {
        blocking(move || {
            let mut process = Process::start("boomfs", &mut command)?;
            Ok((process.wait(TIMEOUT)?.success(), process))
        })
        .await
    }

    async fn succeed(&self, command: Command) -> Result<()> {
        let what = format!("{command:?}");
        let (succeeded, process) = self.finish(command).await?;
        ensure!(succeeded, "{what} failed: {}", process.stderr().join(" "));
        Ok(())
    }

    fn keep_output(&self, node: Node, process: &Process) {
        for line in process.stderr() {
            self.log(&format!("{node} wrote: {line}"));
        }
    }

    /// The directory of a backup. It holds one file, whose name depends on the partition.
    fn backup_dir(&self, name: &str) -> PathBuf {
        self.path(format!("backup-{name}"))
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for (node, process) in self.running.borrow().iter() {
            self.keep_output(*node, process);
        }
    }
}

impl Testbed for Processes {
    fn io(&self) -> Result<Io> {
        self.plan.io()
    }

    fn tell(&self, line: &str) {
        (self.progress)(line);
        self.log(line);
    }

    fn log(&self, line: &str) {
        // The log is only an aid to diagnosis.
        let _ = writeln!(
            &self.log,
            "{:.3} {line}",
            self.started.elapsed().as_secs_f64()
        );
    }

    fn addr(&self, node: Node) -> String {
        self.addrs.get(&node).cloned().unwrap_or_default()
    }

    fn format(&self, replication: u32) -> Task<'_, ()> {
        let mut command = self.command(&["namenode", "format", "--data"]);
        command.arg(self.path(Node::NameNode {
            partition: 0,
            slot: 0,
        }));
        command.args(["--replication", &replication.to_string()]);
        command.args(["--block-size", &BLOCK_SIZE.to_string()]);
        Box::pin(self.succeed(command))
    }

    fn start(&self, node: Node, join: Vec<String>) -> Task<'_, ()> {
        Box::pin(async move {
            let mut command = self.server_command(node, &join)?;
            // If the drill is stopped meanwhile, dropping the process kills it.
            let mut process =
                blocking(move || Process::start(&node.to_string(), &mut command)).await?;
            let started = Instant::now();
            while let Err(why) = process.ready(Duration::ZERO) {
                if started.elapsed() > TIMEOUT || process.wait(Duration::ZERO).is_ok() {
                    return Err(why);
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
            self.running.borrow_mut().insert(node, process);
            Ok(())
        })
    }

    fn limit_capacity(&self, node: Node, bytes: Option<u64>) {
        self.capacities.borrow_mut().insert(node, bytes);
    }

    fn crash(&self, node: Node) -> Task<'_, ()> {
        Box::pin(async move {
            let process = self.running.borrow_mut().remove(&node);
            let mut process = process.with_context(|| format!("{node} is not running"))?;
            self.keep_output(node, &process);
            ensure!(
                process.wait(Duration::ZERO).is_err(),
                "{node} has exited: {:?}",
                process.stderr()
            );
            blocking(move || process.kill()).await
        })
    }

    fn pause(&self, node: Node, paused: bool) -> Task<'_, ()> {
        Box::pin(async move {
            let running = self.running.borrow();
            let process = running
                .get(&node)
                .with_context(|| format!("{node} is not running"))?;
            process.signal(if paused { Signal::STOP } else { Signal::CONT })
        })
    }

    fn has_supervisors(&self) -> bool {
        true
    }

    fn has_hosts(&self) -> bool {
        self.hosts.is_some()
    }

    fn inject(&self, fault: &PartialFault) -> Result<ActiveFault> {
        self.hosts
            .as_ref()
            .context("there are no hosts")?
            .inject(fault)
    }

    fn erase(&self, node: Node) -> Task<'_, ()> {
        Box::pin(async move { remove_tree(&self.path(node)) })
    }

    fn save_disk(&self, node: Node, name: &'static str) -> Task<'_, ()> {
        let (from, to) = (self.path(node), self.path(name));
        let pid = self.running.borrow().get(&node).map(Process::pid);
        Box::pin(async move {
            let Some(pid) = pid else {
                return replace_tree(&from, &to);
            };
            // The pause makes the copy as atomic as a snapshot of LVM or ZFS.
            self.pause(node, true).await?;
            let copied =
                blocking(move || wait_stopped(pid).and_then(|()| replace_tree(&from, &to))).await;
            copied.and(self.pause(node, false).await)
        })
    }

    fn load_disk(&self, node: Node, name: &'static str) -> Task<'_, ()> {
        Box::pin(async move { replace_tree(&self.path(name), &self.path(node)) })
    }

    fn back_up(&self, partition: u32, name: &'static str) -> Task<'_, ()> {
        Box::pin(async move {
            let dir = self.backup_dir(name);
            remove_tree(&dir)?;
            fs::create_dir(&dir)?;
            let mut command =
                self.client_command(&["backup", "--partition", &partition.to_string()]);
            command.arg(dir.join("backup"));
            self.succeed(command).await
        })
    }

    fn restore(&self, node: Node, name: &'static str) -> Task<'_, ()> {
        Box::pin(async move {
            let file = fs::read_dir(self.backup_dir(name))?.next();
            let mut command = self.command(&["restore", "--advertise", &self.addr(node), "--data"]);
            command
                .arg(self.path(node))
                .arg(file.context("the backup has no file")??.path());
            self.succeed(command).await
        })
    }

    fn mount(&self, client: usize, delegate_all: bool) -> Task<'_, Rc<dyn Mount>> {
        self.mounts.set(self.mounts.get() + 1);
        let place = self.path(format!("mount-{client}-{}", self.mounts.get()));
        let (command, addrs) = (self.command_on(&client_host(client)), root_addrs(self));
        let options = if delegate_all {
            "delegate=all"
        } else {
            "delegate=new"
        };
        Box::pin(async move {
            let start = move || {
                let process = mounted::Mount::start_with(
                    command?,
                    &place,
                    &addrs,
                    CALL_TIMEOUT,
                    &["-o", options],
                )?;
                Ok(Fuse { process, place })
            };
            Ok(Rc::new(blocking(start).await?) as Rc<dyn Mount>)
        })
    }

    fn fsck(&self) -> Task<'_, Vec<(String, String)>> {
        Box::pin(async move {
            let (_, process) = self
                .finish(self.client_command(&["fsck", "--json"]))
                .await?;
            let (mut errors, mut is_complete) = (Vec::new(), false);
            for line in process.stdout() {
                let finding: Finding = serde_json::from_str(&line)?;
                is_complete = finding.healthy.is_some();
                if finding.severity.as_deref() == Some("error") {
                    errors.extend(finding.check.map(|check| (check, line)));
                }
            }
            ensure!(is_complete, "fsck failed: {}", process.stderr().join(" "));
            Ok(errors)
        })
    }
}
