//! The cached contents of directories that are delegated to this session. No I/O.
//!
//! **Invariant:** the cache equals the NameNode's state after all queued commands have been committed. Every command
//! passes through here when it is queued. If its effect on a directory cannot be predicted, that directory is evicted
//! and is served by the NameNode again, although the session still holds its delegation. A client that requests existing
//! directories reads it back later (`loading.rs`).

use crate::hash::HashMap;
use crate::limits;
use crate::metadata::clock::Clock;
use crate::metadata::directory::{Dir, Quota, Target};
use crate::metadata::first_blocks::FirstBlocks;
use crate::metadata::policy::Policy;
use crate::metadata::races::{Races, Touch};
use crate::retry::nanos;
use boomfs_wire::{Answer, At, Attr, Caller, Ino, Kind, Name, Op, ReadOp, SetTime};
use std::collections::{BTreeSet, VecDeque};
use std::ops::Range;

/// Bytes that an entry adds to a directory's size.
pub(crate) const ENTRY: u64 = 32;

/// A cached directory, or a file with all its links in cached directories.
#[derive(Debug)]
pub(crate) struct CachedInode {
    pub attr: Attr,
    /// The parent of each link of a file.
    pub dirs: Vec<Ino>,
}

#[derive(Debug, Default)]
pub(crate) struct Delegations {
    /// Request delegations for new directories.
    pub(super) enabled: bool,
    /// Request them for existing directories too.
    pub(super) wants_existing: bool,
    /// The NameNode has granted such a request since the last return.
    pub(super) covers_files: bool,
    pub(super) policy: Policy,
    pub(super) races: Races,
    /// An upper bound on the cached names that have no cached inode.
    pub(super) bare_names: usize,
    /// After a recall, no delegations are requested until this monotonic time.
    pause_until_ns: u64,
    pub(super) dirs: HashMap<Ino, Dir>,
    pub(super) inodes: HashMap<Ino, CachedInode>,
    /// The cached directories, by parent and name.
    places: HashMap<(Ino, Name), Ino>,
    /// The delegations that the session holds, cached or not, each with the operations that must pass before it is read
    /// back into the cache.
    pub(super) held: HashMap<Ino, usize>,
    /// Delegated directories that were not read yet, in the order of their grants.
    pub(super) unread: VecDeque<Ino>,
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
    /// The last ticket at the time of the last eviction. The cache can no longer supply the effects of earlier ones.
    pub(super) evicted: u64,
    /// Counts evictions, and commands whose effect is not predicted.
    pub(super) evictions: u64,
    /// The tickets of uncommitted commands.
    undecided: BTreeSet<u64>,
    /// For each inode, the last uncommitted ticket that changes it.
    changing: HashMap<Ino, u64>,
}

impl Delegations {
    pub(crate) fn add_inodes(&mut self, first: Ino, count: u64) {
        self.free_inodes = first.0..first.0.saturating_add(count);
    }

    /// Replaces attributes in a reply with newer cached ones. Later timestamps exceed those in the reply.
    pub(crate) fn overlay(&mut self, answer: &mut Answer) {
        let mut newer = |attr: &mut Attr| {
            self.clock.reach(attr.ctime_ns);
            if let Some(known) = self.inodes.get(&attr.ino) {
                attr.clone_from(&known.attr);
            }
        };
        match answer {
            Answer::Attr(attr) => newer(attr),
            Answer::Entries { entries, .. } => {
                entries.iter_mut().for_each(|entry| newer(&mut entry.attr));
            }
            _ => {}
        }
    }

    /// Shows a read in a cached file's `atime`, as `rules/reads/report_reads.olg` will.
    pub(crate) fn note_read(&mut self, ino: Ino, at_ns: i64) {
        const DAY_NS: i64 = 86_400_000_000_000;
        if let Some(CachedInode { attr, .. }) = self.inodes.get_mut(&ino)
            && attr.atime_ns < at_ns
            && attr.ctime_ns <= at_ns
            && attr.atime_ns <= attr.mtime_ns.max(attr.ctime_ns).max(at_ns - DAY_NS)
        {
            attr.atime_ns = at_ns;
        }
    }

    /// The target of a name in a cached directory. `None` if it is unknown.
    pub(crate) fn entry(&self, at: &At) -> Option<Target> {
        let [name] = at.path.as_slice() else {
            return None;
        };
        self.dirs.get(&at.base)?.get(name)
    }

    pub(crate) fn attr(&self, ino: Ino) -> Option<&Attr> {
        Some(&self.inodes.get(&ino)?.attr)
    }

    /// Whether the session holds a delegation for the directory, cached or not.
    pub(crate) fn is_delegated(&self, dir: Ino) -> bool {
        self.held.contains_key(&dir)
    }

