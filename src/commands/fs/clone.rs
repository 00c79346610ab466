//! `boomfs fs clone`.

use super::tree::{Tree, below};
use crate::admin::clone::Cloner;
use crate::options::RemotePath;
use anyhow::{bail, ensure};
use boomfs_client::{Ino, Kind};

#[derive(clap::Args, Debug)]
pub struct Args {
    /// File or directory to clone; it may be in a snapshot
    #[arg(value_name = "SRC")]
    source: RemotePath,
    /// Path of the clone, in the same partition; it must not exist
    #[arg(value_name = "DST")]
    target: RemotePath,
}

/// Makes a writable copy that shares the blocks of its source.
pub async fn run(tree: &Tree, Args { source, target }: &Args) -> anyhow::Result<()> {
    let top = tree.lookup(source, true).await?;
    if tree.find(target, false).await?.is_some() {
        bail!("{target}: exists; give a new name");
    }
    let (client, caller) = (tree.client.clone(), tree.caller.clone());
    let mut above = tree.lookup(&target.parent(), true).await?.ino;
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
    Cloner { client, caller }
        .mirror(top, target)
        .await
        .map(drop)
}
