//! A DataNode that accepts connections but never responds, like a stopped process.

use crate::cluster::{BLOCK, Cluster};
use crate::model_client::{User, pattern};
use crate::paths::in_root;
use anyhow::{Result, ensure};
use boomfs_client::{Caller, Client, CreateFile};
use boomfs_io::sim::World;
use bytes::Bytes;
use std::time::Duration;

const HOSTS: [&str; 3] = ["dn1", "dn2", "dn3"];

/// Checks that a new block is placed on every DataNode except the frozen one. The NameNode excludes that one anyway
/// after 10 s, so the point is that no healthy node is excluded.
async fn next_block_avoids(user: &mut User, frozen: Option<&str>) -> Result<()> {
    let name = format!("f{}", user.files.len());
    user.create(&name).await?;
    user.write(&name, 0, pattern(1, 1_000)).await?;
    let block = format!("dentry(_, \"{name}\", I), fileblock(I, _, B)");
    let query = format!("? homes(A) :- {block}, valid(B, N), node(N, _, A);");
    let homes = user.client.query(&query, 10).await?.rows;
    let others = HOSTS.into_iter().filter(|host| Some(*host) != frozen);
    let others: Vec<String> = others.map(|host| format!("[\"{host}:9100\"]")).collect();
    ensure!(homes == others, "{frozen:?} is frozen: {homes:?}");
    Ok(())
}

/// S28. Only the first pipeline of a file waits for the frozen DataNode, whatever its position.
#[test]
fn a_frozen_datanode_holds_up_an_fsync_once() -> Result<()> {
    let world = World::new(16);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let mut user = User::new(&world, &cluster).await?;
        user.create("f").await?;
        let ino = user.ino("f").await?;
        let writer = user.client.open_write(&user.caller, ino).await?;
        // No block gets its last bytes, so the pipelines of all twelve stay open.
        let mut contents = vec![0_u8; 11 * BLOCK + 1_000];
        let mut seed = 0;
        for host in HOSTS {
            for is_frozen in [false, true] {
                world.pause(host, is_frozen);
                for (block, place) in contents.chunks_mut(BLOCK).enumerate() {
                    seed += 1;
                    let bytes = Bytes::from(pattern(seed, 1_000));
                    place[..1_000].copy_from_slice(&bytes);
                    let offset = (block * BLOCK) as u64;
                    writer.write_at(offset, bytes).await?;
                }
                let began_ns = user.io.mono_ns();
                writer.fsync().await?;
                let took = Duration::from_nanos(user.io.mono_ns() - began_ns);
                ensure!(took < Duration::from_secs(30), "{host}: {took:?}");
            }
            next_block_avoids(&mut user, Some(host)).await?;
            user.files.insert("f".to_owned(), contents.clone());
            user.check().await?;
            world.pause(host, false);
            // Wait until the DataNode is repaired and eligible for writes again.
            user.io.sleep(Duration::from_secs(60)).await;
            user.repaired().await?;
            next_block_avoids(&mut user, None).await?;
        }
        writer.close().await?;
        cluster.stop().await
    })
}

/// S28. A pipeline member that times out on its successor is not blamed.
#[test]
fn only_the_frozen_datanode_is_left_out() -> Result<()> {
    for host in HOSTS {
        let world = World::new(17);
        world.run(async {
            let cluster = Cluster::start(&world, 3).await?;
            let mut user = User::new(&world, &cluster).await?;
            user.create("f").await?;
            // The second write opens a pipeline, whose members keep their connections for the third.
            for seed in 1..=3 {
                world.pause(host, seed == 3);
                user.write("f", 0, pattern(seed, 1_000)).await?;
            }
            next_block_avoids(&mut user, Some(host)).await?;
            world.pause(host, false);
            cluster.stop().await
        })?;
    }
    Ok(())
}

async fn write_small_file(client: Client, number: u64) -> Result<()> {
    let caller = Caller::default();
    let at = in_root(format!("f{number}"));
    let file = CreateFile::file(0o644);
    let ino = client.create(&caller, &at, file).await?.ino;
    let writer = client.open_write(&caller, ino).await?;
    let bytes = Bytes::from(pattern(number, 60_000));
    writer.write_at(0, bytes).await?;
    writer.close().await?;
    Ok(())
}

/// S28. Small files closed together are sent in a dozen messages, two at a time. If each message waited for the frozen
/// DataNode, the last ones would time out.
#[test]
fn a_frozen_datanode_holds_up_small_files_once() -> Result<()> {
    let world = World::new(18);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let client = cluster.client("user").await?;
        world.pause("dn3", true);
        let write = |number| tokio::task::spawn_local(write_small_file(client.clone(), number));
        let written: Vec<_> = (0..200).map(write).collect();
        for file in written {
            file.await??;
        }
        world.pause("dn3", false);
        cluster.stop().await
    })
}
