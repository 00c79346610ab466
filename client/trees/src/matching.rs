//! Decides which live inode each inode of the snapshot becomes.

use crate::copy::is_too_long;
use crate::error::{About, Result};
use crate::hints::{Hints, Identity, identity};
use crate::remote::{Remote, all};
use crate::scope::Scope;
use crate::tree::{Id, TOP, Tree};
use boomfs_client::{Attr, Ino, Kind};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    None,
    Attributes,
    Data,
}

/// An inode of the snapshot, other than a directory.
pub(crate) struct File {
    /// One of its names.
    pub source: Id,
    /// All that are within one quota, which hard links cannot leave.
    pub names: Vec<Id>,
    /// A name of the live inode that it becomes. Without one, it is cloned.
    pub live: Option<Id>,
    pub difference: Difference,
}

pub(crate) struct Pairing {
    pub past: Tree,
    pub live: Tree,
    /// The live directory that each directory of the snapshot becomes, and the inverse.
    pub dirs: BTreeMap<Id, Id>,
    pub kept_dirs: BTreeMap<Id, Id>,
    /// The directories of the snapshot whose live ones have other attributes, and whether more than the time differs.
    pub changed_dirs: BTreeMap<Id, bool>,
    pub files: Vec<File>,
    /// The directory whose quota applies within each live directory, and within each restored one.
    pub live_quotas: BTreeMap<Id, Ino>,
    pub past_quotas: BTreeMap<Id, Ino>,
    /// Whether the scope is the whole top directory, and not one path below it.
    pub is_whole: bool,
}

impl Pairing {
    pub(crate) async fn find(remote: &Remote, scope: &Scope, hints: &Hints) -> Result<Pairing> {
        let mut names = hints.names.clone();
        loop {
            let is_complete = names.is_none();
            let [past, live] = Tree::read_both(remote, scope, names.take()).await?;
            let tops = BTreeMap::from([(TOP, TOP)]);
            let quotas = BTreeMap::from_iter(hints.top_quota.map(|root| (TOP, root)));
            let mut pairing = Pairing {
                past,
                live,
                dirs: tops.clone(),
                kept_dirs: tops,
                changed_dirs: BTreeMap::new(),
                files: Vec::new(),
                live_quotas: quotas.clone(),
                past_quotas: quotas,
                is_whole: scope.below.is_empty(),
            };
            pairing.pair_dirs(hints, remote.client.is_restricted());
            pairing.group_files();
            if is_complete || !pairing.needs_listing() {
                pairing.pair_files(remote, hints).await?;
                pairing.compare_dirs(remote).await?;
                return Ok(pairing);
            }
        }
    }

    /// The live entry that is where an entry of the snapshot belongs.
    pub(crate) fn occupant(&self, past: Id) -> Option<Id> {
        let node = &self.past[past];
        self.live[*self.dirs.get(&node.parent)?]
            .entries
            .get(&node.name)
            .copied()
    }

    /// The entry of the snapshot that belongs where a live one is.
    pub(crate) fn claimant(&self, live: Id) -> Option<Id> {
        let node = &self.live[live];
        self.past[*self.kept_dirs.get(&node.parent)?]
            .entries
            .get(&node.name)
            .copied()
    }

    /// A rename cannot cross the boundary of a quota.
    fn may_move(&self, live: Id, past: Id) -> bool {
        self.live_quotas.get(&self.live[live].parent)
            == self.past_quotas.get(&self.past[past].parent)
    }

    fn pair_dirs(&mut self, hints: &Hints, is_restricted: bool) {
        let own_quota = |attr: &Attr| {
            hints
                .quotas
                .as_ref()?
                .contains_key(&attr.ino)
                .then_some(attr.ino)
        };
        for (id, node) in self.live.entries().filter(|(_, node)| node.is_dir()) {
            let root = own_quota(&node.attr).or(self.live_quotas.get(&node.parent).copied());
            self.live_quotas.extend(root.map(|root| (id, root)));
        }
        // A restricted client can only guess from the creation time. It compares all entries anyway.
        let key = |attr: &Attr| {
            if is_restricted {
                (0, attr.crtime_ns)
            } else {
                identity(attr)
            }
        };
        let [past, live] = [&self.past, &self.live].map(|tree| {
            let mut unique: BTreeMap<Identity, Option<Id>> = BTreeMap::new();
            for (id, node) in tree.entries().filter(|(_, node)| node.is_dir()) {
                unique
                    .entry(key(&node.attr))
                    .and_modify(|known| *known = None)
                    .or_insert(Some(id));
            }
            unique
        });
        let same = |attr: &Attr| past.get(&key(attr))?.and(*live.get(&key(attr))?);
        for (id, node) in self.past.entries().filter(|(_, node)| node.is_dir()) {
            let replacement = self.occupant(id).filter(|other| {
                self.live[*other].is_dir() && same(&self.live[*other].attr).is_none()
            });
            let partner = same(&node.attr)
                .filter(|live| self.may_move(*live, id))
                .or(replacement);
            let own = partner.and_then(|live| own_quota(&self.live[live].attr));
            let root = own.or(self.past_quotas.get(&node.parent).copied());
            self.past_quotas.extend(root.map(|root| (id, root)));
            self.dirs.extend(partner.map(|live| (id, live)));
            self.kept_dirs.extend(partner.map(|live| (live, id)));
        }
    }

    fn group_files(&mut self) {
        let mut groups = BTreeMap::new();
        for (id, node) in self.past.entries().filter(|(_, node)| !node.is_dir()) {
            let key = (node.attr.ino, self.past_quotas.get(&node.parent));
            let new = File {
                source: id,
                names: Vec::new(),
                live: None,
                difference: Difference::Data,
            };
            groups.entry(key).or_insert(new).names.push(id);
        }
        self.files = groups.into_values().collect();
    }

