//! The cached contents of directories that are delegated to this session. No I/O.
//!
//! **Invariant:** the cache equals the NameNode's state after all queued commands have been committed. Every command
//! passes through here when it is queued. If its effect on a directory cannot be predicted, that directory is evicted
//! and is served by the NameNode again, although the session still holds its delegation.

use crate::limits;
use crate::metadata::first_blocks::FirstBlocks;
use crate::retry::nanos;
use boomfs_wire::{Answer, At, Attr, Ino, Kind, Name, Op, ReadOp, SetTime};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;

/// The entries of a cached directory.
#[derive(Debug, Default)]
pub struct Dir {
    pub names: HashMap<Name, (Ino, Kind)>,
    /// Parent and name, if the parent is not cached.
    pub top: Option<(Ino, Name)>,
}

/// A cached directory, or a file with all its links in cached directories.
#[derive(Debug)]
pub struct CachedInode {
    pub attr: Attr,
    /// The parent of each link.
    pub dirs: Vec<Ino>,
}

/// An estimate of cluster time that is never ahead of the leader, provided that clocks run at the same rate.
#[derive(Debug, Default)]
pub(super) struct Clock {
    observed_ns: i64,
    observed_mono_ns: u64,
    last_ns: i64,
}

impl Clock {
    /// Synchronizes with the timestamp of a reply that just arrived.
    fn observe(&mut self, stamp_ns: i64, mono_ns: u64) {
        (self.observed_ns, self.observed_mono_ns) = (stamp_ns, mono_ns);
        self.last_ns = self.last_ns.max(stamp_ns);
    }

    /// A timestamp later than all earlier ones.
    pub fn next(&mut self, mono_ns: u64) -> i64 {
        let since = i64::try_from(mono_ns.saturating_sub(self.observed_mono_ns)).unwrap_or(0);
        let now_ns = self.observed_ns.saturating_add(since);
        self.last_ns = now_ns.max(self.last_ns + 1);
        self.last_ns
    }
}

#[derive(Debug, Default)]
pub struct Delegations {
    /// Request delegations for new directories.
    pub(super) enabled: bool,
    /// After a recall, no delegations are requested until this monotonic time.
    pause_until_ns: u64,
    pub(super) dirs: HashMap<Ino, Dir>,
    pub(super) inodes: HashMap<Ino, CachedInode>,
    /// Cached directories whose parents are not cached, by parent and name.
    tops: HashMap<(Ino, Name), Ino>,
    /// The delegations that the session holds, cached or not.
    pub(super) held: HashSet<Ino>,
    /// How often all delegations were returned.
    pub(super) returns: u64,
    /// Reserved inode numbers.
    pub(super) free_inodes: Range<u64>,
    pub(super) clock: Clock,
    pub(super) first_blocks: FirstBlocks,
    /// The cluster's defaults for new inodes.
    pub(super) block_size: u64,
    pub(super) replication: u32,
    /// Each locally completed command gets the next ticket.
    tickets: u64,
    /// The tickets of uncommitted commands.
    undecided: BTreeSet<u64>,
    /// For each inode, the last uncommitted ticket that changes it.
    changing: HashMap<Ino, u64>,
}

impl Delegations {
    pub fn add_inodes(&mut self, first: Ino, count: u64) {
        self.free_inodes = first.0..first.0.saturating_add(count);
    }

    /// Replaces attributes in a reply with newer cached ones. If the inode was just evicted, returns the ticket that
    /// the reply may lack; otherwise 0.
    pub fn overlay(&self, answer: &mut Answer) -> u64 {
        let newer = |attr: &mut Attr| {
            if let Some(known) = self.inodes.get(&attr.ino) {
                attr.clone_from(&known.attr);
            }
        };
        match answer {
            Answer::Attr(attr) if self.inodes.contains_key(&attr.ino) => newer(attr),
            Answer::Attr(attr) => return self.changing.get(&attr.ino).copied().unwrap_or(0),
            Answer::Entries { entries, .. } => {
                entries.iter_mut().for_each(|entry| newer(&mut entry.attr));
            }
            _ => {}
        }
        0
    }

    pub fn attr(&self, ino: Ino) -> Option<&Attr> {
        Some(&self.inodes.get(&ino)?.attr)
    }

    /// Whether the session holds a delegation for the directory, cached or not.
    pub fn is_delegated(&self, dir: Ino) -> bool {
        self.held.contains(&dir)
    }

    /// Records the delegation of a new directory. `returns` is the count when the `Mkdir` was queued; a later return
    /// covers this delegation too.
    pub fn begin(&mut self, attr: &Attr, place: (Ino, Name), returns: u64, mono_ns: u64) {
        self.clock.observe(attr.ctime_ns, mono_ns);
        if returns != self.returns {
            return;
        }
        self.held.insert(attr.ino);
        // Only the NameNode applies default ACLs. During a pause the delegation is about to be returned.
        if attr.extended || self.is_paused(mono_ns) {
            return;
        }
        let dirs = vec![place.0];
        self.tops.insert(place.clone(), attr.ino);
        let new = Dir {
            names: HashMap::new(),
            top: Some(place),
        };
        self.dirs.insert(attr.ino, new);
        let attr = attr.clone();
        self.inodes.insert(attr.ino, CachedInode { attr, dirs });
    }

