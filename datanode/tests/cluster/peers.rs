//! A mock NameNode, client connections, and DataNodes on real and simulated hosts.

use boomfs_datanode::{Config, DataNode};
use boomfs_io::sim::World;
use boomfs_io::{Io, Stream};
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::*;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::mpsc;

pub(crate) const CLUSTER: ClusterId = ClusterId(77);
pub(crate) const SIZE: u64 = 1 << 20;
pub(crate) const BLOCK: BlockId = BlockId(5);

pub(crate) use boomfs_wire::errno::{EBADMSG, EBUSY, EINVAL, EIO, ENOENT, ESTALE};

/// What a NameNode knows, by node.
#[derive(Default)]
pub(crate) struct Known {
    pub replicas: BTreeMap<NodeId, BTreeMap<BlockId, (u64, u64)>>,
    pub reports: BTreeMap<NodeId, usize>,
    pub heartbeats: BTreeMap<NodeId, usize>,
    pub orders: BTreeMap<NodeId, mpsc::UnboundedSender<FromNameNode>>,
    pub nonces: Vec<u64>,
}

#[derive(Clone)]
pub(crate) struct NameNode {
    pub addr: String,
    pub cluster: ClusterId,
    pub known: Arc<Mutex<Known>>,
}

impl NameNode {
    pub(crate) async fn start(io: &Io, cluster: ClusterId) -> NameNode {
        let listener = io.listen("127.0.0.1:0").await.unwrap();
        let namenode = NameNode {
            addr: listener.local_addr(),
            cluster,
            known: Arc::default(),
        };
        let serving = namenode.clone();
        tokio::spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                tokio::spawn(serving.clone().serve(stream));
            }
        });
        namenode
    }

    pub(crate) async fn serve(self, stream: Stream) {
        let (mut reader, mut writer) = stream.into_split();
        let Ok(Some((ToNameNode::Hello { cluster, peer }, _))) = read_message(&mut reader).await
        else {
            return;
        };
        let Peer::DataNode { nonce, node, .. } = peer else {
            panic!("not a DataNode")
        };
        if cluster.is_some_and(|c| c != self.cluster) {
            let failure = Failure {
                errno: OTHER_CLUSTER,
                message: "of another cluster".into(),
            };
            let _ = write_message(&mut writer, &FromNameNode::Refused { failure }, &[]).await;
            return;
        }
        let (sender, mut orders) = mpsc::unbounded_channel();
        let node = {
            let mut k = self.known.lock().unwrap();
            let at = k
                .nonces
                .iter()
                .position(|n| *n == nonce)
                .unwrap_or_else(|| {
                    k.nonces.push(nonce);
                    k.nonces.len() - 1
                });
            let given = NodeId(at as u64 + 1);
            assert!(node.0 == 0 || node == given);
            k.orders.insert(given, sender);
            given
        };
        let welcome = FromNameNode::Welcome {
            cluster: self.cluster,
            session: SessionId(0),
            node,
            ballot: 1,
            block_size: SIZE,
            replication: 3,
        };
        write_message(&mut writer, &welcome, &[]).await.unwrap();
        tokio::spawn(async move {
            while let Some(message) = orders.recv().await {
                let _ = write_message(&mut writer, &message, &[]).await;
            }
        });
        while let Ok(Some((message, _))) = read_message::<ToNameNode, _>(&mut reader).await {
            self.receive(node, message);
        }
    }

    pub(crate) fn receive(&self, node: NodeId, message: ToNameNode) {
        let mut k = self.known.lock().unwrap();
        match message {
            ToNameNode::Heartbeat { capacity, free } => {
                assert!(capacity >= free && capacity > 0);
                *k.heartbeats.entry(node).or_default() += 1;
            }
            ToNameNode::Disk(disk) => assert!(disk.capacity >= disk.free + disk.trash),
            ToNameNode::Report {
                replicas,
                first,
                last,
            } => {
                let all = k.replicas.entry(node).or_default();
                if first {
                    all.clear();
                }
                all.extend(
                    replicas
                        .iter()
                        .map(|r| (r.block, (r.generation.0, r.length))),
                );
                *k.reports.entry(node).or_default() += usize::from(last);
            }
            ToNameNode::Received { replicas, gone } => {
                let all = k.replicas.entry(node).or_default();
                all.extend(
                    replicas
                        .iter()
                        .map(|r| (r.block, (r.generation.0, r.length))),
                );
                all.retain(|b, _| !gone.contains(b));
            }
            ToNameNode::Used { .. }
            | ToNameNode::ReadRates { .. }
            | ToNameNode::Throughput { .. }
            | ToNameNode::Vitals { .. }
            | ToNameNode::Release { .. }
            | ToNameNode::Copying { .. }
            | ToNameNode::JournalPosition { .. } => {}
            other => panic!("a DataNode sent {other:?}"),
        }
    }

    pub(crate) fn replica(&self, node: u64) -> Option<(u64, u64)> {
        self.known
            .lock()
            .unwrap()
            .replicas
            .get(&NodeId(node))?
            .get(&BLOCK)
            .copied()
    }

    pub(crate) fn order(&self, node: u64, ballot: u64, order: Order) {
        self.send(node, FromNameNode::Order { ballot, order });
    }

    pub(crate) fn send(&self, node: u64, message: FromNameNode) {
        self.known.lock().unwrap().orders[&NodeId(node)]
            .send(message)
            .unwrap();
    }
}

