//! `boomfs fs clone`.

use super::tree::{Tree, below};
use crate::options::RemotePath;
use anyhow::{bail, ensure};
use boomfs_client::{Client, Ino, Kind};
use boomfs_trees::Remote;

#[derive(clap::Args, Debug)]
pub(crate) struct Args {
    /// File or directory to clone; it may be in a snapshot
    #[arg(value_name = "SRC")]
    source: RemotePath,
    /// Path of the clone, in the same partition; it must not exist
    #[arg(value_name = "DST")]
    target: RemotePath,
}

async fn partition_of(client: &Client, ino: Ino) -> anyhow::Result<Option<u32>> {
    let scope = client.select_inode(ino).await?.scope().await?;
    Ok(scope.first().map(|(partition, _)| partition.number))
}

/// Makes a writable copy that shares the blocks of its source.
pub(crate) async fn run(tree: &Tree, Args { source, target }: &Args) -> anyhow::Result<()> {
    let top = tree.lookup(source, true).await?;
    if tree.find(target, false).await?.is_some() {
        bail!("{target}: exists; give a new name");
    }
    let (client, caller) = (tree.client.clone(), tree.caller.clone());
    let dir = tree.lookup(&target.parent(), true).await?.ino;
    let mut above = dir;
    ensure!(
        partition_of(&client, top.ino).await? == partition_of(&client, above).await?,
        "cannot clone {source} to {target}, which is in another partition; copy it instead"
    );
    loop {
        ensure!(above != top.ino, "cannot clone {source} into itself");
        if top.kind != Kind::Dir || above == Ino::ROOT {
            break;
        }
        above = client
            .lookup(&caller, &below(above, b".."), false)
            .await?
            .ino;
    }
    Ok(boomfs_trees::clone(&Remote { client, caller }, top, dir, &target.at().path).await?)
}
