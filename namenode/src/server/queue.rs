//! The engine's input queue, served round-robin across certificates.

use super::query::Protocol;
use crate::codec::ConnId;
use boomfs_wire::QueryRequest;
use overlog::Row;
use overlog::ir::RelId;
use std::collections::{HashMap, VecDeque};
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError, Weak};
use tokio::sync::{OwnedSemaphorePermit, Semaphore, mpsc};

/// Maximum queued bytes in total.
const MAX_BYTES: usize = 64 << 20;

/// Maximum queued bytes per [`Lane`].
const MAX_LANE_BYTES: usize = MAX_BYTES / 16;

/// Maximum bytes of large messages being received per [`Lane`].
const MAX_RECEIVING_BYTES: usize = 64 << 20;

/// Size in bytes above which a message counts as large.
const LARGE: usize = 64 << 10;

/// Maximum number of queued bursts.
const MAX_BURSTS: usize = 8_192;

/// An input for the engine.
#[derive(Debug)]
pub(crate) struct Queued {
    /// The sender's connection.
    pub conn: ConnId,
    /// The ID of its [`Lane`].
    pub lane: u64,
    pub payload: Payload,
    /// Arrival time on the monotonic clock, in ns.
    pub arrived_ns: i64,
    /// Its share of the queue's bytes.
    #[expect(dead_code, reason = "held for its drop")]
    pub room: Option<Reservation>,
}

/// The payload of a queued input.
#[derive(Debug)]
pub(crate) enum Payload {
    /// A command, as a row of `request`.
    Command {
        /// Sequence number within the session.
        seq: u64,
        /// The client completed it under a delegation and is not waiting for the reply.
        is_delegated: bool,
        /// Estimated cost in rule steps.
        steps: usize,
        row: Row,
        /// Its conditions, as a row of `expected_paths`.
        expected: Option<(RelId, Row)>,
    },
    /// A read request, as a row of `ask`.
    Read {
        req: i64,
        /// The client accepts stale data.
        stale: bool,
        /// Estimated cost in rule steps.
        steps: usize,
        row: Row,
    },
    /// Some other event.
    Event(RelId, Row),
    /// The handshake of a new session or DataNode, which must be committed to the log.
    Register(RelId, Row),
    Query {
        req: u64,
        request: Box<QueryRequest>,
        protocol: Protocol,
        /// The client accepts stale data.
        stale: bool,
        /// It accepts a referral to a follower.
        may_refer: bool,
    },
    /// More credit for a query.
    Credit { req: u64, credit: u64 },
    /// A session has flushed its delegated work for the queries up to a number.
    Flushed { session: u64, number: u64 },
    /// Ends a query.
    Cancel { req: u64 },
    /// A request for a snapshot of the replicated tables.
    Backup(super::backup::Request),
    /// The connection is gone.
    Closed,
}

impl Payload {
    /// Estimated cost in rule steps.
    pub(crate) fn steps(&self) -> usize {
        match self {
            Payload::Command { steps, .. } | Payload::Read { steps, .. } => *steps,
            // The large events are block reports, and a replica in them takes about this many bytes.
            Payload::Event(_, row) => row.as_bytes().len() / 10,
            _ => 0,
        }
    }

    /// Approximate size in bytes.
    pub(crate) fn size(&self) -> usize {
        match self {
            Payload::Command { row, expected, .. } => {
                let rows = expected.iter().map(|(_, row)| row).chain([row]);
                rows.map(|row| row.as_bytes().len() + 64).sum()
            }
            Payload::Read { row, .. } | Payload::Event(_, row) | Payload::Register(_, row) => {
                row.as_bytes().len() + 64
            }
            Payload::Query { request, .. } => query_size(request) + 64,
            Payload::Backup(_) => 64,
            Payload::Cancel { .. }
            | Payload::Credit { .. }
            | Payload::Flushed { .. }
            | Payload::Closed => 64,
        }
    }
}

/// Bytes of a query's text and sort keys.
pub(crate) fn query_size(request: &QueryRequest) -> usize {
    request.text.len()
        + request
            .order
            .iter()
            .map(|(key, _)| key.len() + 32)
            .sum::<usize>()
}

