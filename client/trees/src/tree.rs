//! The parts of the snapshot and of the live tree that may differ.
//!
//! **Invariant:** a directory is read only in part if both sides have it, and the entries that are left out are equal.

use crate::error::{About, Result, join, refusal};
use crate::hints::{Identity, identity};
use crate::remote::{LISTING, Remote, all, entry};
use crate::scope::Scope;
use boomfs_client::{Attr, Kind, Name, errno};
use std::collections::{BTreeMap, BTreeSet};
use std::ops::Index;

/// A directory's size is this many bytes per entry.
const ENTRY_SIZE: u64 = 32;
/// A lookup costs about as much as so many entries of a listing.
const LOOKUP_COST: u64 = 8;

/// The position of an entry in its [`Tree`]. A directory comes before its entries.
pub(crate) type Id = usize;
pub(crate) const TOP: Id = 0;

pub(crate) struct Node {
    pub parent: Id,
    pub name: Name,
    pub attr: Attr,
    pub depth: usize,
    pub entries: BTreeMap<Name, Id>,
    pub is_partial: bool,
}

impl Node {
    pub(crate) fn is_dir(&self) -> bool {
        self.attr.kind == Kind::Dir
    }
}

pub(crate) struct Tree {
    top: Vec<Name>,
    nodes: Vec<Node>,
}

impl Index<Id> for Tree {
    type Output = Node;

    #[expect(
        clippy::indexing_slicing,
        reason = "IDs come from the tree, which never shrinks"
    )]
    fn index(&self, id: Id) -> &Node {
        &self.nodes[id]
    }
}

/// The names to read in the directories that need not be listed.
type Names = BTreeMap<Identity, BTreeSet<Name>>;

impl Tree {
    /// All entries below the top.
    pub(crate) fn entries(&self) -> impl DoubleEndedIterator<Item = (Id, &Node)> {
        self.nodes.iter().enumerate().skip(1)
    }

    pub(crate) fn path(&self, id: Id) -> Vec<u8> {
        let up = std::iter::successors(Some(id), |id| Some(self[*id].parent));
        let mut names = Vec::from_iter(
            up.take_while(|id| *id != TOP)
                .map(|id| self[id].name.clone()),
        );
        names.reverse();
        join(&[self.top.clone(), names].concat())
    }

    /// Reads the snapshot's side and the live one.
    pub(crate) async fn read_both(
        remote: &Remote,
        scope: &Scope,
        hints: Option<Names>,
    ) -> Result<[Tree; 2]> {
        let attr = async |ino| {
            remote
                .client
                .getattr(&remote.caller, ino)
                .await
                .about(|| join(&scope.top))
        };
        let (past, live) = (attr(scope.past).await?, attr(scope.live).await?);
        // The tops are paired even if they are different directories. Below other scopes, no directory is on both sides.
        let hints = hints.filter(|_| scope.below.is_empty());
        let mut names = hints.map_or_else(Names::new, |mut names| {
            if identity(&past) == identity(&live) {
                names.entry(identity(&live)).or_default();
            } else {
                names.retain(|dir, _| ![identity(&past), identity(&live)].contains(dir));
            }
            names
        });
        loop {
            let trees = [
                Tree::read(remote, scope, &past, &names).await?,
                Tree::read(remote, scope, &live, &names).await?,
            ];
            let [old, new] = trees.each_ref().map(|tree| {
                BTreeSet::from_iter(
                    tree.nodes
                        .iter()
                        .filter(|node| node.is_partial)
                        .map(|node| identity(&node.attr)),
                )
            });
            if old == new {
                return Ok(trees);
            }
            // These are new, or have moved into or out of the scope.
            old.symmetric_difference(&new)
                .for_each(|dir| _ = names.remove(dir));
        }
    }

    async fn read(remote: &Remote, scope: &Scope, top: &Attr, names: &Names) -> Result<Tree> {
        let mut tree = Tree {
            top: scope.top.clone(),
            nodes: Vec::new(),
        };
        let mut level = vec![(TOP, vec![(Name::new(), top.clone())])];
        for depth in 0.. {
            let first = tree.nodes.len();
            for (parent, entries) in level {
                for (name, attr) in entries {
                    let (id, is_foreign) = (
                        tree.nodes.len(),
                        remote.is_other_partition(scope.dir, &attr),
                    );
                    if let Some(dir) = tree.nodes.get_mut(parent) {
                        dir.entries.insert(name.clone(), id);
                    }
                    let is_partial = attr.kind == Kind::Dir && names.contains_key(&identity(&attr));
                    tree.nodes.push(Node {
                        parent,
                        name,
                        attr,
                        depth,
                        entries: BTreeMap::new(),
                        is_partial,
                    });
                    if is_foreign {
                        let why = "it is in another partition than the snapshot; restore the paths beside it, and copy its files from the snapshot";
                        return Err(refusal(tree.path(id), errno::EXDEV, why));
                    }
                }
            }
            let only = scope
                .below
                .get(depth)
                .map(|name| BTreeSet::from([name.clone()]));
            let list = async |id: Id| {
                let dir = &tree[id].attr;
                let read =
                    entries_of(remote, dir, only.as_ref().or(names.get(&identity(dir)))).await;
                Ok((id, read.about(|| tree.path(id))?))
            };
            level = all((first..tree.nodes.len())
                .filter(|id| tree[*id].is_dir())
                .map(list))
            .await?;
            if level.is_empty() {
                break;
            }
        }
        Ok(tree)
    }
}

async fn entries_of(
    remote: &Remote,
    dir: &Attr,
    names: Option<&BTreeSet<Name>>,
) -> Result<Vec<(Name, Attr)>, boomfs_client::Error> {
    let Some(names) = names else {
        return remote.entries(dir.ino).await;
    };
    // A lookup would take the list of snapshots for an entry.
    if names.len() > 2 && names.len() as u64 * LOOKUP_COST > dir.size / ENTRY_SIZE
        || names.contains(LISTING)
    {
        let mut entries = remote.entries(dir.ino).await?;
        entries.retain(|(name, _)| names.contains(name));
        return Ok(entries);
    }
    let found = all(names
        .iter()
        .map(async |name| remote.find(&entry(dir.ino, name), false).await))
    .await?;
    Ok(names
        .iter()
        .zip(found)
        .filter_map(|(name, attr)| Some((name.clone(), attr?)))
        .collect())
}
