//! A replicated, authenticated cluster into which tests inject faults.

#[path = "corruption.rs"]
mod corruption;
use crate::replica_files;

use crate::cluster::bootstrap_once;
use crate::faults::Fault;
use anyhow::{Context, Result, bail};
use boomfs_client::{Caller, Client, Config, Error, Ino, NodeId, errno};
use boomfs_datanode::{DataNode, Scrub};
use boomfs_io::Io;
use boomfs_io::keyring::AUTHORITY;
use boomfs_io::sim::{Unsynced, World};
use boomfs_io::trust::{Authority, Keys, Principal};
use boomfs_namenode::mutant::{Mutant, activate};
use boomfs_namenode::server::partition;
use boomfs_namenode::store::DataDir;
use boomfs_namenode::{Reads, Server, Timing};
use boomfs_wire::role;
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinHandle;

/// Deadline for recovery.
const TIMEOUT: Duration = Duration::from_secs(90);
/// The scrub interval: short enough to find corruption before the run ends.
const ROUND: Duration = Duration::from_secs(5);
/// Spacing of certificate IDs. Some bits of an ID are ignored, so consecutive IDs could collide.
const APART: u64 = 1_000;
/// Minimum lifetime of block access tokens: short enough that some expire in use.
const GRANT_PERIOD: Duration = Duration::from_secs(5);
/// Space on a disk that is not full, bytes.
const CAPACITY: u64 = 64 << 30;
/// Hosts of clients.
const USERS: [&str; 2] = ["user", "look"];

/// The progress of replacing a NameNode, which gets a new disk and a new identity.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Replacement {
    /// The disk is lost, and the new node replaces the old member.
    Lost(usize),
    /// The old member must be removed first.
    Leaves(usize),
    /// The old member was removed, and the new node joins as an additional member.
    Left(usize),
}

/// What runs on a node.
enum Running {
    NameNode(Server),
    DataNode(DataNode),
}

/// A handle to the cluster. Clones share it.
#[derive(Clone)]
pub(crate) struct Group {
    world: World,
    io: Io,
    namenodes: usize,
    renewed: Rc<Cell<Option<Replacement>>>,
    /// The task that performs the replacement.
    renewing: Rc<Cell<Option<JoinHandle<()>>>>,
    corruption: Rc<RefCell<corruption::Corruption>>,
    /// A mutant: a NameNode that loses its disk returns under its old identity.
    pub made_again: bool,
    reads: Reads,
    timing: Timing,
    nodes: Rc<RefCell<Vec<Option<Running>>>>,
    authority: Rc<Authority>,
    /// The certificate ID of each node, which is also the nonce of its data directory.
    numbers: Rc<RefCell<Vec<u64>>>,
    /// The NameNodes of the root partition, if this group serves another one.
    root: Option<Vec<String>>,
    /// The hosts of all groups of the cluster.
    hosts: Rc<RefCell<Vec<String>>>,
}

/// The ID of a NameNode until it is replaced.
fn first_id(at: usize) -> NodeId {
    NodeId(at as u64 + 1)
}

impl Group {
    /// Bootstraps a cluster on the first NameNode and adds the other nodes.
    pub(crate) async fn start(world: &World, namenodes: usize, datanodes: usize) -> Result<Group> {
        Group::start_with(world, namenodes, datanodes, Reads::Lease).await
    }

    /// Like [`Group::start`], with a read mode.
    pub(crate) async fn start_with(
        world: &World,
        namenodes: usize,
        datanodes: usize,
        reads: Reads,
    ) -> Result<Group> {
        Group::start_with_timing(world, (namenodes, datanodes), reads, Timing::default()).await
    }

