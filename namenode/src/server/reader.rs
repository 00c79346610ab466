//! Reads messages from a connection and queues them as events for the engine.

mod backup;
mod command;
mod error;
mod load;
mod namenode;
mod query;
mod relay;
mod release;
mod storage;
mod unknown;

pub(crate) use error::Disconnect;

use super::access::Requester;
use super::conn::{Conn, Enrollment, Handshake, Item};
use super::context::{Context, Role, now};
use super::queue::{Lane, Payload, Queued};
use crate::codec::input::{self, Numbers};
use crate::codec::{errno, hello};
use boomfs_io::trust::Principal;
use boomfs_io::{Io, PeerAuth, ReadHalf, watch};
use boomfs_wire::frame::{UnknownRequest, parse_request, read_prefix, read_request_after};
use boomfs_wire::{
    Answer, Caller, FrameError, FromNameNode, Identity, Ino, NodeId, OTHER_CLUSTER, Peer, ReadOp,
    ReplicaInfo, SessionId, ToNameNode, role,
};
use overlog::Row;
use overlog::ir::RelId;
use std::future::poll_fn;
use std::pin::pin;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::Poll;
use std::time::Duration;
use tokio::io::{AsyncBufReadExt, BufReader};
use tokio::sync::OwnedSemaphorePermit;

/// The time allowed for a new connection to send its Hello.
pub(crate) const HELLO_DEADLINE: Duration = Duration::from_secs(5);

/// The time allowed for the rules to complete a handshake, which may wait for a slow disk.
const WELCOME_DEADLINE: Duration = Duration::from_secs(60);

/// How long a handshake waits for a NameNode to learn of a leader.
const ELECTION_WAIT: Duration = Duration::from_millis(100);

/// Clients renew every 3 s and DataNodes send a heartbeat every second.
const IDLE_DEADLINE: Duration = Duration::from_secs(60);

/// An observer with a subscription may send nothing for a long time.
const OBSERVER_DEADLINE: Duration = Duration::from_secs(24 * 3600);

/// The time allowed for the rest of a message after its first byte.
const MESSAGE_DEADLINE: Duration = Duration::from_secs(60);

/// The most events handed to the engine at once.
const BURST: usize = 256;

/// The most replicas in one event.
const REPORT_PIECE: usize = 1_024;
/// The same for an incremental report, whose replicas all change views.
const CHANGES_PIECE: usize = 256;

async fn until_ended(handshake: &mut watch::Receiver<Handshake>) {
    // An error also means that the connection has ended.
    let _ = handshake.wait_for(|g| *g == Handshake::Ended).await;
}

/// A message and, if it is large, its memory reservation.
type Arrived = (
    Result<ToNameNode, UnknownRequest>,
    Option<OwnedSemaphorePermit>,
);

/// The next message; `None` at the end of the stream.
async fn read_next(
    io: &Io,
    half: &mut BufReader<ReadHalf>,
    lane: &Lane,
) -> Result<Option<Arrived>, Disconnect> {
    // The message deadline starts with the first byte.
    let first = half.fill_buf().await.map_err(FrameError::from)?;
    if first.is_empty() {
        return Ok(None);
    }
    let message = async {
        let Some(prefix) = read_prefix(half).await? else {
            return Ok(None);
        };
        let room = lane.reserve_receive(prefix.rest()).await?;
        let message = read_request_after(half, &prefix).await?;
        Ok::<Option<Arrived>, Disconnect>(Some((message, room)))
    };
    match io.timeout(MESSAGE_DEADLINE, message).await {
        Ok(read) => read,
        Err(_) => Err(Disconnect::Silent(MESSAGE_DEADLINE)),
    }
}

/// The next message, if all of it is in the buffer. It then needs no timer, and no memory of its own.
fn take_buffered(
    half: &mut BufReader<ReadHalf>,
) -> Option<Result<Result<ToNameNode, UnknownRequest>, FrameError>> {
    let (message, length) = match parse_request(half.buffer()) {
        Ok(parsed) => parsed?,
        Err(e) => return Some(Err(e)),
    };
    half.consume(length);
    Some(Ok(message))
}

