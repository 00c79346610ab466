//! Incremental block reports: a bounded queue of replica changes for each NameNode.

use crate::mutex::lock;
use boomfs_io::{Io, watch};
use boomfs_wire::{BlockId, ReplicaInfo, ToNameNode};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::Notify;

/// Maximum queued changes. On overflow, a full report is sent instead.
const MAX_WAITING: usize = 65_536;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Change {
    /// The replica's current state.
    There(ReplicaInfo),
    Gone,
}

#[derive(Default)]
struct Waiting {
    changes: BTreeMap<BlockId, Change>,
    /// A full report is due.
    overflow: bool,
    /// Send without waiting for the next heartbeat.
    urgent: bool,
    /// The sequence number of the latest change.
    added: u64,
    /// The request for a sync that is to be answered.
    synced: Option<u64>,
    /// Sent after the changes.
    messages: Vec<ToNameNode>,
}

/// Unsent changes for one NameNode.
pub(crate) struct Queue {
    /// The NameNode's partition. It hears only of that partition's blocks.
    pub partition: u32,
    waiting: Mutex<Waiting>,
    wake: Notify,
    sent: watch::Sender<Sent>,
}

/// Reporting progress for one NameNode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Sent {
    /// The sequence number of the last change sent.
    number: u64,
    /// Whether the NameNode has announced itself as leader.
    leads: bool,
}

/// Changes taken out to be sent.
pub(crate) struct Batch {
    pub changes: Vec<(BlockId, Change)>,
    /// A full report is due instead.
    pub full: bool,
    /// The sequence number to pass to [`Queue::sent`].
    pub number: u64,
    /// The request for a sync that is to be answered.
    pub synced: Option<u64>,
    pub messages: Vec<ToNameNode>,
}

impl Queue {
    fn new(partition: u32) -> Queue {
        Queue {
            partition,
            waiting: Mutex::new(Waiting::default()),
            wake: Notify::new(),
            sent: watch::Sender::new(Sent::default()),
        }
    }

    fn lock(&self) -> MutexGuard<'_, Waiting> {
        lock(&self.waiting)
    }

    fn put(&self, block: BlockId, change: Change, urgent: bool) -> u64 {
        let mut w = self.lock();
        w.added += 1;
        if w.changes.len() >= MAX_WAITING && !w.changes.contains_key(&block) {
            w.overflow = true;
            w.changes.clear();
        }
        if !w.overflow {
            w.changes.insert(block, change);
        }
        w.urgent |= urgent;
        if urgent {
            self.wake.notify_one();
        }
        w.added
    }

    /// Waits for an urgent change.
    pub(crate) async fn urgent(&self) {
        while !self.lock().urgent {
            self.wake.notified().await;
        }
    }

    /// Drains the queue.
    pub(crate) fn take(&self) -> Batch {
        let mut w = self.lock();
        w.urgent = false;
        Batch {
            changes: std::mem::take(&mut w.changes).into_iter().collect(),
            full: std::mem::take(&mut w.overflow),
            number: w.added,
            synced: w.synced.take(),
            messages: std::mem::take(&mut w.messages),
        }
    }

    /// Marks a batch as sent, either incrementally or in a full report.
    pub(crate) fn sent(&self, number: u64) {
        self.sent.change(|now| {
            let more = number > now.number;
            now.number = number.max(now.number);
            more
        });
    }

    fn leads(&self) -> bool {
        self.sent.get().leads
    }

    /// Records whether the NameNode is a connected leader.
    pub(crate) fn set_leads(&self, leads: bool) {
        self.sent.change(|now| {
            let other = now.leads != leads;
            now.leads = leads;
            other
        });
    }

    /// Sends a message after the changes so far.
    pub(crate) fn send(&self, message: ToNameNode) {
        let mut w = self.lock();
        w.messages.push(message);
        w.urgent = true;
        self.wake.notify_one();
    }

    /// Answers a request for a sync.
    pub(crate) fn synced(&self, number: u64) {
        let mut w = self.lock();
        w.synced = Some(number);
        w.urgent = true;
        self.wake.notify_one();
    }

    /// Requests an immediate full report.
    pub(crate) fn want_full(&self) {
        let mut w = self.lock();
        w.overflow = true;
        w.changes.clear();
        w.urgent = true;
        self.wake.notify_one();
    }
}