    /// Like [`Group::start_with`], with settings for elections and leases.
    pub(crate) async fn start_with_timing(
        world: &World,
        (namenodes, datanodes): (usize, usize),
        reads: Reads,
        timing: Timing,
    ) -> Result<Group> {
        let nodes = (0..namenodes + datanodes).map(|_| None).collect();
        let io = world.node("fate");
        let numbers = (1..).map(|at| at * APART).take(namenodes + datanodes);
        let group = Group {
            world: world.clone(),
            authority: Rc::new(Authority::found(&io)?),
            numbers: Rc::new(RefCell::new(numbers.collect())),
            io,
            namenodes,
            renewed: Rc::default(),
            renewing: Rc::default(),
            corruption: Rc::default(),
            made_again: false,
            reads,
            timing,
            nodes: Rc::new(RefCell::new(nodes)),
            root: None,
            hosts: Rc::default(),
        };
        group
            .hosts
            .borrow_mut()
            .extend((0..group.count()).map(|at| group.host(at)));
        for at in 0..namenodes + datanodes {
            group.start_one(at).await?;
            if (1..namenodes).contains(&at) {
                group.admit(at).await?;
            }
        }
        Ok(group)
    }

    /// Starts the first NameNode of a second group of `namenodes`, which has no directory yet.
    pub(crate) async fn start_beside(&self, namenodes: usize) -> Result<Group> {
        let numbers = (1_000..).map(|at| at * APART).take(namenodes);
        let group = Group {
            namenodes,
            renewed: Rc::default(),
            renewing: Rc::default(),
            corruption: Rc::default(),
            nodes: Rc::new(RefCell::new((0..namenodes).map(|_| None).collect())),
            numbers: Rc::new(RefCell::new(numbers.collect())),
            root: Some(self.addrs()),
            ..self.clone()
        };
        group
            .hosts
            .borrow_mut()
            .extend((0..namenodes).map(|at| group.host(at)));
        group.start_one(0).await?;
        Ok(group)
    }

    /// Hands a directory to a group from [`Group::start_beside`], and adds its other NameNodes.
    pub(crate) async fn attach(&self, dir: Ino) -> Result<()> {
        let root = self
            .root
            .clone()
            .context("the root partition has no junction")?;
        let client = Client::connect(self.user("admin")?, Config::new(root, "admin")).await?;
        let own = Client::observer(
            self.user("admin")?,
            Config::new(vec![self.addr(0)], "admin"),
        )
        .await?;
        client
            .add_partition(&Caller::default(), dir, own.cluster(), &self.addr(0))
            .await?;
        client.close().await?;
        for at in 1..self.namenodes {
            self.start_one(at).await?;
            self.admit(at).await?;
        }
        // Wait for the group, and until the DataNodes have heard of its members.
        self.admin().await?.close().await?;
        self.io.sleep(Duration::from_secs(3)).await;
        Ok(())
    }

    /// The host name of a node.
    pub(crate) fn host(&self, at: usize) -> String {
        if self.root.is_some() {
            format!("pn{at}")
        } else if at < self.namenodes {
            format!("nn{at}")
        } else {
            format!("dn{}", at - self.namenodes)
        }
    }

    pub(crate) fn addr(&self, at: usize) -> String {
        format!("{}:9000", self.host(at))
    }

    /// Where the NameNodes listen.
    pub(crate) fn addrs(&self) -> Vec<String> {
        (0..self.namenodes).map(|at| self.addr(at)).collect()
    }

    /// A node with its certificate.
    fn member(&self, at: usize) -> Result<Io> {
        let number = self.numbers.borrow().get(at).copied();
        let role = match at < self.namenodes {
            true => role::NAMENODE,
            false => role::DATANODE,
        };
        self.with_certificate(&self.host(at), role, number.context("no such node")?)
    }

    /// A client host with an admin certificate.
    pub(crate) fn user(&self, host: &str) -> Result<Io> {
        self.with_certificate(host, role::ADMIN, 1)
    }

    /// A host that knows the CA's fingerprint but has no certificate.
    pub(crate) fn unenrolled_host(&self, host: &str) -> Result<Io> {
        let keys = Keys::enrolling(self.authority.fingerprint())?;
        Ok(self.world.node(host).with_keys(Arc::new(keys)))
    }

    /// A host with a certificate for this role and ID.
    pub(crate) fn with_certificate(&self, host: &str, role: &str, number: u64) -> Result<Io> {
        let (io, role) = (self.world.node(host), role.to_owned());
        let own = self
            .authority
            .credentials(&io, &Principal { role, number })?;
        Ok(io.with_keys(Arc::new(Keys::new(&[own])?)))
    }