/// Gives a burst to the engine; waits while the queue is full.
async fn submit_burst(context: &Context, burst: &mut Vec<Queued>) -> Result<(), Disconnect> {
    if !burst.is_empty() {
        context.queue.put(std::mem::take(burst)).await?;
    }
    Ok(())
}

fn is_restricted(badge: &Principal) -> bool {
    role::LIMITED.contains(&badge.role.as_str())
}

/// Whether the certificate matches the identity claimed in the handshake. The rules decide on authorization.
fn matches_claim(met: &PeerAuth, peer: &Peer) -> bool {
    let badge = match met {
        PeerAuth::Anybody => return !matches!(peer, Peer::Enrolling { .. }),
        PeerAuth::Known(badge) => badge,
        PeerAuth::Stranger | PeerAuth::InClear => return matches!(peer, Peer::Enrolling { .. }),
    };
    match peer {
        Peer::Enrolling { .. } => true,
        // A joining NameNode connects as an observer to learn the cluster ID.
        Peer::Observer { .. } => badge.role != role::DATANODE,
        Peer::Client { .. } => {
            [role::ADMIN, role::MOUNT, role::GATEWAY].contains(&badge.role.as_str())
                || is_restricted(badge)
        }
        Peer::DataNode { nonce, .. } => badge.role == role::DATANODE && badge.number == *nonce,
        Peer::NameNode { nonce, .. } | Peer::Member { nonce, .. } => {
            badge.role == role::NAMENODE && badge.number == *nonce
        }
    }
}

/// Reads from one connection.
pub(crate) struct Reader {
    context: Arc<Context>,
    conn: Arc<Conn>,
    half: BufReader<ReadHalf>,
    /// The events read since the socket last blocked.
    burst: Vec<Queued>,
    /// The client's session, once it is known.
    session: Option<u64>,
    /// The peer accepts stale reads.
    stale: bool,
    /// The query that the peer would also send to a follower.
    referable: Option<u64>,
    met: PeerAuth,
    /// The peer's address.
    from: String,
    lane: Arc<Lane>,
    /// The memory reservation of the last message, held until the next read.
    room: Option<OwnedSemaphorePermit>,
}

impl Reader {
    /// Creates the reader for an authenticated connection. `lane` is its certificate's queue.
    pub(crate) fn new(
        context: Arc<Context>,
        conn: Arc<Conn>,
        half: ReadHalf,
        met: PeerAuth,
        from: String,
        lane: Arc<Lane>,
    ) -> Reader {
        Reader {
            context,
            conn,
            half: BufReader::with_capacity(32 << 10, half),
            burst: Vec::new(),
            session: None,
            stale: false,
            referable: None,
            met,
            from,
            lane,
            room: None,
        }
    }

