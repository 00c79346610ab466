//! Measures an HDFS server with the hdfs-native client, for `benches/hdfs.py`. It prints the rate per second.
//!
//! `hdfs_load URL TASK DIR FILES [MIB]`. The tasks `create`, `fill` and `write` make the files that the others use.
#![allow(clippy::disallowed_methods, reason = "benches measure a real machine")]

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use futures_util::stream::{self, StreamExt, TryStreamExt};
use hdfs_native::{Client, ClientBuilder, WriteOptions};
use std::time::Instant;

const IN_FLIGHT: usize = 64;
const PER_DIRECTORY: usize = 200;
const MIB: usize = 1 << 20;

/// Runs `count` calls, `in_flight` at a time, and returns their rate.
async fn measure(
    count: usize,
    in_flight: usize,
    call: impl AsyncFn(usize) -> Result<()>,
) -> Result<f64> {
    let start = Instant::now();
    let calls = stream::iter(0..count).map(|n| call(n));
    calls
        .buffer_unordered(in_flight)
        .try_collect::<()>()
        .await?;
    Ok(count as f64 / start.elapsed().as_secs_f64())
}

async fn metadata(client: &Client, task: &str, top: &str, files: usize) -> Result<f64> {
    let dirs = files / PER_DIRECTORY;
    let path = |n: usize, name: &str| format!("{top}/{}/{name}-{n}", n % dirs);
    let create = async |n| {
        let mut file = client
            .create(&path(n, "a"), WriteOptions::default())
            .await?;
        if task == "fill" {
            file.write_bytes(Bytes::from(vec![n as u8; 1024])).await?;
        }
        Ok(file.close().await?)
    };
    let stat = async |n| {
        Ok(client
            .get_file_info(&path(n % files, "a"))
            .await
            .map(drop)?)
    };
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
    // Every file ends with its old name.
    let rename = async |n| {
        let (old, new) = if n < files { ("a", "b") } else { ("b", "a") };
        Ok(client
            .rename(&path(n % files, old), &path(n % files, new), false)
            .await?)
    };
    let delete = async |n| {
        ensure!(
            client.delete(&path(n, "a"), false).await?,
            "nothing to delete"
        );
        Ok(())
    };
    match task {
        "create" | "fill" => {
            for dir in 0..dirs {
                client.mkdirs(&format!("{top}/{dir}"), 0o755, true).await?;
            }
            measure(files, IN_FLIGHT, create).await
        }
        "stat" => measure(5 * files, IN_FLIGHT, stat).await,
        "list" => measure(files / 2, IN_FLIGHT, list).await,
        "rename" => measure(2 * files, IN_FLIGHT, rename).await,
        "delete" => measure(files, IN_FLIGHT, delete).await,
        other => bail!("unknown task {other}"),
    }
}

/// Writes or reads all files at once. The rate is in MiB.
async fn streams(client: &Client, task: &str, top: &str, files: usize, mib: usize) -> Result<f64> {
    let piece =
        Bytes::from_iter((0..MIB as u32).map(|n| (n.wrapping_mul(2_654_435_761) >> 24) as u8));
    let write = async |n| {
        let options = WriteOptions::default().replication(3);
        let mut file = client.create(&format!("{top}/{n}"), options).await?;
        for _ in 0..mib {
            file.write_bytes(piece.clone()).await?;
        }
        Ok(file.close().await?)
    };
    let read = async |n| {
        let file = client.read(&format!("{top}/{n}")).await?;
        let data = file.read_range_stream(0, file.file_length());
        let length = data
            .try_fold(0, async |sum, bytes| Ok(sum + bytes.len()))
            .await?;
        ensure!(length == mib * MIB, "read {length} bytes");
        Ok(())
    };
    let rate = match task {
        "write" => measure(files, files, write).await?,
        "read" => measure(files, files, read).await?,
        other => bail!("unknown task {other}"),
    };
    Ok(rate * mib as f64)
}

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<()> {
    let args: Vec<_> = std::env::args().collect();
    let [_, url, task, top, files, mib @ ..] = args.as_slice() else {
        bail!("usage: hdfs_load URL TASK DIR FILES [MIB]");
    };
    let client = ClientBuilder::new().with_url(url).build()?;
    let rate = match mib {
        [] if task == "remove" => f64::from(client.delete(top, true).await?),
        [] => metadata(&client, task, top, files.parse()?).await?,
        [mib, ..] => streams(&client, task, top, files.parse()?, mib.parse()?).await?,
    };
    println!("{rate:.0}");
    Ok(())
}
