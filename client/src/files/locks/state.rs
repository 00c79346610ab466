//! The lock state of one file. No I/O.

use crate::files::locks::ranges::{Origins, Table};
use crate::limits;
use crate::retry::nanos;
use crate::sync::Mutex;
use boomfs_wire::FileLock;
use std::collections::BTreeSet;
use tokio::sync::Notify;

#[derive(Default)]
pub struct LockedFile {
    /// Held by who changes locks, also while the NameNode is asked: one change after the other.
    pub state: tokio::sync::Mutex<LockState>,
    pub holders: Mutex<Holders>,
    /// Some locks are gone, here or elsewhere.
    pub freed: Notify,
    pub fairness: Mutex<Fairness>,
}

/// What can be seen of the locks without waiting for who changes them.
#[derive(Default)]
pub struct Holders {
    /// The session that has them.
    pub epoch: u64,
    pub owners: BTreeSet<u64>,
    pub handles: BTreeSet<u64>,
}

#[derive(Default)]
pub struct LockState {
    /// The session that has them.
    pub epoch: u64,
    pub table: Table,
    pub origins: Origins,
    /// The NameNode leaves the locks of this file to this client.
    pub delegated: bool,
    /// The NameNode may have something else than the table says, for an answer did not come.
    pub in_doubt: bool,
    /// What it has, if not.
    pub published: Vec<FileLock>,
    /// Since when the session has locks of the file.
    pub since_ns: u64,
    pub used_ns: u64,
}

impl LockState {
    /// Neither this client nor the NameNode knows of any lock here.
    pub fn is_unused(&self) -> bool {
        self.table.is_empty() && !self.delegated && !self.in_doubt
    }
}

/// Others wait for locks that this client has: its programs leave them a turn. All on the monotonic clock, ns.
#[derive(Default)]
pub struct Fairness {
    /// When others asked last.
    pub asked_ns: Option<u64>,
    /// They did since this client last gave something back.
    pub wanted: bool,
    pub yield_until_ns: u64,
}

impl Fairness {
    pub fn contend(&mut self, now_ns: u64) {
        if !self.wanted {
            self.yield_until_ns = now_ns + nanos(limits::LOCK_TURN);
        }
        (self.asked_ns, self.wanted) = (Some(now_ns), true);
    }

    pub fn release(&mut self, now_ns: u64) {
        if std::mem::take(&mut self.wanted) {
            self.yield_until_ns = now_ns + nanos(limits::LOCK_TURN);
        }
    }

    /// Nobody else has asked for long.
    pub fn is_uncontended(&self, now_ns: u64) -> bool {
        let age = |asked_ns| now_ns.saturating_sub(asked_ns) >= nanos(limits::LOCK_CONTENTION_TTL);
        self.asked_ns.is_none_or(age)
    }
}

impl LockedFile {
    pub fn update_holders(&self, state: &LockState) {
        *self.holders.lock() = Holders {
            epoch: state.epoch,
            owners: state.table.owners(),
            handles: state.origins.handles(),
        };
    }
}
