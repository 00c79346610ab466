//! A local cluster whose processes can be killed, paused and restarted. Node indexes start at 0.

mod members;
mod partition;
mod releases;

use crate::disk::Disk;
use crate::hosts::{Hosts, Links};
use crate::{Port, Process, eventually, identify};
use anyhow::{Context, Result, bail};
use boomfs_client::{Identity, NodeId};
use boomfs_io::trust::Keys;
use boomfs_io::{Io, keyring};
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::Arc;
use std::thread::{self, ScopedJoinHandle};
use std::time::Duration;

const NODE_TIMEOUT: Duration = Duration::from_secs(60);
/// The port of a node that has its own host.
pub(crate) const NAMESPACE_PORT: u16 = 9000;
/// Polling interval for finding the leader.
const POLL: Duration = Duration::from_millis(50);
/// Log segment size on a tmpfs. A NameNode notices a full disk within three segments.
const SMALL_SEGMENT: &str = "256K";

/// The configuration of a cluster.
#[derive(Clone, Debug)]
pub struct Plan {
    /// The `boomfs` binary.
    pub binary: PathBuf,
    /// The parent of the nodes' data directories.
    pub folder: PathBuf,
    /// The `XDG_CONFIG_HOME` that holds the clients' credentials.
    pub config: PathBuf,
    /// The number of NameNodes.
    pub namenodes: usize,
    /// The number of DataNodes.
    pub datanodes: usize,
    /// Run each node in its own network namespace, for partitions. Requires root.
    pub namespaces: bool,
    /// Run each NameNode on a tmpfs sized for this many files, for disk-full faults. Requires root.
    pub disks: Option<u64>,
    /// The value of `boomfs namenode --reads`.
    pub reads: &'static str,
}

impl Plan {
    /// A `boomfs` command that uses the cluster's credentials.
    pub fn command(&self) -> Command {
        let mut command = Command::new(&self.binary);
        command.env("XDG_CONFIG_HOME", &self.config);
        command.env("XDG_STATE_HOME", &self.config);
        command
    }

    /// A command that uses the cluster's credentials, on the named host if there are hosts.
    pub(crate) fn command_on(
        &self,
        hosts: Option<&Hosts>,
        name: &str,
        binary: &Path,
    ) -> Result<Command> {
        let mut command = match hosts {
            Some(hosts) => hosts.command(name, binary)?,
            None => Command::new(binary),
        };
        command.env("XDG_CONFIG_HOME", &self.config);
        command.env("XDG_STATE_HOME", &self.config);
        Ok(command)
    }

    /// An [`Io`] that uses the cluster's credentials.
    ///
    /// # Errors
    /// The credentials cannot be read.
    pub fn io(&self) -> Result<Io> {
        let all = keyring::read_all(&self.config.join("boomfs"))?;
        Ok(match all.is_empty() {
            true => Io::real(),
            false => Io::real().with_keys(Arc::new(Keys::new(&all)?)),
        })
    }
}

/// A NameNode, DataNode or gateway.
struct Node {
    /// `namenode-1`, `datanode-2`, ..
    name: String,
    binary: PathBuf,
    args: Vec<String>,
    addr: String,
    /// Reserves the port while the process is down.
    _port: Option<Port>,
    process: Option<Process>,
}

/// A running `boomfs` command.
pub struct Running {
    what: String,
    process: Process,
}

impl Running {
    /// Waits for the command to exit and returns its stdout.
    ///
    /// # Errors
    /// The command fails or times out. The error includes its stderr.
    pub fn end(mut self) -> Result<String> {
        let status = self.process.wait(NODE_TIMEOUT * 2)?;
        if !status.success() {
            let (what, said) = (self.what, self.process.stderr().join(" "));
            bail!("boomfs {what}: {status}: {said}");
        }
        Ok(self.process.stdout().join("\n"))
    }
}

