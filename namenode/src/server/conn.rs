//! A connection's output queue and handshake state.

use super::access::Restriction;
use crate::codec::ConnId;
use crate::codec::output::Sent;
use boomfs_io::trust::Principal;
use boomfs_io::watch;
use boomfs_wire::FromNameNode;
use overlog::Row;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::sync::Notify;

/// Queued output bytes above which the server stops reading from the connection.
const SOFT_LIMIT: usize = 4 << 20;

/// Queued output bytes above which the connection is closed.
const HARD_LIMIT: usize = 64 << 20;

/// Queued output bytes per certificate. Above it, a connection that exceeds [`SHARE`] is closed on its next message.
const MAX_PER_CERTIFICATE: usize = 256 << 20;

/// One connection's share when a certificate has its maximum number of connections.
const SHARE: usize = MAX_PER_CERTIFICATE / 1_024;

/// Estimated bytes of a message without its rows.
const MESSAGE_SIZE: usize = 64;

/// An entry in the output queue.
#[derive(Debug)]
pub(crate) enum Item {
    /// A row of the rules, yet to be encoded.
    Rule(Sent, Row),
    /// A message from the server itself.
    Message(Box<FromNameNode>),
    /// Closes the connection.
    Close,
}

impl Item {
    pub(crate) fn message(message: FromNameNode) -> Item {
        Item::Message(Box::new(message))
    }

    /// Approximate size in memory, in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Item::Rule(_, row) => MESSAGE_SIZE + row.as_bytes().len(),
            Item::Message(message) => match message.as_ref() {
                FromNameNode::Rows { added, removed, .. } => {
                    MESSAGE_SIZE
                        + added
                            .iter()
                            .chain(removed)
                            .map(|row| row.len() + 16)
                            .sum::<usize>()
                }
                FromNameNode::QueryPage { page, .. } => page.cost() as usize,
                FromNameNode::State { rows, .. } => MESSAGE_SIZE + rows.0.len(),
                FromNameNode::Backup { bytes } | FromNameNode::Relayed { bytes } => {
                    MESSAGE_SIZE + bytes.0.len()
                }
                _ => MESSAGE_SIZE,
            },
            Item::Close => 0,
        }
    }
}

/// The state of the handshake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Handshake {
    /// Not answered yet.
    Waiting,
    /// A client with this session, or a DataNode with this id.
    Welcome(u64),
    /// The connection has ended.
    Ended,
}

/// A certificate request.
#[derive(Debug)]
pub(crate) struct Enrollment {
    /// The requested principal.
    pub badge: Principal,
    /// The public key to certify.
    pub key: Vec<u8>,
    /// The requester's address.
    pub from: String,
}

/// A connection, shared by its reader, its writer and the outbox.
#[derive(Debug)]
pub(crate) struct Conn {
    pub id: ConnId,
    /// Its input queue, shared by all connections of one certificate.
    pub line: u64,
    out: Mutex<Out>,
    /// Bytes that wait to be written to all connections of its certificate.
    of_all: Arc<AtomicUsize>,
    /// There is something to write.
    work: Notify,
    /// Something was written.
    freed: Notify,
    /// Only the leader may serve this connection.
    needs_leader: AtomicBool,
    handshake: watch::Sender<Handshake>,
    enrollment: OnceLock<Enrollment>,
    restriction: OnceLock<Restriction>,
}

#[derive(Debug, Default)]
struct Out {
    items: Vec<Item>,
    bytes: usize,
    closed: bool,
    slow: bool,
}

impl Conn {
    /// Creates a connection whose queued output also counts toward `of_all`.
    pub(crate) fn new(id: ConnId, line: u64, of_all: Arc<AtomicUsize>) -> Conn {
        Conn {
            id,
            line,
            out: Mutex::default(),
            of_all,
            work: Notify::new(),
            freed: Notify::new(),
            needs_leader: AtomicBool::new(false),
            handshake: watch::Sender::new(Handshake::Waiting),
            enrollment: OnceLock::new(),
            restriction: OnceLock::new(),
        }
    }

    /// Marks the connection as one that only the leader may serve.
    pub(crate) fn set_needs_leader(&self) {
        self.needs_leader.store(true, Ordering::SeqCst);
    }

    /// See [`Conn::set_needs_leader`].
    pub(crate) fn needs_leader(&self) -> bool {
        self.needs_leader.load(Ordering::SeqCst)
    }

    /// Records a certificate request.
    pub(crate) fn set_enrollment(&self, enrollment: Enrollment) {
        // Cannot fail: a connection has only one handshake.
        let _ = self.enrollment.set(enrollment);
    }

