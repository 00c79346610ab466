//! Chooses the entries that a restore brings back. No I/O.

use boomfs_client::Ino;
use serde::Deserialize;
use std::cmp::Reverse;
use std::collections::{HashMap, HashSet};

/// A deleted name.
#[derive(Debug, Deserialize)]
pub(crate) struct DeletedEntry {
    /// Escaped as in query results.
    pub path: String,
    pub ino: Ino,
    pub id: u64,
    pub deleted: i64,
    pub parent: Ino,
    pub parent_mtime: i64,
    pub is_dir: bool,
    /// A directory that is recorded only as the parent of other entries.
    pub is_hidden: bool,
}

impl DeletedEntry {
    pub(crate) fn depth(&self) -> usize {
        self.path.matches('/').count()
    }
}

/// Chooses one version of each path, and sorts them by depth. `entries` are at, below or above the requested path, which
/// has `depth` components. The contents of a directory that was deleted several times come only from the chosen version.
pub(crate) fn select(
    mut entries: Vec<DeletedEntry>,
    depth: usize,
    id: Option<u64>,
    elsewhere: bool,
) -> Vec<DeletedEntry> {
    drop_unneeded(&mut entries, depth);
    let is_deleted = entries.iter().any(|entry| entry.depth() == depth);
    entries.sort_by_cached_key(|entry| (entry.depth(), Reverse((entry.deleted, entry.id))));
    let (mut paths, mut chosen, mut rejected) = (HashSet::new(), HashSet::new(), HashSet::new());
    entries.retain(|entry| {
        let fits = match entry.depth().cmp(&depth) {
            std::cmp::Ordering::Less => entry.is_dir && !elsewhere,
            std::cmp::Ordering::Equal => id.is_none_or(|id| id == entry.id),
            _ if (elsewhere && is_deleted) || id.is_some() => chosen.contains(&entry.parent),
            std::cmp::Ordering::Greater => !rejected.contains(&entry.parent),
        };
        let keep = fits && paths.insert(entry.path.clone());
        if entry.is_dir && entry.depth() >= depth {
            let versions = if keep { &mut chosen } else { &mut rejected };
            versions.insert(entry.ino);
        }
        keep
    });
    if entries.last().is_some_and(|entry| entry.depth() < depth) {
        entries.clear();
    }
    entries
}

/// Drops the hidden directories that lead to no entry, and dates the others by their newest entry. One at the requested
/// path stays if there is nothing else, so that a completed restore can be repeated.
fn drop_unneeded(entries: &mut Vec<DeletedEntry>, depth: usize) {
    let is_complete = entries
        .iter()
        .all(|entry| entry.is_hidden || entry.depth() < depth);
    entries.sort_by_cached_key(|entry| Reverse(entry.depth()));
    let mut newest: HashMap<Ino, i64> = HashMap::new();
    entries.retain_mut(|entry| {
        match newest.get(&entry.ino) {
            _ if !entry.is_hidden => {}
            Some(inside) => entry.deleted = entry.deleted.max(*inside),
            None if is_complete && entry.depth() == depth => {}
            None => return false,
        }
        let time = newest.entry(entry.parent).or_default();
        *time = entry.deleted.max(*time);
        true
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    /// `/a` was deleted twice, as inode 10 with `x` and as inode 20 with `y`. It exists again as inode 30.
    fn selected(depth: usize, id: Option<u64>, elsewhere: bool) -> Vec<u64> {
        let all = [
            ("/a/x", 11, 10, false),
            ("/a", 10, 1, true),
            ("/a/y", 21, 20, false),
            ("/a", 20, 1, true),
            ("/a/y", 31, 30, false),
        ];
        let entries = all
            .into_iter()
            .zip(1..)
            .map(|((path, ino, parent, is_dir), id)| DeletedEntry {
                path: path.to_owned(),
                ino: Ino(ino),
                id,
                deleted: 0,
                parent: Ino(parent),
                parent_mtime: 0,
                is_dir,
                is_hidden: false,
            });
        let entries = entries.filter(|entry| depth < 2 || entry.path != "/a/y");
        let chosen = select(entries.collect(), depth, id, elsewhere);
        chosen.iter().map(|entry| entry.ino.0).collect()
    }

    #[test]
    fn versions_of_a_directory_are_not_mixed() {
        assert_eq!(selected(1, None, false), [20, 31]);
        assert_eq!(selected(1, None, true), [20, 21]);
        assert_eq!(selected(1, Some(2), false), [10, 11]);
        assert_eq!(selected(1, Some(9), false), [0; 0]);
    }

    #[test]
    fn a_file_brings_back_the_directories_above_it() {
        assert_eq!(selected(2, None, false), [20, 11]);
        assert_eq!(selected(2, None, true), [11]);
        assert_eq!(selected(2, Some(9), false), [0; 0]);
    }

    #[test]
    fn hidden_directories_count_only_above_entries() {
        let entry =
            |(path, ino, parent, deleted, is_hidden): (&str, u64, u64, i64, bool)| DeletedEntry {
                path: path.to_owned(),
                ino: Ino(ino),
                id: ino,
                deleted,
                parent: Ino(parent),
                parent_mtime: 0,
                is_dir: !path.ends_with('f'),
                is_hidden,
            };
        let all = [
            ("/a", 10, 1, 5, false),
            ("/a", 20, 1, 2, true),
            ("/a/f", 21, 20, 7, false),
            ("/a/empty", 22, 20, 2, true),
            ("/a", 30, 1, 9, true),
        ];
        let chosen = select(all.map(entry).into(), 1, None, false);
        assert_eq!(
            Vec::from_iter(chosen.iter().map(|entry| entry.ino.0)),
            [20, 21]
        );
    }
}
