//! Measures an HDFS server with the hdfs-native client, for `benches/hdfs.py`. It prints one `name<TAB>rate` per line.
//!
//! `hdfs_load URL metadata FILES`, `hdfs_load URL stream MIB` or `hdfs_load URL streams COUNT`.
#![allow(clippy::disallowed_methods, reason = "benches measure a real machine")]

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use hdfs_native::{Client, ClientBuilder, WriteOptions};
use std::time::Instant;

const IN_FLIGHT: usize = 64;
const PER_DIRECTORY: usize = 200;
const MIB: usize = 1 << 20;

/// Runs `count` calls, `in_flight` at a time, and prints `units` per second.
async fn measure(
    name: &str,
    (count, in_flight, units): (usize, usize, usize),
    call: impl AsyncFn(usize) -> Result<()>,
) -> Result<()> {
    let start = Instant::now();
    stream::iter(0..count)
        .map(|n| call(n))
        .buffer_unordered(in_flight)
        .try_collect::<()>()
        .await?;
    println!(
        "{name}\t{:.0}",
        units as f64 / start.elapsed().as_secs_f64()
    );
    Ok(())
}

async fn metadata(client: &Client, top: &str, files: usize) -> Result<()> {
    let dirs = files / PER_DIRECTORY;
    let path = |n: usize, name: &str| format!("{top}/{}/{name}-{n}", n % dirs);
    for dir in 0..dirs {
        client.mkdirs(&format!("{top}/{dir}"), 0o755, true).await?;
    }
    let each = |count| (count, IN_FLIGHT, count);
    let create = async |n| {
        Ok(client
            .create(&path(n, "a"), WriteOptions::default())
            .await?
            .close()
            .await?)
    };
    measure("create and close", each(files), create).await?;
    let stat = async |n| {
        Ok(client
            .get_file_info(&path(n % files, "a"))
            .await
            .map(drop)?)
    };
    measure("stat", each(3 * files), stat).await?;
    let list = async |n| {
        let listed = client
            .list_status(&format!("{top}/{}", n % dirs), false)
            .await?;
        ensure!(
            listed.len() == PER_DIRECTORY,
            "listed {} entries",
            listed.len()
        );
        Ok(())
    };
    measure("list 200 entries", each(files / 10), list).await?;
    let rename = async |n| Ok(client.rename(&path(n, "a"), &path(n, "b"), false).await?);
    measure("rename", each(files), rename).await?;
    let delete = async |n| {
        ensure!(
            client.delete(&path(n, "b"), false).await?,
            "nothing to delete"
        );
        Ok(())
    };
    measure("delete", each(files), delete).await
}

/// Writes and then reads `files` files at once. Rates are in MiB/s.
async fn streams(client: &Client, top: &str, files: usize, mib: usize) -> Result<()> {
    let piece =
        Bytes::from_iter((0..MIB as u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8));
    let all = (files, files, files * mib);
    let write = async |n| {
        let mut file = client
            .create(
                &format!("{top}/{n}"),
                WriteOptions::default().replication(3),
            )
            .await?;
        for _ in 0..mib {
            file.write_bytes(piece.clone()).await?;
        }
        Ok(file.close().await?)
    };
    measure(&format!("write MiB, {files} at once"), all, write).await?;
    let read = async |n| {
        let file = client.read(&format!("{top}/{n}")).await?;
        let data = file.read_range_stream(0, file.file_length());
        let length = data
            .try_fold(0, async |sum, bytes| Ok(sum + bytes.len()))
            .await?;
        ensure!(length == mib * MIB, "read {length} bytes");
        Ok(())
    };
    measure(&format!("read MiB, {files} at once"), all, read).await
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<_> = std::env::args().collect();
    let [_, url, task, amount] = args.as_slice() else {
        bail!("usage: hdfs_load URL metadata FILES | stream MIB | streams COUNT");
    };
    let client = ClientBuilder::new().with_url(url).build()?;
    let (top, amount) = (format!("/load-{}", std::process::id()), amount.parse()?);
    match task.as_str() {
        "metadata" => metadata(&client, &top, amount).await?,
        "stream" => streams(&client, &top, 1, amount).await?,
        "streams" => streams(&client, &top, amount, 8).await?,
        other => bail!("unknown task {other}; use metadata, stream or streams"),
    }
    client.delete(&top, true).await?;
    Ok(())
}