    /// Assigns a new identity after the loss of a disk.
    fn renew_number(&self, at: usize) {
        let mut numbers = self.numbers.borrow_mut();
        let next = numbers.iter().max().map_or(APART, |most| most + APART);
        if let Some(number) = numbers.get_mut(at).filter(|_| !self.made_again) {
            *number = next;
        }
    }

    fn count(&self) -> usize {
        self.nodes.borrow().len()
    }

    fn runs(&self, at: usize) -> bool {
        self.nodes.borrow().get(at).is_some_and(Option::is_some)
    }

    fn set(&self, at: usize, running: Option<Running>) {
        // Drop the old node after the borrow ends, because dropping it runs other code.
        let before = match self.nodes.borrow_mut().get_mut(at) {
            Some(place) => std::mem::replace(place, running),
            None => running,
        };
        drop(before);
    }

    /// Restarts a node. If it rejects a corrupted disk, it is replaced.
    async fn start_again(&self, at: usize) -> Result<()> {
        match self.start_one(at).await {
            Err(why) if self.is_corrupted(at) => {
                self.world
                    .note(&format!("{} refuses: {why:#}", self.host(at)));
                self.note_replaced();
                self.lose_disk(at).await;
                Ok(())
            }
            other => other,
        }
    }

    async fn start_one(&self, at: usize) -> Result<()> {
        let io = self.member(at)?;
        let running = if at < self.namenodes {
            // The bootstrap node joins the others only after losing its disk.
            let join = match at {
                0 if !self.has_new_disk(at) => Vec::new(),
                _ => (0..self.namenodes)
                    .filter(|n| *n != at)
                    .map(|n| self.addr(n))
                    .collect(),
            };
            let config = boomfs_namenode::Config {
                join,
                reads: self.reads,
                segment_bytes: 64 << 10,
                checkpoint_slots: 60,
                grant_period: GRANT_PERIOD,
                ..boomfs_namenode::Config::new("/namenode", self.addr(at))
            };
            match &self.root {
                _ if !config.join.is_empty() => {}
                Some(root) if !DataDir::is_made(&io, &config.data).await => {
                    partition::bootstrap(&io, &config.data, root).await?;
                }
                _ => bootstrap_once(&io, &config.data, 64 << 10).await?,
            }
            io.create_dir_all(&config.data).await?;
            let authority = self.authority.to_pem();
            io.write_atomic(&config.data.join(AUTHORITY), authority.as_bytes())
                .await?;
            Server::start_local_with_timing(io, config, self.timing)
                .await
                .map(Running::NameNode)
                .map_err(anyhow::Error::from)
        } else {
            let config = boomfs_datanode::Config {
                scrub: Scrub {
                    round: ROUND,
                    ..Scrub::default()
                },
                ..boomfs_datanode::Config::new("/datanode", self.addr(at), self.addrs())
            };
            DataNode::start(io, config)
                .await
                .map(Running::DataNode)
                .map_err(anyhow::Error::from)
        };
        let running = running.with_context(|| self.host(at))?;
        self.set(at, Some(running));
        Ok(())
    }

    /// The nonce that identifies a NameNode's data directory.
    pub(crate) fn nonce(&self, at: usize) -> Option<u64> {
        match self.nodes.borrow().get(at) {
            Some(Some(Running::NameNode(server))) => Some(server.nonce()),
            _ => None,
        }
    }

    async fn admit(&self, at: usize) -> Result<()> {
        let nonce = self.nonce(at).with_context(|| self.host(at))?;
        let client = self.admin().await?;
        let node = client
            .add_namenode(&Caller::default(), &self.addr(at), nonce, self.replaces(at))
            .await?;
        loop {
            let status = client.status().await?;
            if status.namenodes.iter().any(|n| n.node == node && n.votes) {
                break;
            }
            self.io.sleep(Duration::from_millis(20)).await;
        }
        Ok(client.close().await?)
    }

