//! Replaces the files of one or more NameNodes with a new NameNode that was built in a subdirectory.
//!
//! **Invariant:** no previous file is deleted, and the swap is atomic for a later command. It is complete once the new
//! identity file is in place. Until then no NameNode starts on the directory, and a journal lets [`Swap::roll_back`]
//! undo every move.

use crate::credentials::ADMIN_FILE;
use crate::host::Owner;
use anyhow::Context;
use boomfs_io::keyring::{self, AUTHORITY, CERTIFICATE};
use boomfs_namenode::store::PARTITION;
use boomfs_namenode::store::backup::{REPLACED, STAGE};
use std::fs::{self, File};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Its presence implies a complete data directory, so it is moved out first and in last.
pub(crate) const IDENTITY: &str = "identity";
/// The entries of a NameNode's data directory, in the order in which they are moved in.
pub(crate) const CONTENTS: [&str; 10] = [
    PARTITION,
    "log",
    "checkpoints",
    "local",
    "http",
    "predates-certificates",
    AUTHORITY,
    CERTIFICATE,
    ADMIN_FILE,
    IDENTITY,
];
/// In the stage: one line with the subdirectory for the previous files, and one for each new entry.
const JOURNAL: &str = "journal";

/// The source and the destination of a rename.
type Move = (PathBuf, PathBuf);

/// The directories of a swap.
pub(crate) struct Swap {
    /// The directory of the new NameNode.
    pub first: PathBuf,
    /// The other NameNodes of a `boomfs up`. They are emptied, and join at its next start.
    pub others: Vec<PathBuf>,
    pub owner: Owner,
}

fn exists(path: &Path) -> bool {
    path.symlink_metadata().is_ok()
}

fn contents(dir: &Path) -> Vec<&'static str> {
    let names = CONTENTS.into_iter();
    names.filter(|name| exists(&dir.join(name))).collect()
}

fn rename((from, to): &Move) -> anyhow::Result<()> {
    let durably = || {
        fs::rename(from, to)?;
        let mut parents = [to, from].into_iter().filter_map(|path| path.parent());
        parents.try_for_each(|parent| File::open(parent)?.sync_all())
    };
    durably().with_context(|| format!("cannot move {} to {}", from.display(), to.display()))
}

impl Swap {
    /// The directory in which the new NameNode is built.
    pub(crate) fn stage(&self) -> PathBuf {
        self.first.join(STAGE)
    }

    pub(crate) fn directories(&self) -> impl DoubleEndedIterator<Item = &PathBuf> {
        std::iter::once(&self.first).chain(&self.others)
    }

    /// Moves the staged NameNode into place. Returns where the previous files of its directory are, if it had any.
    pub(crate) fn run(&self, time: &str) -> anyhow::Result<Option<PathBuf>> {
        let (aside, moves) = self.prepare(time)?;
        moves.iter().try_for_each(rename)?;
        self.remove_stage()?;
        Ok(Some(self.first.join(aside)).filter(|aside| exists(aside)))
    }

    /// Writes the journal. Returns the name of the subdirectory for the previous files, and the moves.
    fn prepare(&self, time: &str) -> anyhow::Result<(String, Vec<Move>)> {
        let mut aside = format!("{REPLACED}{time}");
        while self.directories().any(|dir| exists(&dir.join(&aside))) {
            aside.push('+');
        }
        let stage = self.stage();
        let new = contents(&stage);
        keyring::write(
            &stage.join(JOURNAL),
            &format!("{aside}\n{}", new.join("\n")),
        )?;
        self.owner.give(&stage)?;
        let mut moves = Vec::new();
        for dir in self.directories() {
            let (old, to) = (contents(dir), dir.join(&aside));
            self.owner
                .create_dir_all(if old.is_empty() { dir } else { &to })?;
            moves.extend(old.iter().rev().map(|name| (dir.join(name), to.join(name))));
        }
        moves.extend(
            new.iter()
                .map(|name| (stage.join(name), self.first.join(name))),
        );
        Ok((aside, moves))
    }

    /// Undoes an interrupted swap, and removes its stage. Returns whether files were moved back.
    pub(crate) fn roll_back(&self) -> anyhow::Result<bool> {
        let moves = self.undoing_moves()?;
        moves.iter().try_for_each(rename)?;
        for aside in moves.iter().filter_map(|(from, _)| from.parent()) {
            // This fails unless it is one of the emptied subdirectories.
            let _ = fs::remove_dir(aside);
        }
        self.remove_stage()?;
        Ok(!moves.is_empty())
    }

