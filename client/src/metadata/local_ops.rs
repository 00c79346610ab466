//! Operations in delegated directories, computed as `namenode/rules/ops` would. No I/O.
//!
//! **Invariant:** only cases whose result is certain are handled here. All others go to the NameNode.

use crate::journal::record::Precondition;
use crate::limits;
use crate::metadata::delegations::{
    CachedInode, Delegations, ENTRY, SET_GID, SET_UID, resolve_time,
};
use crate::metadata::directory::{Dir, Target};
use boomfs_wire::{Answer, At, Attr, Caller, Failure, Ino, Kind, Name, Op, errno};

/// The outcome of trying a command locally.
pub(crate) enum Local {
    /// The result is final and nothing more needs to be queued.
    Answered(Result<Answer, Failure>),
    /// The cache was changed, and `op` must be queued for the NameNode.
    Done {
        answer: Answer,
        op: Op,
        at_ns: i64,
        changes: Vec<Ino>,
    },
    /// Inode numbers must be reserved first.
    NeedsInodes,
    /// The NameNode must run the command.
    Remote,
}

const ALL_BITS: u32 = 0o7777;

const STICKY: u32 = 0o1000;

/// Whether the name is valid for a directory entry.
pub(crate) fn is_name(name: &Name) -> bool {
    let bad = |byte: &u8| matches!(byte, b'/' | 0);
    let dots: [&[u8]; 3] = [b"", b".", b".."];
    name.len() <= limits::NAME && !dots.contains(&name.as_slice()) && !name.iter().any(bad)
}

fn failure(errno: i32, name: &Name, why: &str) -> Failure {
    let message = format!("{}{why}", name.escape_ascii());
    errno::failure(errno, message)
}

fn no_entry(name: &Name) -> Failure {
    failure(errno::ENOENT, name, ": no such entry")
}

fn refused(errno: i32, name: &Name, why: &str) -> Local {
    Local::Answered(Err(failure(errno, name, why)))
}

/// Whether the caller certainly has write and search permission. A cached directory has no ACL.
fn may_change(caller: &Caller, dir: &Attr) -> bool {
    let shift = match (caller.uid == dir.uid, in_group(caller, dir.gid)) {
        (true, _) => 6,
        (false, true) => 3,
        (false, false) => 0,
    };
    // The NameNode chooses the owner of what a checked caller creates.
    caller.uid == 0 || *caller != Caller::CHECKED && (dir.mode >> shift) & 0o3 == 0o3
}

/// Whether the caller certainly has search permission. Other cases are left to the NameNode.
fn may_search(caller: &Caller, dir: &Attr) -> bool {
    *caller == Caller::CHECKED || may_change(caller, dir) || dir.mode & 0o111 == 0o111
}

struct NewInode<'a> {
    kind: Kind,
    mode: u32,
    rdev: u64,
    target: &'a [u8],
}

fn in_group(caller: &Caller, gid: u32) -> bool {
    caller.gid == gid || caller.groups.contains(&gid)
}

/// The result of an operation that changed the cache.
fn applied(answer: Answer, op: &Op, at_ns: i64, changes: Vec<Ino>) -> Option<Local> {
    let op = op.clone();
    Some(Local::Done {
        answer,
        op,
        at_ns,
        changes,
    })
}