    /// Reads until the connection ends.
    pub(crate) async fn run(&mut self) -> Result<(), Disconnect> {
        let mut ended = self.conn.handshake();
        let Some(hello) = self.next_frame(HELLO_DEADLINE, &mut ended).await? else {
            return Ok(());
        };
        let hello = hello.map_err(|_| Disconnect::Refused(error::failure("handshake")))?;
        let ToNameNode::Hello { cluster, peer } = hello else {
            return Err(Disconnect::Unexpected("peer before the handshake"));
        };
        let own = self.context.about().cluster;
        if let Some(theirs) = cluster.filter(|theirs| *theirs != own) {
            let why = format!(
                "this NameNode serves cluster {:016x}, not {:016x}{}",
                own.0,
                theirs.0,
                if self.context.uplink.is_used() {
                    "; it belongs to a partition, which has an ID of its own"
                } else {
                    ""
                }
            );
            return Err(Disconnect::Refused(errno::failure(OTHER_CLUSTER, why)));
        }
        if !matches_claim(&self.met, &peer) {
            let who = match self.met.badge() {
                Some(badge) => format!(
                    "the {} certificate {:016x} is not valid for this node or kind of connection",
                    badge.role, badge.number
                ),
                None => "a certificate is required; join the cluster with a token".to_owned(),
            };
            return Err(Disconnect::Refused(errno::failure(errno::EACCES, who)));
        }
        match peer {
            Peer::Enrolling {
                token,
                role,
                number,
                key,
            } => {
                // Only the root partition issues certificates.
                if let Some(root) = self.context.uplink.any_root(&self.context.io) {
                    self.conn.push(Item::message(FromNameNode::NotLeader {
                        leader: Some(root),
                    }));
                    return Ok(());
                }
                self.need_leader().await?;
                let badge = Principal { role, number };
                let enrollment = hello::Enrollment {
                    shown: self.met.badge(),
                    token: &token,
                    wanted: &badge,
                    key: &key,
                };
                let row = hello::enrollment(self.arrival(), self.conn.id, enrollment)
                    .map_err(Disconnect::Refused)?;
                let from = self.from.clone();
                self.conn.set_enrollment(Enrollment { badge, key, from });
                self.queue(Payload::Event(
                    self.context.events.inputs.hello_enrollment,
                    row,
                ))
                .await?;
                self.submit_burst().await?;
                let admitted = until_ended(&mut ended);
                let admitted = self.context.io.timeout(WELCOME_DEADLINE, admitted).await;
                admitted.map_err(|_| Disconnect::Silent(WELCOME_DEADLINE))
            }
            Peer::Client {
                session,
                nonce,
                name,
            } => {
                self.need_leader().await?;
                let session = session.map_or(0, |s| s.0);
                let arrival = self.arrival();
                let badge = self.met.badge().map_or(0, |badge| badge.number);
                let row = hello::client(arrival, self.conn.id, session, nonce, &name, badge)
                    .map_err(Disconnect::Refused)?;
                let session = self
                    .register(
                        self.context.events.inputs.hello_client,
                        row,
                        session == 0,
                        &mut ended,
                    )
                    .await?;
                self.session = Some(session);
                self.client(session, &mut ended).await
            }
            Peer::NameNode { .. } => Err(Disconnect::Refused(error::predates_levels())),
            Peer::Member {
                nonce,
                addr,
                to,
                level,
                events,
            } => {
                let events = self.check_release(level, &events)?;
                self.accept_member(nonce, &addr, to)?;
                self.namenode(&events, &mut ended).await
            }
            Peer::Observer { stale } => {
                self.stale = stale;
                if !stale {
                    self.need_leader().await?;
                }
                // A joining NameNode only needs the cluster ID.
                match self.met.badge().filter(|who| who.role != role::NAMENODE) {
                    Some(badge) => {
                        let row = hello::observer(self.conn.id, badge.number);
                        let row = row.map_err(Disconnect::Refused)?;
                        let observes = self.context.events.inputs.observes;
                        self.register(observes, row, false, &mut ended).await?;
                    }
                    None => {
                        self.conn.welcome(0);
                        self.conn.push(Item::message(self.welcome()));
                    }
                }
                self.observer(&mut ended).await
            }
            Peer::DataNode {
                node,
                nonce,
                incarnation,
                addr,
                site,
                capacity,
                free,
            } => {
                let new = node.0 == 0;
                if new && self.context.role.get() != Role::Leads && !self.context.uplink.is_used() {
                    self.context.member_list.send_once(&self.conn);
                }
                let says = hello::DataNode {
                    node: node.0,
                    nonce,
                    incarnation,
                    addr: &addr,
                    site: &site,
                    capacity,
                    free,
                };
                let row = hello::datanode(self.arrival(), self.conn.id, says)
                    .map_err(Disconnect::Refused)?;
                let node = self
                    .register(
                        self.context.events.inputs.hello_datanode,
                        row,
                        new,
                        &mut ended,
                    )
                    .await?;
                self.datanode(node, &mut ended).await
            }
        }
    }

