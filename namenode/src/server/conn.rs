//! A connection: what is to be written to it, and what became of its Hello.

use super::veil::Veil;
use crate::codec::ConnId;
use crate::codec::output::Sent;
use boomfs_io::trust::Badge;
use boomfs_io::watch;
use boomfs_wire::FromNameNode;
use overlog::Row;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::sync::Notify;

/// Over so many bytes that wait to be written, nothing more is read from the connection.
const SOFT_LIMIT: usize = 4 << 20;

/// Over so many, the connection is closed: it does not read.
const HARD_LIMIT: usize = 64 << 20;

/// Over so many that wait for all connections of one certificate together, whichever is sent more is closed, if it has
/// more than its share.
const MOST_OF_ALL: usize = 256 << 20;

/// The share of each, if there are as many as a certificate may have.
const SHARE: usize = MOST_OF_ALL / 1_024;

/// What a message without rows counts as, bytes.
const MESSAGE_SIZE: usize = 64;

/// Something to write.
#[derive(Debug)]
pub enum Item {
    /// A row of the rules, yet to be encoded.
    Rule(Sent, Row),
    /// A message of the shell.
    Message(Box<FromNameNode>),
    /// The end.
    Close,
}

impl Item {
    /// A message.
    pub fn message(message: FromNameNode) -> Item {
        Item::Message(Box::new(message))
    }

    /// Bytes that it takes while it waits, about.
    pub fn size(&self) -> usize {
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
                _ => MESSAGE_SIZE,
            },
            Item::Close => 0,
        }
    }
}

/// What the rules made of a Hello.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Greeting {
    /// Nothing yet.
    Waiting,
    /// A client with this session, or a DataNode with this id.
    Welcome(u64),
    /// The connection has ended.
    Ended,
}

/// Somebody who asks for a certificate.
#[derive(Debug)]
pub struct Newcomer {
    /// What the certificate is to say.
    pub badge: Badge,
    /// The public key that it is for.
    pub key: Vec<u8>,
    /// Its address.
    pub from: String,
}

/// A connection, shared by its reader, its writer and the outbox.
#[derive(Debug)]
pub struct Conn {
    /// Its name.
    pub id: ConnId,
    /// The line in which what it asks for waits: all connections of one certificate have the same.
    pub line: u64,
    out: Mutex<Out>,
    /// Bytes that wait to be written to all connections of its certificate.
    of_all: Arc<AtomicUsize>,
    /// There is something to write.
    work: Notify,
    /// Something was written.
    freed: Notify,
    /// It is served by a NameNode that leads, and by no other.
    needs_leader: AtomicBool,
    greeting: watch::Sender<Greeting>,
    newcomer: OnceLock<Newcomer>,
    veil: OnceLock<Veil>,
}

#[derive(Debug, Default)]
struct Out {
    items: Vec<Item>,
    bytes: usize,
    closed: bool,
    slow: bool,
}

impl Conn {
    /// A new one. `of_all`: what waits for it counts there, too.
    pub fn new(id: ConnId, line: u64, of_all: Arc<AtomicUsize>) -> Conn {
        Conn {
            id,
            line,
            out: Mutex::default(),
            of_all,
            work: Notify::new(),
            freed: Notify::new(),
            needs_leader: AtomicBool::new(false),
            greeting: watch::Sender::new(Greeting::Waiting),
            newcomer: OnceLock::new(),
            veil: OnceLock::new(),
        }
    }

    /// It is served by a NameNode that leads, and by no other.
    pub fn set_needs_leader(&self) {
        self.needs_leader.store(true, Ordering::SeqCst);
    }

    /// See [`Conn::set_needs_leader`].
    pub fn needs_leader(&self) -> bool {
        self.needs_leader.load(Ordering::SeqCst)
    }

    /// Somebody asks for a certificate on it.
    pub fn set_newcomer(&self, newcomer: Newcomer) {
        // One hello a connection: it is empty.
        let _ = self.newcomer.set(newcomer);
    }

    /// Who asks for a certificate on it.
    pub fn newcomer(&self) -> Option<&Newcomer> {
        self.newcomer.get()
    }