    /// The cached directory that has this name, also if its parent is not cached.
    pub(crate) fn directory_at(&self, at: &At) -> Option<Ino> {
        let [name] = at.path.as_slice() else {
            return None;
        };
        self.places.get(&(at.base, name.clone())).copied()
    }

    /// Records the delegation of a new directory. `returns` is the count when the `Mkdir` was queued; a later return
    /// covers this delegation too.
    pub(crate) fn begin(&mut self, attr: &Attr, place: (Ino, Name), returns: u64, mono_ns: u64) {
        if returns != self.returns {
            return;
        }
        self.held.insert(attr.ino, 0);
        // Only the NameNode applies default ACLs. During a pause the delegation is about to be returned.
        if attr.extended || self.is_paused(mono_ns) {
            return;
        }
        let quota = Quota::SameAs(place.0);
        self.add_directory(attr.clone(), Dir::empty(place, quota));
    }

    pub(super) fn add_directory(&mut self, attr: Attr, dir: Dir) {
        self.places
            .extend(dir.place.clone().map(|place| (place, attr.ino)));
        let dirs = Vec::new();
        self.dirs.insert(attr.ino, dir);
        self.inodes.insert(attr.ino, CachedInode { attr, dirs });
    }

    pub(super) fn remove_directory(&mut self, ino: Ino) -> Option<Dir> {
        let dir = self.dirs.remove(&ino)?;
        if let Some(place) = &dir.place {
            self.places.remove(place);
        }
        self.drop_inode(ino);
        Some(dir)
    }

    fn drop_inode(&mut self, ino: Ino) -> Option<CachedInode> {
        self.races.note(&Touch::Inode(ino));
        self.inodes.remove(&ino)
    }

