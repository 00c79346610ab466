//! The lock state of one file. No I/O.

use crate::files::locks::ranges::{Origins, Table};
use crate::limits;
use crate::retry::nanos;
use crate::sync::Mutex;
use boomfs_wire::FileLock;
use std::collections::BTreeSet;
use tokio::sync::Notify;

#[derive(Default)]
pub(crate) struct LockedFile {
    /// Serializes lock changes, including their requests to the NameNode.
    pub state: tokio::sync::Mutex<LockState>,
    pub holders: Mutex<Holders>,
    /// Notified when this or another client releases locks.
    pub freed: Notify,
    pub fairness: Mutex<Fairness>,
    /// The number of the NameNode's last grant.
    pub grant: Mutex<u64>,
}

/// A summary that can be read while a lock change is in progress.
#[derive(Default)]
pub(crate) struct Holders {
    /// The session that holds the locks.
    pub epoch: u64,
    pub owners: BTreeSet<u64>,
    pub handles: BTreeSet<u64>,
    pub pids: BTreeSet<u32>,
}

#[derive(Default)]
pub(crate) struct LockState {
    /// The session that holds the locks.
    pub epoch: u64,
    pub table: Table,
    pub origins: Origins,
    /// The NameNode has delegated the file's locks to this client.
    pub delegated: bool,
    /// A request got no reply or an unlock was refused, so the NameNode's state may differ.
    pub in_doubt: bool,
    /// The locks recorded at the NameNode, unless `in_doubt`.
    pub published: Vec<FileLock>,
    /// When the file last went from unlocked to locked.
    pub since_ns: u64,
    pub used_ns: u64,
}

impl LockState {
    /// Records that the NameNode has no lock state for the file any more.
    pub(crate) fn forget_published(&mut self) {
        (self.delegated, self.in_doubt) = (false, false);
        self.published.clear();
    }

    /// Neither the client nor the NameNode has lock state for the file.
    pub(crate) fn is_unused(&self) -> bool {
        self.table.is_empty() && !self.delegated && !self.in_doubt
    }
}

/// Keeps local processes from starving other clients. Times are monotonic.
#[derive(Default)]
pub(crate) struct Fairness {
    /// When another client last requested a lock.
    pub asked_ns: Option<u64>,
    /// Another client has requested a lock since the last unlock.
    pub wanted: bool,
    pub yield_until_ns: u64,
}

impl Fairness {
    pub(crate) fn contend(&mut self, now_ns: u64) {
        if !self.wanted {
            self.yield_until_ns = now_ns + nanos(limits::LOCK_TURN);
        }
        (self.asked_ns, self.wanted) = (Some(now_ns), true);
    }

    pub(crate) fn release(&mut self, now_ns: u64) {
        if std::mem::take(&mut self.wanted) {
            self.yield_until_ns = now_ns + nanos(limits::LOCK_TURN);
        }
    }

    pub(crate) fn is_uncontended(&self, now_ns: u64) -> bool {
        let age = |asked_ns| now_ns.saturating_sub(asked_ns) >= nanos(limits::LOCK_CONTENTION_TTL);
        self.asked_ns.is_none_or(age)
    }
}

impl LockedFile {
    pub(crate) fn update_holders(&self, state: &LockState) {
        *self.holders.lock() = Holders {
            epoch: state.epoch,
            owners: state.table.owners(),
            handles: state.origins.handles(),
            pids: state.table.pids(),
        };
    }
}