    /// The certificate request, if any.
    pub(crate) fn enrollment(&self) -> Option<&Enrollment> {
        self.enrollment.get()
    }

    /// Sets the limits of a restricted certificate, once, before the welcome.
    pub(crate) fn set_restriction(&self, restriction: Restriction) {
        let _ = self.restriction.set(restriction);
    }

    /// The limits of the peer's certificate, if it is restricted.
    pub(crate) fn restriction(&self) -> Option<&Restriction> {
        self.restriction.get()
    }

    fn out(&self) -> MutexGuard<'_, Out> {
        self.out.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues an item without waiting.
    pub(crate) fn push(&self, item: Item) {
        self.push_all(vec![item]);
    }

    /// Queues items that are to be written together.
    pub(crate) fn push_all(&self, items: Vec<Item>) {
        {
            let mut out = self.out();
            for item in items {
                if out.closed {
                    break;
                }
                // Nothing may follow a refusal.
                let is_refused = matches!(item, Item::Rule(Sent::Refuse, _));
                out.closed = is_refused || matches!(item, Item::Close);
                let size = item.size();
                out.bytes += size;
                let of_all = self.of_all.fetch_add(size, Ordering::Relaxed) + size;
                out.items.push(item);
                if is_refused {
                    out.items.push(Item::Close);
                }
                if out.bytes > HARD_LIMIT || (of_all > MAX_PER_CERTIFICATE && out.bytes > SHARE) {
                    out.items = vec![Item::Close];
                    out.closed = true;
                    out.slow = true;
                }
            }
        }
        self.work.notify_one();
    }

    /// Bytes that wait to be written.
    pub(crate) fn unwritten(&self) -> usize {
        self.out().bytes
    }

    /// Whether the queued output is within the soft limit.
    pub(crate) fn has_capacity(&self) -> bool {
        self.out().bytes <= SOFT_LIMIT
    }

    /// Waits until the queued output is within the soft limit or the connection ends.
    pub(crate) async fn wait_for_capacity(&self) {
        // The writer has a deadline for each write, so this ends.
        while !self.has_capacity() && !self.has_ended() {
            self.freed.notified().await;
        }
    }

    /// Watches the handshake state.
    pub(crate) fn handshake(&self) -> watch::Receiver<Handshake> {
        self.handshake.subscribe()
    }

    /// Completes the handshake with a session or DataNode ID.
    pub(crate) fn welcome(&self, id: u64) {
        self.handshake.change(|g| {
            let waiting = *g == Handshake::Waiting;
            if waiting {
                *g = Handshake::Welcome(id);
            }
            waiting
        });
    }

    /// Whether nothing more will be written.
    pub(crate) fn has_ended(&self) -> bool {
        self.handshake.get() == Handshake::Ended
    }

    /// Waits for queued items and takes them all.
    pub(crate) async fn take(&self) -> Vec<Item> {
        loop {
            let items = std::mem::take(&mut self.out().items);
            if !items.is_empty() {
                return items;
            }
            self.work.notified().await;
        }
    }

    fn release(&self, out: &mut Out, bytes: usize) {
        let bytes = bytes.min(out.bytes);
        out.bytes -= bytes;
        self.of_all.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// Releases the budget of bytes that were written or discarded.
    pub(crate) fn written(&self, bytes: usize) {
        self.release(&mut self.out(), bytes);
        self.freed.notify_one();
    }

    /// Whether the connection was closed because the peer was not reading.
    pub(crate) fn is_slow(&self) -> bool {
        self.out().slow
    }

    /// Nothing more will be written.
    pub(crate) fn end(&self) {
        let mut out = self.out();
        out.closed = true;
        out.items = Vec::new();
        self.release(&mut out, usize::MAX);
        drop(out);
        self.handshake.set(Handshake::Ended);
        self.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use overlog::Value;

    #[test]
    fn queued_output_per_certificate_is_bounded() {
        let of_all = Arc::new(AtomicUsize::new(MAX_PER_CERTIFICATE));
        let (small, large) = (
            Conn::new(ConnId(1), 1, of_all.clone()),
            Conn::new(ConnId(2), 1, of_all.clone()),
        );
        let answer = |bytes| Item::Rule(Sent::Reply, Row::new(&[Value::str(vec![1; bytes])]));
        small.push(answer(SHARE / 2));
        large.push(answer(SHARE));
        assert!(!small.is_slow() && large.is_slow());
        small.end();
        large.end();
        assert_eq!(of_all.load(Ordering::Relaxed), MAX_PER_CERTIFICATE);
        // Alone it may have more.
        let alone = Conn::new(ConnId(3), 2, Arc::default());
        alone.push(answer(SHARE));
        assert!(!alone.is_slow());
    }
}