/// Waits until something holds.
pub(crate) async fn until(io: &Io, what: &str, holds: impl Fn() -> bool) {
    for _ in 0..3000 {
        if holds() {
            return;
        }
        io.sleep(Duration::from_millis(10)).await;
    }
    panic!("did not happen: {what}");
}

/// A connection to a DataNode.
pub(crate) struct PeerConnection {
    pub io: Io,
    pub stream: Stream,
}

impl PeerConnection {
    pub(crate) async fn to(io: &Io, addr: &str) -> PeerConnection {
        let stream = io
            .connect(addr, "datanode", Duration::from_secs(1))
            .await
            .unwrap();
        PeerConnection {
            io: io.clone(),
            stream,
        }
    }

    pub(crate) async fn ask(&mut self, message: ToDataNode, body: &[u8]) -> (FromDataNode, Bytes) {
        let asked = async {
            write_message(&mut self.stream, &message, body)
                .await
                .unwrap();
            read_message(&mut self.stream)
                .await
                .unwrap()
                .expect("an answer")
        };
        self.io
            .timeout(Duration::from_secs(20), asked)
            .await
            .unwrap()
    }

    pub(crate) async fn open(
        &mut self,
        generation: u64,
        existing: Option<(u64, u64)>,
        nodes: &[NodeAddr],
    ) -> FromDataNode {
        let message = ToDataNode::OpenPipeline {
            cluster: CLUSTER,
            block: BLOCK,
            generation: Generation(generation),
            existing: existing.map(|(g, len)| (Generation(g), len)),
            block_size: SIZE,
            node: nodes[0].node,
            rest: nodes[1..].to_vec(),
            copy: false,
            grant: None,
        };
        self.ask(message, &[]).await.0
    }

    pub(crate) async fn packet(&mut self, offset: u64, data: &[u8], sync: bool) -> FromDataNode {
        let parts = vec![part(offset, data)];
        self.ask(ToDataNode::Packet { parts, sync }, data).await.0
    }

    pub(crate) async fn read(
        &mut self,
        generation: u64,
        offset: u64,
        length: u64,
    ) -> Result<(u64, Vec<u8>), i32> {
        let message = ToDataNode::Read {
            cluster: CLUSTER,
            block: BLOCK,
            generation: Generation(generation),
            offset,
            length,
            grant: None,
        };
        match self.ask(message, &[]).await {
            (
                FromDataNode::Data {
                    start, checksums, ..
                },
                body,
            ) => {
                assert!(
                    body.chunks(CHUNK)
                        .zip(&checksums)
                        .all(|(d, c)| crc32c::crc32c(d) == *c)
                );
                assert_eq!(body.len().div_ceil(CHUNK), checksums.len());
                Ok((start, body.to_vec()))
            }
            (FromDataNode::Failed(f), _) => Err(f.errno),
            other => panic!("{other:?}"),
        }
    }
}

