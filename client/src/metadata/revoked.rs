//! The write leases and locks that a reclaimed session has lost to other clients. No I/O.

use crate::metadata::closes::stores_data;
use boomfs_wire::{Ino, Op};
use std::collections::HashMap;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Claim {
    Lease(Ino),
    Locks(Ino),
    Delegations,
}

impl Claim {
    /// What a command relies on if it is bound to an epoch.
    pub(crate) fn of(op: &Op) -> Option<Claim> {
        match op {
            Op::SetLocks { ino, .. } => Some(Claim::Locks(*ino)),
            Op::Punch { ino, .. } | Op::PrepareFile { ino } | Op::ReleaseLease { ino } => {
                Some(Claim::Lease(*ino))
            }
            Op::SetAttr {
                at, size: Some(_), ..
            } => Some(Claim::Lease(at.base)),
            Op::DelegateExisting { .. } => Some(Claim::Delegations),
            op => stores_data(op).map(Claim::Lease),
        }
    }
}

/// The first epoch and sequence number whose grants of a claim are valid.
#[derive(Debug, Default)]
pub(crate) struct Revoked(HashMap<Claim, (u64, u64)>);

impl Revoked {
    pub(crate) fn insert(&mut self, claim: Claim, epoch: u64, seq: u64) {
        self.0.insert(claim, (epoch, seq));
    }

    /// Whether a claim that was acquired in this epoch is lost.
    pub(crate) fn since_epoch(&self, claim: Claim, epoch: u64) -> bool {
        self.0.get(&claim).is_some_and(|(first, _)| epoch < *first)
    }

    /// Whether a claim that this command has acquired is lost. Its reply may arrive after the loss.
    pub(crate) fn since_command(&self, claim: Claim, seq: u64) -> bool {
        self.0.get(&claim).is_some_and(|(_, first)| seq < *first)
    }
}
