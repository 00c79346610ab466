//! A testbed of simulated servers. The cluster has no certificates, because TLS would take most of the time.

use super::mount::SimulatedMount;
use anyhow::{Context, Result, bail};
use boomfs_client::{BackupStream, Client, Config};
use boomfs_datanode::DataNode;
use boomfs_drill::everything::testbed::{
    BLOCK_SIZE, Mount, Node, Task, Testbed, client_host, root_addrs,
};
use boomfs_drill::hosts::{ActiveFault, PartialFault, SLOW_RATE};
use boomfs_gateway::{Auth, Gateway};
use boomfs_io::Io;
use boomfs_io::sim::World;
use boomfs_namenode::server::partition;
use boomfs_namenode::server::recovery::Metadata;
use boomfs_namenode::store::DataDir;
use boomfs_namenode::store::backup::Backup;
use boomfs_namenode::{BootstrapSettings, Server, fsck};
use std::any::Any;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::rc::Rc;

/// The data directory of every server.
const DATA: &str = "/data";
/// The host of the administrator, which also stores the backups.
const ADMIN: &str = "admin";

/// The files of a disk and their contents.
type Snapshot = Vec<(PathBuf, Vec<u8>)>;

pub(crate) struct Machines {
    world: World,
    /// The handles that keep the servers running.
    running: RefCell<BTreeMap<Node, Box<dyn Any>>>,
    snapshots: RefCell<BTreeMap<&'static str, Snapshot>>,
    capacities: RefCell<BTreeMap<Node, Option<u64>>>,
    told: RefCell<Vec<String>>,
}

impl Machines {
    pub(crate) fn new(world: &World) -> Machines {
        Machines {
            world: world.clone(),
            running: RefCell::default(),
            snapshots: RefCell::default(),
            capacities: RefCell::default(),
            told: RefCell::default(),
        }
    }

    /// The rounds and faults so far, with their times.
    pub(crate) fn told(&self) -> String {
        self.told.borrow().join("\n")
    }

    fn host(&self, node: Node) -> Io {
        self.world.node(&node.to_string())
    }

    async fn observer(&self) -> Result<Client> {
        Ok(Client::observer(self.io()?, Config::new(root_addrs(self), ADMIN)).await?)
    }

    async fn start_namenode(&self, node: Node, is_root: bool, join: Vec<String>) -> Result<Server> {
        let (io, data, root) = (self.host(node), Path::new(DATA), root_addrs(self));
        if !is_root {
            match join.is_empty() && !DataDir::is_made(&io, data).await {
                true => drop(partition::bootstrap(&io, data, &root).await?),
                false => partition::set_root_addresses(&io, data, &root).await?,
            }
        }
        let config = boomfs_namenode::Config {
            join,
            segment_bytes: 64 << 10,
            checkpoint_slots: 200,
            ..boomfs_namenode::Config::new(data, self.addr(node))
        };
        Ok(Server::start_local(io, config).await?)
    }
}

impl Testbed for Machines {
    fn io(&self) -> Result<Io> {
        Ok(self.world.node(ADMIN))
    }

    fn tell(&self, line: &str) {
        self.log(line);
        let seconds = self.world.elapsed().as_secs_f64();
        self.told.borrow_mut().push(format!("{seconds:8.3} {line}"));
    }

    fn log(&self, line: &str) {
        self.world.note(line);
    }

    fn addr(&self, node: Node) -> String {
        format!("{node}:9000")
    }

