//! The connection to one NameNode: registration, block reports, heartbeats and commands.

mod copy;
mod ended;
mod fence;
mod measure;
mod restore;
mod sync;
mod throughput;

use crate::context::Context;
use crate::erasure;
use crate::error::Error;
use crate::metrics::{add, count};
use crate::mutex::lock;
use crate::reporter::{Batch, Change, Queue};
use crate::store::detached;
use boomfs_io::{ReadHalf, WriteHalf, watch};
use boomfs_wire::frame::{FrameError, read_known_message, write_message};
use boomfs_wire::{
    BlockId, ClusterId, FromNameNode, Order, PartitionAddresses, Peer, Site, ToNameNode, role,
};
use copy::{Copier, Job};
use ended::LinkEnd;
use fence::Fence;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use throughput::ThroughputMeter;
use tokio::io::BufReader;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(5);
const SEND_TIMEOUT: Duration = Duration::from_secs(10);
/// Heartbeats never fill the socket, so without this, TCP's backoff would outlast a long partition by minutes.
const ACK_TIMEOUT: Duration = Duration::from_secs(20);
const HEARTBEAT: Duration = Duration::from_secs(1);
/// Interval between full block reports, which correct any drift in the NameNode's view.
const FULL_REPORT: Duration = Duration::from_secs(3600);
/// Initial and maximum delay of the exponential reconnect backoff.
const BACKOFF_MS: (u64, u64) = (100, 2000);
/// How often a partition may refuse a new DataNode before that is logged.
const QUIET_ATTEMPTS: u32 = 6;
/// Replicas per message of a block report.
const REPORT_BATCH: usize = 10_000;
/// Maximum queued commands before backpressure applies.
const MAX_ORDERS: usize = 256;
/// Minimum interval between log messages about the same connection error.
const LOG_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct Link {
    context: Arc<Context>,
    namenode: String,
    /// The ID of the NameNode's group, unless that is the root partition.
    group: Option<ClusterId>,
    queue: Arc<Queue>,
    about: Arc<Registration>,
    copier: Arc<Copier>,
    fence: Arc<Fence>,
}

/// Registration details that come from the configuration.
pub(crate) struct Registration {
    /// The advertised `host:port`.
    pub addr: String,
    /// Host and rack.
    pub site: Site,
}

impl Link {
    /// `partition` is `None` for a NameNode of the root partition.
    pub(crate) fn new(
        context: Arc<Context>,
        namenode: String,
        partition: Option<&PartitionAddresses>,
        about: Arc<Registration>,
    ) -> Link {
        let number = partition.map_or(0, |partition| partition.number);
        Link {
            queue: context.reporter.add(number),
            copier: Arc::new(Copier::new(context.clone())),
            group: partition.map(|partition| partition.cluster),
            fence: Arc::new(Fence::new(number)),
            context,
            namenode,
            about,
        }
    }

    /// Keeps the link up until told to stop.
    pub(crate) async fn run(self, stop: watch::Receiver<bool>) {
        self.reconnect(stop).await;
        self.context.reporter.remove(&self.queue);
    }

    async fn reconnect(&self, mut stop: watch::Receiver<bool>) {
        let mut failures = 0u32;
        let mut last_logged = (String::new(), 0);
        loop {
            let mut is_registered = false;
            let ended = tokio::select! {
                biased;
                _ = stop.wait_for(|s| *s) => return,
                ended = self.once(&mut is_registered) => ended,
            };
            if !is_registered {
                self.context.namenodes.unreachable(&self.namenode);
            }
            match ended {
                LinkEnd::Fatal(error) => {
                    self.context.store.shared().fail(error);
                    return;
                }
                LinkEnd::Duplicate => failures = failures.saturating_add(1),
                LinkEnd::Early(_) if failures < QUIET_ATTEMPTS => failures += 1,
                LinkEnd::Lost(why) | LinkEnd::Early(why) => {
                    let now_ns = self.context.io.mono_ns();
                    let since = Duration::from_nanos(now_ns.saturating_sub(last_logged.1));
                    if is_registered
                        || failures == 0
                        || last_logged.0 != why
                        || since >= LOG_INTERVAL
                    {
                        last_logged = (why.clone(), now_ns);
                        tracing::warn!("NameNode at {}: {why}; retrying", self.namenode);
                    }
                    failures = if is_registered {
                        0
                    } else {
                        failures.saturating_add(1)
                    };
                }
            }
            let max = (BACKOFF_MS.0 << failures.min(8)).min(BACKOFF_MS.1);
            let wait = max / 2 + self.context.io.random_u64() % (max / 2 + 1);
            tokio::select! {
                biased;
                _ = stop.wait_for(|s| *s) => return,
                () = self.context.io.sleep(Duration::from_millis(wait)) => {}
            }
        }
    }