/// The queue of one certificate, or of one connection in a cluster without certificates. Lanes are served round-robin,
/// so a busy client cannot starve others.
#[derive(Debug)]
pub(crate) struct Lane {
    pub number: u64,
    /// Remaining budget for queued bytes.
    room: Arc<Semaphore>,
    /// Remaining budget for large messages being received.
    receiving: Arc<Semaphore>,
    /// Bytes that wait to be written to its connections.
    pub unread: Arc<AtomicUsize>,
}

impl Lane {
    /// Reserves memory to receive a large message, waiting if necessary. Small messages need no reservation.
    pub(crate) async fn reserve_receive(
        &self,
        bytes: usize,
    ) -> Result<Option<OwnedSemaphorePermit>, Closed> {
        if bytes <= LARGE {
            return Ok(None);
        }
        let bytes = u32::try_from(bytes.min(MAX_RECEIVING_BYTES)).unwrap_or(u32::MAX);
        let room = self.receiving.clone().acquire_many_owned(bytes).await;
        room.map(Some).map_err(|_| Closed)
    }
}

/// Space reserved in a lane and in the whole queue.
#[derive(Debug)]
pub(crate) struct Reservation {
    _line: OwnedSemaphorePermit,
    _queue: OwnedSemaphorePermit,
}

/// The NameNode is stopping and accepts no more input.
#[derive(Debug)]
pub(crate) struct Closed;

/// The sending side. Messages that arrive together are queued as one burst, so that they form one batch.
#[derive(Debug)]
pub(crate) struct Queue {
    bursts: mpsc::Sender<Vec<Queued>>,
    /// Remaining budget for queued bytes.
    room: Arc<Semaphore>,
    lanes: Mutex<HashMap<u64, Weak<Lane>>>,
    arrivals: AtomicU64,
}

impl Queue {
    /// Creates an empty queue and the engine's receiver.
    pub(crate) fn new() -> (Queue, mpsc::Receiver<Vec<Queued>>) {
        let (bursts, taken) = mpsc::channel(MAX_BURSTS);
        let queue = Queue {
            bursts,
            room: Arc::new(Semaphore::new(MAX_BYTES)),
            lanes: Mutex::default(),
            arrivals: AtomicU64::new(0),
        };
        (queue, taken)
    }

    /// Assigns the next arrival number.
    pub(crate) fn arrival(&self) -> u64 {
        self.arrivals.fetch_add(1, Ordering::Relaxed) + 1
    }

    /// Finds or creates a lane, which all connections of a certificate share.
    pub(crate) fn lane(&self, number: u64) -> Arc<Lane> {
        let mut lanes = self.lanes.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(lane) = lanes.get(&number).and_then(Weak::upgrade) {
            return lane;
        }
        lanes.retain(|_, lane| lane.strong_count() > 0);
        let lane = Arc::new(Lane {
            number,
            room: Arc::new(Semaphore::new(MAX_LANE_BYTES)),
            receiving: Arc::new(Semaphore::new(MAX_RECEIVING_BYTES)),
            unread: Arc::default(),
        });
        lanes.insert(number, Arc::downgrade(&lane));
        lane
    }

    fn permits(payload: &Payload) -> u32 {
        u32::try_from(payload.size().min(MAX_LANE_BYTES)).unwrap_or(u32::MAX)
    }

    /// Reserves space without waiting.
    pub(crate) fn try_reserve(&self, lane: &Lane, payload: &Payload) -> Option<Reservation> {
        let bytes = Queue::permits(payload);
        Some(Reservation {
            _line: lane.room.clone().try_acquire_many_owned(bytes).ok()?,
            _queue: self.room.clone().try_acquire_many_owned(bytes).ok()?,
        })
    }

    /// Reserves space, waiting if necessary.
    pub(crate) async fn reserve(
        &self,
        lane: &Lane,
        payload: &Payload,
    ) -> Result<Reservation, Closed> {
        let bytes = Queue::permits(payload);
        let of_line = lane.room.clone().acquire_many_owned(bytes).await;
        let of_queue = self.room.clone().acquire_many_owned(bytes).await;
        Ok(Reservation {
            _line: of_line.map_err(|_| Closed)?,
            _queue: of_queue.map_err(|_| Closed)?,
        })
    }