    /// Updates or evicts the cache for a command that the NameNode will run. Returns the command's timestamp if its
    /// effect was predicted.
    pub fn observe(&mut self, op: &mut Op, mono_ns: u64) -> Option<i64> {
        self.first_blocks.invalidate(op);
        match op {
            Op::Commit {
                ino,
                size,
                blocks,
                mtime,
                ..
            }
            | Op::CommitSparse {
                ino,
                size,
                blocks,
                mtime,
                ..
            } => {
                let written = blocks.iter().map(|(_, _, length)| *length).max();
                return self.predict_commit(*ino, *size, written, *mtime);
            }
            Op::SetAttr { at, size, .. } => {
                let (at, truncates) = (at.clone(), size.is_some());
                if let ([], Some(known)) = (at.path.as_slice(), self.inodes.get(&at.base)) {
                    let is_dir = known.attr.kind == Kind::Dir;
                    if !truncates || !self.predict_truncate(op, mono_ns) {
                        match is_dir {
                            true => self.evict(at.base),
                            false => self.evict_parents(at.base),
                        }
                        return None;
                    }
                    return Some(self.clock.last_ns);
                }
                self.evict_entry(&at);
            }
            Op::Mkdir { at, lend, .. } => {
                *lend = self.enabled && !self.is_paused(mono_ns) && at.path.len() == 1;
                self.evict_entry(at);
            }
            Op::Create { at, .. }
            | Op::Symlink { at, .. }
            | Op::Unlink { at }
            | Op::Rmdir { at }
            | Op::RemoveTree { at } => self.evict_entry(at),
            // The attribute may be an ACL, which affects permissions.
            Op::SetXattr { ino, .. } => match self.dirs.contains_key(ino) {
                true => self.evict(*ino),
                false => self.evict_parents(*ino),
            },
            // Only the NameNode knows the resulting allocation.
            Op::Punch { ino, .. } => self.evict_parents(*ino),
            Op::Link { ino, at } => {
                self.evict_parents(*ino);
                self.evict_entry(at);
            }
            Op::Rename { from, to, .. } | Op::RenameWhiteout { from, to, .. } => {
                self.evict_entry(from);
                self.evict_entry(to);
            }
            Op::ReturnLoans | Op::CloseSession => {
                self.evict_all();
                self.held.clear();
                self.returns += 1;
            }
            // These change no cached entry or attribute.
            Op::ReserveInodes { .. }
            | Op::TmpFile { .. }
            | Op::AcquireLease { .. }
            | Op::ReleaseLease { .. }
            | Op::AddBlock { .. }
            | Op::CopyBlock { .. }
            | Op::ReserveGeneration { .. }
            | Op::CommitGeneration { .. }
            | Op::SetLocks { .. }
            | Op::SetQuota { .. } => {}
            // Any other command might change anything.
            _ => {
                self.evict_all();
                self.first_blocks.0.clear();
            }
        }
        None
    }

    /// Evicts an entry and its parent directory.
    fn evict_entry(&mut self, at: &At) {
        match at.path.as_slice() {
            [] => self.evict(at.base),
            [name] => {
                // The parent first: that enters its subdirectories in `tops`.
                self.evict(at.base);
                if let Some(dir) = self.tops.get(&(at.base, name.clone())) {
                    self.evict(*dir);
                }
            }
            // Only the NameNode can resolve a longer path.
            _ => self.evict_all(),
        }
    }

    /// Evicts a directory and its files. Its subdirectories stay cached.
    pub fn evict(&mut self, dir: Ino) {
        let Some(Dir { names, top }) = self.dirs.remove(&dir) else {
            return;
        };
        if let Some(top) = top {
            self.tops.remove(&top);
        }
        self.inodes.remove(&dir);
        for (name, (ino, _)) in names {
            match self.dirs.get_mut(&ino) {
                Some(below) => {
                    below.top = Some((dir, name.clone()));
                    self.tops.insert((dir, name), ino);
                }
                None => drop(self.inodes.remove(&ino)),
            }
        }
    }

    /// Evicts a file and every directory that links to it.
    fn evict_parents(&mut self, ino: Ino) {
        if let Some(known) = self.inodes.remove(&ino) {
            known.dirs.into_iter().for_each(|dir| self.evict(dir));
        }
    }

    pub fn evict_all(&mut self) {
        self.dirs.clear();
        self.inodes.clear();
        self.tops.clear();
    }

    /// Whether a recall is in progress or ended recently.
    pub fn is_paused(&self, mono_ns: u64) -> bool {
        mono_ns < self.pause_until_ns
    }

    /// Starts a recall: evicts the cache and stops requesting delegations.
    pub fn pause(&mut self) {
        self.evict_all();
        self.pause_until_ns = u64::MAX;
    }