    /// Whether entries that were not read matter after all: those of a directory that cannot be renamed back, or the other
    /// names of a file in a directory that has left the scope.
    fn needs_listing(&self) -> bool {
        let is_kept = |id: Id| {
            self.dirs.get(&id).is_some_and(|live| {
                identity(&self.live[*live].attr) == identity(&self.past[id].attr)
            })
        };
        let lacks_names = |file: &File| {
            file.names.len() < self.past[file.source].attr.nlink as usize
                && file
                    .names
                    .iter()
                    .all(|name| !self.past[self.past[*name].parent].is_partial)
        };
        self.past
            .entries()
            .any(|(id, node)| node.is_partial && !is_kept(id))
            || self.is_whole && self.files.iter().any(lacks_names)
    }

    /// A file keeps its inode if that still has one of its names. Otherwise only an equal inode is used, so that no name
    /// ever shows a third version.
    async fn pair_files(&mut self, remote: &Remote, hints: &Hints) -> Result<()> {
        let mut spare = BTreeMap::new();
        for (id, node) in self.live.entries() {
            if self.is_whole && !node.is_dir() && self.claimant(id).is_none() {
                spare.insert(identity(&node.attr), id);
            }
        }
        let examine = async |file: &File| {
            let source = &self.past[file.source].attr;
            let occupants = || file.names.iter().filter_map(|name| self.occupant(*name));
            let own = occupants().find(|live| identity(&self.live[*live].attr) == identity(source));
            let moved = spare
                .get(&identity(source))
                .copied()
                .filter(|live| self.may_move(*live, file.source));
            let candidates = own.map_or_else(
                || Vec::from_iter(moved.into_iter().chain(occupants().take(1))),
                |own| vec![own],
            );
            for id in candidates {
                let live = &self.live[id].attr;
                let difference = match hints.leased.contains(&live.ino) {
                    true => Difference::Data,
                    false => compare(remote, source, live)
                        .await
                        .about(|| self.live.path(id))?,
                };
                if difference == Difference::None
                    || own.is_some() && !(difference == Difference::Data && is_too_long(source))
                {
                    return Ok(Some((own.is_none(), id, difference)));
                }
            }
            Ok(None)
        };
        let found = all(self.files.iter().map(examine)).await?;
        let mut found = Vec::from_iter(
            self.files
                .iter_mut()
                .zip(found)
                .filter_map(|(file, found)| Some((file, found?))),
        );
        found.sort_by_key(|(_, (is_other, ..))| *is_other);
        let mut taken = BTreeSet::new();
        for (file, (is_other, id, difference)) in found {
            // The names of one inode can be in several quotas that were set later.
            if taken.insert(self.live[id].attr.ino) || !is_other {
                (file.live, file.difference) = (Some(id), difference);
            }
        }
        Ok(())
    }

    async fn compare_dirs(&mut self, remote: &Remote) -> Result<()> {
        let differs = async |(past, live): (&Id, &Id)| {
            let (source, mut now) = (&self.past[*past].attr, self.live[*live].attr.clone());
            let has_other_time =
                std::mem::replace(&mut now.mtime_ns, source.mtime_ns) != source.mtime_ns;
            let difference = compare(remote, source, &now)
                .await
                .about(|| self.live.path(*live))?;
            let differs = difference != Difference::None;
            Ok((differs || has_other_time && remote.owns(&now)).then_some((*past, differs)))
        };
        let dirs = self.dirs.iter().filter(|_| self.is_whole);
        self.changed_dirs = all(dirs.map(differs))
            .await?
            .into_iter()
            .flatten()
            .collect();
        Ok(())
    }
}

/// Ignores what the caller could not restore: only root can give files away.
async fn compare(
    remote: &Remote,
    source: &Attr,
    live: &Attr,
) -> Result<Difference, boomfs_client::Error> {
    let (client, caller) = (&remote.client, &remote.caller);
    let is_unwritten = identity(source) == identity(live)
        && (source.contents, source.allocated) == (live.contents, live.allocated);
    let extents = async |file| {
        let (blocks, has_lost) = remote.blocks(file).await?;
        Ok::<_, boomfs_client::Error>((
            Vec::from_iter(blocks.iter().map(|at| (at.offset, at.block, at.length))),
            has_lost,
        ))
    };
    let has_same_data = source.kind == live.kind
        && match source.kind {
            Kind::Dir => true,
            _ if (source.size, source.rdev) != (live.size, live.rdev) => false,
            _ if is_unwritten => true,
            Kind::File => {
                source.mtime_ns == live.mtime_ns && extents(source).await? == extents(live).await?
            }
            Kind::Symlink => {
                client.readlink(caller, source.ino).await?
                    == client.readlink(caller, live.ino).await?
            }
            _ => true,
        };
    if !has_same_data {
        return Ok(Difference::Data);
    }
    let may_set_group =
        remote.is_root() || caller.gid == source.gid || caller.groups.contains(&source.gid);
    let has_owner =
        (source.uid == live.uid || !remote.is_root()) && (source.gid == live.gid || !may_set_group);
    let set_id = if (source.uid, source.gid) == (live.uid, live.gid) {
        0
    } else {
        0o6000
    };
    let is_same = has_owner
        && (source.mode | set_id, source.mtime_ns) == (live.mode | set_id, live.mtime_ns)
        && (!source.extended && !live.extended
            || client.xattrs(caller, source.ino).await? == client.xattrs(caller, live.ino).await?);
    Ok(if is_same {
        Difference::None
    } else {
        Difference::Attributes
    })
}
