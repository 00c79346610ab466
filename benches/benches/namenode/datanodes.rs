//! Mock DataNodes, which report replicas but store no data. They leave the cores to the NameNodes.

use anyhow::{Context, Result, bail};
use boomfs_client::request_certificate;
use boomfs_io::trust::{Keys, Principal};
use boomfs_io::{Io, ReadHalf, WriteHalf};
use boomfs_wire::frame::{read_known_message, write_message};
use boomfs_wire::{
    BlockId, FromNameNode, LocatedBlock, NodeId, Order, Peer, ReplicaInfo, Site, ToNameNode, errno,
    role,
};
use std::collections::HashSet;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::io::BufReader;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};
use tokio::task::JoinSet;
use tokio::time::{interval, sleep, timeout};

/// As many as the default replication factor, so that every DataNode has every block. They must differ in more than
/// the lowest bit.
const NONCES: [u64; 3] = [100, 110, 120];
const CAPACITY: u64 = 1 << 40;
const TIMEOUT: Duration = Duration::from_secs(10);

/// The state of one DataNode.
struct DataNode {
    blocks: Mutex<HashSet<BlockId>>,
    /// A queue for each NameNode.
    links: Vec<UnboundedSender<ToNameNode>>,
}

impl DataNode {
    fn blocks(&self) -> MutexGuard<'_, HashSet<BlockId>> {
        self.blocks.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn report(&self, replicas: Vec<ReplicaInfo>, gone: Vec<BlockId>) {
        let report = ToNameNode::Received { replicas, gone };
        // `DataNodes::check` reports a link that has ended.
        (self.links.iter()).for_each(|link| drop(link.send(report.clone())));
    }
}

/// The DataNodes of a cluster. Dropping this disconnects them.
pub(crate) struct DataNodes {
    nodes: Vec<Arc<DataNode>>,
    tasks: JoinSet<Result<()>>,
}

impl DataNodes {
    /// Registers the DataNodes with all NameNodes, of which the first must be the leader. If the cluster `has_tls`, `io`
    /// must have an administrator's certificate.
    pub(crate) async fn start(io: &Io, namenodes: &[String], has_tls: bool) -> Result<DataNodes> {
        let (mut nodes, mut tasks) = (Vec::new(), JoinSet::new());
        for number in NONCES {
            let io = match has_tls {
                true => enroll(io, namenodes, number).await?,
                false => io.clone(),
            };
            let (links, queues): (_, Vec<_>) =
                namenodes.iter().map(|_| unbounded_channel()).unzip();
            let blocks = Mutex::default();
            let node = Arc::new(DataNode { blocks, links });
            let mut id = NodeId(0);
            for ((addr, queue), link) in namenodes.iter().zip(queues).zip(&node.links) {
                let registered = timeout(TIMEOUT, register(&io, addr, number, &mut id)).await;
                let (read, write) =
                    registered.with_context(|| format!("register with {addr}"))??;
                tasks.spawn(send(write, queue));
                tasks.spawn(obey(read, Arc::clone(&node), link.clone()));
            }
            nodes.push(node);
        }
        Ok(DataNodes { nodes, tasks })
    }

    /// Reports that these blocks were written with this length.
    pub(crate) fn store(&mut self, blocks: &[LocatedBlock], length: u64) -> Result<()> {
        let replica = |located: &LocatedBlock| ReplicaInfo {
            block: located.block,
            generation: located.generation,
            length,
        };
        for node in &self.nodes {
            node.blocks().extend(blocks.iter().map(|b| b.block));
            node.report(blocks.iter().map(replica).collect(), Vec::new());
        }
        self.check()
    }

    /// The number of blocks that still have a replica.
    pub(crate) fn blocks(&mut self) -> Result<usize> {
        self.check()?;
        let counts = self.nodes.iter().map(|node| node.blocks().len());
        Ok(counts.max().unwrap_or(0))
    }

    fn check(&mut self) -> Result<()> {
        match self.tasks.try_join_next() {
            Some(ended) => ended?.context("a DataNode lost its NameNode"),
            None => Ok(()),
        }
    }
}

async fn enroll(admin: &Io, namenodes: &[String], number: u64) -> Result<Io> {
    let role = role::DATANODE.to_owned();
    let principal = Principal { role, number };
    let given = request_certificate(admin, namenodes, &principal, &[], TIMEOUT).await?;
    Ok(Io::real().with_keys(Arc::new(Keys::new(&[given.credentials])?)))
}

/// Connects to a NameNode. The leader assigns the `id`.
async fn register(
    io: &Io,
    addr: &str,
    number: u64,
    id: &mut NodeId,
) -> Result<(BufReader<ReadHalf>, WriteHalf)> {
    let peer = Peer::DataNode {
        node: *id,
        nonce: number,
        incarnation: 1,
        // Nothing connects to it.
        addr: format!("datanode-{number}.invalid:9000"),
        site: Site {
            host: format!("datanode-{number}"),
            rack: "rack".to_owned(),
        },
        capacity: CAPACITY,
        free: CAPACITY,
    };
    let hello = ToNameNode::Hello {
        cluster: None,
        peer,
    };
    let (read, mut write) = 'connect: loop {
        let (read, mut write) = io
            .connect(addr, role::NAMENODE, TIMEOUT)
            .await?
            .into_split();
        let mut read = BufReader::new(read);
        write_message(&mut write, &hello, &[]).await?;
        loop {
            match receive(&mut read).await? {
                FromNameNode::Welcome { node, .. } => {
                    *id = node;
                    break 'connect (read, write);
                }
                // A follower has not applied the registration yet.
                FromNameNode::Refused { failure } if failure.errno == errno::EAGAIN => break,
                FromNameNode::Refused { failure } => bail!("{addr} refused a DataNode: {failure}"),
                _ => {}
            }
        }
        sleep(Duration::from_millis(10)).await;
    };
    write_message(&mut write, &ToNameNode::release(), &[]).await?;
    write_message(&mut write, &empty_report(), &[]).await?;
    Ok((read, write))
}

fn empty_report() -> ToNameNode {
    ToNameNode::Report {
        replicas: Vec::new(),
        first: true,
        last: true,
    }
}

async fn receive(read: &mut BufReader<ReadHalf>) -> Result<FromNameNode> {
    let message = read_known_message(read).await?;
    Ok(message.context("the NameNode closed the connection")?.0)
}

/// Sends the queued messages and the heartbeats.
async fn send(mut write: WriteHalf, mut queue: UnboundedReceiver<ToNameNode>) -> Result<()> {
    let mut seconds = interval(Duration::from_secs(1));
    loop {
        let message = tokio::select! {
            message = queue.recv() => message.context("the queue was closed")?,
            _ = seconds.tick() => ToNameNode::Heartbeat { capacity: CAPACITY, free: CAPACITY },
        };
        write_message(&mut write, &message, &[]).await?;
    }
}

async fn obey(
    mut read: BufReader<ReadHalf>,
    node: Arc<DataNode>,
    link: UnboundedSender<ToNameNode>,
) -> Result<()> {
    loop {
        match receive(&mut read).await? {
            FromNameNode::Order {
                order: Order::Delete { blocks },
                ..
            } => {
                let mut gone = Vec::from_iter(blocks.into_iter().map(|(block, _)| block));
                gone.retain(|block| node.blocks().remove(block));
                node.report(Vec::new(), gone);
            }
            FromNameNode::Flush { number } => link.send(ToNameNode::Flushed { number })?,
            FromNameNode::Leads { .. } => bail!("the leader changed during the measurement"),
            _ => {}
        }
    }
}