    fn undoing_moves(&self) -> anyhow::Result<Vec<Move>> {
        let stage = self.stage();
        // Otherwise the swap has not begun, or is complete.
        if exists(&self.first.join(IDENTITY)) || !exists(&stage.join(IDENTITY)) {
            return Ok(Vec::new());
        }
        let journal = match fs::read_to_string(stage.join(JOURNAL)) {
            Err(why) if why.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
            read => read.with_context(|| format!("cannot read {}/{JOURNAL}", stage.display()))?,
        };
        let lines = Vec::from_iter(journal.lines());
        let aside = lines
            .first()
            .filter(|name| name.starts_with(REPLACED) && !name.contains('/'));
        let aside = aside.with_context(|| format!("{}/{JOURNAL} is corrupt", stage.display()))?;
        let mut new = contents(&self.first);
        new.retain(|name| lines.contains(name) && !exists(&stage.join(name)));
        let back = |name: &&str| (self.first.join(name), stage.join(name));
        let mut moves = Vec::from_iter(new.iter().map(back));
        for dir in self
            .directories()
            .rev()
            .filter(|dir| !exists(&dir.join(IDENTITY)))
        {
            let from = dir.join(aside);
            moves.extend(
                contents(&from)
                    .iter()
                    .map(|name| (from.join(name), dir.join(name))),
            );
        }
        Ok(moves)
    }

    /// Removes the journal first, which would be wrong about a partly removed stage.
    pub(crate) fn remove_stage(&self) -> anyhow::Result<()> {
        let stage = self.stage();
        let remove = || {
            if exists(&stage.join(JOURNAL)) {
                fs::remove_file(stage.join(JOURNAL))?;
                File::open(&stage)?.sync_all()?;
            }
            fs::remove_dir_all(&stage)
        };
        match remove() {
            Err(why) if why.kind() == ErrorKind::NotFound => Ok(()),
            removed => removed.with_context(|| format!("cannot remove {}", stage.display())),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Two NameNodes and a stage. Each entry is a file that says where it came from.
    fn staged(root: &Path, first_is_lost: bool) -> Swap {
        let swap = Swap {
            first: root.join("first"),
            others: vec![root.join("other")],
            owner: Owner::of_directory(root),
        };
        let old: &[&str] = &[IDENTITY, "log", PARTITION];
        for (dir, names, text) in [
            (&swap.first, if first_is_lost { &[] } else { old }, "first"),
            (&swap.others[0], old, "other"),
            (&swap.stage(), &[IDENTITY, "log", ADMIN_FILE], "new"),
        ] {
            fs::create_dir_all(dir).unwrap();
            for name in names {
                fs::write(dir.join(name), text).unwrap();
            }
        }
        swap
    }

    fn state(swap: &Swap) -> Vec<String> {
        let files = |dir: &PathBuf| {
            let read =
                |name: &str| format!("{name}={}", fs::read_to_string(dir.join(name)).unwrap());
            Vec::from_iter(contents(dir).into_iter().map(read)).join(" ")
        };
        swap.directories().map(files).collect()
    }

    #[test]
    fn a_swap_and_its_rollback_can_be_interrupted_after_any_move() {
        for (first_is_lost, all) in [(false, 9), (true, 6)] {
            for (done, undone) in (0..=all).flat_map(|done| (0..=done).map(move |n| (done, n))) {
                let root = tempfile::tempdir().unwrap();
                let swap = staged(root.path(), first_is_lost);
                let before = state(&swap);
                let (_, moves) = swap.prepare("now").unwrap();
                assert_eq!(moves.len(), all);
                let apply = |(from, to): &Move| fs::rename(from, to).unwrap();
                moves.iter().take(done).for_each(apply);
                assert!(done == 0 || done == all || !exists(&swap.first.join(IDENTITY)));
                swap.undoing_moves()
                    .unwrap()
                    .iter()
                    .take(undone)
                    .for_each(apply);
                swap.roll_back().unwrap();
                match done == all {
                    true => assert_eq!(state(&swap), ["log=new client.pem=new identity=new", ""]),
                    false => assert_eq!(state(&swap), before, "after {done} and {undone} moves"),
                }
                assert!(!exists(&swap.stage()));
            }
        }
    }
}