    async fn once(&self, is_registered: &mut bool) -> LinkEnd {
        match self.session(is_registered).await {
            Ok(()) => LinkEnd::Lost("the connection was closed".into()),
            Err(ended) => ended,
        }
    }

    async fn session(&self, is_registered: &mut bool) -> Result<(), LinkEnd> {
        let io = &self.context.io;
        let stream = io
            .connect(&self.namenode, role::NAMENODE, CONNECT_TIMEOUT)
            .await?;
        stream.end_when_stuck(ACK_TIMEOUT)?;
        self.fence.connect(&self.context, stream.met())?;
        let _claim = match self.group {
            None => Some(
                self.context
                    .namenodes
                    .claim(&stream)
                    .ok_or(LinkEnd::Duplicate)?,
            ),
            Some(_) => None,
        };
        let (reader, mut writer) = stream.into_split();
        let mut reader = BufReader::new(reader);
        let ballot = io
            .timeout(HANDSHAKE_TIMEOUT, self.handshake(&mut reader, &mut writer))
            .await??;
        self.context
            .store
            .accepts_ballot(self.queue.partition, ballot)
            .await?;
        self.fence.welcome(&self.context, ballot).await?;
        drop(self.context.executing.lock().await);
        *is_registered = true;
        self.context.is_registered.set(true);
        tracing::info!("registered with the NameNode at {}", self.namenode);
        self.queue.set_leads(ballot > 0);
        let (orders, received) = mpsc::channel(MAX_ORDERS);
        let (context, namenode) = (self.context.clone(), self.namenode.clone());
        let (fence, is_root) = (self.fence.clone(), self.group.is_none());
        let (syncs, requests) = mpsc::channel(1);
        boomfs_io::spawn(sync::serve(context.clone(), self.queue.clone(), requests));
        // Dropped with the link, so that a removed NameNode's connection closes.
        let mut reading = JoinSet::new();
        reading.spawn(boomfs_io::boxed(read_orders(
            context, namenode, is_root, fence, reader, orders, syncs,
        )));
        let executing = boomfs_io::spawn(self.clone_for_orders().execute_all(received));
        let ended = tokio::select! {
            biased;
            read = reading.join_next() => match read {
                Some(Ok(Err(e))) => Err(e.into()),
                _ => Ok(()),
            },
            spoken = self.report_loop(&mut writer) => spoken,
        };
        drop(reading);
        self.queue.set_leads(false);
        // Detach the task: the NameNode expects delivered commands to be executed.
        drop(executing);
        ended
    }

    fn clone_for_orders(&self) -> Orders {
        Orders {
            queue: self.queue.clone(),
            context: self.context.clone(),
            copier: self.copier.clone(),
            namenode: self.namenode.clone(),
        }
    }