    fn arrival(&self) -> u64 {
        self.context.queue.arrival()
    }

    fn welcome(&self) -> FromNameNode {
        let about = *self.context.about();
        FromNameNode::Welcome {
            cluster: about.cluster,
            session: SessionId(0),
            node: NodeId(0),
            ballot: about.ballot,
            block_size: about.block_size,
            replication: about.replication,
        }
    }

    /// Fails unless this NameNode is the leader. During an election, waits for its outcome, which a client that polls
    /// would learn later.
    async fn need_leader(&mut self) -> Result<(), Disconnect> {
        let mut role = self.context.role.subscribe();
        let decided = role.wait_for(|role| *role != Role::Follows(None));
        let _ = self.context.io.timeout(ELECTION_WAIT, decided).await;
        // Marked first, so that a concurrent step-down closes the connection.
        self.conn.set_needs_leader();
        match self.context.role.get() {
            Role::Leads => Ok(()),
            Role::Follows(_) => Err(Disconnect::NotLeader),
        }
    }

    async fn note_release(
        &mut self,
        probe: &mut release::ReleaseProbe,
        message: &ToNameNode,
    ) -> Result<(), Disconnect> {
        let Some((version, level)) = probe.observe(message) else {
            return Ok(());
        };
        let mut row = crate::codec::packer::Packer::new();
        row.conn(self.conn.id).text(version.as_bytes()).uint(level);
        self.queue_load("reports_release", row).await
    }

    /// The next message that this release knows; `None` at the end of the stream.
    async fn next(
        &mut self,
        deadline: Duration,
        ended: &mut watch::Receiver<Handshake>,
    ) -> Result<Option<ToNameNode>, Disconnect> {
        loop {
            match self.next_frame(deadline, ended).await?.transpose() {
                Ok(message) => return Ok(message),
                Err(request) => self.decline(request).await?,
            }
        }
    }

    async fn next_frame(
        &mut self,
        deadline: Duration,
        ended: &mut watch::Receiver<Handshake>,
    ) -> Result<Option<Result<ToNameNode, UnknownRequest>>, Disconnect> {
        drop(self.room.take());
        if self.conn.has_capacity()
            && ended.get() != Handshake::Ended
            && let Some(message) = take_buffered(&mut self.half)
        {
            return Ok(Some(message?));
        }
        Box::pin(self.await_frame(deadline, ended)).await
    }

    async fn await_frame(
        &mut self,
        deadline: Duration,
        ended: &mut watch::Receiver<Handshake>,
    ) -> Result<Option<Result<ToNameNode, UnknownRequest>>, Disconnect> {
        let io = &self.context.io;
        let read = io.timeout(deadline, read_next(io, &mut self.half, &self.lane));
        let mut read = pin!(async {
            tokio::select! {
                biased;
                read = read => Some(read),
                () = until_ended(ended) => None,
            }
        });
        let at_once = poll_fn(|cx| Poll::Ready(read.as_mut().poll(cx))).await;
        let read = match at_once {
            Poll::Ready(read) => read,
            Poll::Pending => {
                submit_burst(&self.context, &mut self.burst).await?;
                read.await
            }
        };
        match read {
            None => Ok(None),
            Some(Ok(Ok(message))) => {
                if !self.conn.has_capacity() {
                    submit_burst(&self.context, &mut self.burst).await?;
                    self.conn.wait_for_capacity().await;
                }
                Ok(message.map(|(message, room)| {
                    self.room = room;
                    message
                }))
            }
            Some(Ok(Err(e))) => Err(e),
            Some(Err(_)) => Err(Disconnect::Silent(deadline)),
        }
    }

