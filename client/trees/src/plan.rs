//! The steps of a restore. No I/O.

use crate::copy::temporary_name;
use crate::matching::{Difference, File, Pairing};
use crate::tree::{Id, TOP};
use boomfs_client::Name;
use std::collections::{BTreeMap, BTreeSet};

/// A live directory, and a name in it.
pub(crate) type Place = (Id, Name);

/// `past` is an entry of the snapshot, and `live` one of the live tree.
#[derive(Debug)]
pub(crate) enum Step {
    /// Lets the owner change the entries of a directory.
    MakeWritable {
        live: Id,
    },
    /// Frees a name for an entry of another type, or for another directory.
    MoveAside {
        live: Id,
        to: Name,
    },
    Rename {
        past: Id,
        live: Id,
        from: Place,
        replaces: Option<Id>,
    },
    /// Renames two directories that have each other's names.
    Exchange {
        past: Id,
        live: Id,
        other: Id,
    },
    Clone {
        past: Id,
        replaces: Option<Id>,
    },
    /// Adds a name to the file that `source` has become.
    Link {
        past: Id,
        source: Id,
        replaces: Option<Id>,
    },
    Restore {
        past: Id,
        live: Id,
        difference: Difference,
    },
    Remove {
        live: Id,
        from: Place,
    },
    /// Sets the attributes of a directory, once its entries are in place.
    Finish {
        past: Id,
    },
}

/// The steps of a stage can run concurrently.
pub(crate) type Stage = Vec<Step>;

struct Planner<'a> {
    pairing: &'a Pairing,
    /// The live entries that are no longer under their names: where they are, or `None` if they need no more steps.
    moved: BTreeMap<Id, Option<Name>>,
    stages: Vec<Stage>,
}

/// Entries are removed last, unless their space or their name is needed first. `uid` is that of the caller.
pub(crate) fn plan(
    pairing: &Pairing,
    removes_first: bool,
    uid: u32,
    skipped: &BTreeSet<Id>,
) -> Vec<Stage> {
    let mut planner = Planner {
        pairing,
        moved: BTreeMap::new(),
        stages: Vec::new(),
    };
    let files = Vec::from_iter(
        pairing
            .files
            .iter()
            .filter(|file| !skipped.contains(&file.source)),
    );
    let staying = staying(pairing, skipped);
    // Beside the path to restore, nothing would remove a temporary name.
    if removes_first || !pairing.is_whole {
        planner.remove(&with_ancestors(pairing, &staying));
    }
    planner.place_directories();
    planner.place_files(&files);
    planner.remove(&staying);
    planner.finish(uid)
}

/// The live entries that are kept, renamed, or replaced in one step.
fn staying(pairing: &Pairing, skipped: &BTreeSet<Id>) -> BTreeSet<Id> {
    let mut staying = BTreeSet::from_iter(pairing.kept_dirs.keys().copied());
    for file in &pairing.files {
        let occupants = file.names.iter().filter_map(|name| pairing.occupant(*name));
        staying.extend(occupants.filter(|live| !pairing.live[*live].is_dir()));
        staying.extend(file.live.filter(|_| !skipped.contains(&file.source)));
    }
    staying
}

fn with_ancestors(pairing: &Pairing, entries: &BTreeSet<Id>) -> BTreeSet<Id> {
    let mut all = entries.clone();
    for (id, node) in pairing.live.entries().rev() {
        if all.contains(&id) {
            all.insert(node.parent);
        }
    }
    all
}

