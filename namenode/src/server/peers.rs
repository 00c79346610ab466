//! Outgoing links to the other NameNodes: one connection to each, used in one direction.
//!
//! Messages that cannot be sent promptly are dropped. The Paxos rules retransmit as needed.
//!
//! A connection that stalls for half a second is reopened; otherwise TCP's exponential backoff would delay elections
//! after a partition heals.
//!
//! A refused connection is reported to the rules, as a hint that the peer has exited (`rules/paxos/pre_vote.olg`).

use super::inbox::{self, Inbox, Rows};
use crate::codec::{errno, input};
use crate::metrics::Metrics;
use crate::store::record::supported_level;
use boomfs_io::{Io, OutputBuffer, Stream};
use boomfs_wire::frame::{encode_message, read_message, write_message};
use boomfs_wire::{Blob, ClusterId, FromNameNode, Peer, PeerEvent, PeerRow, ToNameNode, role};
use overlog::ir::RelId;
use overlog::{Row, Value};
use std::collections::{BTreeMap, VecDeque};
use std::future::poll_fn;
use std::io::ErrorKind;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;
use tokio::sync::Notify;
use tokio::task::JoinHandle;

const CONNECT_DEADLINE: Duration = Duration::from_millis(300);
const HELLO_DEADLINE: Duration = Duration::from_secs(2);
const SEND_DEADLINE: Duration = Duration::from_secs(5);
/// After this long without a TCP acknowledgment, reconnecting is faster than waiting for retransmission.
const ACK_TIMEOUT: Duration = Duration::from_millis(500);
/// Initial and maximum delay between connection attempts.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(200));
/// After a link has closed, the delay between attempts until the peer's read lease is certainly over, and that time.
const PROBING: (Duration, Duration) = (Duration::from_millis(2), Duration::from_millis(300));
/// A link that closes sooner is not probed, so that a peer which keeps closing it causes no flood of handshakes.
const STABLE_LINK: Duration = Duration::from_millis(100);
/// Interval at which a persistent connection error is logged again.
const WARN_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum bytes queued for one peer.
const MAX_WAITING: usize = 64 << 20;
/// Bytes of rows that are sent without the link's task.
const MAX_INLINE: usize = 64 << 10;
/// Bytes of rows in one message.
const MAX_MESSAGE: usize = 4 << 20;

/// The identity that this NameNode presents to peers.
#[derive(Clone, Debug)]
pub(crate) struct LocalNode {
    pub cluster: ClusterId,
    /// The nonce of its data directory.
    pub nonce: u64,
    /// Where it listens.
    pub addr: String,
    /// Hash of its rules.
    pub rules: u64,
    /// The events that it may send.
    pub events: Vec<PeerEvent>,
}

impl LocalNode {
    /// The handshake for the NameNode with nonce `to`, or for any NameNode if it is 0.
    fn hello(&self, to: u64) -> ToNameNode {
        ToNameNode::Hello {
            cluster: Some(self.cluster),
            peer: Peer::Member {
                nonce: self.nonce,
                addr: self.addr.clone(),
                to,
                level: supported_level().into(),
                events: self.events.clone(),
            },
        }
    }
}

#[derive(Debug, Default)]
struct Queue {
    waiting: Mutex<(VecDeque<Rows>, usize)>,
    /// Present while the link is connected. It is locked before `waiting`.
    output: Mutex<Option<OutputBuffer>>,
    work: Notify,
    /// The peer has connected, which ends the delay before the next attempt.
    heard: Notify,
    /// The peer's address.
    host: Mutex<String>,
    /// Whether to reconnect automatically instead of on the next send.
    kept: AtomicBool,
}

