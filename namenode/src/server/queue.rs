//! What readers have for the engine, and whose turn it is.

use super::query::Protocol;
use crate::codec::ConnId;
use boomfs_wire::QueryRequest;
use overlog::Row;
use overlog::ir::RelId;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Bytes of events that wait, at most.
const MOST_BYTES: usize = 64 << 20;

/// Those of one line.
const MOST_IN_LINE: usize = MOST_BYTES / 16;

/// Bytes of large messages of one line that are on their way into the queue, at most.
const MOST_ON_THE_WAY: usize = 64 << 20;

/// Longer messages are large, bytes.
const LARGE: usize = 64 << 10;

/// Bursts of events that wait, at most.
const MOST_BURSTS: usize = 8_192;

/// Something for the engine.
#[derive(Debug)]
pub struct Queued {
    /// Who sent it.
    pub conn: ConnId,
    /// In which line it waits.
    pub line: u64,
    /// What.
    pub what: What,
    /// When it came, monotonic clock, ns.
    pub came_ns: i64,
    /// Its share of the queue's bytes.
    #[expect(dead_code, reason = "held for its drop")]
    pub room: Option<Room>,
}

/// What is queued.
#[derive(Debug)]
pub enum What {
    /// A command, as a row of `request`.
    Command {
        /// Its number.
        seq: u64,
        /// Its client has answered it by itself, and does not wait.
        patient: bool,
        /// What it costs.
        steps: usize,
        /// The row.
        row: Row,
    },
    /// A question, as a row of `ask`.
    Read {
        /// Its number.
        req: i64,
        /// Whoever asks is content with what this NameNode has applied.
        stale: bool,
        /// What it costs.
        steps: usize,
        /// The row.
        row: Row,
    },
    /// Some other event.
    Event(RelId, Row),
    /// A Hello that must be decided in the log: of a new session or DataNode.
    Register(RelId, Row),
    /// A query.
    Query {
        /// Its number.
        req: u64,
        /// Its text and options.
        request: Box<QueryRequest>,
        /// How it is answered.
        protocol: Protocol,
        /// As in a question.
        stale: bool,
    },
    /// More credit for a query.
    Credit { req: u64, credit: u64 },
    /// A session has flushed its delegated work for the queries up to a number.
    Flushed { session: u64, number: u64 },
    /// Ends a query.
    Cancel {
        /// Its number.
        req: u64,
    },
    /// The connection is gone.
    Closed,
}

impl What {
    /// What it costs, in steps of the rules.
    pub fn steps(&self) -> usize {
        match self {
            What::Command { steps, .. } | What::Read { steps, .. } => *steps,
            _ => 0,
        }
    }

    /// Bytes that it takes in the queue, about.
    pub fn size(&self) -> usize {
        match self {
            What::Command { row, .. }
            | What::Read { row, .. }
            | What::Event(_, row)
            | What::Register(_, row) => row.as_bytes().len() + 64,
            What::Query { request, .. } => query_size(request) + 64,
            What::Cancel { .. } | What::Credit { .. } | What::Flushed { .. } | What::Closed => 64,
        }
    }
}

/// Bytes of a query's text and sort keys.
pub fn query_size(request: &QueryRequest) -> usize {
    request.text.len()
        + request
            .order
            .iter()
            .map(|(key, _)| key.len() + 32)
            .sum::<usize>()
}

/// The line of one certificate, or of one connection where there are none. All lines come up in turn, so who asks for
/// much waits for himself.
#[derive(Debug)]
pub struct Line {
    /// Tells it from all others.
    pub number: u64,
    /// Bytes free in it.
    room: Arc<Semaphore>,
    /// Bytes free for large messages on their way into it.
    on_the_way: Arc<Semaphore>,
    /// Bytes that wait to be written to its connections.
    pub unread: Arc<AtomicUsize>,
}

impl Line {
    /// Room for a message of so many bytes while it is read and handled; waits while others of this line take it. Most
    /// are small and need none.
    pub async fn room_for(&self, bytes: usize) -> Result<Option<OwnedSemaphorePermit>, Closed> {
        if bytes <= LARGE {
            return Ok(None);
        }
        let bytes = u32::try_from(bytes.min(MOST_ON_THE_WAY)).unwrap_or(u32::MAX);
        let room = self.on_the_way.clone().acquire_many_owned(bytes).await;
        room.map(Some).map_err(|_| Closed)
    }
}

/// A part of a line and of the whole queue.
#[derive(Debug)]
pub struct Room {
    _line: OwnedSemaphorePermit,
    _queue: OwnedSemaphorePermit,
}

/// The NameNode stops: nothing is taken any more.
#[derive(Debug)]
pub struct Closed;

/// The readers' end. What came together goes in together, so that it makes one batch and not several.
#[derive(Debug)]
pub struct Queue {
    bursts: mpsc::Sender<Vec<Queued>>,
    /// Bytes free in it.
    room: Arc<Semaphore>,
    lines: Mutex<HashMap<u64, Weak<Line>>>,
    arrivals: AtomicU64,
}

