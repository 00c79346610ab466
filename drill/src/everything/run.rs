//! The state of a run, and the steps that its faults and operations share.

use super::model::{File, Model};
use super::testbed::{Mount, Node, OpenFile, Testbed, root_addrs};
use crate::random::Random;
use anyhow::{Context, Result, ensure};
use boomfs_client::{At, Caller, Client, Config, Ino, NodeId};
use boomfs_io::Io;
use serde::de::DeserializeOwned;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

pub(crate) const CLIENTS: usize = 3;
pub(crate) const DATANODES: usize = 4;
pub(crate) const GATEWAYS: usize = 2;
pub(crate) const PARTITIONS: [u32; 2] = [0, 1];
/// The directory with a quota.
pub(crate) const QUOTA_DIR: &str = "/quota";
/// The directory of partition 1.
pub(crate) const PARTITION_DIR: &str = "/partition";
/// The directories under which clients work.
pub(crate) const TOP_DIRS: [&str; 3] = ["/plain", QUOTA_DIR, PARTITION_DIR];
pub(crate) const ADMIN: Caller = Caller {
    uid: 0,
    gid: 0,
    groups: Vec::new(),
};

/// The time in which the cluster must recover. It covers safe mode and the salvage of blocks after a power failure.
const RECOVERY: Duration = Duration::from_secs(150);
const FIRST_RETRY: Duration = Duration::from_millis(100);
const LAST_RETRY: Duration = Duration::from_secs(2);

pub(crate) fn at(path: &str) -> At {
    let names = path.split('/').filter(|name| !name.is_empty());
    At {
        base: Ino::ROOT,
        path: names.map(Vec::from).collect(),
    }
}

pub(crate) fn partition_of(file: &File) -> u32 {
    partition_at(&file.path())
}

pub(crate) fn partition_at(path: &str) -> u32 {
    u32::from(path.starts_with(PARTITION_DIR))
}

/// A mounted client.
pub(crate) struct Session {
    /// The file that it keeps open between operations, by its key in the model.
    pub held: RefCell<Option<(u64, Box<dyn OpenFile>)>>,
    pub mount: Rc<dyn Mount>,
}

#[derive(Default)]
pub(crate) struct Counts {
    pub faults: BTreeMap<&'static str, u64>,
    pub operations: BTreeMap<&'static str, u64>,
    pub errors: u64,
    pub verified_reads: u64,
    pub reported_losses: u64,
}

/// All parts of a run are futures of one task, so no borrow of a cell may span an `await`.
pub(crate) struct Run<'a> {
    pub testbed: &'a dyn Testbed,
    pub io: Io,
    pub model: RefCell<Model>,
    pub counts: RefCell<Counts>,
    /// The members of all partitions.
    pub namenodes: RefCell<BTreeSet<Node>>,
    /// The files that an operation is using.
    pub busy: RefCell<BTreeSet<u64>>,
    sessions: RefCell<BTreeMap<usize, Rc<Session>>>,
    admin: RefCell<Client>,
    random: Random,
}

