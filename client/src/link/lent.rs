//! Directories that are lent to this session: what is in them, and what becomes of it. The client answers by itself what
//! is done there, and the command goes to the NameNode behind the answer, with the time that it had. No I/O.
//!
//! **Invariant:** what is known here is what the NameNode will have when it has decided all commands in line. So every
//! command passes here when it is put in line, and whatever it might change otherwise than is foreseen is forgotten: that
//! directory is an ordinary one from then on, although the NameNode still has it as lent.
//!
//! **Invariant:** only what the NameNode's rules (`namenode/rules/ops`) would decide without any doubt is answered here.

mod plain;

use crate::limits;
use crate::pool::nanos;
use boomfs_wire::{Answer, At, Attr, Caller, Failure, Ino, Kind, Name, Op, SetTime};
use std::collections::{BTreeSet, HashMap, HashSet};
use std::ops::Range;

/// What is to be done with a command.
pub enum Here {
    /// This is its answer, and nobody else needs to know.
    Answered(Result<Answer, Failure>),
    /// This is its answer, and here is the command as it is to be decided, with the inodes that it changes.
    Done {
        answer: Answer,
        op: Op,
        at_ns: i64,
        changes: Vec<Ino>,
    },
    /// New inodes need numbers first.
    NoNumber,
    /// The NameNode is to decide.
    Elsewhere,
}

/// A directory that is lent.
#[derive(Debug, Default)]
struct Dir {
    names: HashMap<Name, (Ino, Kind)>,
    /// Where it is, if the directory above is an ordinary one.
    top: Option<(Ino, Name)>,
}

/// An inode that only this session can reach: all its names are in lent directories, or it is one whose name is above.
#[derive(Debug)]
struct Known {
    attr: Attr,
    /// The directory of each of its names.
    dirs: Vec<Ino>,
}

/// The cluster's time, as far as this client knows: never ahead of the NameNode that leads, if no clock runs wrong.
#[derive(Debug, Default)]
struct Clock {
    heard_ns: i64,
    heard_mono_ns: u64,
    last_ns: i64,
}

impl Clock {
    /// A command was decided at this time, and its answer came now.
    fn hear(&mut self, stamp_ns: i64, mono_ns: u64) {
        (self.heard_ns, self.heard_mono_ns) = (stamp_ns, mono_ns);
        self.last_ns = self.last_ns.max(stamp_ns);
    }

    /// A time behind all that were given before.
    fn next(&mut self, mono_ns: u64) -> i64 {
        let since = i64::try_from(mono_ns.saturating_sub(self.heard_mono_ns)).unwrap_or(0);
        let now_ns = self.heard_ns.saturating_add(since);
        self.last_ns = now_ns.max(self.last_ns + 1);
        self.last_ns
    }
}

/// See the module.
#[derive(Debug, Default)]
pub struct Lent {
    /// This client wants directories to be lent to it.
    borrows: bool,
    /// Not before this moment, monotonic clock, ns: others look at what it makes.
    pause_until_ns: u64,
    dirs: HashMap<Ino, Dir>,
    inodes: HashMap<Ino, Known>,
    /// Lent directories whose names are in ordinary ones.
    tops: HashMap<(Ino, Name), Ino>,
    /// What the NameNode has as lent to this session.
    loans: HashSet<Ino>,
    /// How often everything was returned.
    returns: u64,
    /// Numbers for new inodes.
    numbers: Range<u64>,
    clock: Clock,
    /// Defaults of the cluster.
    block_size: u64,
    replication: u32,
    /// Counts the commands that were answered here.
    tickets: u64,
    /// Those that are not decided yet.
    undecided: BTreeSet<u64>,
    /// The last one that changes an inode, as long as it is not decided.
    changing: HashMap<Ino, u64>,
}

impl Lent {
    /// From now on directories are to be lent to this session.
    pub fn borrow(&mut self) {
        self.borrows = true;
    }

