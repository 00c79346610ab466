//! The network of a world: its listeners, connections and partitions.

use bytes::Bytes;
use rand::RngExt;
use rand::rngs::StdRng;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::task::Waker;
use std::time::Duration;
use tokio::time::Instant;

pub(super) struct Net {
    /// Minimum and maximum, in ms.
    pub(super) latency_ms: (u64, u64),
    /// Partitioned (sender, receiver) pairs.
    pub(super) partitions: BTreeSet<(String, String)>,
    /// (caller, callee) pairs whose new connections are refused.
    pub(super) refusals: BTreeSet<(String, String)>,
    pub(super) listeners: BTreeMap<(Arc<str>, u16), Listening>,
    pub(super) conns: BTreeMap<u64, Conn>,
    pub(super) next_id: u64,
}

impl Default for Net {
    fn default() -> Net {
        Net {
            latency_ms: (0, 2),
            partitions: BTreeSet::new(),
            refusals: BTreeSet::new(),
            listeners: BTreeMap::new(),
            conns: BTreeMap::new(),
            next_id: 1,
        }
    }
}

/// The default rate of a link, in bytes per second: 1 Gbit/s.
const RATE: u64 = 125_000_000;

/// A node's link to the network.
#[derive(Default)]
pub(super) struct Interface {
    /// Bytes per second in each direction, unless it is the default.
    pub(super) rate: Option<u64>,
    /// The world time until which the link is sending, and receiving.
    sending: Duration,
    receiving: Duration,
}

impl Interface {
    fn rate(&self) -> u64 {
        self.rate.unwrap_or(RATE).max(1)
    }

    /// The bytes that one stream may have in flight. As with congestion control, a slow link has a short queue.
    pub(super) fn window(&self) -> usize {
        usize::try_from(self.rate() / 50)
            .unwrap_or(usize::MAX)
            .max(1500)
    }

    /// Queues bytes, and returns when they have passed. The time is rounded down, because timers round up.
    pub(super) fn queue(&mut self, now: Duration, bytes: usize, is_outgoing: bool) -> Duration {
        let takes = Duration::from_nanos(bytes as u64 * 1_000_000_000 / self.rate());
        let until = if is_outgoing {
            &mut self.sending
        } else {
            &mut self.receiving
        };
        *until = now.max(*until) + takes;
        Duration::from_millis((*until - now).as_millis() as u64)
    }
}

pub(super) struct Listening {
    pub(super) id: u64,
    /// The IDs and peer addresses of the connections that wait for accept.
    pub(super) backlog: VecDeque<(u64, String)>,
    pub(super) waiting: Vec<Waker>,
}

/// The connecting or the accepting side of a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Side {
    Caller,
    Callee,
}

impl Side {
    pub(super) fn other(self) -> Side {
        match self {
            Side::Caller => Side::Callee,
            Side::Callee => Side::Caller,
        }
    }
}

pub(super) struct Conn {
    pub(super) caller: End,
    pub(super) callee: End,
    /// One side died.
    pub(super) reset: bool,
}

/// One side of a connection, with what it has sent.
pub(super) struct End {
    pub(super) node: Arc<str>,
    pub(super) addr: String,
    /// Halves that are not dropped yet.
    pub(super) halves: u8,
    pub(super) sent: Pipe,
}

#[derive(Default)]
pub(super) struct Pipe {
    pub(super) segments: VecDeque<(Instant, Bytes)>,
    pub(super) buffered: usize,
    /// No segment arrives before the one in front of it.
    pub(super) last: Option<Instant>,
    pub(super) end: Option<Instant>,
    pub(super) reader: Option<Waker>,
    pub(super) writer: Option<Waker>,
}

impl Pipe {
    pub(super) fn arrival(&mut self, latency: Duration) -> Instant {
        let at = (Instant::now() + latency).max(self.last.unwrap_or_else(Instant::now));
        self.last = Some(at);
        at
    }

    pub(super) fn wake(&mut self, wakers: &mut Vec<Waker>) {
        wakers.extend(self.reader.take());
        wakers.extend(self.writer.take());
    }
}

impl Conn {
    pub(super) fn end(&mut self, side: Side) -> &mut End {
        match side {
            Side::Caller => &mut self.caller,
            Side::Callee => &mut self.callee,
        }
    }

    pub(super) fn wake(&mut self, wakers: &mut Vec<Waker>) {
        self.caller.sent.wake(wakers);
        self.callee.sent.wake(wakers);
    }
}

impl Net {
    pub(super) fn latency(&self, rng: &mut StdRng) -> Duration {
        let (min, max) = self.latency_ms;
        Duration::from_millis(rng.random_range(min..=max))
    }

    fn gets_through(&self, from: &str, to: &str) -> bool {
        self.partitions.is_empty()
            || from == to
            || !self.partitions.contains(&(from.into(), to.into()))
    }

    /// Both ways.
    pub(super) fn reachable(&self, a: &str, b: &str) -> bool {
        self.gets_through(a, b) && self.gets_through(b, a)
    }

    /// Whether what one side of a connection sends can pass now.
    pub(super) fn passes(&self, conn: u64, from: Side) -> bool {
        self.conns.get(&conn).is_some_and(|c| match from {
            Side::Caller => self.gets_through(&c.caller.node, &c.callee.node),
            Side::Callee => self.gets_through(&c.callee.node, &c.caller.node),
        })
    }

    pub(super) fn cut(&mut self, from: &str, to: &str, on: bool) -> Vec<Waker> {
        let mut wakers = Vec::new();
        if on {
            self.partitions.insert((from.into(), to.into()));
        } else {
            self.partitions.remove(&(from.into(), to.into()));
            self.conns
                .values_mut()
                .for_each(|conn| conn.wake(&mut wakers));
        }
        wakers
    }

    /// Breaks all connections between two nodes.
    pub(super) fn reset(&mut self, a: &str, b: &str) -> Vec<Waker> {
        let mut wakers = Vec::new();
        for conn in self.conns.values_mut() {
            let (from, to) = (&*conn.caller.node, &*conn.callee.node);
            if (from == a && to == b) || (from == b && to == a) {
                conn.reset = true;
                conn.wake(&mut wakers);
            }
        }
        wakers
    }

    /// Resets a node's connections and closes its listeners.
    pub(super) fn crash(&mut self, node: &str) -> Vec<Waker> {
        let mut wakers = Vec::new();
        for conn in self.conns.values_mut() {
            if &*conn.caller.node == node || &*conn.callee.node == node {
                conn.reset = true;
                conn.wake(&mut wakers);
            }
        }
        for ((_, _), listening) in self
            .listeners
            .iter_mut()
            .filter(|((name, _), _)| &**name == node)
        {
            wakers.append(&mut listening.waiting);
        }
        self.listeners.retain(|(name, _), _| &**name != node);
        wakers
    }

    pub(super) fn id(&mut self) -> u64 {
        let id = self.next_id;
        self.next_id += 1;
        id
    }
}
