//! Clones a file or tree. A tree is built without a name, so that a failure leaves nothing.

use crate::error::{About, Result, join, refusal};
use crate::remote::{Remote, all, entry};
use boomfs_client::{At, Attr, Ino, Kind, Name, Op, errno};
use std::collections::BTreeMap;

/// The directories whose entries are in memory at once.
const DIRECTORIES: usize = 64;

/// An inode of the source, and the copy of it or of its directory.
struct Item {
    source: Attr,
    ino: Ino,
    path: Vec<Name>,
}

impl Item {
    fn at(&self) -> At {
        entry(self.ino, self.path.last().map_or(&[], Vec::as_slice))
    }
}

/// Creates a copy of `source` that shares its blocks. `path` is that of the copy, and `dir` its directory.
///
/// # Errors
/// EEXIST, EDQUOT, EACCES, or EXDEV if the tree continues in another partition.
pub async fn clone(remote: &Remote, source: Attr, dir: Ino, path: &[Name]) -> Result<()> {
    let top = Item {
        source,
        ino: dir,
        path: path.to_vec(),
    };
    let at = top.at();
    if top.source.kind != Kind::Dir {
        return remote
            .clone_inode(&top.source, &at, false)
            .await
            .map(drop)
            .about(|| join(path));
    }
    match remote
        .create(Op::CloneUnnamed {
            dir,
            source: top.source.ino,
        })
        .await
    {
        Err(error) if error.errno() == errno::EOPNOTSUPP => {
            let ino = remote
                .clone_inode(&top.source, &at, false)
                .await
                .about(|| join(path))?;
            fill(remote, Item { ino, ..top }).await
        }
        made => {
            let ino = made.about(|| join(path))?;
            fill(remote, Item { ino, ..top }).await?;
            remote
                .command(Op::AttachDirectory { at, dir: ino })
                .await
                .about(|| join(path))
        }
    }
}

async fn entries(remote: &Remote, dir: &Item) -> Result<Vec<Item>> {
    let entries = remote
        .entries(dir.source.ino)
        .await
        .about(|| join(&dir.path))?;
    let item = |(name, source)| {
        let path = [dir.path.clone(), vec![name]].concat();
        match remote.is_other_partition(dir.source.ino, &source) {
            true => Err(refusal(
                join(&path),
                errno::EXDEV,
                "its source is in another partition; copy it instead",
            )),
            false => Ok(Item {
                source,
                ino: dir.ino,
                path,
            }),
        }
    };
    entries.into_iter().map(item).collect()
}

/// Clones all that is below a directory.
async fn fill(remote: &Remote, top: Item) -> Result<()> {
    let (mut left, mut filled) = (vec![top], Vec::new());
    // The copies of the files that have several names.
    let mut linked: BTreeMap<Ino, Ino> = BTreeMap::new();
    while !left.is_empty() {
        let dirs = left.split_off(left.len().saturating_sub(DIRECTORIES));
        let listed = all(dirs.iter().map(|dir| entries(remote, dir))).await?;
        filled.extend(dirs);
        let (links, copies): (Vec<_>, Vec<_>) =
            listed
                .into_iter()
                .flatten()
                .partition(|Item { source, .. }| {
                    let is_known = linked.contains_key(&source.ino);
                    if !is_known && source.kind != Kind::Dir && source.nlink > 1 {
                        linked.insert(source.ino, Ino(0));
                    }
                    is_known
                });
        let copy = async |item: &Item| {
            remote
                .clone_inode(&item.source, &item.at(), false)
                .await
                .about(|| join(&item.path))
        };
        let made = all(copies.iter().map(copy)).await?;
        for (item, ino) in copies.into_iter().zip(made) {
            linked.entry(item.source.ino).and_modify(|copy| *copy = ino);
            left.extend((item.source.kind == Kind::Dir).then_some(Item { ino, ..item }));
        }
        let link = async |item: &Item| {
            let ino = linked.get(&item.source.ino).copied().unwrap_or_default();
            remote
                .link(ino, &item.at(), false, 0)
                .await
                .about(|| join(&item.path))
        };
        all(links.iter().map(link)).await?;
    }
    // Last, because new entries change the times, and a mode may forbid them.
    let finish = async |dir: &Item| {
        remote
            .restore_inode(&dir.source, dir.ino, false)
            .await
            .about(|| join(&dir.path))
    };
    all(filled.iter().map(finish)).await.map(drop)
}
