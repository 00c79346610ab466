//! Fills the cache of existing directories: what an operation lacks, and what a reply may add. No I/O.

use crate::limits;
use crate::metadata::delegations::{CachedInode, Delegations, ENTRY};
use crate::metadata::directory::{Dir, Quota};
use crate::metadata::local_ops::is_name;
use crate::metadata::races::Touch;
use boomfs_wire::{At, Attr, DelegatedPage, Ino, Kind, Name, Op};
use std::collections::HashSet;

/// The next step toward completing an operation locally.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    /// The delegation of this directory, or of the directory of this file.
    Delegation(Ino),
    /// The next page of a delegated directory.
    Page(Ino),
    /// One entry of a cached directory.
    Entry(Ino, Name),
}

impl Delegations {
    /// Whether the NameNode would answer [`ReadDelegated`](boomfs_wire::ReadOp::ReadDelegated).
    fn can_load(&self, dir: Ino) -> bool {
        self.covers_files && self.held.contains_key(&dir)
    }

    /// Whether to read more of a directory's entries into the cache. Counts down the delay after an eviction.
    pub(crate) fn wants_entries(&mut self, dir: Ino, mono_ns: u64) -> bool {
        if !self.can_load(dir) || self.is_paused(mono_ns) {
            return false;
        }
        match (self.dirs.get(&dir), self.held.get_mut(&dir)) {
            (Some(cached), _) => cached.loaded.is_some(),
            (None, Some(delay)) if *delay > 0 => {
                *delay -= 1;
                false
            }
            (None, _) => true,
        }
    }

    /// The cookie at which loading continues, unless the directory is complete or too large to cache whole.
    pub(crate) fn next_page(&self, dir: Ino) -> Option<u64> {
        let Some(cached) = self.dirs.get(&dir) else {
            return Some(0);
        };
        let entries = self.attr(dir)?.size / ENTRY;
        cached
            .loaded
            .filter(|_| entries <= limits::DELEGATED_ENTRIES)
    }

    fn need_for_directory(&mut self, dir: Ino, mono_ns: u64) -> Option<Need> {
        if self.dirs.contains_key(&dir) {
            None
        } else if self.can_load(dir) {
            self.wants_entries(dir, mono_ns).then_some(Need::Page(dir))
        } else {
            let allowed = !self.is_paused(mono_ns) && self.policy.may_request(dir, mono_ns);
            allowed.then_some(Need::Delegation(dir))
        }
    }

    /// What a lookup lacks. Lookups never request a delegation.
    pub(crate) fn need_for_lookup(&mut self, at: &At, mono_ns: u64) -> Option<Need> {
        let [name] = at.path.as_slice() else {
            return None;
        };
        let is_known = self
            .dirs
            .get(&at.base)
            .and_then(|dir| dir.get(name))
            .is_some();
        if is_known || !is_name(name) || !self.wants_entries(at.base, mono_ns) {
            return None;
        }
        Some(match self.next_page(at.base) {
            Some(_) => Need::Page(at.base),
            None => Need::Entry(at.base, name.clone()),
        })
    }

    fn need_for_entry(&mut self, at: &At, mono_ns: u64) -> Option<Need> {
        let [name] = at.path.as_slice() else {
            return None;
        };
        let Some(dir) = self.dirs.get(&at.base) else {
            return self.need_for_directory(at.base, mono_ns);
        };
        match dir.get(name) {
            None => self.need_for_lookup(at, mono_ns),
            Some(Some((file, kind))) if kind != Kind::Dir && self.attr(file).is_none() => self
                .can_load(at.base)
                .then(|| Need::Entry(at.base, name.clone())),
            Some(_) => None,
        }
    }

    /// What a command lacks, if it is worth getting.
    pub(crate) fn need(&mut self, op: &Op, mono_ns: u64) -> Option<Need> {
        match op {
            Op::Mkdir { at, .. }
            | Op::Create { at, .. }
            | Op::Symlink { at, .. }
            | Op::Link { at, .. }
            | Op::Unlink { at } => self.need_for_entry(at, mono_ns),
            Op::Rmdir { at } => match self.entry(at) {
                Some(Some((dir, Kind::Dir))) => self.need_for_directory(dir, mono_ns),
                _ => self.need_for_entry(at, mono_ns),
            },
            Op::Rename { from, to, .. } => {
                let need = self.need_for_entry(from, mono_ns);
                // Only the NameNode moves directories.
                let is_file =
                    matches!(self.entry(from), Some(Some((_, kind))) if kind != Kind::Dir);
                need.or_else(|| self.need_for_entry(to, mono_ns).filter(|_| is_file))
            }
            Op::SetAttr { at, size: None, .. }
                if at.path.is_empty() && self.attr(at.base).is_none() =>
            {
                self.need_for_directory(at.base, mono_ns)
            }
            _ => None,
        }
    }