    /// Defaults of the cluster, which new inodes get.
    pub fn set_defaults(&mut self, block_size: u64, replication: u32) {
        (self.block_size, self.replication) = (block_size, replication);
    }

    /// The session has these numbers for new inodes.
    pub fn add_numbers(&mut self, first: Ino, count: u64) {
        self.numbers = first.0..first.0.saturating_add(count);
    }

    /// A new inode needs a number, and there is none.
    pub fn lacks_numbers(&self) -> bool {
        self.numbers.is_empty()
    }

    fn number(&mut self) -> Option<Ino> {
        self.numbers.next().map(Ino)
    }

    /// Whether this command is about what is lent, so that it may be answered here.
    pub fn concerns(&self, op: &Op) -> bool {
        let at = match op {
            Op::Mkdir { at, .. }
            | Op::Create { at, .. }
            | Op::Symlink { at, .. }
            | Op::Unlink { at }
            | Op::Rmdir { at }
            | Op::Rename { from: at, .. } => at,
            Op::Link { ino, at } if self.inodes.contains_key(ino) => at,
            Op::SetAttr { at, size: None, .. } if at.path.is_empty() => {
                return self.inodes.contains_key(&at.base);
            }
            _ => return false,
        };
        at.path.len() == 1 && self.dirs.contains_key(&at.base)
    }

    /// Attributes of a place, where they are known; an error where there is nothing.
    pub fn look(&self, caller: &Caller, at: &At, follow: bool) -> Option<Result<Attr, Failure>> {
        let ino = match at.path.as_slice() {
            [] => at.base,
            [_] if !plain::may_search(caller, self.attr(at.base)?) => return None,
            [name] => match self.dirs.get(&at.base)?.names.get(name) {
                Some((_, Kind::Symlink)) if follow => return None,
                Some((ino, _)) => *ino,
                None if plain::is_name(name) => return Some(Err(plain::no_entry(name))),
                None => return None,
            },
            _ => return None,
        };
        Some(Ok(self.inodes.get(&ino)?.attr.clone()))
    }