    /// Ends a recall. Delegations resume after a delay.
    pub fn end_pause(&mut self, mono_ns: u64) {
        self.pause_until_ns = mono_ns.saturating_add(nanos(limits::DELEGATION_PAUSE));
    }

    /// Drops the state of an expired session.
    pub fn lose(&mut self) {
        self.evict_all();
        self.held.clear();
        self.returns += 1;
        self.free_inodes = 0..0;
        self.first_blocks.0.clear();
        self.changing.clear();
        self.undecided.clear();
    }

    /// Registers a locally completed command.
    pub fn issue_ticket(&mut self, changes: &[Ino]) -> u64 {
        self.tickets += 1;
        self.undecided.insert(self.tickets);
        for ino in changes {
            self.changing.insert(*ino, self.tickets);
        }
        self.tickets
    }

    /// Retires a ticket.
    pub fn decided(&mut self, ticket: u64, changes: &[Ino]) {
        self.undecided.remove(&ticket);
        for ino in changes {
            if self.changing.get(ino) == Some(&ticket) {
                self.changing.remove(ino);
            }
        }
    }

    /// The number of uncommitted tickets.
    pub fn undecided(&self) -> usize {
        self.undecided.len()
    }

    /// The most recent ticket.
    pub fn last(&self) -> u64 {
        self.tickets
    }

    /// Whether all tickets up to this one are committed.
    pub fn is_committed(&self, upto: u64) -> bool {
        self.undecided.first().is_none_or(|first| *first > upto)
    }

    /// The ticket that must be committed before the NameNode can serve a read request, or 0.
    pub fn dependency(&self, op: &ReadOp) -> u64 {
        let ticket = match op {
            ReadOp::Lookup { at, .. } if at.path.len() <= 1 => self.changing.get(&at.base),
            ReadOp::ReadDir { ino, .. }
            | ReadOp::NextCookie { ino }
            | ReadOp::ReadLink { ino }
            | ReadOp::Xattrs { ino }
            | ReadOp::Locate { ino, .. } => self.changing.get(ino),
            ReadOp::StatFs | ReadOp::Status | ReadOp::Identify | ReadOp::CallBack => None,
            // Longer paths and unlisted requests may depend on any queued command.
            _ => self.undecided.last(),
        };
        ticket.copied().unwrap_or(0)
    }

    /// Applies a truncation to the cache. Returns false if its effect cannot be predicted.
    fn predict_truncate(&mut self, op: &Op, mono_ns: u64) -> bool {
        let Op::SetAttr {
            at,
            mode: None,
            uid: None,
            gid: None,
            size: Some(size),
            atime: None,
            mtime: None,
        } = op
        else {
            return false;
        };
        let Some(known) = self.inodes.get_mut(&at.base) else {
            return false;
        };
        let attr = &mut known.attr;
        // With several blocks the result depends on the holes; with setuid or setgid, on the caller.
        let has_set_id = attr.mode & (SET_UID | SET_GID) != 0;
        if attr.kind != Kind::File || has_set_id || *size > 0 && attr.size > attr.block_size {
            return false;
        }
        let at_ns = self.clock.next(mono_ns);
        attr.allocated = attr.allocated.min(*size);
        attr.size = *size;
        (attr.mtime_ns, attr.ctime_ns) = (at_ns, at_ns);
        attr.contents = at_ns.cast_unsigned();
        true
    }

    /// Applies a commit to the cache and returns its timestamp. That is the time of the last write, which applications
    /// have already seen as the ctime.
    fn predict_commit(
        &mut self,
        ino: Ino,
        size: u64,
        written: Option<u64>,
        mtime: Option<SetTime>,
    ) -> Option<i64> {
        let attr = &mut self.inodes.get_mut(&ino)?.attr;
        let written_ns = match mtime {
            Some(SetTime::At(ns)) => ns,
            _ => attr.ctime_ns,
        };
        let later_ns = attr.contents.cast_signed().saturating_add(1);
        let at_ns = written_ns.max(attr.ctime_ns).max(later_ns);
        attr.size = size;
        attr.allocated = match written {
            Some(length) if size <= attr.block_size => length,
            // An upper bound, until the reply accounts for holes.
            Some(_) => attr.allocated.max(size),
            None => attr.allocated,
        };
        attr.mtime_ns = mtime.map_or(attr.mtime_ns, |set| resolve_time(set, at_ns));
        attr.ctime_ns = at_ns;
        attr.contents = at_ns.cast_unsigned();
        Some(at_ns)
    }

    /// Adopts the allocated size from the reply to a commit.
    pub fn allocated(&mut self, answer: &Attr) {
        if let Some(known) = self.inodes.get_mut(&answer.ino) {
            known.attr.allocated = answer.allocated;
        }
    }
}

pub fn resolve_time(set: SetTime, now_ns: i64) -> i64 {
    match set {
        SetTime::Now => now_ns,
        SetTime::At(ns) => ns,
    }
}

pub const SET_UID: u32 = 0o4000;
pub const SET_GID: u32 = 0o2000;
