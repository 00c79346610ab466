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

/// A directory that is lent.
#[derive(Debug, Default)]
pub struct Dir {
    pub names: HashMap<Name, (Ino, Kind)>,
    /// Where it is, if the directory above is an ordinary one.
    pub top: Option<(Ino, Name)>,
}

/// An inode that only this session can reach: all its names are in lent directories, or it is one whose name is above.
#[derive(Debug)]
pub struct CachedInode {
    pub attr: Attr,
    /// The directory of each of its names.
    pub dirs: Vec<Ino>,
}

/// The cluster's time, as far as this client knows: never ahead of the NameNode that leads, if no clock runs wrong.
#[derive(Debug, Default)]
pub(super) struct Clock {
    observed_ns: i64,
    observed_mono_ns: u64,
    last_ns: i64,
}

impl Clock {
    /// A command was decided at this time, and its answer came now.
    fn observe(&mut self, stamp_ns: i64, mono_ns: u64) {
        (self.observed_ns, self.observed_mono_ns) = (stamp_ns, mono_ns);
        self.last_ns = self.last_ns.max(stamp_ns);
    }

    /// A time behind all that were given before.
    pub fn next(&mut self, mono_ns: u64) -> i64 {
        let since = i64::try_from(mono_ns.saturating_sub(self.observed_mono_ns)).unwrap_or(0);
        let now_ns = self.observed_ns.saturating_add(since);
        self.last_ns = now_ns.max(self.last_ns + 1);
        self.last_ns
    }
}

#[derive(Debug, Default)]
pub struct Delegations {
    /// This client wants directories to be lent to it.
    pub(super) enabled: bool,
    /// Not before this moment, monotonic clock, ns: others look at what it makes.
    pause_until_ns: u64,
    pub(super) dirs: HashMap<Ino, Dir>,
    pub(super) inodes: HashMap<Ino, CachedInode>,
    /// Lent directories whose names are in ordinary ones.
    tops: HashMap<(Ino, Name), Ino>,
    /// What the NameNode has as lent to this session.
    pub(super) held: HashSet<Ino>,
    /// How often everything was returned.
    pub(super) returns: u64,
    /// Numbers for new inodes.
    pub(super) free_inodes: Range<u64>,
    pub(super) clock: Clock,
    pub(super) first_blocks: FirstBlocks,
    /// Defaults of the cluster.
    pub(super) block_size: u64,
    pub(super) replication: u32,
    /// Counts the commands that were answered here.
    tickets: u64,
    /// Those that are not decided yet.
    undecided: BTreeSet<u64>,
    /// The last one that changes an inode, as long as it is not decided.
    changing: HashMap<Ino, u64>,
}

impl Delegations {
    pub fn add_inodes(&mut self, first: Ino, count: u64) {
        self.free_inodes = first.0..first.0.saturating_add(count);
    }

    /// Lays what is known over an answer of the NameNode, which may be older. Gives the command that it lacks: of an inode
    /// that has just become an ordinary one; 0: none.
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

    /// The NameNode has this directory as lent to this session.
    pub fn is_delegated(&self, dir: Ino) -> bool {
        self.held.contains(&dir)
    }

    /// The NameNode has made a directory and lent it to this session. `returns`: as it was when the command was put in
    /// line; what was returned since was returned with the rest.
    pub fn begin(&mut self, attr: &Attr, place: (Ino, Name), returns: u64, mono_ns: u64) {
        self.clock.observe(attr.ctime_ns, mono_ns);
        if returns != self.returns {
            return;
        }
        self.held.insert(attr.ino);
        // What is made in it may begin with an access list: that is for the NameNode to decide. And what others wait for is
        // about to be returned.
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

    /// A command is put in line that the NameNode is to decide. Gives its time, where that is foreseen here.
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
            // Rights may depend on it from now on.
            Op::SetXattr { ino, .. } => match self.dirs.contains_key(ino) {
                true => self.evict(*ino),
                false => self.evict_parents(*ino),
            },
            // What is left of its blocks, only the NameNode knows.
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

    /// The NameNode changes what has this name, and the directory that has it.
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
            // Where that leads, only the NameNode knows.
            _ => self.evict_all(),
        }
    }

    /// A directory is an ordinary one from now on; those in it are still lent.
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

    /// Whatever has a name of this file is an ordinary directory from now on.
    fn evict_parents(&mut self, ino: Ino) {
        if let Some(known) = self.inodes.remove(&ino) {
            known.dirs.into_iter().for_each(|dir| self.evict(dir));
        }
    }

    /// All directories are ordinary ones from now on.
    pub fn evict_all(&mut self) {
        self.dirs.clear();
        self.inodes.clear();
        self.tops.clear();
    }

    /// Others have looked at what was lent to this session a moment ago, or wait for it.
    pub fn is_paused(&self, mono_ns: u64) -> bool {
        mono_ns < self.pause_until_ns
    }

    /// Others look at what is lent to this session: it borrows nothing until that is returned, and for a while after.
    pub fn pause(&mut self) {
        self.evict_all();
        self.pause_until_ns = u64::MAX;
    }

    /// What others look at was returned.
    pub fn end_pause(&mut self, mono_ns: u64) {
        self.pause_until_ns = mono_ns.saturating_add(nanos(limits::DELEGATION_PAUSE));
    }

    /// The session ended, and with it everything that was lent.
    pub fn lose(&mut self) {
        self.evict_all();
        self.held.clear();
        self.returns += 1;
        self.free_inodes = 0..0;
        self.first_blocks.0.clear();
        self.changing.clear();
        self.undecided.clear();
    }

    /// A command was answered here, and is in line.
    pub fn issue_ticket(&mut self, changes: &[Ino]) -> u64 {
        self.tickets += 1;
        self.undecided.insert(self.tickets);
        for ino in changes {
            self.changing.insert(*ino, self.tickets);
        }
        self.tickets
    }

    /// It was decided.
    pub fn decided(&mut self, ticket: u64, changes: &[Ino]) {
        self.undecided.remove(&ticket);
        for ino in changes {
            if self.changing.get(ino) == Some(&ticket) {
                self.changing.remove(ino);
            }
        }
    }

    /// So many commands were answered here and are not decided.
    pub fn undecided(&self) -> usize {
        self.undecided.len()
    }

    /// The last command that was answered here.
    pub fn last(&self) -> u64 {
        self.tickets
    }

    /// All commands up to this one are decided.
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

    /// A file gets another length, by a command that somebody waits for. False: what comes of it is not foreseen.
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
        // What is cut off a file of several blocks depends on where its holes are, and who may keep set-id bits on him.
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

    /// The length of a file is committed, and that of blocks that were written. It counts as changed when it was last
    /// written, which is what programs have been told since.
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
            // How much of the other blocks are holes, the answer will say.
            Some(_) => attr.allocated.max(size),
            None => attr.allocated,
        };
        attr.mtime_ns = mtime.map_or(attr.mtime_ns, |set| resolve_time(set, at_ns));
        attr.ctime_ns = at_ns;
        attr.contents = at_ns.cast_unsigned();
        Some(at_ns)
    }

    /// The NameNode has counted what the blocks of a file hold.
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