    fn format(&self, replication: u32) -> Task<'_, ()> {
        Box::pin(async move {
            let io = self.host(Node::NameNode {
                partition: 0,
                slot: 0,
            });
            let founding = BootstrapSettings {
                replication,
                block_size: BLOCK_SIZE,
            };
            boomfs_namenode::format(&io, Path::new(DATA), founding).await?;
            Ok(())
        })
    }

    fn start(&self, node: Node, join: Vec<String>) -> Task<'_, ()> {
        Box::pin(async move {
            let server: Box<dyn Any> = match node {
                Node::NameNode { partition, .. } => {
                    Box::new(self.start_namenode(node, partition == 0, join).await?)
                }
                Node::DataNode(_) => {
                    let mut config =
                        boomfs_datanode::Config::new(DATA, self.addr(node), root_addrs(self));
                    config.capacity = self.capacities.borrow().get(&node).copied().flatten();
                    Box::new(DataNode::start(self.host(node), config).await?)
                }
                Node::Gateway(_) => {
                    let config = boomfs_gateway::Config {
                        client: Config::new(root_addrs(self), node.to_string()),
                        listen: self.addr(node),
                        advertise: None,
                        host: node.to_string(),
                        auth: Auth::Simple,
                        local_accounts: None,
                    };
                    Box::new(Gateway::start(self.host(node), config).await?)
                }
            };
            self.running.borrow_mut().insert(node, server);
            Ok(())
        })
    }

    fn limit_capacity(&self, node: Node, bytes: Option<u64>) {
        self.capacities.borrow_mut().insert(node, bytes);
    }

    fn crash(&self, node: Node) -> Task<'_, ()> {
        Box::pin(async move {
            self.world.crash(&node.to_string());
            let server = self.running.borrow_mut().remove(&node);
            server
                .map(drop)
                .with_context(|| format!("{node} is not running"))
        })
    }

    fn pause(&self, node: Node, paused: bool) -> Task<'_, ()> {
        self.world.pause(&node.to_string(), paused);
        Box::pin(async { Ok(()) })
    }

    fn has_hosts(&self) -> bool {
        true
    }

    fn inject(&self, fault: &PartialFault) -> Result<ActiveFault> {
        let (world, fault) = (self.world.clone(), fault.clone());
        let set = move |on: bool| match &fault {
            PartialFault::HungDisk(host) => world.hang_disk(host, on),
            PartialFault::SlowLink(host) => world.set_link_rate(host, on.then_some(SLOW_RATE / 8)),
            PartialFault::OneWayCut(from, to) => world.cut(from, to, on),
            PartialFault::Partition(host, others) => others
                .iter()
                .for_each(|other| world.partition(host, other, on)),
        };
        set(true);
        let mut active = ActiveFault::default();
        active.on_end(move || set(false));
        Ok(active)
    }

    fn erase(&self, node: Node) -> Task<'_, ()> {
        self.world.crash_and_lose_disk(&node.to_string());
        Box::pin(async { Ok(()) })
    }

    fn save_disk(&self, node: Node, name: &'static str) -> Task<'_, ()> {
        let files = self.world.seen(&node.to_string());
        self.snapshots.borrow_mut().insert(name, files);
        Box::pin(async { Ok(()) })
    }

    fn load_disk(&self, node: Node, name: &'static str) -> Task<'_, ()> {
        Box::pin(async move {
            let Some(files) = self.snapshots.borrow().get(name).cloned() else {
                bail!("there is no snapshot {name}");
            };
            self.erase(node).await?;
            let io = self.host(node);
            for (path, bytes) in files {
                io.create_dir_all(path.parent().context("a file has no directory")?)
                    .await?;
                io.write_atomic(&path, &bytes).await?;
            }
            Ok(())
        })
    }

    fn back_up(&self, partition: u32, name: &'static str) -> Task<'_, ()> {
        Box::pin(async move {
            let (io, client) = (self.io()?, self.observer().await?);
            // As in `boomfs backup`, a query first makes the clients commit their delegated operations.
            client
                .select(partition)
                .await?
                .query("? usage(Inodes, Blocks);", 1)
                .await?;
            let partitions = client.partitions().await?;
            let found = partitions
                .into_iter()
                .find(|found| found.number == partition);
            let config = Config::new(found.context("no such partition")?.namenodes, ADMIN);
            client.close().await?;
            let (mut stream, mut file) =
                (BackupStream::open(&io, &config, false).await?, Vec::new());
            while let Some(bytes) = stream.next().await? {
                file.extend(bytes);
            }
            Ok(io.write_atomic(&Path::new("/").join(name), &file).await?)
        })
    }

    fn restore(&self, node: Node, name: &'static str) -> Task<'_, ()> {
        Box::pin(async move {
            let io = self.io()?;
            let backup = Backup::open(&io, &Path::new("/").join(name)).await?;
            let mut metadata = Metadata::of_backup(&io, &backup).await?;
            metadata.addr = self.addr(node);
            Ok(metadata.write(&self.host(node), Path::new(DATA), 0).await?)
        })
    }

    fn mount(&self, client: usize, delegate_all: bool) -> Task<'_, Rc<dyn Mount>> {
        Box::pin(async move {
            let host = client_host(client);
            let mount = SimulatedMount::start(&self.world, host, root_addrs(self), delegate_all);
            Ok(Rc::new(mount.await?) as Rc<dyn Mount>)
        })
    }

    fn fsck(&self) -> Task<'_, Vec<(String, String)>> {
        Box::pin(async move {
            let (client, mut errors) = (self.observer().await?, Vec::new());
            for (_, partition) in client.scope().await? {
                for check in fsck::checks() {
                    let rows = partition.query(&check.query(b"/"), 1_000).await?.rows;
                    let found = rows.into_iter().filter(|row| row.contains(r#","error","#));
                    errors.extend(found.map(|row| (check.name.to_owned(), row)));
                }
            }
            client.close().await?;
            Ok(errors)
        })
    }
}