    /// Gives a burst to the engine; waits while the queue is full.
    pub(crate) async fn put(&self, burst: Vec<Queued>) -> Result<(), Closed> {
        self.bursts.send(burst).await.map_err(|_| Closed)
    }
}

/// Inputs that the engine has received but not processed: FIFO within a lane, round-robin across lanes.
#[derive(Debug, Default)]
pub(crate) struct Backlog {
    lanes: HashMap<u64, VecDeque<Queued>>,
    /// Non-empty lanes in service order.
    turns: VecDeque<u64>,
    waiting: usize,
}

impl Backlog {
    /// Number of waiting inputs.
    pub(crate) fn len(&self) -> usize {
        self.waiting
    }

    /// The next input.
    pub(crate) fn front(&self) -> Option<&Queued> {
        self.lanes.get(self.turns.front()?)?.front()
    }

    /// Ends the turns of lanes whose next input must wait. Returns false if no lane is left.
    pub(crate) fn pass_over(&mut self, waits: impl Fn(&Payload) -> bool) -> bool {
        for _ in 0..self.turns.len() {
            if self.front().is_some_and(|next| !waits(&next.payload)) {
                return true;
            }
            self.turns.rotate_left(1);
        }
        false
    }

    /// Removes the next input.
    pub(crate) fn pop_front(&mut self) -> Option<Queued> {
        let number = self.turns.pop_front()?;
        let lane = self.lanes.get_mut(&number)?;
        let first = lane.pop_front()?;
        if lane.is_empty() {
            self.lanes.remove(&number);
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
            let lane = self.lanes.entry(queued.lane).or_default();
            if lane.is_empty() {
                self.turns.push_back(queued.lane);
            }
            lane.push_back(queued);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queued(lane: u64, req: u64) -> Queued {
        Queued {
            conn: ConnId(lane),
            lane,
            payload: Payload::Cancel { req },
            arrived_ns: 0,
            room: None,
        }
    }

    #[test]
    fn busy_lane_does_not_delay_other_lanes() {
        let mut backlog = Backlog::default();
        backlog.extend((0..1000).map(|req| queued(1, req)));
        backlog.extend([queued(2, 1), queued(2, 2), queued(3, 7)]);
        assert_eq!(backlog.len(), 1003);
        let mut took = Vec::new();
        while let Some(next) = backlog.front().map(|next| next.lane) {
            let Payload::Cancel { req } = backlog.pop_front().unwrap().payload else {
                panic!()
            };
            took.push((next, req));
        }
        assert_eq!(took[..6], [(1, 0), (2, 1), (3, 7), (1, 1), (2, 2), (1, 2)]);
        let own: Vec<u64> = took.iter().filter(|t| t.0 == 1).map(|t| t.1).collect();
        assert_eq!(own, Vec::from_iter(0..1000));
        assert_eq!((backlog.len(), backlog.lanes.len()), (0, 0));
    }

    #[test]
    fn a_lane_that_is_passed_over_keeps_its_order() {
        let mut backlog = Backlog::default();
        backlog.extend([queued(1, 0), queued(1, 1), queued(2, 2)]);
        let waits = |payload: &Payload| matches!(payload, Payload::Cancel { req: 0 });
        assert!(backlog.pass_over(waits));
        assert_eq!(backlog.pop_front().unwrap().lane, 2);
        assert!(!backlog.pass_over(waits));
        assert!(waits(&backlog.pop_front().unwrap().payload));
    }

    #[test]
    fn full_lane_does_not_block_other_lanes() {
        let (queue, _taken) = Queue::new();
        let row = Row::new(&[overlog::Value::str(vec![0; 1 << 20])]);
        let payload = Payload::Event(RelId(0), row);
        let (one, two) = (queue.lane(1), queue.lane(2));
        let mut held = Vec::new();
        while let Some(room) = queue.try_reserve(&queue.lane(1), &payload) {
            held.push(room);
            assert!(held.len() < 64);
        }
        assert!(queue.try_reserve(&two, &payload).is_some());
        held.pop();
        assert!(queue.try_reserve(&one, &payload).is_some());
    }
}