    async fn handshake(
        &self,
        reader: &mut BufReader<ReadHalf>,
        writer: &mut WriteHalf,
    ) -> Result<u64, LinkEnd> {
        let identity = self.context.store.identity().await;
        let (capacity, free) = self.context.store.shared().disk_space.report();
        let hello = ToNameNode::Hello {
            cluster: self
                .group
                .or((identity.cluster.0 != 0).then_some(identity.cluster)),
            peer: Peer::DataNode {
                node: identity.node,
                nonce: identity.nonce,
                incarnation: identity.incarnation,
                addr: self.about.addr.clone(),
                site: self.about.site.clone(),
                capacity,
                free,
            },
        };
        write_message(writer, &hello, &[]).await?;
        let mut answer = read_known_message::<FromNameNode, _>(reader).await?;
        while let Some((said, _)) = &answer
            && (learn(&self.context, &self.namenode, said)
                || self.context.namenodes.receive(&self.namenode, said))
        {
            answer = read_known_message::<FromNameNode, _>(reader).await?;
        }
        match answer {
            Some((
                FromNameNode::Welcome {
                    cluster,
                    node,
                    ballot,
                    ..
                },
                _,
            )) => {
                // The NameNode has checked the ID of its group in the handshake.
                let cluster = self.group.map_or(cluster, |_| identity.cluster);
                match self.context.store.join(cluster, node, &self.namenode).await {
                    Ok(()) => Ok(ballot),
                    // Keep the data and retry, since the correct NameNode may return to this address.
                    Err(other @ Error::OtherCluster { .. }) => {
                        Err(LinkEnd::Lost(other.to_string()))
                    }
                    Err(failed) => Err(failed.into()),
                }
            }
            Some((FromNameNode::Refused { failure }, _)) => {
                let why = format!("registration refused: {failure}");
                match self.group.is_some() && failure.errno == crate::errno::EAGAIN {
                    true => Err(LinkEnd::Early(why)),
                    false => Err(LinkEnd::Lost(why)),
                }
            }
            Some(_) => Err(LinkEnd::Lost("unexpected reply to the handshake".into())),
            None => Err(LinkEnd::Lost(
                "the connection was closed during the handshake".into(),
            )),
        }
    }

    /// Sends block reports and heartbeats until the connection fails.
    async fn report_loop(&self, writer: &mut WriteHalf) -> Result<(), LinkEnd> {
        let (io, queue) = (&self.context.io, &self.queue);
        let mut full_at = None;
        let mut beat_at = None;
        let mut last_sent = None;
        let mut sent_load = [const { None }; 5];
        let mut meter = ThroughputMeter::new(&self.context.store.shared().metrics, io.mono_ns());
        let (mut sent_partitions, mut sent_labels) = (None, None);
        self.send(writer, &ToNameNode::release()).await?;
        self.report_partitions(writer, &mut sent_partitions).await?;
        loop {
            let labels = lock(&self.context.labels).clone();
            if let Some(labels) = labels.filter(|labels| sent_labels.as_ref() != Some(labels)) {
                self.send(writer, sent_labels.insert(labels)).await?;
            }
            let mut batch = queue.take();
            let now = io.mono_ns();
            let due = full_at
                .is_none_or(|at: u64| Duration::from_nanos(now.saturating_sub(at)) >= FULL_REPORT);
            if batch.full || due {
                self.report(writer, std::mem::take(&mut batch.changes))
                    .await?;
                full_at = Some(now);
            } else if !batch.changes.is_empty() {
                self.changes(writer, &batch).await?;
            }
            queue.sent(batch.number);
            for message in &batch.messages {
                self.send(writer, message).await?;
            }
            if let Some(number) = batch.synced {
                self.send(writer, &ToNameNode::Flushed { number }).await?;
            }
            let now = io.mono_ns();
            let since = beat_at.map_or(HEARTBEAT, |at: u64| {
                Duration::from_nanos(now.saturating_sub(at))
            });
            let mut wait = HEARTBEAT.saturating_sub(since);
            if wait.is_zero() {
                self.fence.check(&self.context).await?;
                if let Some(revoked) = self.fence.reply(&self.context) {
                    self.send(writer, &revoked).await?;
                }
                let (capacity, free) = self.context.store.shared().disk_space.report();
                self.send(writer, &ToNameNode::Heartbeat { capacity, free })
                    .await?;
                let disk = self.context.disk();
                if last_sent != Some(disk) {
                    last_sent = Some(disk);
                    self.send(writer, &ToNameNode::Disk(disk)).await?;
                }
                for (message, last_sent) in
                    self.load(now, &mut meter).into_iter().zip(&mut sent_load)
                {
                    if last_sent.as_ref() != Some(&message) {
                        self.send(writer, last_sent.insert(message)).await?;
                    }
                }
                let copies = self.copier.take_unreported();
                if !copies.is_empty() {
                    self.send(writer, &ToNameNode::Copying { copies }).await?;
                }
                // Otherwise the NameNode knows them all: it has named them on this connection.
                if sent_partitions.is_some() || self.context.partitions.has_removed() {
                    self.report_partitions(writer, &mut sent_partitions).await?;
                }
                beat_at = Some(now);
                wait = HEARTBEAT;
            }
            tokio::select! {
                biased;
                () = queue.urgent() => {}
                () = io.sleep(wait) => {}
            }
        }
    }