/// A running cluster. Dropping it kills its processes.
pub struct Cluster {
    plan: Plan,
    namenode_args: Vec<String>,
    namenodes: Vec<Node>,
    datanodes: Vec<Node>,
    gateways: Vec<Node>,
    /// The NameNodes of a further partition.
    partition: Vec<Node>,
    /// Whether the hosts also have disks that can hang.
    is_on_testbed: bool,
    /// Declared after the nodes, so that the hosts and disks are dropped last.
    hosts: Option<Hosts>,
    disks: Vec<Disk>,
}

impl Cluster {
    /// Bootstraps the first NameNode, adds the others, and starts the DataNodes.
    pub fn start(plan: &Plan) -> Result<Cluster> {
        Cluster::start_with(plan, None)
    }

    /// Like [`Cluster::start`]. With `testbed`, each node has its own host and disk.
    pub fn start_with(plan: &Plan, testbed: Option<Links>) -> Result<Cluster> {
        Cluster::start_with_args(plan, testbed, Vec::new())
    }

    /// Like [`Cluster::start_with`], with more arguments for every NameNode.
    pub(crate) fn start_with_args(
        plan: &Plan,
        testbed: Option<Links>,
        namenode_args: Vec<String>,
    ) -> Result<Cluster> {
        let links = testbed.or(plan.namespaces.then(Links::default));
        let mut cluster = Cluster {
            plan: plan.clone(),
            namenode_args,
            namenodes: Vec::new(),
            datanodes: Vec::new(),
            gateways: Vec::new(),
            partition: Vec::new(),
            is_on_testbed: testbed.is_some(),
            hosts: links.map(Hosts::new).transpose()?,
            disks: Vec::new(),
        };
        for number in 1..=plan.namenodes {
            let join = cluster.addrs();
            let mut args = vec!["--reads".to_owned(), plan.reads.to_owned()];
            if !join.is_empty() {
                args.extend(["--join".to_owned(), join.join(",")]);
            }
            if let Some(files) = plan.disks {
                args.extend(["--log-segment".to_owned(), SMALL_SEGMENT.to_owned()]);
                let place = plan.folder.join(format!("disk-{number}"));
                cluster.disks.push(Disk::make(&place, files)?);
            }
            let node = cluster.new_node("namenode", number, args)?;
            let addr = node.addr.clone();
            cluster.namenodes.push(node);
            if number > 1 {
                members::add(&plan.io()?, join, &addr)?;
            }
        }
        (0..plan.datanodes).try_for_each(|_| cluster.add_datanode())?;
        Ok(cluster)
    }

    /// Starts a further DataNode.
    pub fn add_datanode(&mut self) -> Result<()> {
        let number = self.datanodes.len() + 1;
        let mut args = vec!["--namenodes".to_owned(), self.addrs().join(",")];
        if self.hosts.is_some() {
            args.push(format!("--host=datanode-{number}"));
        }
        let node = self.new_node("datanode", number, args)?;
        self.datanodes.push(node);
        Ok(())
    }

    /// The hosts, which have the names of their nodes: `namenode-1`, `datanode-1`, and so on.
    ///
    /// # Errors
    /// The cluster is not on the testbed.
    pub fn testbed(&self) -> Result<&Hosts> {
        let hosts = self.hosts.as_ref().filter(|_| self.is_on_testbed);
        hosts.context("this scenario requires --testbed")
    }

    /// A `boomfs` command for a client. If the cluster has hosts, it runs on the named one, which is added if it is new.
    pub fn client_command(&mut self, host: &str) -> Result<Command> {
        if let Some(hosts) = self
            .hosts
            .as_mut()
            .filter(|hosts| hosts.address(host).is_err())
        {
            hosts.add(host)?;
        }
        self.plan
            .command_on(self.hosts.as_ref(), host, &self.plan.binary)
    }

    /// Starts an HDFS gateway with token authentication.
    pub(crate) fn add_gateway(&mut self) -> Result<()> {
        let mut args = vec!["--namenodes".to_owned(), self.addrs().join(",")];
        args.extend(self.hosts.is_some().then(|| "--hdfs-plaintext".to_owned()));
        let gateway = self.new_node("gateway", self.gateways.len() + 1, args)?;
        self.gateways.push(gateway);
        Ok(())
    }

