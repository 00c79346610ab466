//! The plain cases: what an operation in a lent directory changes and answers, as `namenode/rules/ops` has it.

use super::{Dir, Here, Known, Lent, is_of, time};
use crate::errno;
use crate::limits;
use boomfs_wire::{Answer, At, Attr, Caller, Failure, Ino, Kind, Name, Op, SetTime};

const SET_UID: u32 = 0o4000;
const SET_GID: u32 = 0o2000;
const ALL_BITS: u32 = 0o7777;
/// What an entry adds to a directory's length, bytes.
const ENTRY: u64 = 32;

/// A name that a directory can have.
pub fn is_name(name: &Name) -> bool {
    let bad = |byte: &u8| matches!(byte, b'/' | 0);
    let dots: [&[u8]; 3] = [b"", b".", b".."];
    name.len() <= limits::NAME && !dots.contains(&name.as_slice()) && !name.iter().any(bad)
}

fn failure(errno: i32, name: &Name, why: &str) -> Failure {
    Failure {
        errno,
        message: format!("{}{why}", name.escape_ascii()),
    }
}

pub fn no_entry(name: &Name) -> Failure {
    failure(errno::ENOENT, name, ": no such entry")
}

fn refused(errno: i32, name: &Name, why: &str) -> Here {
    Here::Answered(Err(failure(errno, name, why)))
}

/// Who may change the entries of a directory without more ado, whatever else holds: root, and its owner.
fn may_change(caller: &Caller, dir: &Attr) -> bool {
    caller.uid == 0 || (caller.uid == dir.uid && dir.mode & 0o300 == 0o300)
}

/// Whether the caller certainly has search permission. Other cases are left to the NameNode.
pub fn may_search(caller: &Caller, dir: &Attr) -> bool {
    *caller == Caller::CHECKED || may_change(caller, dir) || dir.mode & 0o111 == 0o111
}

/// What is to be made.
struct New<'a> {
    kind: Kind,
    mode: u32,
    rdev: u64,
    target: &'a [u8],
}

impl Lent {
    /// Does a command here, if this is a plain case.
    pub fn act(&mut self, caller: &Caller, op: &Op, mono_ns: u64) -> Here {
        if self.inodes.len() >= limits::LENT_INODES {
            self.forget_all();
            return Here::Elsewhere;
        }
        let done = match op {
            Op::Mkdir { at, mode, ino, .. } if *ino == Ino(0) => {
                let new = New {
                    kind: Kind::Dir,
                    mode: mode.masked(),
                    rdev: 0,
                    target: b"",
                };
                self.make(caller, at, &new, op, mono_ns)
            }
            Op::Symlink { at, target, ino }
                if *ino == Ino(0) && (1..=limits::TARGET).contains(&target.len()) =>
            {
                let new = New {
                    kind: Kind::Symlink,
                    mode: 0o777,
                    rdev: 0,
                    target,
                };
                self.make(caller, at, &new, op, mono_ns)
            }
            Op::Create {
                at,
                kind,
                mode,
                rdev,
                block_size: 0,
                replication: 0,
                ino: Ino(0),
                exclusive,
                ..
            } if !matches!(kind, Kind::Dir | Kind::Symlink) => {
                let there = self.entry(at).is_some();
                if there && !exclusive {
                    return Here::Elsewhere;
                }
                let new = New {
                    kind: *kind,
                    mode: mode.masked(),
                    rdev: *rdev,
                    target: b"",
                };
                self.make(caller, at, &new, op, mono_ns)
            }
            Op::Unlink { at } => self.unlink(caller, at, op, mono_ns),
            Op::Rmdir { at } => self.rmdir(caller, at, op, mono_ns),
            Op::Link { ino, at } => self.link(caller, *ino, at, op, mono_ns),
            Op::Rename {
                from,
                to,
                no_replace,
                exchange: false,
            } => self.rename(caller, from, to, *no_replace, op, mono_ns),
            Op::SetAttr { size: None, .. } => self.set(caller, op, mono_ns),
            _ => None,
        };
        done.unwrap_or(Here::Elsewhere)
    }

    fn entry(&self, at: &At) -> Option<(Ino, Kind)> {
        let [name] = at.path.as_slice() else {
            return None;
        };
        self.dirs.get(&at.base)?.names.get(name).copied()
    }

