//! Session renewals and the open inodes that they list. No I/O.

use crate::hash::HashMap;
use crate::limits;
use crate::retry::nanos;
use boomfs_wire::{Attr, Ino, ToNameNode};
use std::collections::HashSet;

#[derive(Debug, Default)]
struct Opened {
    count: u64,
    unlinked: bool,
}

#[derive(Default)]
pub(crate) struct Renewals {
    /// A renewal is awaiting its reply.
    pub in_flight: bool,
    /// Renew ahead of schedule.
    pub renew_now: bool,
    count: u64,
    opened: HashMap<Ino, Opened>,
    /// What an earlier process had open. It is listed until this one has taken it over.
    inherited: Vec<Ino>,
    /// The inodes in the last renewal.
    listed: HashSet<Ino>,
    /// When the oldest unconfirmed renewal was sent.
    sent_ns: Option<u64>,
    /// When the last confirmed renewal was sent.
    pub(super) confirmed_ns: Option<u64>,
}

impl Renewals {
    /// Continues after an earlier process, which had a lower `generation`. The NameNode releases a file only for a
    /// renewal with a higher number than the last one that has listed it.
    pub(super) fn inherit(&mut self, generation: u64, open: Vec<Ino>) {
        (self.count, self.inherited) = (generation << u32::BITS, open);
    }

    pub(crate) fn release_inherited(&mut self) {
        self.inherited = Vec::new();
    }

    pub(crate) fn note_renewal(&mut self, mono_ns: u64) {
        if !self.in_flight {
            self.sent_ns = Some(mono_ns);
        }
        self.in_flight = true;
    }

    /// Whether a recent confirmed renewal guarantees that the session has not expired.
    pub(crate) fn is_alive(&self, mono_ns: u64) -> bool {
        let age = |at_ns: u64| mono_ns.saturating_sub(at_ns) < nanos(limits::DELEGATION_VALID);
        self.confirmed_ns.is_some_and(age)
    }

    pub(crate) fn confirm(&mut self) {
        self.in_flight = false;
        self.confirmed_ns = self.sent_ns.take().max(self.confirmed_ns);
    }

    pub(crate) fn reconnect(&mut self) {
        (self.in_flight, self.sent_ns) = (false, None);
    }

    pub(crate) fn is_open(&self, ino: Ino) -> bool {
        self.opened.contains_key(&ino)
    }

    /// Whether the NameNode still considers a closed inode open.
    pub(crate) fn closed_since_renewal(&self, ino: Ino) -> bool {
        self.listed.contains(&ino) && !self.opened.contains_key(&ino)
    }

    pub(crate) fn note_nlink(&mut self, attr: &Attr) {
        if let Some(opened) = self.opened.get_mut(&attr.ino) {
            opened.unlinked = attr.nlink == 0;
        }
    }

    pub(crate) fn note_open(&mut self, ino: Ino) {
        self.opened.entry(ino).or_default().count += 1;
    }

    pub(crate) fn note_unlinked(&mut self, ino: Ino) {
        if let Some(opened) = self.opened.get_mut(&ino) {
            opened.unlinked = true;
        }
    }

    /// Records a close. Returns true if an early renewal should let the NameNode reclaim the unlinked file.
    pub(crate) fn note_close(&mut self, ino: Ino) -> bool {
        let Some(opened) = self.opened.get_mut(&ino) else {
            return false;
        };
        opened.count = opened.count.saturating_sub(1);
        let (is_closed, is_unlinked) = (opened.count == 0, opened.unlinked);
        if is_closed {
            self.opened.remove(&ino);
        }
        let tells = is_closed && is_unlinked && self.closed_since_renewal(ino);
        self.renew_now |= tells;
        tells
    }

    /// Whether an extra renewal is affordable. Each one lists every open file.
    pub(crate) fn is_renewal_cheap(&self) -> bool {
        self.opened.len() <= limits::CHEAP_RENEWAL
    }

    /// Builds a renewal, split into messages of at most `each` inodes. It lists all open inodes, because any of them
    /// may have been unlinked without this client's knowledge.
    pub(crate) fn renewal(&mut self, each: usize) -> Vec<ToNameNode> {
        let mut inodes: Vec<Ino> = self.opened.keys().copied().collect();
        inodes.extend(&self.inherited);
        inodes.sort_unstable();
        inodes.dedup();
        self.listed = inodes.iter().copied().collect();
        self.count += 1;
        let mut parts: Vec<&[Ino]> = inodes.chunks(each).collect();
        let last = parts.pop().unwrap_or_default();
        let part = |open: &[Ino], ends| ToNameNode::Renew {
            open: open.to_vec(),
            number: self.count,
            ends,
        };
        let others = parts.iter().map(|open| part(open, false));
        others.chain([part(last, true)]).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn closing_a_listed_inode_renews_at_once_if_it_is_unlinked() {
        let mut state = Renewals::default();
        state.note_open(Ino(1));
        state.note_open(Ino(2));
        state.note_unlinked(Ino(2));
        state.renewal(2);
        assert!(!state.note_close(Ino(1)) && !state.renew_now);
        assert!(state.note_close(Ino(2)) && state.renew_now);
    }

    #[test]
    fn a_renewal_names_all_open_inodes_in_parts() {
        let mut state = Renewals::default();
        for ino in [1, 2, 2, 3] {
            state.note_open(Ino(ino));
        }
        state.note_close(Ino(1));
        state.note_close(Ino(2));
        let part = |open: &[u64], number, ends| ToNameNode::Renew {
            open: open.iter().map(|ino| Ino(*ino)).collect(),
            number,
            ends,
        };
        assert_eq!(state.renewal(2), [part(&[2, 3], 1, true)]);
        state.note_open(Ino(7));
        let parts = [part(&[2, 3], 2, false), part(&[7], 2, true)];
        assert_eq!(state.renewal(2), parts);
        for ino in [2, 3, 7] {
            state.note_close(Ino(ino));
        }
        assert_eq!(state.renewal(2), [part(&[], 3, true)]);
    }
}