impl Queue {
    fn lock(&self) -> MutexGuard<'_, (VecDeque<Rows>, usize)> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn host(&self) -> MutexGuard<'_, String> {
        self.host.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn take(&self) -> Option<Rows> {
        let mut waiting = self.lock();
        let rows = waiting.0.pop_front()?;
        waiting.1 = waiting.1.saturating_sub(inbox::size(&rows));
        Some(rows)
    }

    /// Writes a small message on this thread if nothing is ahead of it, and otherwise returns it. After a sync, this
    /// lets the log's thread send a vote without waking the engine's.
    fn send_if_idle(&self, rows: Rows) -> Option<Rows> {
        let mut output = lock(&self.output);
        let is_next = |output: &&mut OutputBuffer| output.is_empty() && self.lock().0.is_empty();
        let is_small = inbox::size(&rows) <= MAX_INLINE;
        let Some(output) = output.as_mut().filter(is_next).filter(|_| is_small) else {
            return Some(rows);
        };
        let Ok(bytes) = encode(&rows) else {
            return Some(rows);
        };
        output.push(bytes);
        let _ = output.poll_write(&mut Context::from_waker(Waker::noop()));
        if !output.is_empty() {
            // The link's task finishes the write, or gets its error.
            self.work.notify_one();
        }
        None
    }

    /// Moves the next message to the output unless a write is in progress. Returns whether there is something to write.
    fn fill_output(&self) -> Result<bool, String> {
        let mut output = lock(&self.output);
        let Some(output) = output.as_mut() else {
            return Ok(false);
        };
        if output.is_empty()
            && let Some(rows) = self.take()
        {
            output.push(encode(&rows)?);
        }
        Ok(!output.is_empty())
    }

    fn clear(&self) -> usize {
        let mut waiting = self.lock();
        waiting.1 = 0;
        std::mem::take(&mut waiting.0).len()
    }
}

#[derive(Debug)]
struct Link {
    queue: Arc<Queue>,
    task: JoinHandle<()>,
}

impl Link {
    fn is_up(&self) -> bool {
        !self.task.is_finished()
    }
}

impl Drop for Link {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// All links.
#[derive(Debug)]
pub(crate) struct Peers {
    io: Io,
    me: LocalNode,
    metrics: Arc<Metrics>,
    /// Links to members, and to non-members that connected, which may be joining or unaware of their removal.
    links: Mutex<BTreeMap<u64, Link>>,
    /// Addresses from handshakes, which override those in the log.
    heard: Mutex<BTreeMap<u64, String>>,
    /// Links that only announce this NameNode's address.
    calls: Mutex<Vec<Link>>,
    hints: Hints,
}

/// Where refused connections are reported, and their event.
type Hints = Option<(Arc<Inbox>, RelId)>;

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Peers {
    /// No links yet.
    pub(crate) fn new(io: Io, me: LocalNode, metrics: Arc<Metrics>) -> Peers {
        Peers {
            io,
            me,
            metrics,
            links: Mutex::default(),
            heard: Mutex::default(),
            calls: Mutex::default(),
            hints: None,
        }
    }

    pub(crate) fn with_hints(self, hints: Hints) -> Peers {
        Peers { hints, ..self }
    }

    /// This NameNode's identity.
    pub(crate) fn me(&self) -> &LocalNode {
        &self.me
    }

    /// Announces this NameNode's address to peers that may have an outdated one.
    pub(crate) fn call(&self, hosts: &[String]) {
        let calls = hosts.iter().filter(|host| **host != self.me.addr);
        let calls = calls.map(|host| self.link(0, host.clone(), true)).collect();
        *lock(&self.calls) = calls;
    }

    /// Sets the members and their logged addresses, by nonce.
    pub(crate) fn set(&self, all: &BTreeMap<u64, String>) {
        let heard = lock(&self.heard).clone();
        let mut links = lock(&self.links);
        for (nonce, link) in &*links {
            let kept = all.contains_key(nonce);
            link.queue.kept.store(kept, Ordering::Relaxed);
        }
        for (nonce, host) in all {
            if *nonce == self.me.nonce || links.get(nonce).is_some_and(Link::is_up) {
                continue;
            }
            let host = heard.get(nonce).unwrap_or(host);
            links.insert(*nonce, self.link(*nonce, host.clone(), true));
        }
    }

    /// Records the address from a peer's handshake. Non-members are included, so that they can be answered.
    pub(crate) fn record_address(&self, nonce: u64, host: &str) {
        let mut heard = lock(&self.heard);
        let known = heard.len();
        if known >= MAX_ADDRESSES && !heard.contains_key(&nonce) {
            return;
        }
        heard.insert(nonce, host.to_owned());
        drop(heard);
        let mut links = lock(&self.links);
        match links.get(&nonce) {
            Some(link) if link.is_up() => {
                host.clone_into(&mut link.queue.host());
                link.queue.heard.notify_waiters();
            }
            other => {
                let kept = other.is_some_and(|link| link.queue.kept.load(Ordering::Relaxed));
                links.insert(nonce, self.link(nonce, host.to_owned(), kept));
            }
        }
    }

    /// The last known address of a NameNode.
    pub(crate) fn host(&self, nonce: u64) -> Option<String> {
        if nonce == self.me.nonce {
            return Some(self.me.addr.clone());
        }
        lock(&self.links)
            .get(&nonce)
            .map(|l| l.queue.host().clone())
    }

    /// The nonces and addresses of the other members.
    pub(crate) fn members(&self) -> Vec<(u64, String)> {
        let links = lock(&self.links);
        let kept = links
            .iter()
            .filter(|(_, link)| link.queue.kept.load(Ordering::Relaxed));
        kept.map(|(nonce, link)| (*nonce, link.queue.host().clone()))
            .collect()
    }

    /// Sends one run's messages to a peer.
    pub(crate) fn send(&self, nonce: u64, rows: Rows) {
        let mut links = lock(&self.links);
        if let Some(link) = links.get(&nonce).filter(|link| !link.is_up()) {
            let kept = link.queue.kept.load(Ordering::Relaxed);
            let host = link.queue.host().clone();
            links.insert(nonce, self.link(nonce, host, kept));
        }
        let dropped = match links.get(&nonce) {
            Some(link) => {
                let Some(rows) = link.queue.send_if_idle(rows) else {
                    return;
                };
                let mut waiting = link.queue.lock();
                let size = inbox::size(&rows);
                let full = waiting.1 + size > MAX_WAITING;
                if !full {
                    waiting.1 += size;
                    waiting.0.push_back(rows);
                    drop(waiting);
                    link.queue.work.notify_one();
                }
                full
            }
            None => true,
        };
        Metrics::add(&self.metrics.peer_messages_dropped, u64::from(dropped));
    }

    /// Ends all links.
    pub(crate) fn close(&self) {
        lock(&self.links).clear();
        lock(&self.calls).clear();
    }

    fn link(&self, nonce: u64, host: String, kept: bool) -> Link {
        let queue = Arc::new(Queue {
            host: Mutex::new(host),
            kept: AtomicBool::new(kept),
            ..Queue::default()
        });
        let run = run(
            self.io.clone(),
            self.me.clone(),
            nonce,
            queue.clone(),
            self.metrics.clone(),
            self.hints.clone(),
        );
        Link {
            queue,
            task: boomfs_io::spawn(run),
        }
    }
}

/// Maximum number of remembered addresses.
const MAX_ADDRESSES: usize = 64;

/// Runs a link, reconnecting while it is `kept`.
async fn run(
    io: Io,
    me: LocalNode,
    nonce: u64,
    queue: Arc<Queue>,
    metrics: Arc<Metrics>,
    hints: Hints,
) {
    let now = || Duration::from_nanos(io.mono_ns());
    let (mut pause, mut probes_until) = (BACKOFF.0, Duration::ZERO);
    let mut told: BTreeMap<Closed, u64> = BTreeMap::new();
    loop {
        let host = queue.host().clone();
        match open(&io, &me, nonce, &host).await {
            Ok(stream) => {
                tracing::info!("NameNode at {host}: connected");
                pause = BACKOFF.0;
                told.clear();
                let opened = now();
                let why = send_queued(&io, &queue, stream).await;
                if now() >= opened + STABLE_LINK {
                    probes_until = now() + PROBING.1;
                }
                tracing::info!("NameNode at {host}: {why}");
                if nonce == 0 {
                    // The handshake has delivered this NameNode's address.
                    return;
                }
            }
            Err(why) => {
                if let (Closed::Down(_), Some((inbox, event))) = (&why, &hints) {
                    let peer = Value::addr(input::peer_addr(nonce));
                    inbox.push(vec![(*event, Row::new(&[peer]))]);
                }
                // Log each distinct error immediately, then at intervals.
                let now_ns = io.mono_ns();
                let before = told.get(&why).map(|at| now_ns.saturating_sub(*at));
                if before.map_or(told.len() < 8, |ns| {
                    Duration::from_nanos(ns) >= WARN_INTERVAL
                }) {
                    match &why {
                        Closed::Refused(_) | Closed::Incompatible(_) => {
                            tracing::warn!("NameNode at {host}: {why}; retrying");
                        }
                        Closed::Down(_) | Closed::Silent(_) => {
                            tracing::info!("NameNode at {host}: {why}")
                        }
                    }
                    told.insert(why, now_ns);
                }
            }
        }
        let dropped = queue.clear();
        Metrics::add(&metrics.peer_messages_dropped, dropped as u64);
        if !queue.kept.load(Ordering::Relaxed) {
            return;
        }
        if now() < probes_until {
            io.sleep(PROBING.0).await;
            continue;
        }
        let jitter = Duration::from_millis(io.random_u64() % 8);
        let _ = io.timeout(pause + jitter, queue.heard.notified()).await;
        pause = (pause * 2).min(BACKOFF.1);
    }
}

/// Why there is no connection to a NameNode.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub(crate) enum Closed {
    /// The peer rejected the handshake, for example because it is a different NameNode or in another cluster.
    #[error("refused: {0}")]
    Refused(String),
    /// The peer cannot work with this release.
    #[error("refused: {0}")]
    Incompatible(String),
    /// Nothing listens at its address.
    #[error("{0}")]
    Down(String),
    /// The peer is unreachable or does not speak the NameNode protocol.
    #[error("{0}")]
    Silent(String),
}

/// Connects to a NameNode and completes the handshake.
pub(crate) async fn open(
    io: &Io,
    me: &LocalNode,
    nonce: u64,
    host: &str,
) -> Result<Stream, Closed> {
    let silent = |why: &dyn std::fmt::Display| Closed::Silent(why.to_string());
    let mut stream = io
        .connect(host, role::NAMENODE, CONNECT_DEADLINE)
        .await
        .map_err(|e| match e.kind() {
            ErrorKind::ConnectionRefused => Closed::Down(e.to_string()),
            _ => silent(&e),
        })?;
    let handshake = async {
        write_message(&mut stream, &me.hello(nonce), &[]).await?;
        read_message::<FromNameNode, _>(&mut stream).await
    };
    match io.timeout(HELLO_DEADLINE, handshake).await {
        Ok(Ok(Some((FromNameNode::Welcome { .. }, _)))) => Ok(stream),
        Ok(Ok(Some((FromNameNode::Refused { failure }, _)))) => Err(match failure.errno {
            errno::EPROTO => Closed::Incompatible(failure.message),
            _ => Closed::Refused(failure.message),
        }),
        Ok(Ok(Some(_))) => Err(silent(&"unexpected reply to the handshake")),
        Ok(Ok(None)) => Err(silent(&"connection closed during the handshake")),
        Ok(Err(e)) => Err(silent(&e)),
        Err(e) => Err(silent(&e)),
    }
}

/// Sends queued messages until the connection ends, and returns the reason.
async fn send_queued(io: &Io, queue: &Queue, stream: Stream) -> String {
    if let Err(e) = stream.end_when_stuck(ACK_TIMEOUT) {
        return e.to_string();
    }
    let (mut reader, writer) = stream.into_split();
    let meter = writer.meter();
    *lock(&queue.output) = Some(OutputBuffer::new(writer));
    let ended = async {
        // The peer sends nothing after the handshake, so any input ends the link.
        match read_message::<FromNameNode, _>(&mut reader).await {
            Ok(Some(_)) => "unexpected message from the peer".to_owned(),
            Ok(None) => "the peer closed the connection".to_owned(),
            Err(e) => e.to_string(),
        }
    };
    let sending = async {
        loop {
            match queue.fill_output() {
                Ok(true) => {}
                Ok(false) => {
                    queue.work.notified().await;
                    continue;
                }
                Err(why) => return why,
            }
            let write = poll_fn(|cx| match lock(&queue.output).as_mut() {
                Some(output) => output.poll_write(cx),
                None => Poll::Ready(Ok(())),
            });
            match io.idle_timeout(SEND_DEADLINE, || meter.sent(), write).await {
                Ok(Ok(())) => {}
                Ok(Err(e)) => return e.to_string(),
                Err(e) => return format!("the peer is not reading: {e}"),
            }
        }
    };
    let why = tokio::select! {
        biased;
        why = ended => why,
        why = sending => why,
    };
    *lock(&queue.output) = None;
    why
}

/// Rows as messages of bounded size.
fn encode(rows: &Rows) -> Result<Vec<u8>, String> {
    let mut bytes = Vec::new();
    let mut rest = rows.iter().peekable();
    while rest.peek().is_some() {
        let mut part = Vec::new();
        let mut size = 0;
        while size < MAX_MESSAGE
            && let Some((rel, row)) = rest.next()
        {
            size += row.as_bytes().len();
            part.push(PeerRow {
                event: rel.0,
                row: Blob(row.as_bytes().to_vec()),
            });
        }
        let more = rest.peek().is_some();
        let message = ToNameNode::Tell { rows: part, more };
        bytes.extend(encode_message(&message, 0).map_err(|e| e.to_string())?);
    }
    Ok(bytes)
}

#[cfg(test)]
#[allow(
    clippy::disallowed_methods,
    reason = "the real network is what is tested"
)]
mod tests {
    use super::*;

    /// As [`Stream::end_when_stuck`] promises, and sooner than a message may take.
    #[tokio::test]
    async fn link_closes_when_peer_stops_reading() {
        let io = Io::real();
        let listener = io.listen("127.0.0.1:0").await.unwrap();
        let stream = io
            .connect(&listener.local_addr(), role::NAMENODE, CONNECT_DEADLINE)
            .await
            .unwrap();
        let _silent = listener.accept().await.unwrap();
        let queue = Queue::default();
        let row = Row::new(&[Value::Bytes(vec![0; 1 << 20].into())]);
        for _ in 0..32 {
            queue.lock().0.push_back(vec![(RelId(0), row.clone())]);
        }
        let why = io
            .timeout(SEND_DEADLINE, send_queued(&io, &queue, stream))
            .await;
        let why = why.expect("an end");
        assert!(why.contains("timed out"), "{why}");
    }
}
