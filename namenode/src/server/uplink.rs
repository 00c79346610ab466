//! The state of a partition's link to the root partition, shared by the engine and the task that sends requests.

use crate::codec::decode::from_fields;
use crate::codec::event;
use boomfs_io::Io;
use boomfs_wire::{ClusterId, ReadOp};
use overlog::Row;
use overlog::ir::{Program, RelId};
use std::sync::{Mutex, MutexGuard, PoisonError};
use tokio::sync::Notify;

/// The latest row of `root_sync_request`: the root partition's ID and addresses, and the unsent request.
pub(super) type RootRequest = (ClusterId, Vec<String>, Option<ReadOp>);

/// The link to the root partition. It is idle in the root partition itself.
#[derive(Debug)]
pub(super) struct Uplink {
    /// `root_sync_request` and `root_replied`, unless the server runs other rules than the filesystem's.
    pub(super) events: Option<(RelId, RelId)>,
    asked: Mutex<RootRequest>,
    pub(super) wake: Notify,
}

impl Uplink {
    pub(crate) fn new(program: &Program) -> Uplink {
        let [asks, replied] = [("root_sync_request", 3), ("root_replied", 2)]
            .map(|(name, n)| event(program, name, n).ok());
        Uplink {
            events: asks.zip(replied),
            asked: Mutex::default(),
            wake: Notify::new(),
        }
    }

    pub(crate) fn asked(&self) -> MutexGuard<'_, RootRequest> {
        self.asked.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The event that [`Uplink::ask`] handles.
    pub(crate) fn observed(&self) -> Option<RelId> {
        self.events.map(|(asks, _)| asks)
    }

    /// Replaces the pending request.
    pub(crate) fn ask(&self, row: &Row) {
        match from_fields(row.as_bytes(), None) {
            Ok(asked) => *self.asked() = asked,
            Err(why) => {
                tracing::error!("the rules produced a malformed root_sync_request event: {why}")
            }
        }
        self.wake.notify_one();
    }

    /// Whether this NameNode belongs to another partition than the root partition.
    pub(crate) fn is_used(&self) -> bool {
        !self.asked().1.is_empty()
    }

    /// A random NameNode of the root partition, unless this is the root partition.
    pub(crate) fn any_root(&self, io: &Io) -> Option<String> {
        let addresses = &self.asked().1;
        let count = std::num::NonZeroU64::new(addresses.len() as u64)?;
        addresses.get((io.random_u64() % count) as usize).cloned()
    }
}