    /// The addresses of the gateways.
    pub fn gateways(&self) -> Vec<String> {
        self.gateways.iter().map(|n| n.addr.clone()).collect()
    }

    /// Kills a gateway.
    pub(crate) fn kill_gateway(&mut self, at: usize) -> Result<()> {
        kill(&mut self.gateways, at)
    }

    /// Pauses (SIGSTOP) or resumes a gateway.
    pub(crate) fn pause_gateway(&self, at: usize, pause: bool) -> Result<()> {
        self::pause(&self.gateways, at, pause)
    }

    /// Restarts a gateway on its previous address.
    pub fn start_gateway(&mut self, at: usize) -> Result<()> {
        let process = self.relaunch(&self.gateways, at)?;
        if let Some(node) = self.gateways.get_mut(at) {
            node.process = Some(process);
        }
        Ok(())
    }

    /// Starts a new node on a port that it keeps across restarts.
    fn new_node(&mut self, kind: &str, number: usize, more: Vec<String>) -> Result<Node> {
        let name = format!("{kind}-{number}");
        let (addr, port) = match &mut self.hosts {
            Some(hosts) => {
                let has_tmpfs = kind == "namenode" && number <= self.disks.len();
                if self.is_on_testbed && !has_tmpfs {
                    hosts.add_disk(&name, &self.plan.folder.join(format!("disk-{name}")))?;
                }
                (format!("{}:{NAMESPACE_PORT}", hosts.add(&name)?), None)
            }
            None => {
                let port = Port::take()?;
                (port.addr(), Some(port))
            }
        };
        let data = self.data(kind, number - 1).display().to_string();
        if self.namenodes.is_empty() {
            self.boomfs(&["namenode", "format", "--data", &data])?;
        }
        let mut args = Vec::from([kind, "--data", &data, "--listen", &addr].map(str::to_owned));
        args.extend(more);
        if kind == "namenode" {
            args.extend_from_slice(&self.namenode_args);
        }
        let mut node = Node {
            name,
            binary: self.plan.binary.clone(),
            args,
            addr,
            _port: port,
            process: None,
        };
        let mut process = self.launch(&node.binary, &node)?;
        process.ready(NODE_TIMEOUT)?;
        node.process = Some(process);
        Ok(node)
    }

    fn data(&self, kind: &str, at: usize) -> PathBuf {
        let name = format!("{kind}-{}", at + 1);
        let tmpfs = self.disks.get(at).filter(|_| kind == "namenode");
        let place = tmpfs
            .map(Disk::place)
            .or_else(|| self.hosts.as_ref()?.disk(&name));
        place.unwrap_or(&self.plan.folder).join(name)
    }

    fn launch(&self, binary: &Path, node: &Node) -> Result<Process> {
        let mut command = self
            .plan
            .command_on(self.hosts.as_ref(), &node.name, binary)?;
        command.args(&node.args);
        Process::start(&node.name, &mut command)
    }

    /// Runs a `boomfs` command and returns its stdout.
    ///
    /// # Errors
    /// The command fails. The error includes its stderr.
    pub fn boomfs(&self, args: &[&str]) -> Result<String> {
        self.begin(args)?.end()
    }

    /// Starts a `boomfs` command in the background.
    pub(crate) fn begin(&self, args: &[&str]) -> Result<Running> {
        let what = args.join(" ");
        let process = Process::start(&what, self.plan.command().args(args))?;
        Ok(Running { what, process })
    }

    /// An [`Io`] that uses the cluster's credentials.
    ///
    /// # Errors
    /// As [`Plan::io`].
    pub fn io(&self) -> Result<Io> {
        self.plan.io()
    }

    /// The NameNode addresses.
    pub fn addrs(&self) -> Vec<String> {
        self.namenodes.iter().map(|n| n.addr.clone()).collect()
    }

    /// The PIDs of the running NameNodes.
    pub fn pids(&self) -> Vec<u32> {
        let running = self.namenodes.iter().filter_map(|n| n.process.as_ref());
        running.map(Process::pid).collect()
    }