/// Distributes changes to the queues of all NameNodes.
#[derive(Default)]
pub(crate) struct Reporter {
    /// By partition.
    queues: Mutex<BTreeMap<u32, Vec<Arc<Queue>>>>,
}

/// A change's sequence number in each queue, for [`Reporter::wait`].
pub(crate) struct Ticket(Vec<(Arc<Queue>, u64)>);

impl Reporter {
    fn lock(&self) -> MutexGuard<'_, BTreeMap<u32, Vec<Arc<Queue>>>> {
        lock(&self.queues)
    }

    /// Adds the queue of a NameNode.
    pub(crate) fn add(&self, partition: u32) -> Arc<Queue> {
        let queue = Arc::new(Queue::new(partition));
        self.lock()
            .entry(partition)
            .or_default()
            .push(queue.clone());
        queue
    }

    /// Removes the queue of a NameNode that has left its partition.
    pub(crate) fn remove(&self, queue: &Arc<Queue>) {
        queue.set_leads(false);
        if let Some(queues) = self.lock().get_mut(&queue.partition) {
            queues.retain(|other| !Arc::ptr_eq(other, queue));
        }
    }

    /// `urgent` applies only to the leader, if one is known. Followers get the change with the next heartbeat, which
    /// saves them a message per small file.
    fn put(&self, block: BlockId, change: Change, urgent: bool) -> Ticket {
        let all = self.lock();
        let queues = all.get(&block.partition()).map_or(&[][..], Vec::as_slice);
        let leads: Vec<bool> = queues.iter().map(|q| q.leads()).collect();
        let nobody = !leads.contains(&true);
        let put = |(q, leads): (&Arc<Queue>, bool)| {
            (q.clone(), q.put(block, change, urgent && (leads || nobody)))
        };
        Ticket(queues.iter().zip(leads).map(put).collect())
    }

    /// Reports a change no later than the next heartbeat.
    pub(crate) fn changed(&self, info: ReplicaInfo) {
        self.put(info.block, Change::There(info), false);
    }

    /// Reports a change immediately.
    pub(crate) fn changed_now(&self, info: ReplicaInfo) -> Ticket {
        self.put(info.block, Change::There(info), true)
    }

    /// Sends a message to the leader of a block's partition, if one is connected.
    pub(crate) fn tell_leader(&self, block: BlockId, message: &ToNameNode) {
        let all = self.lock();
        let queues = all.get(&block.partition()).into_iter().flatten();
        queues
            .filter(|queue| queue.leads())
            .for_each(|queue| queue.send(message.clone()));
    }

    /// Reports a deletion immediately.
    pub(crate) fn gone(&self, block: BlockId) {
        self.put(block, Change::Gone, true);
    }

    /// Waits up to one second for a change to be sent to the leader. Followers may lag, because a new leader requests a
    /// full report.
    pub(crate) async fn wait(&self, io: &Io, ticket: Ticket) {
        let told = async {
            for (queue, number) in ticket.0 {
                let mut sent = queue.sent.subscribe();
                // The sender lives as long as the queue.
                let _ = sent
                    .wait_for(|now| !now.leads || now.number >= number)
                    .await;
            }
        };
        let _ = io.timeout(Duration::from_secs(1), told).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use boomfs_wire::Generation;

    fn info(block: u64, length: u64) -> ReplicaInfo {
        ReplicaInfo {
            block: BlockId(block),
            generation: Generation(1),
            length,
        }
    }

    #[test]
    fn later_changes_of_a_block_replace_earlier_ones() {
        let reporter = Reporter::default();
        let queue = reporter.add(0);
        reporter.changed(info(1, 0));
        reporter.changed(info(2, 0));
        reporter.changed(info(1, 9));
        reporter.gone(BlockId(2));
        let batch = queue.take();
        let expected = vec![
            (BlockId(1), Change::There(info(1, 9))),
            (BlockId(2), Change::Gone),
        ];
        assert_eq!(
            (batch.changes, batch.full, batch.number),
            (expected, false, 4)
        );
    }

    #[test]
    fn too_many_changes_become_a_full_report() {
        let reporter = Reporter::default();
        let queue = reporter.add(0);
        (0..=MAX_WAITING as u64).for_each(|b| reporter.changed(info(b, 0)));
        let batch = queue.take();
        assert!(batch.full && batch.changes.is_empty());
    }
}