    /// The member that this node replaces, or 0.
    fn replaces(&self, at: usize) -> NodeId {
        match self.renewed.get() == Some(Replacement::Lost(at)) {
            true => first_id(at),
            false => NodeId(0),
        }
    }

    fn has_new_disk(&self, at: usize) -> bool {
        [Replacement::Lost(at), Replacement::Left(at)]
            .map(Some)
            .contains(&self.renewed.get())
    }

    async fn admin(&self) -> Result<Client> {
        let config = Config::new(self.addrs(), "admin");
        let io = self.with_certificate("admin", role::ADMIN, 2)?;
        Ok(Client::connect(io, config).await?)
    }

    /// Removes a NameNode from the cluster. Safe to retry.
    async fn remove(&self, at: usize) -> Result<()> {
        let (client, node) = (self.admin().await?, first_id(at));
        loop {
            match client.remove_namenode(&Caller::default(), node).await {
                Err(Error::Refused(why)) if why.errno == errno::ENOENT => break,
                Err(Error::Refused(why)) if why.errno == errno::EBUSY => {
                    self.io.sleep(Duration::from_millis(20)).await;
                }
                other => {
                    other?;
                    break;
                }
            }
        }
        while client
            .status()
            .await?
            .namenodes
            .iter()
            .any(|n| n.node == node && n.votes)
        {
            self.io.sleep(Duration::from_millis(20)).await;
        }
        Ok(client.close().await?)
    }

    /// Completes the pending replacement, if any.
    async fn renew(&self) -> Result<()> {
        match self.renewed.get() {
            None => Ok(()),
            Some(Replacement::Lost(at) | Replacement::Left(at)) => self.admit(at).await,
            Some(Replacement::Leaves(at)) => {
                self.remove(at).await?;
                self.world.note(&format!("{} has left", self.host(at)));
                self.world.crash_and_lose_disk(&self.host(at));
                self.renew_number(at);
                self.set(at, None);
                self.renewed.set(Some(Replacement::Left(at)));
                self.start_one(at).await?;
                self.admit(at).await
            }
        }
    }

    /// Removes a NameNode and adds a new one at its address. If faults prevent that, [`Group::calm`] completes it.
    async fn rejoin(&self, at: usize) {
        self.renewed.set(Some(Replacement::Leaves(at)));
        if let Err(why) = self.renew().await {
            self.world
                .note(&format!("{} is not renewed yet: {why:#}", self.host(at)));
        }
    }

    /// Replaces a NameNode's disk. The node needs a new identity because it has lost its Paxos promises.
    async fn lose_disk(&self, at: usize) {
        let nonce = self.nonce(at);
        self.world.crash_and_lose_disk(&self.host(at));
        self.renew_number(at);
        self.set(at, None);
        self.renewed.set(Some(Replacement::Lost(at)));
        if self.made_again {
            activate(nonce.map(Mutant::MadeAgainAs));
        }
        let started = self.start_one(at).await;
        if self.made_again {
            self.renewed.set(None);
            activate(None);
        }
        let admitted = match started {
            Ok(()) => self.admit(at).await,
            Err(why) => Err(why),
        };
        if let Err(why) = admitted {
            self.world.note(&format!(
                "{} does not come back yet: {why:#}",
                self.host(at)
            ));
        }
    }

    fn crash(&self, at: usize, unsynced: Unsynced) {
        self.world.crash_with(&self.host(at), unsynced);
        self.set(at, None);
    }

    fn later(&self, ms: u64, act: impl AsyncFnOnce(Group) + 'static) -> JoinHandle<()> {
        let group = self.clone();
        tokio::task::spawn_local(async move {
            group.io.sleep(Duration::from_millis(ms)).await;
            act(group).await;
        })
    }

    fn all_hosts(&self) -> Vec<String> {
        let nodes = self.hosts.borrow().clone();
        nodes.into_iter().chain(USERS.map(str::to_owned)).collect()
    }

    fn isolate(&self, host: &str) {
        for other in self.all_hosts().iter().filter(|other| *other != host) {
            self.world.partition(host, other, true);
        }
    }

