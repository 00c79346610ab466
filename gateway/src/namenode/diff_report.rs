//! Arranges the changes between two trees as HDFS reports them. No I/O.
//!
//! `distcp -diff` applies the deletions and renames, translates the other paths by the renames, and walks each created
//! directory itself. So every path but the target of a rename is one of the older tree, also in a reversed report, and
//! nothing inside a created or deleted directory is listed.

use std::collections::{BTreeMap, BTreeSet};

/// Each name in a path is preceded by a slash, so the top directory's path is empty.
#[derive(Default)]
pub(crate) struct Changes<'a> {
    /// Paths of the older tree.
    pub deleted: BTreeSet<&'a str>,
    /// The older path of each newer one.
    pub renamed: BTreeMap<&'a str, &'a str>,
    /// These have paths of the newer tree.
    pub created: BTreeSet<&'a str>,
    pub modified: BTreeSet<&'a str>,
}

/// A label, a path, and the target of a rename.
pub(crate) type Entry = (&'static str, String, Option<String>);

/// A path and the directories above it, longest first.
fn ancestors(path: &str) -> impl Iterator<Item = &str> {
    std::iter::successors(Some(path), |path| Some(path.rsplit_once('/')?.0))
}

/// The rest of a path, if it is `top` or below it.
pub(crate) fn below<'a>(top: &str, path: &'a str) -> Option<&'a str> {
    path.strip_prefix(top)
        .filter(|rest| rest.is_empty() || rest.starts_with('/'))
}

impl<'a> Changes<'a> {
    /// The changes in a subdirectory. `None` unless it has this path in both trees.
    pub(crate) fn within(self, top: &str) -> Option<Changes<'a>> {
        let moved = self.renamed.iter().flat_map(|(new, old)| [new, old]);
        if moved
            .chain(&self.created)
            .chain(&self.deleted)
            .any(|path| below(path, top).is_some())
        {
            return None;
        }
        let inside = |paths: BTreeSet<&'a str>| {
            paths
                .into_iter()
                .filter_map(|path| below(top, path))
                .collect()
        };
        let mut part = Changes {
            deleted: inside(self.deleted),
            renamed: BTreeMap::new(),
            created: inside(self.created),
            modified: inside(self.modified),
        };
        for (new, old) in self.renamed {
            match (below(top, new), below(top, old)) {
                (Some(new), Some(old)) => _ = part.renamed.insert(new, old),
                (new, old) => {
                    part.created.extend(new);
                    part.deleted.extend(old);
                }
            }
        }
        Some(part)
    }

    fn is_in_deleted_directory(&self, old: &str) -> bool {
        ancestors(old).skip(1).any(|dir| self.deleted.contains(dir))
    }

    /// `None` if the entry counts as created, alone or with a directory.
    fn older_path(&self, new: &str) -> Option<String> {
        for above in ancestors(new) {
            if self.created.contains(above) {
                return None;
            } else if let Some(old) = self.renamed.get(above) {
                return Some([old, below(above, new)?].concat());
            }
        }
        Some(new.to_owned())
    }

    /// With `is_reversed`, the report leads from the newer tree to the older.
    pub(crate) fn report(mut self, is_reversed: bool) -> Vec<Entry> {
        for (new, old) in std::mem::take(&mut self.renamed) {
            if self.is_in_deleted_directory(old) {
                self.created.insert(new);
            } else {
                self.renamed.insert(new, old);
            }
        }
        let [added, removed] = if is_reversed { ["-", "+"] } else { ["+", "-"] };
        let modified = self
            .modified
            .iter()
            .filter_map(|new| Some(("M", self.older_path(new)?, None)));
        let created = self.created.iter().filter_map(|new| {
            let (dir, name) = new.rsplit_once('/')?;
            Some((added, format!("{}/{name}", self.older_path(dir)?), None))
        });
        let deleted = self
            .deleted
            .iter()
            .filter(|old| !self.is_in_deleted_directory(old));
        let deleted = deleted.map(|&old| (removed, old.to_owned(), None));
        let renamed = self.renamed.iter().map(|(&new, &old)| {
            let [from, to] = if is_reversed { [new, old] } else { [old, new] };
            ("R", from.to_owned(), Some(to.to_owned()))
        });
        modified
            .chain(created)
            .chain(deleted)
            .chain(renamed)
            .collect()
    }
}