impl Queue {
    /// An empty one, and the engine's end.
    pub fn new() -> (Queue, mpsc::Receiver<Vec<Queued>>) {
        let (bursts, taken) = mpsc::channel(MOST_BURSTS);
        let queue = Queue {
            bursts,
            room: Arc::new(Semaphore::new(MOST_BYTES)),
            lines: Mutex::default(),
            arrivals: AtomicU64::new(0),
        };
        (queue, taken)
    }

    /// The number of what arrives now.
    pub fn arrival(&self) -> u64 {
        self.arrivals.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// The line with a number, which all of its connections share.
    pub fn line(&self, number: u64) -> Arc<Line> {
        let mut lines = self.lines.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(line) = lines.get(&number).and_then(Weak::upgrade) {
            return line;
        }
        lines.retain(|_, line| line.strong_count() > 0);
        let line = Arc::new(Line {
            number,
            room: Arc::new(Semaphore::new(MOST_IN_LINE)),
            on_the_way: Arc::new(Semaphore::new(MOST_ON_THE_WAY)),
            unread: Arc::default(),
        });
        lines.insert(number, Arc::downgrade(&line));
        line
    }

    fn permits(what: &What) -> u32 {
        u32::try_from(what.size().min(MOST_IN_LINE)).unwrap_or(u32::MAX)
    }

    /// Room for something, if there is any now.
    pub fn room_now(&self, line: &Line, what: &What) -> Option<Room> {
        let bytes = Queue::permits(what);
        Some(Room {
            _line: line.room.clone().try_acquire_many_owned(bytes).ok()?,
            _queue: self.room.clone().try_acquire_many_owned(bytes).ok()?,
        })
    }

    /// Room for something; waits while there is none.
    pub async fn room(&self, line: &Line, what: &What) -> Result<Room, Closed> {
        let bytes = Queue::permits(what);
        let of_line = line.room.clone().acquire_many_owned(bytes).await;
        let of_queue = self.room.clone().acquire_many_owned(bytes).await;
        Ok(Room {
            _line: of_line.map_err(|_| Closed)?,
            _queue: of_queue.map_err(|_| Closed)?,
        })
    }

    /// Gives a burst to the engine; waits while the queue is full.
    pub async fn put(&self, burst: Vec<Queued>) -> Result<(), Closed> {
        self.bursts.send(burst).await.map_err(|_| Closed)
    }
}

/// What the engine has taken out of the queue and not done yet: the lines, each in its order, one after the other.
#[derive(Debug, Default)]
pub struct Backlog {
    lines: HashMap<u64, VecDeque<Queued>>,
    /// Those in which something waits, by whose turn it is.
    turns: VecDeque<u64>,
    waiting: usize,
}

impl Backlog {
    /// How many things wait.
    pub fn len(&self) -> usize {
        self.waiting
    }

    /// What is to be done next.
    pub fn front(&self) -> Option<&Queued> {
        self.lines.get(self.turns.front()?)?.front()
    }

    /// Takes it.
    pub fn pop_front(&mut self) -> Option<Queued> {
        let number = self.turns.pop_front()?;
        let line = self.lines.get_mut(&number)?;
        let first = line.pop_front()?;
        if line.is_empty() {
            self.lines.remove(&number);
        } else {
            self.turns.push_back(number);
        }
        self.waiting -= 1;
        Some(first)
    }
}

impl Extend<Queued> for Backlog {
    fn extend<T: IntoIterator<Item = Queued>>(&mut self, burst: T) {
        for queued in burst {
            self.waiting += 1;
            let line = self.lines.entry(queued.line).or_default();
            if line.is_empty() {
                self.turns.push_back(queued.line);
            }
            line.push_back(queued);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queued(line: u64, req: u64) -> Queued {
        Queued {
            conn: ConnId(line),
            line,
            what: What::Cancel { req },
            came_ns: 0,
            room: None,
        }
    }

    /// T9.
    #[test]
    fn who_asks_for_much_waits_for_himself() {
        let mut backlog = Backlog::default();
        backlog.extend((0..1000).map(|req| queued(1, req)));
        backlog.extend([queued(2, 1), queued(2, 2), queued(3, 7)]);
        assert_eq!(backlog.len(), 1003);
        let mut took = Vec::new();
        while let Some(next) = backlog.front().map(|next| next.line) {
            let What::Cancel { req } = backlog.pop_front().unwrap().what else {
                panic!()
            };
            took.push((next, req));
        }
        assert_eq!(took[..6], [(1, 0), (2, 1), (3, 7), (1, 1), (2, 2), (1, 2)]);
        let own: Vec<u64> = took.iter().filter(|t| t.0 == 1).map(|t| t.1).collect();
        assert_eq!(own, Vec::from_iter(0..1000));
        assert_eq!((backlog.len(), backlog.lines.len()), (0, 0));
    }

    /// T9.
    #[test]
    fn a_full_line_leaves_room_for_the_others() {
        let (queue, _taken) = Queue::new();
        let row = Row::new(&[overlog::Value::str(vec![0; 1 << 20])]);
        let what = What::Event(RelId(0), row);
        let (one, two) = (queue.line(1), queue.line(2));
        let mut held = Vec::new();
        while let Some(room) = queue.room_now(&queue.line(1), &what) {
            held.push(room);
            assert!(held.len() < 64);
        }
        assert!(queue.room_now(&two, &what).is_some());
        held.pop();
        assert!(queue.room_now(&one, &what).is_some());
    }
}