    fn refuse(&self, at: usize, on: bool) {
        for other in (0..self.namenodes).filter(|other| *other != at) {
            self.world.refuse(&self.host(other), &self.host(at), on);
            if on {
                self.world.reset(&self.host(other), &self.host(at));
            }
        }
    }

    fn heal_all(&self) {
        let all = self.all_hosts();
        for a in &all {
            for b in all.iter().filter(|b| *b != a) {
                self.world.cut(a, b, false);
            }
        }
    }

    /// Injects a fault. A fault that does not apply, such as crashing a stopped node, is ignored.
    pub(crate) fn inject(&self, fault: Fault) {
        let world = &self.world;
        match fault {
            Fault::Crash(at, unsynced, down_ms) if self.runs(at) => {
                self.crash(at, unsynced);
                self.later(down_ms, async move |group| {
                    // Other faults may fail the start. `calm` retries it.
                    if !group.runs(at)
                        && let Err(why) = group.start_again(at).await
                    {
                        group
                            .world
                            .note(&format!("{} does not start: {why:#}", group.host(at)));
                    }
                });
            }
            Fault::Crash(..) => {}
            Fault::LoseDisk(at) => {
                let task = self.later(0, async move |group| group.lose_disk(at).await);
                self.renewing.set(Some(task));
            }
            Fault::Rejoin(at) => {
                let task = self.later(0, async move |group| group.rejoin(at).await);
                self.renewing.set(Some(task));
            }
            Fault::Rot(at, which) if at < self.namenodes => {
                self.later(0, async move |group| {
                    group.corrupt_namenode(at, which).await
                });
            }
            Fault::Rot(at, which) => {
                self.later(0, async move |group| {
                    group.corrupt_replicas(at, which).await
                });
            }
            Fault::OneWayPartition(a, b) => world.cut(&self.host(a), &self.host(b), true),
            Fault::Partition(a, b) => world.partition(&self.host(a), &self.host(b), true),
            Fault::Isolate(at) => self.isolate(&self.host(at)),
            Fault::IsolateFromPeers(at) => {
                for other in (0..self.namenodes).filter(|other| *other != at) {
                    world.partition(&self.host(at), &self.host(other), true);
                }
            }
            Fault::IsolateFromClients(at) => {
                for user in USERS {
                    world.partition(&self.host(at), user, true);
                }
            }
            Fault::Heal => self.heal_all(),
            Fault::Reset(a, b) => world.reset(&self.host(a), &self.host(b)),
            Fault::Refuse(at, ms) => {
                self.refuse(at, true);
                self.later(ms, async move |group| group.refuse(at, false));
            }
            Fault::Pause(at, ms) => {
                world.pause(&self.host(at), true);
                self.later(ms, async move |group| {
                    group.world.pause(&group.host(at), false);
                });
            }
            Fault::SlowDisk(at, ms) => world.set_sync_delay_ms(&self.host(at), ms),
            Fault::FailSync(at) => world.fail_next_sync(&self.host(at)),
            Fault::FillDisk(at, ms) => {
                world.set_capacity(&self.host(at), 0);
                self.later(ms, async move |group| {
                    group.world.set_capacity(&group.host(at), CAPACITY);
                });
            }
            Fault::Jump(at, ms) => world.set_clock_offset_ns(&self.host(at), ms * 1_000_000),
            Fault::Drift(at, ppm) => world.set_clock_drift_ppm(&self.host(at), ppm),
            Fault::Latency(ms) => world.set_latency_ms(0, ms),
        }
    }

    /// The nodes that are not running.
    pub(crate) async fn ended(&self) -> Result<Vec<usize>> {
        let asked = (0..self.count()).map(|at| {
            let group = self.clone();
            let ended = async move { group.has_ended(at).await.then_some(at) };
            tokio::task::spawn_local(ended)
        });
        let mut ended = Vec::new();
        for one in asked.collect::<Vec<_>>() {
            ended.extend(one.await?);
        }
        Ok(ended)
    }