    /// The number of NameNodes.
    pub fn namenodes(&self) -> usize {
        self.namenodes.len()
    }

    /// The number of DataNodes.
    pub fn datanodes(&self) -> usize {
        self.datanodes.len()
    }

    /// Kills a NameNode.
    pub fn kill_namenode(&mut self, at: usize) -> Result<()> {
        kill(&mut self.namenodes, at)
    }

    /// Kills a DataNode.
    pub fn kill_datanode(&mut self, at: usize) -> Result<()> {
        kill(&mut self.datanodes, at)
    }

    /// Pauses (SIGSTOP) or resumes a NameNode.
    pub fn pause_namenode(&self, at: usize, pause: bool) -> Result<()> {
        self::pause(&self.namenodes, at, pause)
    }

    /// Pauses (SIGSTOP) or resumes a DataNode.
    pub fn pause_datanode(&self, at: usize, pause: bool) -> Result<()> {
        self::pause(&self.datanodes, at, pause)
    }

    /// Partitions or reconnects a NameNode.
    ///
    /// # Errors
    /// The cluster was not started in namespaces.
    pub(crate) fn cut_namenode(&self, at: usize, cut: bool) -> Result<()> {
        let hosts = self
            .hosts
            .as_ref()
            .context("cannot partition a NameNode: the cluster was started without --namespaces")?;
        hosts.cut(
            &self.namenodes.get(at).context("no such NameNode")?.name,
            cut,
        )
    }

    /// Whether NameNodes can be partitioned.
    pub(crate) fn has_namespaces(&self) -> bool {
        self.hosts.is_some()
    }

    /// Fills a NameNode's disk, or frees the space again.
    ///
    /// # Errors
    /// The NameNode has no tmpfs, or the I/O fails.
    pub(crate) fn fill_namenode(&self, at: usize, fill: bool) -> Result<()> {
        let disk = self.disks.get(at);
        let disk =
            disk.context("cannot fill a NameNode's disk: the cluster was started without --disks")?;
        if fill { disk.fill() } else { disk.free() }
    }

    /// Whether disks of NameNodes can be filled.
    pub(crate) fn has_disks(&self) -> bool {
        !self.disks.is_empty()
    }

    /// Sends SIGTERM to a NameNode and waits for it to exit.
    ///
    /// # Errors
    /// The node is not running or does not exit cleanly.
    pub(crate) fn stop_namenode(&mut self, at: usize) -> Result<()> {
        let node = self.namenodes.get_mut(at).context("no such NameNode")?;
        let mut process = node
            .process
            .take()
            .context("cannot stop a NameNode that is not running")?;
        process.stop(NODE_TIMEOUT)
    }

    /// Restarts a NameNode with its previous data directory and address.
    pub fn start_namenode(&mut self, at: usize) -> Result<()> {
        let process = self.relaunch(&self.namenodes, at)?;
        if let Some(node) = self.namenodes.get_mut(at) {
            node.process = Some(process);
        }
        Ok(())
    }

    /// Restarts all stopped NameNodes concurrently.
    pub fn start_namenodes(&mut self) -> Result<()> {
        let ended: Vec<usize> = (0..self.namenodes.len())
            .filter(|at| self.namenodes.get(*at).is_some_and(|n| n.process.is_none()))
            .collect();
        self.start_some_namenodes(ended)
    }

    /// Restarts these stopped NameNodes concurrently.
    pub(crate) fn start_some_namenodes(&mut self, ended: Vec<usize>) -> Result<()> {
        let cluster = &*self;
        let started: Vec<Result<Process>> = thread::scope(|scope| {
            let starts = ended
                .iter()
                .map(|at| scope.spawn(move || cluster.relaunch(&cluster.namenodes, *at)));
            let starts: Vec<_> = starts.collect();
            let join = |start: ScopedJoinHandle<Result<Process>>| {
                start
                    .join()
                    .unwrap_or_else(|_| bail!("NameNode restart panicked"))
            };
            starts.into_iter().map(join).collect()
        });
        for (at, process) in ended.into_iter().zip(started) {
            if let Some(node) = self.namenodes.get_mut(at) {
                node.process = Some(process?);
            }
        }
        Ok(())
    }