    /// Adds an item to the current burst. Waits while the queue is full.
    async fn queue(&mut self, payload: Payload) -> Result<(), Disconnect> {
        let room = match self.context.queue.try_reserve(&self.lane, &payload) {
            Some(room) => room,
            None => {
                // This reader's own burst may be what fills the queue.
                self.submit_burst().await?;
                self.context.queue.reserve(&self.lane, &payload).await?
            }
        };
        self.burst.push(Queued {
            conn: self.conn.id,
            lane: self.lane.number,
            payload,
            arrived_ns: now(&self.context.io).mono_ns,
            room: Some(room),
        });
        if self.burst.len() >= BURST {
            self.submit_burst().await?;
            // A busy connection must not starve the others.
            tokio::task::yield_now().await;
        }
        Ok(())
    }

    /// Hands the current burst to the engine.
    pub(crate) async fn submit_burst(&mut self) -> Result<(), Disconnect> {
        submit_burst(&self.context, &mut self.burst).await
    }

    /// Passes a handshake to the rules and returns the session or DataNode ID.
    async fn register(
        &mut self,
        rel: RelId,
        row: Row,
        new: bool,
        handshake: &mut watch::Receiver<Handshake>,
    ) -> Result<u64, Disconnect> {
        let payload = if new {
            Payload::Register(rel, row)
        } else {
            Payload::Event(rel, row)
        };
        self.queue(payload).await?;
        self.submit_burst().await?;
        let answer = handshake.wait_for(|g| *g != Handshake::Waiting);
        match self.context.io.timeout(WELCOME_DEADLINE, answer).await {
            Ok(Ok(Handshake::Welcome(id))) => Ok(id),
            Ok(_) => Err(Disconnect::Stopping),
            Err(_) => Err(Disconnect::Silent(WELCOME_DEADLINE)),
        }
    }

    async fn client(
        &mut self,
        session: u64,
        ended: &mut watch::Receiver<Handshake>,
    ) -> Result<(), Disconnect> {
        let mut probe = release::ReleaseProbe::default();
        while let Some(message) = self.next(IDLE_DEADLINE, ended).await? {
            self.note_release(&mut probe, &message).await?;
            match message {
                ToNameNode::Command {
                    seq,
                    ack,
                    caller,
                    op,
                    at_ns,
                } => {
                    let numbers = Numbers {
                        arrival: self.arrival(),
                        conn: self.conn.id,
                        session,
                        seq,
                        ack,
                    };
                    self.command(numbers, caller, &op, at_ns).await?;
                }
                ToNameNode::Renew { open, number, ends } => {
                    let open = self.real_inodes(open);
                    let row = input::renew(self.conn.id, session, &open, number, ends);
                    let event = self.context.events.inputs.renew;
                    self.queue(Payload::Event(event, row.map_err(Disconnect::Refused)?))
                        .await?;
                }
                ToNameNode::Bringing { inodes } => {
                    let row = input::bringing(self.conn.id, session, &self.real_inodes(inodes));
                    let event = self.context.events.inputs.bringing;
                    self.queue(Payload::Event(event, row.map_err(Disconnect::Refused)?))
                        .await?;
                }
                ToNameNode::Flushed { number } => {
                    self.queue(Payload::Flushed { session, number }).await?
                }
                ToNameNode::Release { .. } => {}
                ToNameNode::WrittenBack { number } => {
                    self.answered("reports_write_back", session, number).await?
                }
                other => self.read_message(other, "client").await?,
            }
        }
        Ok(())
    }

