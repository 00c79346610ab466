//! Outgoing messages, sent immediately or held until the log entries they depend on are durable.

use super::conn::{Conn, Item};
use super::inbox::{Inbox, OwnRows, Rows};
use super::peers::Peers;
use crate::codec::ConnId;
use crate::metrics::Metrics;
use crate::mutant::{Mutant, is_active};
use std::collections::{BTreeMap, VecDeque};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The messages of one run, by recipient.
#[derive(Debug, Default)]
pub(crate) struct Outgoing {
    /// To clients and DataNodes.
    pub conns: Vec<(ConnId, Item)>,
    /// To other NameNodes, by nonce. Each receives a run's messages as one batch.
    pub peers: BTreeMap<u64, Rows>,
    /// To this NameNode itself, after the log is synced.
    pub own: OwnRows,
}

impl Outgoing {
    fn is_empty(&self) -> bool {
        self.conns.is_empty() && self.peers.is_empty() && self.own.rows.is_empty()
    }

    /// For one connection.
    pub(crate) fn one(conn: ConnId, item: Item) -> Outgoing {
        Outgoing {
            conns: vec![(conn, item)],
            ..Outgoing::default()
        }
    }
}

/// A FIFO queue that the engine fills and the log writer releases.
#[derive(Debug)]
pub(crate) struct Outbox {
    held: Mutex<Held>,
    conns: Mutex<BTreeMap<ConnId, Arc<Conn>>>,
    /// Read and written with `conns` locked.
    is_closed: AtomicBool,
    peers: Arc<Peers>,
    inbox: Arc<Inbox>,
    /// Notified when a connection is removed.
    left: Notify,
    metrics: Arc<Metrics>,
}

#[derive(Debug, Default)]
struct Held {
    queue: VecDeque<(u64, Outgoing)>,
    durable: u64,
}

fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

impl Outbox {
    /// Creates an empty outbox. `durable` is the last synced log entry.
    pub(crate) fn new(
        metrics: Arc<Metrics>,
        peers: Arc<Peers>,
        inbox: Arc<Inbox>,
        durable: u64,
    ) -> Outbox {
        let held = Mutex::new(Held {
            queue: VecDeque::new(),
            durable,
        });
        Outbox {
            held,
            conns: Mutex::default(),
            is_closed: AtomicBool::new(false),
            peers,
            inbox,
            left: Notify::new(),
            metrics,
        }
    }

    /// Sends mail once the log is on disk up to `entry`, after all that was pushed before.
    pub(crate) fn push(&self, entry: u64, mail: Outgoing) {
        if mail.is_empty() {
            return;
        }
        let mut held = lock(&self.held);
        let stored = held.queue.is_empty() && entry <= held.durable;
        if stored || is_active(Mutant::TellsBeforeStored) {
            // Under the lock, so that a release cannot overtake it.
            self.deliver(mail);
        } else {
            held.queue.push_back((entry, mail));
        }
    }

    /// Releases the messages that depend on log entries up to `entry`.
    pub(crate) fn release(&self, entry: u64) {
        let mut held = lock(&self.held);
        held.durable = held.durable.max(entry);
        while held
            .queue
            .front()
            .is_some_and(|(needs, _)| *needs <= held.durable)
        {
            if let Some((_, mail)) = held.queue.pop_front() {
                self.deliver(mail);
            }
        }
    }

    /// Sends mail at once.
    pub(crate) fn deliver(&self, mail: Outgoing) {
        if !mail.conns.is_empty() {
            let conns = lock(&self.conns);
            let mut all = mail.conns.into_iter().peekable();
            while let Some((id, item)) = all.next() {
                // Push them together, because the first one wakes the writer.
                let mut items = vec![item];
                while let Some((_, item)) = all.next_if(|(next, _)| *next == id) {
                    items.push(item);
                }
                match conns.get(&id) {
                    Some(conn) => conn.push_all(items),
                    None => Metrics::add(&self.metrics.messages_dropped, items.len() as u64),
                }
            }
        }
        for (nonce, rows) in mail.peers {
            self.peers.send(nonce, rows);
        }
        if !mail.own.rows.is_empty() {
            self.inbox.push_own(mail.own);
        }
    }

    /// Adds a connection, unless [`Outbox::close_all`] was called. Returns whether it did.
    #[must_use]
    pub(crate) fn join(&self, conn: Arc<Conn>) -> bool {
        let mut conns = lock(&self.conns);
        let is_open = !self.is_closed.load(Ordering::Relaxed);
        conns.extend(is_open.then_some((conn.id, conn)));
        is_open
    }

    /// Removes a connection.
    pub(crate) fn leave(&self, id: ConnId) {
        lock(&self.conns).remove(&id);
        self.left.notify_one();
    }

    /// Waits until all connections are gone.
    pub(crate) async fn empty(&self) {
        while !lock(&self.conns).is_empty() {
            self.left.notified().await;
        }
    }

    /// Looks a connection up.
    pub(crate) fn conn(&self, id: ConnId) -> Option<Arc<Conn>> {
        lock(&self.conns).get(&id).cloned()
    }

    /// Sends a final message on every connection that needs the leader, and closes it.
    pub(crate) fn reject(&self, item: impl Fn() -> Item) {
        for conn in lock(&self.conns).values().filter(|c| c.needs_leader()) {
            conn.push(item());
            conn.push(Item::Close);
        }
    }

    /// Ends all connections, and refuses further ones.
    pub(crate) fn close_all(&self) {
        let conns = lock(&self.conns);
        self.is_closed.store(true, Ordering::Relaxed);
        for conn in conns.values() {
            conn.push(Item::Close);
        }
    }
}