    async fn has_ended(&self, at: usize) -> bool {
        let running = match self.nodes.borrow_mut().get_mut(at) {
            Some(place) => place.take(),
            None => None,
        };
        let ended = match &running {
            // A node exits after a failed sync, and may still be shutting down.
            Some(Running::NameNode(server)) => {
                let end = self.io.timeout(Duration::from_millis(300), server.ended());
                end.await.is_ok()
            }
            Some(Running::DataNode(node)) => {
                let end = self.io.timeout(Duration::from_millis(300), node.failed());
                end.await.is_ok()
            }
            None => true,
        };
        self.set(at, running);
        ended
    }

    /// The error with which a NameNode exited.
    pub(crate) async fn why_ended(&self, at: usize) -> Result<String> {
        let running = match self.nodes.borrow_mut().get_mut(at) {
            Some(place) => place.take(),
            None => None,
        };
        let Some(Running::NameNode(server)) = &running else {
            bail!("{} is no NameNode that was started", self.host(at));
        };
        let ended = self
            .io
            .timeout(Duration::from_secs(5), server.ended())
            .await;
        match ended.with_context(|| format!("{} runs", self.host(at)))? {
            Ok(()) => bail!("{} has ended as it should", self.host(at)),
            Err(why) => Ok(why.to_string()),
        }
    }

    /// Heals the network and the disks, and restarts stopped nodes.
    pub(crate) async fn calm(&self) -> Result<()> {
        self.heal_all();
        self.world.set_latency_ms(0, 2);
        for at in 0..self.count() {
            let host = self.host(at);
            self.world.pause(&host, false);
            self.world.mend_disk(&host);
        }
        // Let delayed actions finish.
        self.io.sleep(Duration::from_secs(2)).await;
        if let Some(task) = self.renewing.take() {
            task.abort();
            // `renew` below completes the aborted work.
            let _ = task.await;
        }
        let mut ended = self.ended().await?;
        // A node with a new disk must contact the others, so it starts last.
        ended.sort_by_key(|at| self.has_new_disk(*at) || self.is_corrupted(*at));
        for at in ended {
            self.crash(at, Unsynced::Random);
            self.start_again(at).await?;
        }
        self.renew().await
    }

    /// Waits until all NameNodes have the same replicated state.
    pub(crate) async fn settle(&self) -> Result<()> {
        let started = self.io.mono_ns();
        let mut last = String::new();
        while Duration::from_nanos(self.io.mono_ns() - started) < TIMEOUT {
            let mut states = Vec::new();
            for at in 0..self.namenodes {
                states.push(self.state(at).await.unwrap_or_else(|e| format!("{e:#}")));
            }
            let first = states.first().cloned().unwrap_or_default();
            if first.starts_with('[') && states.iter().all(|state| *state == first) {
                return Ok(());
            }
            last = states.join("\n");
            self.io.sleep(Duration::from_millis(200)).await;
        }
        bail!("the NameNodes do not come to the same state:\n{last}")
    }

    /// Clock, counters, tree, blocks and sessions of one NameNode, as it has applied them.
    async fn state(&self, at: usize) -> Result<String> {
        let config = Config {
            stale: true,
            deadline: Duration::from_secs(2),
            ..Config::new(vec![self.addr(at)], "look")
        };
        let client = Client::observer(self.user("look")?, config).await?;
        let mut text = String::new();
        for query in [
            "? c(S, T) :- clock(S, T);",
            "? n(N, R) :- counter(N, R);",
            "? d(P, N, I) :- dentry(P, N, I, _);",
            "? i(I, L, C) :- inode(Ino: I, Nlink: L, Ctime: C);",
            "? f(I, O, B) :- fileblock(I, O, B);",
            "? b(B, G, L) :- block(Block: B, Generation: G, Length: L);",
            "? s(S, N, A) :- session(Session: S, Next: N, Ack: A);",
            "? m(N, A) :- namenode(N, _, A, _);",
        ] {
            let mut rows = client.query(query, 100_000).await?.rows;
            rows.sort();
            text += &format!("[{}] ", rows.join(" "));
        }
        client.close().await?;
        Ok(text)
    }
}