pub(crate) fn fine() -> FromDataNode {
    FromDataNode::Written { failed: vec![] }
}

/// What a packet says of bytes for this offset.
pub(crate) fn part(offset: u64, data: &[u8]) -> PacketRange {
    let mut checksums = Vec::new();
    let mut at = 0;
    while at < data.len() {
        let end = data.len().min(at + CHUNK - (offset as usize + at) % CHUNK);
        checksums.push(crc32c::crc32c(&data[at..end]));
        at = end;
    }
    let length = data.len() as u64;
    PacketRange {
        offset,
        length,
        checksums,
    }
}

pub(crate) fn opened(members: &[u64]) -> FromDataNode {
    FromDataNode::Opened {
        members: members.iter().map(|n| NodeId(*n)).collect(),
        failed: vec![],
    }
}

pub(crate) fn failed_nodes(answer: &FromDataNode) -> Vec<(u64, i32)> {
    match answer {
        FromDataNode::Written { failed } | FromDataNode::Opened { failed, .. } => {
            failed.iter().map(|(n, f)| (n.0, f.errno)).collect()
        }
        other => panic!("{other:?}"),
    }
}

pub(crate) fn errno(answer: &FromDataNode) -> i32 {
    match answer {
        FromDataNode::Failed(f) => f.errno,
        other => panic!("{other:?}"),
    }
}

pub(crate) fn pattern(len: usize) -> Vec<u8> {
    (0..len).map(|i| (i % 253) as u8).collect()
}

pub(crate) struct Cluster {
    pub io: Io,
    pub namenode: NameNode,
    pub nodes: Vec<DataNode>,
    pub addrs: Vec<NodeAddr>,
}

impl Cluster {
    /// Starts DataNodes one after the other, so that their ids are 1, 2, ...
    pub(crate) async fn start(ios: &[Io], io: &Io, data: impl Fn(usize) -> PathBuf) -> Cluster {
        let namenode = NameNode::start(io, CLUSTER).await;
        let mut nodes = Vec::new();
        let mut addrs = Vec::new();
        for (i, own) in ios.iter().enumerate() {
            let config = Config::new(data(i), "127.0.0.1:0", vec![namenode.addr.clone()]);
            let node = DataNode::start(own.clone(), config).await.unwrap();
            assert!(node.registered(Duration::from_secs(60)).await);
            assert_eq!(node.identity().await, (CLUSTER, NodeId(i as u64 + 1)));
            addrs.push(NodeAddr {
                node: NodeId(i as u64 + 1),
                addr: node.addr(),
            });
            nodes.push(node);
        }
        Cluster {
            io: io.clone(),
            namenode,
            nodes,
            addrs,
        }
    }

    pub(crate) async fn stop(self) {
        for node in self.nodes {
            node.shutdown().await;
        }
    }
}

/// Runs with real sockets and disks, and simulated.
pub(crate) fn on_both(test: impl AsyncFn(Cluster)) {
    let world = simulated(5, &test);
    assert!(!world.trace().is_empty());
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let ios = [Io::real(), Io::real(), Io::real(), Io::real()];
        let cluster = Cluster::start(&ios, &ios[0], |i| dir.path().join(format!("dn{i}"))).await;
        test(cluster).await;
    });
}

pub(crate) fn simulated(seed: u64, test: impl AsyncFn(Cluster)) -> World {
    let world = World::new(seed);
    world.run(async {
        let io = world.node("nn");
        // The nodes of a world reach each other by name, so each listens under its own.
        let ios: Vec<Io> = (0..4).map(|i| world.node(&format!("dn{i}"))).collect();
        let cluster = sim_cluster(&world, &ios, &io).await;
        test(cluster).await;
    });
    world
}

pub(crate) async fn sim_cluster(_world: &World, ios: &[Io], io: &Io) -> Cluster {
    Cluster::start(ios, io, |_| PathBuf::from("/data")).await
}