impl<'a> Run<'a> {
    pub(crate) fn new(testbed: &'a dyn Testbed, io: Io, seed: u64, admin: Client) -> Run<'a> {
        Run {
            testbed,
            io,
            model: RefCell::default(),
            counts: RefCell::default(),
            namenodes: RefCell::default(),
            busy: RefCell::default(),
            sessions: RefCell::default(),
            admin: RefCell::new(admin),
            random: Random::new(seed),
        }
    }

    /// A random number below `limit`, or 0.
    pub(crate) fn below(&self, limit: usize) -> usize {
        self.random.below(limit as u64) as usize
    }

    pub(crate) fn one_in(&self, cases: usize) -> bool {
        self.below(cases) == 0
    }

    pub(crate) fn pick<T: Clone>(&self, all: &[T]) -> Option<T> {
        all.get(self.below(all.len())).cloned()
    }

    /// A random row of a table whose rows are a name, a weight and an action.
    pub(crate) fn weighted<T: Copy>(
        &self,
        table: &[(&'static str, usize, T)],
    ) -> Option<(&'static str, T)> {
        let repeated = |(name, weight, action): &(_, usize, T)| vec![(*name, *action); *weight];
        self.pick(&table.iter().flat_map(repeated).collect::<Vec<_>>())
    }

    pub(crate) fn any_datanode(&self) -> Node {
        Node::DataNode(self.below(DATANODES))
    }

    pub(crate) fn any_partition(&self) -> u32 {
        self.pick(&PARTITIONS).unwrap_or_default()
    }

    pub(crate) fn now(&self) -> Duration {
        Duration::from_nanos(self.io.mono_ns())
    }

    /// Sleeps for a random time of up to `max_ms`.
    pub(crate) async fn delay(&self, max_ms: usize) {
        let ms = self.below(max_ms + 1) as u64;
        self.io.sleep(Duration::from_millis(ms)).await;
    }

    /// Repeats `attempt` until it succeeds, for as long as a recovery may take.
    pub(crate) async fn retry<T>(
        &self,
        what: &str,
        attempt: impl AsyncFn() -> Result<T>,
    ) -> Result<T> {
        let (started, mut pause) = (self.now(), FIRST_RETRY);
        loop {
            match attempt().await {
                Ok(value) => return Ok(value),
                Err(why) if self.now() - started >= RECOVERY => {
                    return Err(why.context(format!("cannot {what} within {RECOVERY:?}")));
                }
                Err(why) => self.testbed.log(&format!("cannot {what} yet: {why:#}")),
            }
            self.io.sleep(pause).await;
            pause = LAST_RETRY.min(pause * 2);
        }
    }

    /// Counts and logs the outcome of an operation.
    pub(crate) fn count(&self, who: &str, name: &'static str, error: Option<String>) {
        let mut counts = self.counts.borrow_mut();
        match error {
            None => *counts.operations.entry(name).or_default() += 1,
            Some(why) => {
                counts.errors += 1;
                self.testbed.log(&format!("{who}: {name} failed: {why}"));
            }
        }
    }

    pub(crate) fn admin(&self) -> Client {
        self.admin.borrow().clone()
    }

    /// A client without caches.
    pub(crate) async fn connect(&self, name: &str) -> Result<Client> {
        let config = Config::new(root_addrs(self.testbed), name);
        let connect = async || Ok(Client::connect(self.io.clone(), config.clone()).await?);
        self.retry("connect", connect).await
    }

    /// Replaces the administrator's client, whose sessions a restore has ended.
    pub(crate) async fn reconnect_admin(&self) -> Result<()> {
        self.admin.replace(self.connect("admin").await?);
        Ok(())
    }

    /// The rows of a query in one partition.
    pub(crate) async fn query<T: DeserializeOwned>(
        &self,
        partition: u32,
        text: &str,
    ) -> Result<Vec<T>> {
        let ask = async || {
            Ok(self
                .admin()
                .select(partition)
                .await?
                .query(text, 100_000)
                .await?)
        };
        let rows = self.retry("run a query", ask).await?.rows;
        let parse = |row: &String| {
            serde_json::from_str(row).with_context(|| format!("unexpected row {row}"))
        };
        rows.iter().map(parse).collect()
    }

    pub(crate) async fn datanode_id(&self, node: Node) -> Result<NodeId> {
        let (addr, status) = (self.testbed.addr(node), self.admin().status().await?);
        let found = status.nodes.iter().find(|found| found.addr == addr);
        Ok(found
            .with_context(|| format!("{node} is not registered"))?
            .node)
    }

    pub(crate) fn members(&self, of: u32) -> Vec<Node> {
        let is_member =
            |node: &Node| matches!(node, Node::NameNode { partition, .. } if *partition == of);
        self.namenodes
            .borrow()
            .iter()
            .copied()
            .filter(is_member)
            .collect()
    }

    pub(crate) async fn start(&self, node: Node) -> Result<()> {
        self.testbed.tell(&format!("  start {node}"));
        let mut others = match node {
            Node::NameNode { partition, .. } => self.members(partition),
            Node::DataNode(_) | Node::Gateway(_) => Vec::new(),
        };
        others.retain(|other| *other != node);
        let join = others.iter().map(|other| self.testbed.addr(*other));
        let started = self.testbed.start(node, join.collect()).await;
        started.with_context(|| format!("cannot start {node}"))
    }

    pub(crate) async fn crash(&self, node: Node) -> Result<()> {
        self.testbed.tell(&format!("  crash {node}"));
        self.testbed.crash(node).await
    }

    /// Waits until every partition has heard from all its nodes.
    pub(crate) async fn wait_healthy(&self) -> Result<()> {
        for partition in PARTITIONS {
            let check = async || {
                let status = self.admin().select(partition).await?.status().await?;
                let live = status.nodes.iter().filter(|node| node.live).count();
                ensure!(live == DATANODES, "{live} DataNodes are live");
                let voters = status
                    .namenodes
                    .iter()
                    .filter(|node| node.live && node.votes);
                let voters = voters.count();
                ensure!(
                    voters == self.members(partition).len(),
                    "{voters} NameNodes vote"
                );
                ensure!(!status.starting, "it is in safe mode");
                Ok(())
            };
            self.retry(&format!("find partition {partition} healthy"), check)
                .await?;
        }
        Ok(())
    }

    /// Mounts a client. Every second one uses `delegate=all`.
    pub(crate) async fn mount(&self, client: usize) -> Result<()> {
        let mount = async || self.testbed.mount(client, client.is_multiple_of(2)).await;
        let session = Session {
            mount: self.retry("mount", mount).await?,
            held: RefCell::default(),
        };
        self.sessions.borrow_mut().insert(client, Rc::new(session));
        Ok(())
    }

    pub(crate) fn session(&self, client: usize) -> Option<Rc<Session>> {
        self.sessions.borrow().get(&client).cloned()
    }

    pub(crate) fn crash_client(&self, client: usize) {
        self.testbed.tell(&format!("  crash client {client}"));
        if let Some(session) = self.sessions.borrow_mut().remove(&client) {
            session.mount.crash();
        }
    }

    /// Records a change of a file in the model and in its history.
    pub(crate) fn update(&self, id: u64, what: &str, change: impl FnOnce(&mut File)) {
        let mut model = self.model.borrow_mut();
        let stamp = model.stamp();
        if let Some(file) = model.files.get_mut(&id) {
            file.changed = stamp;
            change(file);
            self.testbed.log(&format!("{}: {what}", file.path()));
            file.history.push(what.to_owned());
        }
    }

    /// Reserves a random file that matches `fits` for one operation.
    pub(crate) fn reserve(&self, fits: impl Fn(u64, &File) -> bool) -> Option<Reserved<'_>> {
        let (model, mut busy) = (self.model.borrow(), self.busy.borrow_mut());
        let free = |(id, file): &(&u64, &File)| !busy.contains(id) && fits(**id, file);
        let (id, file) = self.pick(&model.files.iter().filter(free).collect::<Vec<_>>())?;
        busy.insert(*id);
        Some(Reserved {
            busy: &self.busy,
            id: *id,
            file: file.clone(),
        })
    }
}

/// Exclusive use of a file, so that the model knows the order of its operations.
pub(crate) struct Reserved<'a> {
    busy: &'a RefCell<BTreeSet<u64>>,
    pub id: u64,
    /// Its state when it was reserved.
    pub file: File,
}

impl Drop for Reserved<'_> {
    fn drop(&mut self) {
        self.busy.borrow_mut().remove(&self.id);
    }
}