    /// Tells a NameNode of the root partition which other partitions are known here, if that has changed.
    async fn report_partitions(
        &self,
        writer: &mut WriteHalf,
        last_sent: &mut Option<ToNameNode>,
    ) -> Result<(), LinkEnd> {
        if self.group.is_none()
            && let Some(report) = self.context.partitions.report(&self.context.store)
            && last_sent.as_ref() != Some(&report)
        {
            self.send(writer, last_sent.insert(report)).await?;
        }
        Ok(())
    }

    /// The reports that are sent when they have changed.
    fn load(&self, now_ns: u64, meter: &mut ThroughputMeter) -> [ToNameNode; 5] {
        let bytes = self.context.store.settled_bytes();
        let rates = self.context.reads.rates(now_ns);
        [
            ToNameNode::Used { bytes },
            ToNameNode::ReadRates { rates },
            self.context.store.journal_position(),
            meter.report(&self.context.store.shared().metrics, now_ns),
            ToNameNode::Vitals {
                disk_wait_ns: self.context.disk_probe.wait().as_nanos() as u64,
                disk_latency_ns: self.context.disk_probe.latency().as_nanos() as u64,
                transfer_rate: self.context.network.transfer_rate(),
                link_rate: self.context.link_rate.load(Ordering::Relaxed),
            },
        ]
    }

    async fn send(&self, writer: &mut WriteHalf, message: &ToNameNode) -> Result<(), LinkEnd> {
        let (io, meter) = (&self.context.io, writer.meter());
        let sending = write_message(writer, message, &[]);
        Ok(io
            .idle_timeout(SEND_TIMEOUT, || meter.sent(), sending)
            .await??)
    }

    /// Sends a full block report, split into messages.
    async fn report(
        &self,
        writer: &mut WriteHalf,
        changes: Vec<(BlockId, Change)>,
    ) -> Result<(), LinkEnd> {
        let mut replicas = self.context.store.report();
        replicas.retain(|replica| replica.block.partition() == self.queue.partition);
        let parts = replicas.len().div_ceil(REPORT_BATCH).max(1);
        for part in 0..parts {
            let some = replicas
                .iter()
                .skip(part * REPORT_BATCH)
                .take(REPORT_BATCH)
                .copied()
                .collect();
            let message = ToNameNode::Report {
                replicas: some,
                first: part == 0,
                last: part + 1 == parts,
            };
            self.send(writer, &message).await?;
        }
        // The full report supersedes earlier changes, including deletions.
        drop(changes);
        Ok(())
    }

    async fn changes(&self, writer: &mut WriteHalf, batch: &Batch) -> Result<(), LinkEnd> {
        for some in batch.changes.chunks(REPORT_BATCH) {
            let mut replicas = Vec::new();
            let mut gone = Vec::new();
            for (block, change) in some {
                match change {
                    Change::There(info) => replicas.push(*info),
                    Change::Gone => gone.push(*block),
                }
            }
            self.send(writer, &ToNameNode::Received { replicas, gone })
                .await?;
        }
        Ok(())
    }
}

