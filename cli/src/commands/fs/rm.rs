//! `boomfs fs rm`.

use super::job_pool::JobPool;
use super::tree::{Tree, below};
use crate::errors::Tally;
use crate::options::RemotePath;
use anyhow::{Context, bail};
use boomfs_client::{At, Ino, Kind, errno};

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Files and directories to remove
    #[arg(value_name = "PATH", required_unless_present = "force")]
    paths: Vec<RemotePath>,
    /// Remove directories and their contents recursively
    #[arg(short, long, visible_short_alias = 'R')]
    recursive: bool,
    /// Ignore paths that do not exist
    #[arg(short, long)]
    force: bool,
    /// Remove empty directories
    #[arg(short, long)]
    dir: bool,
    /// With -r, remove each directory's name atomically and let the NameNode delete its contents in the background
    #[arg(long, requires = "recursive")]
    background: bool,
}

/// Removes each path.
pub(crate) async fn run(tree: &Tree, args: &Args) -> anyhow::Result<()> {
    let mut tally = Tally::default();
    for path in &args.paths {
        tally.take(remove(tree, args, path).await);
    }
    tally.end()
}

async fn remove(tree: &Tree, args: &Args, path: &RemotePath) -> anyhow::Result<()> {
    if path.name().is_none() {
        bail!("/: the root cannot be removed");
    }
    let Some(attr) = tree.find(path, false).await? else {
        if args.force {
            return Ok(());
        }
        bail!("{path}: no such file or directory");
    };
    if attr.kind != Kind::Dir {
        tree.client
            .unlink(&tree.caller, &path.at())
            .await
            .with_context(|| path.to_string())?;
        return Ok(());
    }
    if args.background {
        let removed = tree.client.remove_tree(&tree.caller, &path.at()).await;
        return removed.with_context(|| path.to_string());
    }
    if args.recursive {
        return remove_tree(tree, path, attr.ino).await;
    }
    if args.dir {
        return tree
            .client
            .rmdir(&tree.caller, &path.at())
            .await
            .with_context(|| path.to_string());
    }
    bail!("{path}: is a directory; use -r to remove it recursively")
}

/// A directory to remove once it is empty.
struct PendingDirectory {
    at: At,
    ino: Ino,
    shown: RemotePath,
    depth: usize,
}

/// Removes files during the traversal, then directories, deepest first.
async fn remove_tree(tree: &Tree, path: &RemotePath, ino: Ino) -> anyhow::Result<()> {
    let mut pool = JobPool::default();
    let mut directories = vec![PendingDirectory {
        at: path.at(),
        ino,
        shown: path.clone(),
        depth: 0,
    }];
    let mut listed = 0;
    while let Some(directory) = directories.get(listed) {
        let (ino, depth, shown) = (directory.ino, directory.depth, directory.shown.clone());
        listed += 1;
        let mut after = 0;
        loop {
            let Some((entries, end)) = pool.take(
                tree.page(ino, after)
                    .await
                    .with_context(|| shown.to_string()),
            ) else {
                break;
            };
            after = entries.last().map_or(after, |entry| entry.cookie);
            for entry in entries {
                let (at, shown) = (below(ino, &entry.name), shown.join(&entry.name));
                if entry.attr.kind == Kind::Dir {
                    directories.push(PendingDirectory {
                        at,
                        ino: entry.attr.ino,
                        shown,
                        depth: depth + 1,
                    });
                    continue;
                }
                let tree = tree.clone();
                pool.add(async move {
                    let gone = tree.client.unlink(&tree.caller, &at).await;
                    gone.map(|_| ())
                        .or_else(|why| {
                            if why.errno() == errno::ENOENT {
                                Ok(())
                            } else {
                                Err(why)
                            }
                        })
                        .with_context(|| shown.to_string())
                })
                .await;
            }
            if end {
                break;
            }
        }
    }
    pool.wait_idle().await;
    let mut level = usize::MAX;
    for directory in directories.into_iter().rev() {
        if directory.depth < level {
            pool.wait_idle().await;
            level = directory.depth;
        }
        let tree = tree.clone();
        pool.add(async move {
            tree.client
                .rmdir(&tree.caller, &directory.at)
                .await
                .with_context(|| directory.shown.to_string())
        })
        .await;
    }
    pool.end().await
}
