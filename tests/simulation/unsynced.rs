//! The client's check that closed files have reached a disk (S2). It warns about a file for as long as it repeats.

use crate::cluster::{Cluster, until};
use crate::paths::in_root;
use anyhow::{Context, Result};
use boomfs_client::{Caller, CreateFile, Op};
use boomfs_io::sim::{Unsynced, World};
use bytes::Bytes;
use std::time::Duration;

/// Closes a file on one DataNode, which then stops. Returns whether the client keeps checking the file.
fn keeps_checking(is_drained: bool) -> Result<bool> {
    let world = World::new(1);
    world.run(async {
        let mut cluster = Cluster::start(&world, 1).await?;
        let (client, io, root) = (
            cluster.client("user").await?,
            world.node("user"),
            Caller::default(),
        );
        let node = client
            .status()
            .await?
            .nodes
            .first()
            .context("no DataNode")?
            .node;
        let name = in_root("file");
        let file = CreateFile {
            replication: 1,
            ..CreateFile::file(0o644)
        };
        let ino = client.create(&root, &name, file).await?.ino;
        let writer = client.open_write(&root, ino).await?;
        writer.write_at(0, Bytes::from_static(b"bytes")).await?;
        writer.close().await?;
        world.partition("user", "dn1", true);
        cluster.start_datanode(2).await?;
        if is_drained {
            client.command(&root, Op::DrainDataNode { node }).await?;
            let elsewhere = format!("? replica(Block, Node), Node != {};", node.0);
            until(&io, &client, &elsewhere, |rows| !rows.is_empty()).await?;
        }
        cluster.crash_datanode_with(1, Unsynced::Kept);
        io.sleep(Duration::from_secs(60)).await;
        let before = client.traffic().questions;
        io.sleep(Duration::from_secs(35)).await;
        Ok(client.traffic().questions > before)
    })
}

#[test]
fn a_closed_file_is_confirmed_on_the_datanode_that_it_was_moved_to() -> Result<()> {
    assert!(!keeps_checking(true)?);
    assert!(keeps_checking(false)?, "no replica is confirmed");
    Ok(())
}