/// Applies signing keys, revocations or the list of partitions. Returns false for any other message.
fn learn(context: &Context, namenode: &str, said: &FromNameNode) -> bool {
    match said {
        FromNameNode::GrantKeys(keys) => {
            let now_ns = context.io.mono_ns();
            context.authorizer.learn(namenode, keys, now_ns);
        }
        FromNameNode::Revoked { numbers } => context.authorizer.revoke(numbers),
        FromNameNode::Partitions {
            version,
            partitions,
        } => context.partitions.learn(*version, partitions),
        _ => return false,
    }
    true
}

/// Reads NameNode messages until the connection closes.
async fn read_orders(
    context: Arc<Context>,
    namenode: String,
    is_root: bool,
    fence: Arc<Fence>,
    mut reader: BufReader<ReadHalf>,
    orders: mpsc::Sender<(u64, LeaderMessage)>,
    syncs: mpsc::Sender<u64>,
) -> Result<(), FrameError> {
    while let Some((message, _)) = read_known_message::<FromNameNode, _>(&mut reader).await? {
        fence.receive(&message);
        let word = match message {
            FromNameNode::Order { ballot, order } => (ballot, LeaderMessage::Order(order)),
            FromNameNode::Leads { ballot } => (ballot, LeaderMessage::Leads),
            FromNameNode::DiscardPartition {
                ballot,
                number,
                cluster,
            } => (ballot, LeaderMessage::Discard(number, cluster)),
            FromNameNode::Flush { number } => {
                // The leader repeats a request that finds the queue full.
                let _ = syncs.try_send(number);
                continue;
            }
            FromNameNode::Stripe { block, located } => {
                context.stripes.receive_reply(block, &located);
                continue;
            }
            FromNameNode::MeasureLink { peers } => {
                boomfs_io::spawn(measure::measure(context.clone(), peers));
                continue;
            }
            FromNameNode::UpgradeFormat { format } if is_root => {
                let store = context.store.clone();
                let upgraded = detached(async move { Ok(store.upgrade_format(format).await) });
                if let Ok(Err(e)) = upgraded.await {
                    tracing::warn!("cannot upgrade the data directory: {e}");
                }
                continue;
            }
            other => {
                if !learn(&context, &namenode, &other) && is_root {
                    context.namenodes.receive(&namenode, &other);
                }
                continue;
            }
        };
        if orders.send(word).await.is_err() {
            break;
        }
    }
    Ok(())
}

/// A NameNode message that is fenced by its ballot.
enum LeaderMessage {
    Order(Order),
    /// The sender has become leader and needs a full block report.
    Leads,
    /// The replicas of this removed partition and group are no longer needed.
    Discard(u32, ClusterId),
}

/// Executes one NameNode's commands.
struct Orders {
    queue: Arc<Queue>,
    context: Arc<Context>,
    copier: Arc<Copier>,
    namenode: String,
}

impl Orders {
    async fn execute_all(self, mut received: mpsc::Receiver<(u64, LeaderMessage)>) {
        while let Some((ballot, word)) = received.recv().await {
            let _turn = self.context.executing.lock().await;
            let mut accepts_ballot = self
                .context
                .store
                .accepts_ballot(self.queue.partition, ballot)
                .await;
            // A new leader announces itself only once on a connection.
            while accepts_ballot.as_ref().is_err_and(Error::is_shortage) && !received.is_closed() {
                self.context.io.sleep(HEARTBEAT).await;
                accepts_ballot = self
                    .context
                    .store
                    .accepts_ballot(self.queue.partition, ballot)
                    .await;
            }
            match accepts_ballot {
                Ok(true) => match word {
                    LeaderMessage::Order(order) => self.execute(order).await,
                    LeaderMessage::Discard(number, group) if self.queue.partition == 0 => {
                        let (partitions, store) = (&self.context.partitions, &self.context.store);
                        partitions.discard(store, number, group).await;
                    }
                    LeaderMessage::Discard(..) => {}
                    LeaderMessage::Leads => {
                        tracing::info!(
                            "NameNode at {} is now the leader (ballot {ballot})",
                            self.namenode
                        );
                        self.queue.set_leads(true);
                        self.queue.want_full();
                    }
                },
                Ok(false) => {
                    count(&self.context.metrics.orders_stale);
                    tracing::warn!(
                        "NameNode at {}: ignored a command from a former leader (ballot {ballot})",
                        self.namenode
                    );
                }
                Err(e) => tracing::error!("dropped a NameNode command: {e}"),
            }
        }
    }

