//! The result of a query, on its way from the coordinator to a client. A slow client gets fewer, larger updates.

use boomfs_wire::Failure;
use overlog::Row;
use std::collections::BTreeSet;
use std::sync::{Mutex, PoisonError};
use tokio::sync::Notify;

/// What the client has not been sent yet.
#[derive(Default)]
pub(crate) struct Update {
    pub added: BTreeSet<Row>,
    pub removed: BTreeSet<Row>,
    /// The rows complete the result as of this timestamp.
    pub time: Option<u64>,
    pub warnings: Vec<String>,
    pub failure: Option<Failure>,
}

#[derive(Default)]
pub(crate) struct Outbox {
    update: Mutex<Update>,
    ready: Notify,
}

impl Outbox {
    fn change(&self, change: impl FnOnce(&mut Update)) {
        change(&mut self.update.lock().unwrap_or_else(PoisonError::into_inner));
        self.ready.notify_one();
    }

    /// Adds net changes.
    pub(crate) fn publish(&self, changes: impl Iterator<Item = (Row, bool)>, time: u64) {
        self.change(|update| {
            update.time = Some(time);
            for (row, is_added) in changes {
                let (own, opposite) = match is_added {
                    true => (&mut update.added, &mut update.removed),
                    false => (&mut update.removed, &mut update.added),
                };
                if !opposite.remove(&row) {
                    own.insert(row);
                }
            }
        });
    }

    pub(crate) fn warn(&self, warning: String) {
        self.change(|update| update.warnings.push(warning));
    }

    pub(crate) fn fail(&self, failure: Failure) {
        self.change(|update| update.failure = Some(failure));
    }

    /// Waits for an update. Canceling this call loses none.
    pub(crate) async fn take(&self) -> Update {
        self.ready.notified().await;
        std::mem::take(&mut self.update.lock().unwrap_or_else(PoisonError::into_inner))
    }
}