    /// Lays what is known over an answer of the NameNode, which may be older. Gives the command that it lacks: of an inode
    /// that has just become an ordinary one; 0: none.
    pub fn lay_over(&self, answer: &mut Answer) -> u64 {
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

    /// The attributes of an inode, if they are known here.
    pub fn attr(&self, ino: Ino) -> Option<&Attr> {
        Some(&self.inodes.get(&ino)?.attr)
    }

    /// The NameNode has this directory as lent to this session.
    pub fn is_lent(&self, dir: Ino) -> bool {
        self.loans.contains(&dir)
    }

    /// How often everything was returned that was lent.
    pub fn returns(&self) -> u64 {
        self.returns
    }

    /// The NameNode has made a directory and lent it to this session. `returns`: as it was when the command was put in
    /// line; what was returned since was returned with the rest.
    pub fn begin(&mut self, attr: &Attr, place: (Ino, Name), returns: u64, mono_ns: u64) {
        self.clock.hear(attr.ctime_ns, mono_ns);
        if returns != self.returns {
            return;
        }
        self.loans.insert(attr.ino);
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
        self.inodes.insert(attr.ino, Known { attr, dirs });
    }

    /// A command is put in line that the NameNode is to decide. Gives its time, where that is foreseen here.
    pub fn pass(&mut self, op: &mut Op, mono_ns: u64) -> Option<i64> {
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
                return self.commits(*ino, *size, written, *mtime);
            }
            Op::SetAttr { at, size, .. } => {
                let (at, cuts) = (at.clone(), size.is_some());
                if let ([], Some(known)) = (at.path.as_slice(), self.inodes.get(&at.base)) {
                    let is_dir = known.attr.kind == Kind::Dir;
                    if !cuts || !self.cuts(op, mono_ns) {
                        match is_dir {
                            true => self.forget(at.base),
                            false => self.forget_names(at.base),
                        }
                        return None;
                    }
                    return Some(self.clock.last_ns);
                }
                self.strays(&at);
            }
            Op::Mkdir { at, lend, .. } => {
                *lend = self.borrows && !self.is_paused(mono_ns) && at.path.len() == 1;
                let at = at.clone();
                self.strays(&at);
            }
            Op::Create { at, .. }
            | Op::Symlink { at, .. }
            | Op::Unlink { at }
            | Op::Rmdir { at }
            | Op::RemoveTree { at } => {
                let at = at.clone();
                self.strays(&at);
            }
            // Rights may depend on it from now on.
            Op::SetXattr { ino, .. } => match self.dirs.contains_key(ino) {
                true => self.forget(*ino),
                false => self.forget_names(*ino),
            },
            // What is left of its blocks, only the NameNode knows.
            Op::Punch { ino, .. } => self.forget_names(*ino),
            Op::Link { ino, at } => {
                let (ino, at) = (*ino, at.clone());
                self.forget_names(ino);
                self.strays(&at);
            }
            Op::Rename { from, to, .. } | Op::RenameWhiteout { from, to, .. } => {
                let (from, to) = (from.clone(), to.clone());
                self.strays(&from);
                self.strays(&to);
            }
            Op::ReturnLoans | Op::CloseSession => {
                self.forget_all();
                self.loans.clear();
                self.returns += 1;
            }
            _ => {}
        }
        None
    }

    /// The NameNode changes what has this name, and the directory that has it.
    fn strays(&mut self, at: &At) {
        match at.path.as_slice() {
            [] => self.forget(at.base),
            [name] => {
                // The parent first: that enters its subdirectories in `tops`.
                self.forget(at.base);
                if let Some(dir) = self.tops.get(&(at.base, name.clone())) {
                    self.forget(*dir);
                }
            }
            // Where that leads, only the NameNode knows.
            _ => self.forget_all(),
        }
    }

    /// A directory is an ordinary one from now on; those in it are still lent.
    pub fn forget(&mut self, dir: Ino) {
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
    fn forget_names(&mut self, ino: Ino) {
        if let Some(known) = self.inodes.remove(&ino) {
            known.dirs.into_iter().for_each(|dir| self.forget(dir));
        }
    }

    /// All directories are ordinary ones from now on.
    pub fn forget_all(&mut self) {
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
        self.forget_all();
        self.pause_until_ns = u64::MAX;
    }

    /// What others look at was returned.
    pub fn end_pause(&mut self, mono_ns: u64) {
        self.pause_until_ns = mono_ns.saturating_add(nanos(limits::BORROW_PAUSE));
    }

    /// The session ended, and with it everything that was lent.
    pub fn lose(&mut self) {
        self.forget_all();
        self.loans.clear();
        self.returns += 1;
        self.numbers = 0..0;
        self.changing.clear();
        self.undecided.clear();
    }

    /// A command was answered here, and is in line.
    pub fn promise(&mut self, changes: &[Ino]) -> u64 {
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
    pub fn is_decided(&self, upto: u64) -> bool {
        self.undecided.first().is_none_or(|first| *first > upto)
    }

    /// The command that has to be decided before the NameNode can answer for a place; 0: none.
    pub fn before(&self, at: &At) -> u64 {
        match at.path.as_slice() {
            [] | [_] => self.changing.get(&at.base).copied().unwrap_or(0),
            _ => self.undecided.last().copied().unwrap_or(0),
        }
    }
}

/// The time that a command sets.
fn time(set: SetTime, now_ns: i64) -> i64 {
    match set {
        SetTime::Now => now_ns,
        SetTime::At(ns) => ns,
    }
}

/// The owner, and the groups he acts with.
fn is_of(caller: &Caller, gid: u32) -> bool {
    caller.gid == gid || caller.groups.contains(&gid)
}
