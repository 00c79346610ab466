//! Reads that overlap with a truncation, on the client that has been writing the file.

use crate::cluster::Cluster;
use crate::paths::{ROOT, in_root};
use anyhow::{Result, ensure};
use boomfs_client::{CreateFile, SetAttr};
use boomfs_io::sim::World;
use futures_util::future::try_join_all;
use std::time::Duration;

const OLD: usize = 100_000;
const NEW: usize = 5000;

#[test]
fn a_read_during_a_truncation_returns_the_old_or_the_new_contents() -> Result<()> {
    for seed in 0..8 {
        let (is_buffered, is_own) = (seed & 1 == 0, seed & 2 == 0);
        let world = World::new(seed);
        world.run(async {
            let cluster = Cluster::start(&world, 1).await?;
            let (client, other) = (
                cluster.client("user").await?,
                cluster.client("other").await?,
            );
            let (io, name) = (world.node("user"), in_root("file"));
            let ino = client
                .create(&ROOT, &name, CreateFile::file(0o644))
                .await?
                .ino;
            let mut writer = client.open_write(&ROOT, ino).await?;
            writer.write_at(0, vec![1; OLD].into()).await?;
            if !is_buffered {
                writer.close().await?;
                writer = client.open_write(&ROOT, ino).await?;
                writer.write_at(0, vec![1].into()).await?;
            }
            let read = async |step| {
                io.sleep(Duration::from_micros(500) * step).await;
                let data = writer.read_at(0, OLD).await?;
                ensure!(!data.contains(&0), "seed {seed}, step {step}: zeros");
                ensure!([OLD, NEW].contains(&data.len()), "seed {seed}, step {step}");
                Ok(())
            };
            let truncating = if is_own { &client } else { &other };
            let change = SetAttr::size(NEW as u64);
            let truncate = async { truncating.setattr(&ROOT, &name, change).await };
            let (reads, truncated) =
                tokio::join!(biased; try_join_all((0..60).map(read)), truncate);
            ensure!(truncated?.size == NEW as u64);
            reads
        })?;
    }
    Ok(())
}