    /// Updates or evicts the cache for a command that the NameNode will run. Returns the command's timestamp if its
    /// effect was predicted.
    pub(crate) fn observe(&mut self, op: &mut Op, mono_ns: u64) -> Option<i64> {
        self.first_blocks.invalidate(op);
        let predicted = match op {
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
                self.predict_commit(*ino, *size, written, *mtime)
            }
            Op::SetAttr { .. } => self
                .predict_truncate(op, mono_ns)
                .then_some(self.clock.last()),
            Op::Mkdir { at, delegate, .. } => {
                *delegate = self.enabled && !self.is_paused(mono_ns) && at.path.len() == 1;
                None
            }
            Op::Create {
                kind: Kind::File,
                lease: true,
                ino: Ino(0),
                block,
                ..
            } => {
                // A leader that does not report its clock is of release 0.1.2, and would not check the quota.
                *block |= self.enabled && self.first_blocks.expects_data && self.clock.is_reported;
                None
            }
            Op::ReturnLoans | Op::CloseSession => {
                self.forget_delegations();
                return None;
            }
            _ => None,
        };
        if predicted.is_none() {
            for touch in Touch::of(op) {
                if touch == Touch::Everything {
                    self.first_blocks.blocks.clear();
                }
                self.evict(touch);
            }
        }
        predicted
    }

    /// Evicts what a command may change.
    fn evict(&mut self, touch: Touch) {
        self.races.note(&touch);
        self.evictions += 1;
        match touch {
            Touch::Inode(dir) if self.dirs.contains_key(&dir) => self.evict_directory(dir),
            // A file is evicted with every directory that links to it.
            Touch::Inode(file) => {
                let parents = self.inodes.remove(&file).map(|known| known.dirs);
                parents
                    .into_iter()
                    .flatten()
                    .for_each(|dir| self.evict_directory(dir));
            }
            Touch::Entry(parent, name) => {
                if let Some(dir) = self.places.get(&(parent, name)) {
                    self.evict_directory(*dir);
                }
            }
            Touch::Everything => self.evict_all(),
        }
    }

    /// Evicts a directory and its files. Its subdirectories stay cached.
    fn evict_directory(&mut self, ino: Ino) {
        let Some(dir) = self.remove_directory(ino) else {
            return;
        };
        (self.evicted, self.evictions) = (self.tickets, self.evictions + 1);
        for file in dir.files() {
            self.drop_inode(file);
        }
        // Bounds the cost of reading the directory back, if every other operation evicts it.
        let delay = limits::RELOAD_DELAY + dir.recorded() / 32;
        self.held.entry(ino).and_modify(|left| *left = delay);
    }

    pub(crate) fn evict_all(&mut self) {
        self.races.note(&Touch::Everything);
        (self.evicted, self.evictions) = (self.tickets, self.evictions + 1);
        self.dirs.clear();
        self.inodes.clear();
        self.places.clear();
        self.bare_names = 0;
    }

    /// Whether the cache may grow. A full cache is evicted.
    pub(super) fn has_room(&mut self) -> bool {
        let is_full = self.inodes.len() + self.bare_names >= limits::DELEGATED_INODES;
        if is_full {
            self.evict_all();
        }
        !is_full
    }

    pub(crate) fn forget_delegations(&mut self) {
        self.evict_all();
        self.held.clear();
        self.unread.clear();
        self.covers_files = false;
        self.returns += 1;
    }

    /// Whether a recall is in progress or ended recently.
    pub(crate) fn is_paused(&self, mono_ns: u64) -> bool {
        mono_ns < self.pause_until_ns
    }

    /// Starts a recall: evicts the cache and stops requesting delegations.
    pub(crate) fn pause(&mut self, recalled: Ino, mono_ns: u64) {
        self.policy.note_recall(recalled, mono_ns);
        self.evict_all();
        self.pause_until_ns = u64::MAX;
    }

    /// Ends a recall. Delegations resume after a delay.
    pub(crate) fn end_pause(&mut self, mono_ns: u64) {
        self.pause_until_ns = mono_ns.saturating_add(nanos(limits::DELEGATION_PAUSE));
    }

    /// Drops the state of an expired session.
    pub(crate) fn lose(&mut self) {
        self.forget_delegations();
        self.free_inodes = 0..0;
        self.first_blocks.blocks.clear();
    }

    /// Registers a locally completed command.
    pub(crate) fn issue_ticket(&mut self, op: &Op, changes: &[Ino]) -> u64 {
        self.tickets += 1;
        self.undecided.insert(self.tickets);
        for ino in changes {
            self.changing.insert(*ino, self.tickets);
            if let Some(dir) = self.dirs.get_mut(ino) {
                if !matches!(op, Op::SetAttr { .. }) {
                    dir.changed = self.tickets;
                }
                if std::mem::take(&mut dir.is_pristine) {
                    self.policy.note_directory();
                }
            }
        }
        self.tickets
    }

    /// Retires a ticket.
    pub(crate) fn decided(&mut self, ticket: u64, changes: &[Ino]) {
        self.undecided.remove(&ticket);
        for ino in changes {
            if self.changing.get(ino) == Some(&ticket) {
                self.changing.remove(ino);
            }
        }
    }

    /// Whether an uncommitted command changes the inode.
    pub(crate) fn is_changing(&self, ino: Ino) -> bool {
        self.changing.contains_key(&ino)
    }

    /// The most recent ticket.
    pub(crate) fn last(&self) -> u64 {
        self.tickets
    }

    /// The most recent uncommitted ticket, or 0.
    pub(crate) fn last_undecided(&self) -> u64 {
        self.undecided.last().copied().unwrap_or(0)
    }

    /// Whether all tickets up to this one are committed.
    pub(crate) fn is_committed(&self, upto: u64) -> bool {
        self.undecided.first().is_none_or(|first| *first > upto)
    }

    /// The ticket that must be committed before the NameNode can serve a read request, or 0.
    pub(crate) fn dependency(&self, caller: &Caller, op: &ReadOp) -> u64 {
        let ticket = match op {
            // The cache supplies the attributes, and a checked caller does not depend on the directory's mode.
            ReadOp::ReadDir { ino, .. } | ReadOp::NextCookie { ino }
                if *caller == Caller::CHECKED
                    && let Some(dir) = self.dirs.get(ino) =>
            {
                Some(&dir.changed)
            }
            ReadOp::Lookup { at, .. } | ReadOp::LookupVia { at, .. } if at.path.len() <= 1 => {
                self.changing.get(&at.base)
            }
            ReadOp::ReadDir { ino, .. }
            | ReadOp::ReadDirVia {
                dir: At { base: ino, .. },
                ..
            }
            | ReadOp::NextCookie { ino }
            | ReadOp::ReadLink { ino }
            | ReadOp::Xattrs { ino }
            | ReadOp::Locate { ino, .. } => self.changing.get(ino),
            ReadOp::StatFs
            | ReadOp::ReclaimSpace
            | ReadOp::Status
            | ReadOp::Impairments
            | ReadOp::NextSequence
            | ReadOp::Identify
            | ReadOp::Changes { .. }
            | ReadOp::CallBack => return 0,
            // Longer paths and unlisted requests may depend on any queued command.
            _ => self.undecided.last(),
        };
        ticket.copied().unwrap_or(0).max(self.evicted)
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
        let Some(known) = self.inodes.get_mut(&at.base).filter(|_| at.path.is_empty()) else {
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
    pub(crate) fn allocated(&mut self, answer: &Attr) {
        if let Some(known) = self.inodes.get_mut(&answer.ino) {
            known.attr.allocated = answer.allocated;
        }
    }
}

pub(crate) fn resolve_time(set: SetTime, now_ns: i64) -> i64 {
    match set {
        SetTime::Now => now_ns,
        SetTime::At(ns) => ns,
    }
}

pub(crate) const SET_UID: u32 = 0o4000;
pub(crate) const SET_GID: u32 = 0o2000;