    /// Records the reply to a request for existing directories. `returns` is the count when it was queued.
    pub(crate) fn granted(&mut self, dirs: &[Ino], stamp_ns: i64, returns: u64, mono_ns: u64) {
        self.clock.observe(stamp_ns, mono_ns);
        if returns == self.returns {
            self.covers_files = true;
            for dir in dirs {
                if !self.held.contains_key(dir) {
                    self.held.insert(*dir, 0);
                    self.unread.push_back(*dir);
                }
            }
        }
    }

    /// The directories to read together with the first page of `dir`. Each is returned only once.
    pub(crate) fn take_unread(&mut self, dir: Ino) -> Vec<Ino> {
        let mut taken = Vec::new();
        while taken.len() < limits::DIRECTORIES_AHEAD
            && let Some(next) = self.unread.pop_front()
        {
            let is_wanted = self.held.get(&next) == Some(&0) && !self.dirs.contains_key(&next);
            taken.extend((is_wanted && next != dir).then_some(next));
        }
        taken
    }

    /// Caches the reply to a read of `name`, or of the page after a cookie if `name` is empty. Returns false if the
    /// reply cannot be used.
    pub(crate) fn load(
        &mut self,
        page: &DelegatedPage,
        name: &Name,
        after: u64,
        touched: &HashSet<Touch>,
    ) -> bool {
        let ino = page.dir.ino;
        if touched.contains(&Touch::Everything)
            || touched.contains(&Touch::Inode(ino))
            || !self.has_room()
        {
            return false;
        }
        if !self.dirs.contains_key(&ino) {
            let is_moving = |(parent, name): &(Ino, Name)| {
                touched.contains(&Touch::Entry(*parent, name.clone()))
            };
            if !self.can_load(ino)
                || page.dir.extended
                || page.place.as_ref().is_some_and(is_moving)
            {
                // A directory with ACLs is not read again under this delegation.
                let delay = if page.dir.extended {
                    usize::MAX
                } else {
                    limits::RELOAD_DELAY
                };
                self.held.entry(ino).and_modify(|left| *left = delay);
                return false;
            }
            self.clock.reach(page.dir.ctime_ns);
            self.add_directory(
                page.dir.clone(),
                Dir::unknown(page.place.clone(), Quota::Root(page.quota_root)),
            );
        }
        let Some(dir) = self.dirs.get_mut(&ino) else {
            return false;
        };
        let shared: HashSet<&Ino> = page.shared.iter().collect();
        for entry in &page.entries {
            let Attr {
                ino: file, kind, ..
            } = entry.attr;
            // A known name is at least as recent as the reply.
            let is_new = dir.get(&entry.name).is_none();
            if is_new {
                dir.set(&entry.name, Some((file, kind)));
            }
            let is_stable = kind != Kind::Dir
                && !entry.attr.extended
                && !shared.contains(&file)
                && !touched.contains(&Touch::Inode(file));
            if is_stable && dir.get(&entry.name) == Some(Some((file, kind))) {
                self.clock.reach(entry.attr.ctime_ns);
                let (attr, dirs) = (entry.attr.clone(), vec![ino]);
                self.inodes
                    .entry(file)
                    .or_insert(CachedInode { attr, dirs });
            } else if is_new {
                self.bare_names += 1;
                dir.subdirs.extend((kind == Kind::Dir).then_some(file));
            }
        }
        if !name.is_empty() {
            if dir.get(name).is_none() {
                dir.set(name, None);
                self.bare_names += 1;
            }
        } else if dir.loaded.is_some_and(|loaded| after <= loaded) {
            dir.loaded = dir
                .loaded
                .max(page.entries.last().map(|entry| entry.cookie));
            if page.end {
                dir.complete();
            }
        }
        true
    }

    /// The request for these directories. During a tree walk it includes their descendants.
    pub(crate) fn request(&self, inodes: Vec<Ino>, mono_ns: u64) -> Op {
        let descendants = u32::try_from(self.policy.ahead(mono_ns)).unwrap_or(0);
        Op::DelegateExisting {
            inodes,
            descendants,
        }
    }

    /// During a tree walk, the request for the subdirectories and siblings of a directory that are not held yet.
    pub(crate) fn request_ahead(&mut self, dir: Ino, mono_ns: u64) -> Option<Op> {
        let parent = self
            .dirs
            .get(&dir)
            .and_then(|dir| Some(dir.place.as_ref()?.0));
        let mut ahead = Vec::new();
        for listed in [dir].into_iter().chain(parent) {
            if let Some(listed) = self.dirs.get_mut(&listed) {
                let mut taken = self.policy.take_ahead(&mut listed.subdirs, mono_ns);
                taken.retain(|dir| {
                    !self.held.contains_key(dir) && !self.policy.avoids(*dir, mono_ns)
                });
                ahead.extend(taken);
            }
        }
        (!ahead.is_empty()).then(|| self.request(ahead, mono_ns))
    }
}