    fn requester(&self) -> Requester<'_> {
        Requester {
            role: self.met.badge().map_or("", |badge| &badge.role),
            restriction: self.conn.restriction(),
        }
    }

    /// Translates the client's inode numbers to real ones.
    fn real_inodes(&self, mut inodes: Vec<Ino>) -> Vec<Ino> {
        if let Some(restriction) = self.conn.restriction() {
            inodes.iter_mut().for_each(|i| *i = restriction.real(*i));
        }
        inodes
    }

    async fn observer(&mut self, ended: &mut watch::Receiver<Handshake>) -> Result<(), Disconnect> {
        while let Some(message) = self.next(OBSERVER_DEADLINE, ended).await? {
            match message {
                ToNameNode::Backup { key } => self.backup(key).await?,
                ToNameNode::Relay { bytes } => return Box::pin(self.relay(bytes, ended)).await,
                other => self.read_message(other, "observer").await?,
            }
        }
        Ok(())
    }

    /// Handles the messages that both clients and observers may send.
    async fn read_message(
        &mut self,
        message: ToNameNode,
        who: &'static str,
    ) -> Result<(), Disconnect> {
        match message {
            ToNameNode::Read { req, caller, op } => self.read(req, caller, op).await,
            ToNameNode::WatchNameNodes => {
                self.context.member_list.watch(&self.conn);
                Ok(())
            }
            other => self.query_message(other, who).await,
        }
    }

    async fn read(&mut self, req: u64, mut caller: Caller, op: ReadOp) -> Result<(), Disconnect> {
        let result = if op == ReadOp::Identify {
            Ok(Answer::Identity(self.identity()))
        } else if let ReadOp::Changes {
            from,
            needs_all,
            filter,
        } = op
        {
            self.submit_burst().await?;
            Box::pin(self.changes(from, needs_all, filter)).await
        } else {
            let req = i64::try_from(req)
                .map_err(|_| Disconnect::Unexpected("client (request ID out of range)"))?;
            let allowed = self.requester().read(&op).and_then(|call| {
                self.requester().authorize(&call, &mut caller)?;
                Ok(Payload::Read {
                    req,
                    stale: self.stale,
                    steps: call.cost(),
                    row: call.ask(self.conn.id, req, &caller)?,
                })
            });
            match allowed {
                Ok(read) => return self.queue(read).await,
                Err(failure) => Err(failure),
            }
        };
        self.conn
            .push(Item::message(FromNameNode::ReadAnswered { req, result }));
        Ok(())
    }

    async fn datanode(
        &mut self,
        node: u64,
        ended: &mut watch::Receiver<Handshake>,
    ) -> Result<(), Disconnect> {
        let id = self.conn.id;
        let (mut period, mut is_watching) = (None, false);
        let mut probe = release::ReleaseProbe::default();
        while let Some(message) = self.next(IDLE_DEADLINE, ended).await? {
            self.note_release(&mut probe, &message).await?;
            // Heartbeats arrive every second, so key rotation needs no timer.
            if let Some(block_tokens) = &self.context.block_tokens {
                let now_ns = self.context.io.now_ns();
                let now = Some(block_tokens.period(now_ns));
                if std::mem::replace(&mut period, now) != now {
                    let keys = block_tokens.keys(NodeId(node), now_ns);
                    let keys = FromNameNode::GrantKeys(keys);
                    self.conn.push(Item::message(keys));
                }
            }
            let inputs = self.context.events.inputs;
            match message {
                ToNameNode::Heartbeat { capacity, free } => {
                    let row =
                        input::heartbeat(id, node, capacity, free).map_err(Disconnect::Refused)?;
                    self.queue(Payload::Event(inputs.heartbeat, row)).await?;
                }
                ToNameNode::Disk(state) => {
                    let row = input::disk_state(id, node, &state).map_err(Disconnect::Refused)?;
                    self.queue(Payload::Event(inputs.disk_state, row)).await?;
                }
                ToNameNode::Report {
                    replicas,
                    first,
                    last,
                } => self.report(node, &replicas, first, last).await?,
                ToNameNode::Received { replicas, gone } => {
                    // Split like a full report.
                    for some in replicas.chunks(CHANGES_PIECE) {
                        let row =
                            input::received(id, node, some, []).map_err(Disconnect::Refused)?;
                        self.queue(Payload::Event(inputs.received, row)).await?;
                    }
                    for some in gone.chunks(CHANGES_PIECE) {
                        let row = input::received(id, node, &[], some.iter().map(|b| b.0))
                            .map_err(Disconnect::Refused)?;
                        self.queue(Payload::Event(inputs.received, row)).await?;
                    }
                }
                ToNameNode::Revoked { numbers } => self.revoked(node, numbers).await?,
                ToNameNode::Used { bytes } => {
                    // A release that sends this skips messages that it does not know.
                    if !std::mem::replace(&mut is_watching, true) {
                        self.context.member_list.watch(&self.conn);
                    }
                    self.used(node, bytes).await?;
                }
                ToNameNode::ReadRates { rates } => self.read_rates(node, &rates).await?,
                ToNameNode::Throughput { read, written } => {
                    self.throughput(node, read, written).await?
                }
                ToNameNode::JournalPosition {
                    run,
                    opened,
                    durable,
                } => {
                    let report = [run, opened, durable];
                    self.numbers("reports_position", node, report).await?
                }
                ToNameNode::Vitals {
                    disk_wait_ns,
                    disk_latency_ns,
                    transfer_rate,
                    link_rate,
                } => {
                    let report = [disk_wait_ns, disk_latency_ns, transfer_rate, link_rate];
                    self.numbers("reports_vitals", node, report).await?
                }
                ToNameNode::Copying { copies } => self.copies(node, &copies).await?,
                ToNameNode::Flushed { number } => {
                    self.answered("reports_sync", node, number).await?
                }
                ToNameNode::Partitions { partitions } => self.partitions(node, &partitions).await?,
                ToNameNode::Release { .. } => {}
                ToNameNode::Positions { positions } => self.positions(node, &positions).await?,
                ToNameNode::Labels { class, is_own_host } => {
                    self.labels(node, class, is_own_host).await?
                }
                ToNameNode::LocateStripe { block } => {
                    self.answered("requests_stripe", node, block.0).await?
                }
                ToNameNode::Coding { id, task, state } => {
                    self.coding(node, id, task, &state).await?
                }
                ToNameNode::ReplicaChecksum {
                    block,
                    generation,
                    checksum,
                } => {
                    let report = [block.0, generation.0, checksum.into()];
                    self.numbers("reports_checksum", node, report).await?
                }
                ToNameNode::ReplicaHash { replica, hash } => {
                    let report = [replica.block.0, replica.generation.0, replica.length, hash];
                    self.numbers("reports_hash", node, report).await?
                }
                ToNameNode::Damage {
                    block,
                    length,
                    ranges,
                } => self.damage(node, block, length, &ranges).await?,
                ToNameNode::Stripes { stripes } => self.stripes(node, &stripes).await?,
                _ => return Err(Disconnect::Unexpected("DataNode")),
            }
        }
        Ok(())
    }

    fn identity(&self) -> Identity {
        let context = &self.context;
        let about = *context.about();
        Identity {
            cluster: about.cluster,
            node: NodeId(about.node),
            nonce: context.peers.me().nonce,
            leads: context.role.get() == Role::Leads,
            slot: context.metrics.applied_slot.load(Ordering::Relaxed),
        }
    }

    /// Splits a block report, so that a long one does not hold up a run.
    async fn report(
        &mut self,
        node: u64,
        replicas: &[ReplicaInfo],
        first: bool,
        last: bool,
    ) -> Result<(), Disconnect> {
        let mut rest = replicas;
        let mut is_first = first;
        loop {
            let (piece, behind) = rest.split_at(rest.len().min(REPORT_PIECE));
            let is_last = last && behind.is_empty();
            let row = input::report(self.conn.id, node, is_first, is_last, piece)
                .map_err(Disconnect::Refused)?;
            self.queue(Payload::Event(self.context.events.inputs.report, row))
                .await?;
            (rest, is_first) = (behind, false);
            if rest.is_empty() {
                return Ok(());
            }
        }
    }
}
