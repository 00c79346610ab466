//! A NameNode, DataNodes and clients in one world.

use anyhow::{Context, Result, bail, ensure};
use boomfs_client::Client;
use boomfs_datanode::DataNode;
use boomfs_io::Io;
use boomfs_io::sim::{Unsynced, World};
use boomfs_namenode::store::DataDir;
use boomfs_namenode::{BootstrapSettings, Server};
use std::collections::BTreeMap;
use std::fmt::Debug;
use std::future::Future;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Block size of the cluster, bytes: small, so that a small file has several blocks.
pub(crate) const BLOCK: usize = 64 << 10;

pub(crate) const NAMENODE: &str = "nn:9000";

/// Deadline for background work, in virtual time.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Formats a new cluster, unless the data directory is already initialized.
pub(crate) async fn bootstrap_once(io: &Io, data: &Path, block_size: u64) -> Result<()> {
    if !DataDir::is_made(io, data).await {
        let founding = BootstrapSettings {
            block_size,
            ..BootstrapSettings::default()
        };
        boomfs_namenode::format(io, data, founding).await?;
    }
    Ok(())
}

/// A simulated cluster. Dropping it stops its nodes.
pub(crate) struct Cluster {
    world: World,
    namenode: Option<Server>,
    datanodes: BTreeMap<u32, DataNode>,
    /// That of the DataNodes that are started from now on.
    pub capacity: Option<u64>,
}

impl Cluster {
    /// Starts a NameNode and DataNodes numbered from 1, and waits until they have registered.
    pub(crate) async fn start(world: &World, datanodes: u32) -> Result<Cluster> {
        let mut cluster = Cluster {
            world: world.clone(),
            namenode: None,
            datanodes: BTreeMap::new(),
            capacity: None,
        };
        cluster.start_namenode().await?;
        for number in 1..=datanodes {
            cluster.start_datanode(number).await?;
        }
        Ok(cluster)
    }

    /// Starts or restarts the NameNode.
    pub(crate) async fn start_namenode(&mut self) -> Result<()> {
        let io = self.world.node("nn");
        let config = boomfs_namenode::Config {
            segment_bytes: 1 << 20,
            ..boomfs_namenode::Config::new("/namenode", NAMENODE)
        };
        bootstrap_once(&io, &config.data, BLOCK as u64).await?;
        let server = Server::start_local(io, config).await?;
        self.namenode = Some(server);
        Ok(())
    }

    /// Starts or restarts a DataNode and waits until it has registered.
    pub(crate) async fn start_datanode(&mut self, number: u32) -> Result<()> {
        self.start_datanode_on(&datanode(number), number).await
    }

    /// Like [`Cluster::start_datanode`], with a host name for replica placement.
    pub(crate) async fn start_datanode_on(&mut self, host: &str, number: u32) -> Result<()> {
        let name = datanode(number);
        let listen = format!("{name}:9100");
        let mut config =
            boomfs_datanode::Config::new("/datanode", listen, vec![NAMENODE.to_owned()]);
        host.clone_into(&mut config.site.host);
        config.capacity = self.capacity;
        let node = DataNode::start(self.world.node(&name), config).await?;
        ensure!(node.registered(TIMEOUT).await, "{name} is not registered");
        self.datanodes.insert(number, node);
        Ok(())
    }

    /// Gives a running DataNode a storage class.
    pub(crate) fn set_class(&self, number: u32, class: &str) -> Result<()> {
        let node = self.datanodes.get(&number).context("it is down")?;
        node.set_labels(Some(class.to_owned()), false);
        Ok(())
    }

    /// Cuts the power of the NameNode.
    pub(crate) fn crash_namenode(&mut self) {
        self.world.crash_with("nn", Unsynced::Random);
        self.namenode = None;
    }

    /// Cuts the power of a DataNode. A random part of its unsynced data survives.
    pub(crate) fn crash_datanode(&mut self, number: u32) {
        self.crash_datanode_with(number, Unsynced::Random);
    }

    /// Cuts the power of a DataNode.
    pub(crate) fn crash_datanode_with(&mut self, number: u32, unsynced: Unsynced) {
        self.world.crash_with(&datanode(number), unsynced);
        self.datanodes.remove(&number);
    }

    /// A snapshot of a DataNode's disk.
    pub(crate) fn snapshot(&self, number: u32) -> Snapshot {
        self.world.seen(&datanode(number))
    }

    /// Stops a DataNode and starts it on a snapshot.
    pub(crate) async fn roll_back(&mut self, number: u32, snapshot: &Snapshot) -> Result<()> {
        self.crash_datanode(number);
        load_snapshot(&self.world, &datanode(number), snapshot).await?;
        self.start_datanode(number).await
    }

    /// A client with a session, on a node of its own.
    pub(crate) async fn client(&self, name: &str) -> Result<Client> {
        let config = boomfs_client::Config::new(vec![NAMENODE.to_owned()], name);
        Ok(Client::connect(self.world.node(name), config).await?)
    }

    /// Stops everything cleanly.
    pub(crate) async fn stop(mut self) -> Result<()> {
        for (_, node) in std::mem::take(&mut self.datanodes) {
            node.shutdown().await;
        }
        let namenode = self.namenode.take().context("no NameNode runs")?;
        namenode.shutdown().await?;
        Ok(())
    }
}

/// The files of a disk, with their contents.
pub(crate) type Snapshot = Vec<(PathBuf, Vec<u8>)>;

/// Replaces a node's disk.
pub(crate) async fn load_snapshot(world: &World, name: &str, snapshot: &Snapshot) -> Result<()> {
    world.crash_and_lose_disk(name);
    let io = world.node(name);
    for (path, bytes) in snapshot {
        let directory = path.parent().context("a file has no directory")?;
        io.create_dir_all(directory).await?;
        io.write_atomic(path, bytes).await?;
        for above in directory.ancestors() {
            io.sync_dir(above).await?;
        }
    }
    Ok(())
}

fn datanode(number: u32) -> String {
    format!("dn{number}")
}

/// Awaits an operation and records its outcome in the trace.
pub(crate) async fn noted<T: Debug, E: Debug>(
    world: &World,
    what: &str,
    act: impl Future<Output = Result<T, E>>,
) -> Result<T, E> {
    let outcome = act.await;
    world.note(&format!("{what}: {outcome:?}"));
    outcome
}

/// Polls a query until its rows satisfy `wanted`.
pub(crate) async fn until(
    io: &Io,
    client: &Client,
    query: &str,
    wanted: impl Fn(&[String]) -> bool,
) -> Result<()> {
    let deadline = io.mono_ns() + u64::try_from(TIMEOUT.as_nanos())?;
    loop {
        let rows = client.query(query, 1000).await?.rows;
        if wanted(&rows) {
            return Ok(());
        }
        if io.mono_ns() >= deadline {
            bail!("{query} still has {rows:?} after {TIMEOUT:?}");
        }
        io.sleep(Duration::from_millis(200)).await;
    }
}