    /// Replaces a killed NameNode with a new member that has an empty data directory.
    pub fn replace_namenode(&mut self, at: usize, node: NodeId) -> Result<()> {
        self.renew_namenode(at)?;
        let (all, node) = (self.addrs(), node.0.to_string());
        let addr = all.get(at).context("no such NameNode")?;
        let all = all.join(",");
        self.boomfs(&["namenode", "replace", &node, addr, "--namenodes", &all])?;
        Ok(())
    }

    /// Restarts a killed NameNode with an empty data directory, without making it a member.
    pub(crate) fn renew_namenode(&mut self, at: usize) -> Result<()> {
        let folder = self.data("namenode", at);
        std::fs::remove_dir_all(&folder)
            .with_context(|| format!("cannot remove {}", folder.display()))?;
        let mut others = self.addrs();
        if at < others.len() {
            others.remove(at);
        }
        let others = others.join(",");
        if let Some(node) = self.namenodes.get_mut(at) {
            let joins = node.args.iter().position(|a| a == "--join");
            match joins.and_then(|at| node.args.get_mut(at + 1)) {
                Some(join) => join.clone_from(&others),
                None => node.args.extend(["--join".to_owned(), others]),
            }
        }
        self.start_namenode(at)
    }

    pub(crate) fn datanode_addrs(&self) -> Vec<String> {
        self.datanodes
            .iter()
            .map(|node| node.addr.clone())
            .collect()
    }

    /// Restarts a DataNode with its previous data directory and address.
    pub fn start_datanode(&mut self, at: usize) -> Result<()> {
        let process = self.relaunch(&self.datanodes, at)?;
        if let Some(node) = self.datanodes.get_mut(at) {
            node.process = Some(process);
        }
        Ok(())
    }

    /// A NameNode's identity; `None` if it does not respond.
    pub async fn identity(&self, at: usize) -> Option<Identity> {
        identify::identity(&self.io().ok()?, &self.namenodes.get(at)?.addr).await
    }

    /// The index of the leader.
    pub async fn leader(&self) -> Option<usize> {
        let runs = |at: usize| self.namenodes.get(at).is_some_and(|n| n.process.is_some());
        identify::leader(&self.io().ok()?, &self.addrs(), runs).await
    }

    /// Waits for a leader and returns its index.
    ///
    /// # Errors
    /// No leader is elected within a minute.
    pub async fn wait_leader(&self) -> Result<usize> {
        let io = self.io()?;
        let looking = async {
            loop {
                if let Some(leader) = self.leader().await {
                    return leader;
                }
                io.sleep(POLL).await;
            }
        };
        let found = io.timeout(NODE_TIMEOUT, looking).await;
        found
            .ok()
            .with_context(|| format!("no leader was elected within {NODE_TIMEOUT:?}"))
    }

    fn relaunch(&self, nodes: &[Node], at: usize) -> Result<Process> {
        let node = nodes.get(at).context("no such node")?;
        // The previous process may take a moment to release its resources.
        eventually(NODE_TIMEOUT, &format!("restarting {}", node.name), || {
            let mut process = self.launch(&node.binary, node)?;
            process.ready(NODE_TIMEOUT)?;
            Ok(process)
        })
    }
}

fn pause(nodes: &[Node], at: usize, pause: bool) -> Result<()> {
    let node = nodes.get(at).context("no such node")?;
    let process = node
        .process
        .as_ref()
        .context("cannot signal a node that is not running")?;
    process.signal(if pause { Signal::STOP } else { Signal::CONT })
}

fn kill(nodes: &mut [Node], at: usize) -> Result<()> {
    let node = nodes.get_mut(at).context("no such node")?;
    let mut process = node
        .process
        .take()
        .context("cannot kill a node that is not running")?;
    process.kill()
}