    async fn execute(&self, order: Order) {
        let partition = self.queue.partition;
        let is_foreign = |block: &BlockId| block.partition() != partition;
        let foreign = match &order {
            Order::Copy { block, .. } => Some(*block).filter(is_foreign),
            Order::Delete { blocks } => blocks.iter().map(|(block, _)| *block).find(is_foreign),
            Order::Fence { blocks } => blocks.iter().map(|(block, ..)| *block).find(is_foreign),
            Order::FenceIfEqual { blocks } => blocks.iter().map(|of| of.block).find(is_foreign),
            Order::FenceIfHashEqual { blocks } => blocks.iter().map(|of| of.block).find(is_foreign),
            Order::Shorten { replicas } | Order::Hash { replicas } => {
                replicas.iter().map(|r| r.block).find(is_foreign)
            }
            Order::NotePositions { positions } => {
                positions.iter().map(|at| at.block).find(is_foreign)
            }
            Order::Code { id, located, .. } => {
                [*id, located.stripe.block].into_iter().find(is_foreign)
            }
            Order::ReportPositions => None,
        };
        if let Some(block) = foreign {
            return tracing::error!(
                "NameNode at {}: ignored a command from partition {partition} for block {block} of partition {}",
                self.namenode,
                block.partition()
            );
        }
        add(&self.context.metrics.orders, 1);
        match order {
            Order::Copy {
                block,
                generation,
                length,
                target,
                grant,
            } => self.copier.start(Job {
                block,
                generation,
                length,
                target,
                grant,
            }),
            Order::Delete { blocks } => {
                let store = self.context.store.clone();
                let done = detached(async move { store.delete(&blocks).await }).await;
                if let Err(e) = done {
                    tracing::warn!("cannot delete replicas: {e}");
                }
            }
            Order::Shorten { replicas } => {
                boomfs_io::spawn(self.context.store.clone().shorten(replicas));
            }
            Order::NotePositions { positions } => {
                self.context.store.note_positions(&positions).await
            }
            Order::ReportPositions => {
                boomfs_io::spawn(restore::report(self.context.clone(), self.queue.clone()));
            }
            Order::Code { id, task, located } => {
                erasure::start_job(&self.context, id, task, located)
            }
            // Concurrently, so that the replicas share a sync of the journal.
            Order::Fence { blocks } => {
                for (block, generation, least, length) in blocks {
                    let store = self.context.store.clone();
                    spawn_fence(block, async move {
                        store.fence(block, generation, (least, length)).await
                    });
                }
            }
            Order::FenceIfEqual { blocks } => {
                for order in blocks {
                    let store = self.context.store.clone();
                    spawn_fence(
                        order.block,
                        async move { store.fence_if_equal(order).await },
                    );
                }
            }
            Order::FenceIfHashEqual { blocks } => {
                for order in blocks {
                    let store = self.context.store.clone();
                    spawn_fence(order.block, async move {
                        store.fence_if_hash_equal(order).await
                    });
                }
            }
            Order::Hash { replicas } => {
                for replica in replicas {
                    let store = self.context.store.clone();
                    spawn_fence(
                        replica.block,
                        async move { store.report_hash(replica).await },
                    );
                }
            }
        }
    }
}

fn spawn_fence(
    block: BlockId,
    fence: impl Future<Output = crate::errno::Res<()>> + Send + 'static,
) {
    boomfs_io::spawn(async move {
        if let Err(e) = fence.await {
            tracing::warn!("cannot compare or fence block {block}: {e}");
        }
    });
}
