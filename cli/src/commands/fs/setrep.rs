//! `boomfs fs setrep`.

use super::job_pool::JobPool;
use super::tree::Tree;
use crate::errors::Tally;
use crate::options::RemotePath;
use anyhow::{Context, bail};
use boomfs_client::Kind;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// Number of replicas; they are added or deleted in the background
    #[arg(value_name = "N", value_parser = clap::value_parser!(u32).range(1..=16))]
    replication: u32,
    /// Files to change
    #[arg(value_name = "PATH", required = true)]
    paths: Vec<RemotePath>,
    /// Change all files below directories
    #[arg(short = 'R', long, visible_short_alias = 'r')]
    recursive: bool,
}

/// Sets the replication factor of each path.
pub(crate) async fn run(tree: &Tree, args: &Args) -> anyhow::Result<()> {
    let mut tally = Tally::default();
    for path in &args.paths {
        tally.take(set(tree, args, path).await);
    }
    tally.end()
}

async fn set(tree: &Tree, args: &Args, path: &RemotePath) -> anyhow::Result<()> {
    let top = tree.lookup(path, true).await?;
    if top.kind == Kind::Dir && !args.recursive {
        bail!("{path}: is a directory; use -R to change the files below it");
    }
    let (mut pool, mut left) = (JobPool::default(), vec![(path.clone(), top)]);
    while let Some((path, attr)) = left.pop() {
        if attr.kind == Kind::Dir {
            let entries = pool.take(
                tree.entries(attr.ino)
                    .await
                    .with_context(|| path.to_string()),
            );
            let wanted = entries
                .into_iter()
                .flatten()
                .filter(|entry| matches!(entry.attr.kind, Kind::Dir | Kind::File));
            left.extend(wanted.map(|entry| (path.join(&entry.name), entry.attr)));
            continue;
        }
        let (tree, replication) = (tree.clone(), args.replication);
        pool.add(async move {
            let set = tree
                .client
                .set_replication(&tree.caller, attr.ino, replication)
                .await;
            set.map(drop).with_context(|| path.to_string())
        })
        .await;
    }
    pool.end().await
}