    /// The name, and the directory's attributes, if this caller may change it.
    fn place<'a>(&self, caller: &Caller, at: &'a At) -> Option<(&'a Name, &Attr)> {
        let [name] = at.path.as_slice() else {
            return None;
        };
        let dir = &self.inodes.get(&at.base)?.attr;
        let is_lent = self.dirs.contains_key(&at.base);
        (is_lent && is_name(name) && may_change(caller, dir)).then_some((name, dir))
    }

    /// The same quota counts in both directories, if any does: they are lent, and below the same ordinary one.
    fn count_together(&self, one: Ino, other: Ino) -> bool {
        let below = |mut dir: Ino| {
            while self.dirs.contains_key(&dir) {
                dir = *self.inodes.get(&dir)?.dirs.first()?;
            }
            Some(dir)
        };
        one == other || below(one).is_some_and(|dir| below(other) == Some(dir))
    }

    /// An entry came to a directory (+1), or went (-1), or took the place of another (0).
    fn count(&mut self, dir: Ino, kind: Kind, by: i64, at_ns: i64) {
        if let Some(known) = self.inodes.get_mut(&dir) {
            let attr = &mut known.attr;
            attr.size = attr.size.saturating_add_signed(by * ENTRY.cast_signed());
            if kind == Kind::Dir {
                attr.nlink = attr
                    .nlink
                    .saturating_add_signed(i32::from(by > 0) - i32::from(by < 0));
            }
            (attr.mtime_ns, attr.ctime_ns) = (at_ns, at_ns);
        }
    }

    fn make(
        &mut self,
        caller: &Caller,
        at: &At,
        new: &New<'_>,
        op: &Op,
        mono_ns: u64,
    ) -> Option<Here> {
        let (name, dir) = self.place(caller, at)?;
        // The result depends on the caller's privileges, which only the NameNode can judge at its rule level.
        let is_device = new.rdev != 0 && caller.uid != 0;
        if is_device || new.mode & SET_GID != 0 && caller.is_authorized() {
            return None;
        }
        if self.entry(at).is_some() {
            return Some(refused(errno::EEXIST, name, " exists"));
        }
        let hands_on = dir.mode & SET_GID != 0;
        let bits = match new.kind {
            Kind::Dir | Kind::Symlink => ALL_BITS,
            _ if hands_on && caller.uid != 0 && !is_of(caller, dir.gid) => ALL_BITS & !SET_GID,
            _ => ALL_BITS,
        };
        let inherited = if new.kind == Kind::Dir {
            dir.mode & SET_GID
        } else {
            0
        };
        let gid = if hands_on { dir.gid } else { caller.gid };
        let Some(ino) = self.number() else {
            return Some(Here::NoNumber);
        };
        let at_ns = self.clock.next(mono_ns);
        let attr = Attr {
            ino,
            kind: new.kind,
            mode: (new.mode & bits) | inherited,
            uid: caller.uid,
            gid,
            size: new.target.len() as u64,
            allocated: 0,
            nlink: if new.kind == Kind::Dir { 2 } else { 1 },
            rdev: new.rdev,
            atime_ns: at_ns,
            mtime_ns: at_ns,
            ctime_ns: at_ns,
            crtime_ns: at_ns,
            block_size: self.block_size,
            replication: self.replication,
            contents: at_ns.cast_unsigned(),
            extended: false,
        };
        let entry = (ino, new.kind);
        self.dirs
            .get_mut(&at.base)?
            .names
            .insert(name.clone(), entry);
        let known = Known {
            attr: attr.clone(),
            dirs: vec![at.base],
        };
        self.inodes.insert(ino, known);
        if new.kind == Kind::Dir {
            self.dirs.insert(ino, Dir::default());
            self.loans.insert(ino);
        }
        self.count(at.base, new.kind, 1, at_ns);
        let mut op = op.clone();
        match &mut op {
            Op::Mkdir {
                ino: number, lend, ..
            } => (*number, *lend) = (ino, true),
            Op::Create { ino: number, .. } | Op::Symlink { ino: number, .. } => *number = ino,
            _ => {}
        }
        Some(Here::Done {
            answer: Answer::Attr(attr),
            op,
            at_ns,
            changes: vec![at.base, ino],
        })
    }

    /// A name goes that is no directory's. Gives the file as it is then.
    fn lose_name(&mut self, at: &At, at_ns: i64) -> Option<Attr> {
        let [name] = at.path.as_slice() else {
            return None;
        };
        let (ino, kind) = self.dirs.get_mut(&at.base)?.names.remove(name)?;
        self.count(at.base, kind, -1, at_ns);
        let known = self.inodes.get_mut(&ino)?;
        if let Some(one) = known.dirs.iter().position(|dir| *dir == at.base) {
            known.dirs.swap_remove(one);
        }
        known.attr.nlink = match kind {
            Kind::Dir => 0,
            _ => known.attr.nlink.saturating_sub(1),
        };
        known.attr.ctime_ns = at_ns;
        let attr = known.attr.clone();
        if attr.nlink == 0 {
            self.inodes.remove(&ino);
        }
        Some(attr)
    }

    fn unlink(&mut self, caller: &Caller, at: &At, op: &Op, mono_ns: u64) -> Option<Here> {
        let (name, _) = self.place(caller, at)?;
        match self.entry(at) {
            None => return Some(refused(errno::ENOENT, name, ": no such entry")),
            Some((_, Kind::Dir)) => {
                return Some(refused(errno::EISDIR, name, " is a directory"));
            }
            Some((ino, _)) if !self.inodes.contains_key(&ino) => return None,
            Some(_) => {}
        }
        let at_ns = self.clock.next(mono_ns);
        let attr = self.lose_name(at, at_ns)?;
        Some(Here::Done {
            op: op.clone(),
            at_ns,
            changes: vec![at.base, attr.ino],
            answer: Answer::Attr(attr),
        })
    }

    fn link(&mut self, caller: &Caller, ino: Ino, at: &At, op: &Op, mono_ns: u64) -> Option<Here> {
        let (name, _) = self.place(caller, at)?;
        let Known { attr, dirs } = self.inodes.get(&ino)?;
        let kind = attr.kind;
        if kind == Kind::Dir {
            return Some(refused(errno::EPERM, name, ": a directory has one name"));
        }
        // The NameNode applies fs.protected_hardlinks to another user's file.
        let may_link = [0, attr.uid].contains(&caller.uid) || caller.is_authorized();
        if !may_link || !self.count_together(*dirs.first()?, at.base) {
            return None;
        }
        if self.entry(at).is_some() {
            return Some(refused(errno::EEXIST, name, " exists"));
        }
        let at_ns = self.clock.next(mono_ns);
        let dir = self.dirs.get_mut(&at.base)?;
        dir.names.insert(name.clone(), (ino, kind));
        self.count(at.base, kind, 1, at_ns);
        let known = self.inodes.get_mut(&ino)?;
        known.dirs.push(at.base);
        known.attr.nlink += 1;
        known.attr.ctime_ns = at_ns;
        Some(Here::Done {
            answer: Answer::Attr(known.attr.clone()),
            op: op.clone(),
            at_ns,
            changes: vec![at.base, ino],
        })
    }

    fn rmdir(&mut self, caller: &Caller, at: &At, op: &Op, mono_ns: u64) -> Option<Here> {
        let (name, _) = self.place(caller, at)?;
        let gone = match self.entry(at) {
            None => return Some(refused(errno::ENOENT, name, ": no such entry")),
            Some((ino, Kind::Dir)) => ino,
            Some(_) => return Some(refused(errno::ENOTDIR, name, " is not a directory")),
        };
        if !self.dirs.get(&gone)?.names.is_empty() {
            return Some(refused(errno::ENOTEMPTY, name, " is not empty"));
        }
        let at_ns = self.clock.next(mono_ns);
        self.dirs.remove(&gone);
        self.loans.remove(&gone);
        self.lose_name(at, at_ns)?;
        Some(Here::Done {
            answer: Answer::Done,
            op: op.clone(),
            at_ns,
            changes: vec![at.base, gone],
        })
    }

    fn rename(
        &mut self,
        caller: &Caller,
        from: &At,
        to: &At,
        keep: bool,
        op: &Op,
        mono_ns: u64,
    ) -> Option<Here> {
        let (old_name, _) = self.place(caller, from)?;
        let (new_name, _) = self.place(caller, to)?;
        let (ino, kind) = match self.entry(from) {
            None => return Some(refused(errno::ENOENT, old_name, ": no such entry")),
            // The shape of the tree is not lent.
            Some((_, Kind::Dir)) => return None,
            Some(entry) => entry,
        };
        if !self.inodes.contains_key(&ino) || !self.count_together(from.base, to.base) {
            return None;
        }
        let mut changes = vec![from.base, to.base, ino];
        match self.entry(to) {
            Some((there, _)) if !self.inodes.contains_key(&there) => return None,
            Some(_) if keep => {
                return Some(refused(errno::EEXIST, new_name, " exists"));
            }
            Some((_, Kind::Dir)) => {
                return Some(refused(errno::EISDIR, new_name, " is a directory"));
            }
            Some((there, _)) if there == ino => {
                let attr = self.inodes.get(&ino)?.attr.clone();
                return Some(Here::Answered(Ok(Answer::Attr(attr))));
            }
            Some((there, _)) => changes.push(there),
            None => {}
        }
        let at_ns = self.clock.next(mono_ns);
        self.lose_name(to, at_ns);
        self.dirs.get_mut(&from.base)?.names.remove(old_name);
        self.count(from.base, kind, -1, at_ns);
        self.dirs
            .get_mut(&to.base)?
            .names
            .insert(new_name.clone(), (ino, kind));
        self.count(to.base, kind, 1, at_ns);
        let known = self.inodes.get_mut(&ino)?;
        if let Some(dir) = known.dirs.iter_mut().find(|dir| **dir == from.base) {
            *dir = to.base;
        }
        known.attr.ctime_ns = at_ns;
        Some(Here::Done {
            answer: Answer::Attr(known.attr.clone()),
            op: op.clone(),
            at_ns,
            changes,
        })
    }

    fn set(&mut self, caller: &Caller, op: &Op, mono_ns: u64) -> Option<Here> {
        let Op::SetAttr {
            at,
            mode,
            uid,
            gid,
            atime,
            mtime,
            ..
        } = op
        else {
            return None;
        };
        let known = self.inodes.get(&at.base)?;
        let root = caller.uid == 0 || *caller == Caller::CHECKED;
        let owner = caller.uid == known.attr.uid;
        let gives_away = uid.is_some() || gid.is_some();
        if !at.path.is_empty() || !(root || owner && !gives_away) {
            return None;
        }
        // Whether the setgid bit stays depends on the cluster's rule level in these cases.
        let depends_on_level = match mode {
            Some(mode) => mode & SET_GID != 0 && !root && caller.is_authorized(),
            None => gives_away && known.attr.kind != Kind::Dir && known.attr.mode & SET_GID != 0,
        };
        if depends_on_level {
            return None;
        }
        let at_ns = self.clock.next(mono_ns);
        let attr = &mut self.inodes.get_mut(&at.base)?.attr;
        attr.uid = uid.unwrap_or(attr.uid);
        attr.gid = gid.unwrap_or(attr.gid);
        let is_dir = attr.kind == Kind::Dir;
        attr.mode = match mode {
            // Who is not of the group cannot set its bit.
            Some(mode) if is_dir || root || is_of(caller, attr.gid) => mode & ALL_BITS,
            Some(mode) => mode & ALL_BITS & !SET_GID,
            None if !is_dir && gives_away => attr.mode & !SET_UID,
            None => attr.mode,
        };
        attr.atime_ns = atime.map_or(attr.atime_ns, |set| time(set, at_ns));
        attr.mtime_ns = mtime.map_or(attr.mtime_ns, |set| time(set, at_ns));
        attr.ctime_ns = at_ns;
        Some(Here::Done {
            answer: Answer::Attr(attr.clone()),
            op: op.clone(),
            at_ns,
            changes: vec![at.base],
        })
    }

    /// A file gets another length, by a command that somebody waits for. False: what comes of it is not foreseen.
    pub(super) fn cuts(&mut self, op: &Op, mono_ns: u64) -> bool {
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
    pub(super) fn commits(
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
        attr.mtime_ns = mtime.map_or(attr.mtime_ns, |set| time(set, at_ns));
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