impl Delegations {
    /// Whether the command is a candidate for local completion.
    pub(crate) fn concerns(&self, op: &Op) -> bool {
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

    /// Resolves a name from the cache. `None` if the NameNode must be asked.
    pub(crate) fn resolve(
        &self,
        caller: &Caller,
        at: &At,
        follow: bool,
    ) -> Option<Result<Ino, Failure>> {
        let ino = match at.path.as_slice() {
            [] => at.base,
            [_] if !may_search(caller, self.attr(at.base)?) => return None,
            [name] => match self.entry(at)? {
                Some((_, Kind::Symlink)) if follow => return None,
                Some((ino, _)) => ino,
                None if is_name(name) => return Some(Err(no_entry(name))),
                None => return None,
            },
            _ => return None,
        };
        Some(Ok(ino))
    }

    /// What a command that is about to be applied finds in the cache.
    pub(crate) fn precondition(&self, op: &Op) -> Precondition {
        let entry = |at: &At| (at.clone(), self.entry(at).flatten().map(|(ino, _)| ino));
        let mut found = Precondition::default();
        match op {
            Op::Unlink { at } | Op::Rmdir { at } => found.entries = vec![entry(at)],
            Op::Rename { from, to, .. } => found.entries = vec![entry(from), entry(to)],
            Op::SetAttr { at, .. } => {
                found.permissions = self.attr(at.base).map(|was| [was.mode, was.uid, was.gid]);
            }
            _ => {}
        }
        found
    }

    /// Applies a command to the cache if its result is certain.
    pub(crate) fn apply(&mut self, caller: &Caller, op: &Op, mono_ns: u64) -> Local {
        if !self.has_room() {
            return Local::Remote;
        }
        let done = match op {
            Op::Mkdir { at, mode, ino, .. } if *ino == Ino(0) => {
                let new = NewInode {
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
                let new = NewInode {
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
                if self.entry(at) != Some(None) && !exclusive {
                    return Local::Remote;
                }
                let new = NewInode {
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
        done.unwrap_or(Local::Remote)
    }

    /// Changes an entry of a cached directory.
    fn set_entry(&mut self, at: &At, target: Target) -> Option<()> {
        let dir = self.dirs.get_mut(&at.base)?;
        self.bare_names += usize::from(target.is_none() && dir.loaded.is_some());
        dir.set(at.path.first()?, target);
        Some(())
    }

    /// Whether the caller certainly may remove a link to this cached inode from a directory that it may change.
    fn may_remove(&self, caller: &Caller, dir: Ino, ino: Ino) -> bool {
        self.attr(dir)
            .zip(self.attr(ino))
            .is_some_and(|(dir, file)| {
                dir.mode & STICKY == 0 || [0, dir.uid, file.uid].contains(&caller.uid)
            })
    }

    /// The name and the parent's attributes, if the parent is cached and the caller may change it.
    fn writable_parent<'a>(&self, caller: &Caller, at: &'a At) -> Option<(&'a Name, &Attr)> {
        let [name] = at.path.as_slice() else {
            return None;
        };
        let dir = &self.inodes.get(&at.base)?.attr;
        let is_delegated = self.dirs.contains_key(&at.base);
        (is_delegated && is_name(name) && may_change(caller, dir)).then_some((name, dir))
    }

    /// Whether two cached directories certainly have the same quota root.
    fn share_quota_root(&self, one: Ino, other: Ino) -> bool {
        let quota = |dir| self.dirs.get(&dir).map(|dir: &Dir| dir.quota);
        quota(one).is_some_and(|one| quota(other) == Some(one))
    }

    /// Updates a directory's size, link count and times after adding (+1) or removing (-1) an entry.
    fn update_parent(&mut self, dir: Ino, kind: Kind, by: i64, at_ns: i64) {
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
        new: &NewInode<'_>,
        op: &Op,
        mono_ns: u64,
    ) -> Option<Local> {
        let (name, dir) = self.writable_parent(caller, at)?;
        // The result depends on the caller's privileges, which only the NameNode can judge at its rule level.
        let is_device = new.rdev != 0 && caller.uid != 0;
        if is_device || new.mode & SET_GID != 0 && caller.is_authorized() {
            return None;
        }
        if self.entry(at)?.is_some() {
            return Some(refused(errno::EEXIST, name, " exists"));
        }
        let inherits_group = dir.mode & SET_GID != 0;
        let bits = match new.kind {
            Kind::Dir | Kind::Symlink => ALL_BITS,
            _ if inherits_group && caller.uid != 0 && !in_group(caller, dir.gid) => {
                ALL_BITS & !SET_GID
            }
            _ => ALL_BITS,
        };
        let inherited = if new.kind == Kind::Dir {
            dir.mode & SET_GID
        } else {
            0
        };
        let gid = if inherits_group { dir.gid } else { caller.gid };
        let Some(ino) = self.free_inodes.next().map(Ino) else {
            return Some(Local::NeedsInodes);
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
        self.set_entry(at, Some((ino, new.kind)))?;
        if new.kind == Kind::Dir {
            let quota = self.dirs.get(&at.base)?.quota;
            self.add_directory(attr.clone(), Dir::empty((at.base, name.clone()), quota));
            self.held.insert(ino, 0);
        } else {
            let (attr, dirs) = (attr.clone(), vec![at.base]);
            self.inodes.insert(ino, CachedInode { attr, dirs });
        }
        self.update_parent(at.base, new.kind, 1, at_ns);
        let mut op = op.clone();
        match &mut op {
            Op::Mkdir {
                ino: number,
                delegate,
                ..
            } => (*number, *delegate) = (ino, true),
            Op::Create { ino: number, .. } | Op::Symlink { ino: number, .. } => *number = ino,
            _ => {}
        }
        Some(Local::Done {
            answer: Answer::Attr(attr),
            op,
            at_ns,
            changes: vec![at.base, ino],
        })
    }

    /// Removes an entry and returns the inode's new attributes.
    fn remove_entry(&mut self, at: &At, at_ns: i64) -> Option<Attr> {
        let (ino, kind) = self.entry(at)??;
        self.set_entry(at, None)?;
        self.update_parent(at.base, kind, -1, at_ns);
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

    fn unlink(&mut self, caller: &Caller, at: &At, op: &Op, mono_ns: u64) -> Option<Local> {
        let (name, _) = self.writable_parent(caller, at)?;
        match self.entry(at)? {
            None => return Some(refused(errno::ENOENT, name, ": no such entry")),
            Some((ino, _)) if !self.may_remove(caller, at.base, ino) => return None,
            Some((_, Kind::Dir)) => {
                return Some(refused(errno::EISDIR, name, " is a directory"));
            }
            Some(_) => {}
        }
        let at_ns = self.clock.next(mono_ns);
        let attr = self.remove_entry(at, at_ns)?;
        let changes = vec![at.base, attr.ino];
        applied(Answer::Attr(attr), op, at_ns, changes)
    }

    fn link(&mut self, caller: &Caller, ino: Ino, at: &At, op: &Op, mono_ns: u64) -> Option<Local> {
        let (name, _) = self.writable_parent(caller, at)?;
        let CachedInode { attr, dirs } = self.inodes.get(&ino)?;
        let kind = attr.kind;
        if kind == Kind::Dir {
            return Some(refused(
                errno::EPERM,
                name,
                ": cannot create a hard link to a directory",
            ));
        }
        // The NameNode applies fs.protected_hardlinks to another user's file.
        let may_link = [0, attr.uid].contains(&caller.uid) || caller.is_authorized();
        let stays_covered = !self.wants_existing || attr.nlink < limits::DELEGATED_LINKS;
        if !may_link || !stays_covered || !self.share_quota_root(*dirs.first()?, at.base) {
            return None;
        }
        if self.entry(at)?.is_some() {
            return Some(refused(errno::EEXIST, name, " exists"));
        }
        let at_ns = self.clock.next(mono_ns);
        self.set_entry(at, Some((ino, kind)))?;
        self.update_parent(at.base, kind, 1, at_ns);
        let known = self.inodes.get_mut(&ino)?;
        known.dirs.push(at.base);
        known.attr.nlink += 1;
        known.attr.ctime_ns = at_ns;
        let answer = Answer::Attr(known.attr.clone());
        applied(answer, op, at_ns, vec![at.base, ino])
    }

    fn rmdir(&mut self, caller: &Caller, at: &At, op: &Op, mono_ns: u64) -> Option<Local> {
        let (name, _) = self.writable_parent(caller, at)?;
        let gone = match self.entry(at)? {
            None => return Some(refused(errno::ENOENT, name, ": no such entry")),
            Some((ino, _)) if !self.may_remove(caller, at.base, ino) => return None,
            Some((ino, Kind::Dir)) => ino,
            Some(_) => return Some(refused(errno::ENOTDIR, name, " is not a directory")),
        };
        if self.attr(gone)?.size > 0 {
            return Some(refused(errno::ENOTEMPTY, name, " is not empty"));
        }
        let at_ns = self.clock.next(mono_ns);
        self.remove_entry(at, at_ns)?;
        self.remove_directory(gone);
        self.held.remove(&gone);
        applied(Answer::Done, op, at_ns, vec![at.base, gone])
    }

    fn rename(
        &mut self,
        caller: &Caller,
        from: &At,
        to: &At,
        no_replace: bool,
        op: &Op,
        mono_ns: u64,
    ) -> Option<Local> {
        let (old_name, _) = self.writable_parent(caller, from)?;
        let (new_name, _) = self.writable_parent(caller, to)?;
        let (ino, kind) = match self.entry(from)? {
            None => return Some(refused(errno::ENOENT, old_name, ": no such entry")),
            // Only the NameNode moves directories.
            Some((_, Kind::Dir)) => return None,
            Some(entry) => entry,
        };
        if !self.may_remove(caller, from.base, ino) || !self.share_quota_root(from.base, to.base) {
            return None;
        }
        let mut changes = vec![from.base, to.base, ino];
        match self.entry(to)? {
            Some((existing, _)) if !self.may_remove(caller, to.base, existing) => return None,
            Some(_) if no_replace => {
                return Some(refused(errno::EEXIST, new_name, " exists"));
            }
            Some((_, Kind::Dir)) => {
                return Some(refused(errno::EISDIR, new_name, " is a directory"));
            }
            Some((existing, _)) if existing == ino => {
                let attr = self.inodes.get(&ino)?.attr.clone();
                return Some(Local::Answered(Ok(Answer::Attr(attr))));
            }
            Some((existing, _)) => changes.push(existing),
            None => {}
        }
        let at_ns = self.clock.next(mono_ns);
        self.remove_entry(to, at_ns);
        self.set_entry(from, None)?;
        self.update_parent(from.base, kind, -1, at_ns);
        self.set_entry(to, Some((ino, kind)))?;
        self.update_parent(to.base, kind, 1, at_ns);
        let known = self.inodes.get_mut(&ino)?;
        if let Some(dir) = known.dirs.iter_mut().find(|dir| **dir == from.base) {
            *dir = to.base;
        }
        known.attr.ctime_ns = at_ns;
        applied(Answer::Attr(known.attr.clone()), op, at_ns, changes)
    }

    fn set(&mut self, caller: &Caller, op: &Op, mono_ns: u64) -> Option<Local> {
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
        let changes_owner = uid.is_some() || gid.is_some();
        if !at.path.is_empty() || !(root || owner && !changes_owner) {
            return None;
        }
        // Whether the setgid bit stays depends on the cluster's rule level in these cases.
        let depends_on_level = match mode {
            Some(mode) => mode & SET_GID != 0 && !root && caller.is_authorized(),
            None => changes_owner && known.attr.kind != Kind::Dir && known.attr.mode & SET_GID != 0,
        };
        if depends_on_level {
            return None;
        }
        let at_ns = self.clock.next(mono_ns);
        let known = self.inodes.get_mut(&at.base)?;
        for dir in &known.dirs {
            if self
                .dirs
                .get_mut(dir)
                .is_some_and(|dir| std::mem::take(&mut dir.is_pristine))
            {
                self.policy.note_directory();
            }
        }
        let attr = &mut known.attr;
        attr.uid = uid.unwrap_or(attr.uid);
        attr.gid = gid.unwrap_or(attr.gid);
        let is_dir = attr.kind == Kind::Dir;
        attr.mode = match mode {
            // Only members of the group may set the setgid bit.
            Some(mode) if is_dir || root || in_group(caller, attr.gid) => mode & ALL_BITS,
            Some(mode) => mode & ALL_BITS & !SET_GID,
            None if !is_dir && changes_owner => attr.mode & !SET_UID,
            None => attr.mode,
        };
        attr.atime_ns = atime.map_or(attr.atime_ns, |set| resolve_time(set, at_ns));
        attr.mtime_ns = mtime.map_or(attr.mtime_ns, |set| resolve_time(set, at_ns));
        attr.ctime_ns = at_ns;
        applied(Answer::Attr(attr.clone()), op, at_ns, vec![at.base])
    }
}