impl Planner<'_> {
    /// Where a live entry is before its last step.
    fn take(&mut self, live: Id) -> Place {
        let node = &self.pairing.live[live];
        (
            node.parent,
            self.moved
                .insert(live, None)
                .flatten()
                .unwrap_or(node.name.clone()),
        )
    }

    fn occupant(&self, past: Id) -> Option<Id> {
        self.pairing
            .occupant(past)
            .filter(|live| !self.moved.contains_key(live))
    }

    fn move_aside(&mut self, live: Id) -> Step {
        let tree = &self.pairing.live;
        let mut names =
            (0..).map(|n| temporary_name(format!("{}-{live}-{n}", tree[live].attr.ino)));
        let free = names.find(|name| !tree[tree[live].parent].entries.contains_key(name));
        let to = free.unwrap_or_default();
        self.moved.insert(live, Some(to.clone()));
        Step::MoveAside { live, to }
    }

    /// Removes all other entries, the deepest first.
    fn remove(&mut self, staying: &BTreeSet<Id>) {
        let mut by_depth: BTreeMap<usize, Stage> = BTreeMap::new();
        for (live, node) in self.pairing.live.entries() {
            if !staying.contains(&live) && self.moved.get(&live) != Some(&None) {
                let from = self.take(live);
                by_depth
                    .entry(node.depth)
                    .or_default()
                    .push(Step::Remove { live, from });
            }
        }
        self.stages.extend(by_depth.into_values().rev());
    }

    /// From the top down, so that no directory moves into itself.
    fn place_directories(&mut self) {
        let pairing = self.pairing;
        let dirs = Vec::from_iter(pairing.past.entries().filter(|(_, node)| node.is_dir()));
        for level in dirs.chunk_by(|(_, a), (_, b)| a.depth == b.depth) {
            let (mut first, mut second) = (Stage::new(), Stage::new());
            for &(past, _) in level {
                let partner = pairing.dirs.get(&past).copied();
                let Some(other) = self.occupant(past).filter(|other| Some(*other) != partner)
                else {
                    continue;
                };
                let is_swap = |live: &Id| {
                    let theirs = pairing.kept_dirs.get(&other).copied();
                    theirs.is_some_and(|theirs| {
                        pairing.past[theirs].depth == pairing.past[past].depth
                            && self.occupant(theirs) == Some(*live)
                    })
                };
                match partner.filter(is_swap) {
                    Some(live) => {
                        self.moved.extend([(live, None), (other, None)]);
                        first.push(Step::Exchange { past, live, other });
                    }
                    None => first.push(self.move_aside(other)),
                }
            }
            for &(past, _) in level {
                match pairing.dirs.get(&past).copied() {
                    None => second.push(Step::Clone {
                        past,
                        replaces: None,
                    }),
                    Some(live)
                        if self.occupant(past) == Some(live)
                            || self.moved.get(&live) == Some(&None) => {}
                    Some(live) => second.push(Step::Rename {
                        past,
                        live,
                        from: self.take(live),
                        replaces: None,
                    }),
                }
            }
            self.stages.extend([first, second]);
        }
    }

    /// Steps that free space come before those that need some.
    fn place_files(&mut self, files: &[&File]) {
        let Pairing {
            past: old,
            live: new,
            ..
        } = self.pairing;
        let [mut aside, mut shrinking, mut growing, mut links] = [const { Stage::new() }; 4];
        for file in files {
            let (ino, source, mut wanted) = (
                file.live.map(|live| new[live].attr.ino),
                file.source,
                Vec::new(),
            );
            for &past in &file.names {
                match self.occupant(past) {
                    Some(other) if Some(new[other].attr.ino) == ino => {}
                    Some(other) if new[other].is_dir() => {
                        aside.push(self.move_aside(other));
                        wanted.push((past, None));
                    }
                    replaces => wanted.push((past, replaces)),
                }
            }
            let first = (wanted.len() == file.names.len()).then(|| wanted.remove(0));
            let (step, before) = match (file.live, first) {
                (Some(live), Some((past, replaces))) => (
                    Some(Step::Rename {
                        past,
                        live,
                        from: self.take(live),
                        replaces,
                    }),
                    Some(live),
                ),
                (None, Some((past, replaces))) => (Some(Step::Clone { past, replaces }), replaces),
                (Some(live), None) if file.difference != Difference::None => (
                    Some(Step::Restore {
                        past: source,
                        live,
                        difference: file.difference,
                    }),
                    Some(live),
                ),
                (_, None) => (None, None),
            };
            match before.is_some_and(|live| new[live].attr.allocated >= old[source].attr.allocated)
            {
                true => shrinking.extend(step),
                false => growing.extend(step),
            }
            links.extend(wanted.into_iter().map(|(past, replaces)| Step::Link {
                past,
                source,
                replaces,
            }));
        }
        self.stages.extend([aside, shrinking, growing, links]);
    }

    /// Adds the steps for the directories whose entries or attributes change.
    fn finish(mut self, uid: u32) -> Vec<Stage> {
        let pairing = self.pairing;
        let written = written_dirs(pairing, &self.stages);
        let owns = |live: Id| uid == 0 || pairing.live[live].attr.uid == uid;
        let is_inside = |live: &Id| pairing.is_whole || *live != TOP;
        let own = || {
            written
                .iter()
                .copied()
                .filter(is_inside)
                .filter(|live| owns(*live))
        };
        let locked =
            own().filter(|live| uid != 0 && pairing.live[*live].attr.mode & 0o300 != 0o300);
        self.stages
            .insert(0, locked.map(|live| Step::MakeWritable { live }).collect());
        let mut dirs = BTreeSet::from_iter(pairing.changed_dirs.keys().copied());
        dirs.extend(own().filter_map(|live| pairing.kept_dirs.get(&live)));
        dirs.extend(
            pairing
                .past
                .entries()
                .filter(|(id, node)| node.is_dir() && !pairing.dirs.contains_key(id))
                .map(|(id, _)| id),
        );
        self.stages
            .push(dirs.into_iter().map(|past| Step::Finish { past }).collect());
        self.stages
    }
}

impl Step {
    /// The entry of the snapshot that gets its name.
    pub(crate) fn named(&self) -> Option<Id> {
        match self {
            Step::Rename { past, .. }
            | Step::Exchange { past, .. }
            | Step::Clone { past, .. }
            | Step::Link { past, .. } => Some(*past),
            _ => None,
        }
    }

    /// The live entry that is removed or replaced.
    pub(crate) fn removed(&self) -> Option<Id> {
        match self {
            Step::Rename { replaces, .. }
            | Step::Clone { replaces, .. }
            | Step::Link { replaces, .. } => *replaces,
            Step::Remove { live, .. } => Some(*live),
            _ => None,
        }
    }

    /// The live entries that lose their names.
    pub(crate) fn unnamed(&self) -> impl Iterator<Item = Id> {
        let moved = match self {
            Step::MoveAside { live, .. } | Step::Rename { live, .. } => [Some(*live), None],
            Step::Exchange { live, other, .. } => [Some(*live), Some(*other)],
            _ => [None; 2],
        };
        moved.into_iter().chain([self.removed()]).flatten()
    }
}

/// The live directories that need write permission: those whose entries change, and those that get another parent.
pub(crate) fn written_dirs(pairing: &Pairing, stages: &[Stage]) -> BTreeSet<Id> {
    let parent_of = |past: Id| pairing.dirs.get(&pairing.past[past].parent).copied();
    let mut dirs = BTreeSet::new();
    for step in stages.iter().flatten() {
        dirs.extend(step.named().and_then(parent_of));
        for live in step.unnamed() {
            let parent = pairing.live[live].parent;
            dirs.insert(parent);
            dirs.extend(
                pairing
                    .kept_dirs
                    .get(&live)
                    .filter(|past| parent_of(**past) != Some(parent))
                    .map(|_| live),
            );
        }
    }
    dirs
}
