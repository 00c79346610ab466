//! The queue of incoming Paxos messages, including those that this NameNode sends to itself.

use overlog::Row;
use overlog::ir::RelId;
use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// Rows that arrive together.
pub(crate) type Rows = Vec<(RelId, Row)>;

/// Queued bytes above which the server stops reading from peers.
const SOFT_LIMIT: usize = 64 << 20;

/// Approximate limit on bytes per run.
const RUN_BYTES: usize = 4 << 20;

/// Filled by the readers of other NameNodes and by the log's writer, emptied by the engine.
#[derive(Debug, Default)]
pub(crate) struct Inbox {
    waiting: Mutex<Waiting>,
    /// There is something to take.
    work: Notify,
    /// Something was taken.
    freed: Notify,
}

#[derive(Debug, Default)]
struct Waiting {
    rows: VecDeque<(usize, Rows)>,
    bytes: usize,
    /// The number of arrivals from other NameNodes.
    arrivals: u64,
    /// Some of the rows are worth a run of their own.
    is_due: bool,
}

/// Messages of this NameNode to itself.
#[derive(Debug, Default)]
pub(crate) struct OwnRows {
    pub rows: Rows,
    /// If they have no effect without a peer's reply: [`Inbox::arrivals`] before the request was sent.
    pub awaits_reply: Option<u64>,
}

/// Approximate size in memory, in bytes.
pub(crate) fn size(rows: &Rows) -> usize {
    rows.iter().map(|(_, row)| row.as_bytes().len() + 32).sum()
}

impl Inbox {
    pub(crate) fn new() -> Arc<Inbox> {
        Arc::default()
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Queues the messages from one run of another NameNode, without waiting.
    pub(crate) fn push(&self, rows: Rows) {
        let mut waiting = self.lock();
        waiting.arrivals += 1;
        self.add(waiting, rows, true);
    }

    /// Queues messages of this NameNode. While they await a reply, they only join the next run that happens anyway.
    pub(crate) fn push_own(&self, own: OwnRows) {
        let waiting = self.lock();
        let is_due = own.awaits_reply != Some(waiting.arrivals);
        self.add(waiting, own.rows, is_due);
    }

    fn add(&self, mut waiting: MutexGuard<'_, Waiting>, rows: Rows, is_due: bool) {
        let bytes = size(&rows);
        waiting.bytes += bytes;
        waiting.rows.push_back((bytes, rows));
        waiting.is_due |= is_due;
        drop(waiting);
        if is_due {
            self.work.notify_one();
        }
    }

    /// The number of times that messages have arrived from other NameNodes.
    pub(crate) fn arrivals(&self) -> u64 {
        self.lock().arrivals
    }

    /// Waits until there is room for more from other NameNodes.
    pub(crate) async fn wait_for_capacity(&self) {
        loop {
            // Register before checking, so that no notification is missed.
            let freed = self.freed.notified();
            if self.lock().bytes <= SOFT_LIMIT {
                return;
            }
            freed.await;
        }
    }

    /// Takes the messages for one run.
    pub(crate) fn take(&self) -> Rows {
        let mut waiting = self.lock();
        let (mut all, mut taken) = (Rows::new(), 0);
        while taken < RUN_BYTES
            && let Some((bytes, rows)) = waiting.rows.pop_front()
        {
            taken += bytes;
            all.extend(rows);
        }
        waiting.bytes = waiting.bytes.saturating_sub(taken);
        waiting.is_due &= !waiting.rows.is_empty();
        drop(waiting);
        if taken > 0 {
            self.freed.notify_waiters();
        }
        all
    }

    /// Whether a run is due.
    pub(crate) fn has_work(&self) -> bool {
        self.lock().is_due
    }

    /// Waits for a message. May wake spuriously.
    pub(crate) async fn work(&self) {
        self.work.notified().await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_own_vote_causes_a_run_only_after_a_peer_has_replied() {
        let rows = |event| vec![(RelId(event), Row::default())];
        let inbox = Inbox::new();
        let vote = |awaits_reply| OwnRows {
            rows: rows(1),
            awaits_reply,
        };
        inbox.push_own(vote(Some(inbox.arrivals())));
        assert!(!inbox.has_work());
        let before = inbox.arrivals();
        inbox.push(rows(2));
        assert!(inbox.has_work());
        assert_eq!(inbox.take(), [rows(1), rows(2)].concat());
        for awaits_reply in [Some(before), None] {
            assert!(!inbox.has_work());
            inbox.push_own(vote(awaits_reply));
            assert!(inbox.has_work());
            assert_eq!(inbox.take(), rows(1));
        }
    }
}