    /// Its certificate does not speak for everybody. Said once, before it is welcome.
    pub fn set_veil(&self, veil: Veil) {
        let _ = self.veil.set(veil);
    }

    /// What its messages are held to, if its certificate does not speak for everybody.
    pub fn veil(&self) -> Option<&Veil> {
        self.veil.get()
    }

    fn out(&self) -> MutexGuard<'_, Out> {
        self.out.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues something to write; never waits.
    pub fn push(&self, item: Item) {
        self.push_all(vec![item]);
    }

    /// The same of several: they are written together.
    pub fn push_all(&self, items: Vec<Item>) {
        {
            let mut out = self.out();
            for item in items {
                if out.closed {
                    break;
                }
                // What the rules refuse hears nothing more, whatever they say behind it.
                let is_refused = matches!(item, Item::Rule(Sent::Refuse, _));
                out.closed = is_refused || matches!(item, Item::Close);
                let size = item.size();
                out.bytes += size;
                let of_all = self.of_all.fetch_add(size, Ordering::Relaxed) + size;
                out.items.push(item);
                if is_refused {
                    out.items.push(Item::Close);
                }
                if out.bytes > HARD_LIMIT || (of_all > MOST_OF_ALL && out.bytes > SHARE) {
                    out.items = vec![Item::Close];
                    out.closed = true;
                    out.slow = true;
                }
            }
        }
        self.work.notify_one();
    }

    /// Bytes that wait to be written.
    pub fn unwritten(&self) -> usize {
        self.out().bytes
    }

    /// Less than the soft limit waits to be written.
    pub fn has_room(&self) -> bool {
        self.out().bytes <= SOFT_LIMIT
    }

    /// Waits until less than the soft limit waits to be written, or the connection ends.
    pub async fn room(&self) {
        // The writer has a deadline for each write, so this ends.
        while !self.has_room() && !self.has_ended() {
            self.freed.notified().await;
        }
    }

    /// What the rules made of its Hello, and whether it has ended.
    pub fn greeting(&self) -> watch::Receiver<Greeting> {
        self.greeting.subscribe()
    }

    /// The connection is known to the shell alone.
    pub fn welcome(&self, id: u64) {
        self.greeting.change(|g| {
            let waiting = *g == Greeting::Waiting;
            if waiting {
                *g = Greeting::Welcome(id);
            }
            waiting
        });
    }

    fn has_ended(&self) -> bool {
        self.greeting.get() == Greeting::Ended
    }

    /// Takes what is to be written; waits until there is something.
    pub async fn take(&self) -> Vec<Item> {
        loop {
            let items = std::mem::take(&mut self.out().items);
            if !items.is_empty() {
                return items;
            }
            self.work.notified().await;
        }
    }

    /// So many bytes of it wait no more.
    fn release(&self, out: &mut Out, bytes: usize) {
        let bytes = bytes.min(out.bytes);
        out.bytes -= bytes;
        self.of_all.fetch_sub(bytes, Ordering::Relaxed);
    }

    /// So many bytes of it are written, or never will be.
    pub fn written(&self, bytes: usize) {
        self.release(&mut self.out(), bytes);
        self.freed.notify_one();
    }

    /// It was closed since it does not read.
    pub fn is_slow(&self) -> bool {
        self.out().slow
    }

    /// Nothing more will be written.
    pub fn end(&self) {
        let mut out = self.out();
        out.closed = true;
        out.items = Vec::new();
        self.release(&mut out, usize::MAX);
        drop(out);
        self.greeting.set(Greeting::Ended);
        self.freed.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use overlog::Value;

    /// T9.
    #[test]
    fn what_waits_for_one_certificate_is_bounded() {
        let of_all = Arc::new(AtomicUsize::new(MOST_OF_ALL));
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
        assert_eq!(of_all.load(Ordering::Relaxed), MOST_OF_ALL);
        // Alone it may have more.
        let alone = Conn::new(ConnId(3), 2, Arc::default());
        alone.push(answer(SHARE));
        assert!(!alone.is_slow());
    }
}
