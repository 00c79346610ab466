//! A client never sees a file smaller than its own completed writes have made it (S13).

use crate::cluster::Cluster;
use crate::paths::{ROOT, child, in_root};
use anyhow::{Context, Result, ensure};
use boomfs_client::{Attr, Client, CreateFile, Ino, SetAttr};
use boomfs_io::sim::World;
use bytes::Bytes;
use std::pin::pin;
use std::time::Duration;

/// A call that returns attributes.
#[derive(Clone, Copy, Debug)]
enum Call {
    Create,
    Getattr,
    List,
    Lookup,
    SetReplication,
}

/// What ends the write lease.
#[derive(Clone, Copy, Debug)]
enum End {
    Close,
    Recall,
}

async fn attributes(client: &Client, call: Call, dir: Ino, file: Ino) -> Result<Attr> {
    let at = child(dir, "f");
    Ok(match call {
        Call::Create => {
            let existing = CreateFile {
                exclusive: false,
                ..CreateFile::file(0o644)
            };
            client.create(&ROOT, &at, existing).await?
        }
        Call::Getattr => client.getattr(&ROOT, file).await?,
        Call::List => {
            let (_, mut entries, _) = client.readdir(&ROOT, dir, 0, 10).await?;
            entries.pop().context("no entry")?.attr
        }
        Call::Lookup => client.lookup(&ROOT, &at, false).await?,
        Call::SetReplication => client.set_replication(&ROOT, file, 1).await?,
    })
}

/// On an overloaded machine, a task can resume long after its reply has arrived.
#[test]
fn a_reply_that_predates_the_last_commit_does_not_shrink_the_file() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let (cluster, io) = (Cluster::start(&world, 1).await?, world.node("writer"));
        let (client, other) = (
            cluster.client("writer").await?,
            cluster.client("other").await?,
        );
        world.set_latency_ms(2, 4);
        let mut wrong = Vec::new();
        for call in [
            Call::Create,
            Call::Getattr,
            Call::List,
            Call::Lookup,
            Call::SetReplication,
        ] {
            for end in [End::Close, End::Recall] {
                let dir = client
                    .mkdir(&ROOT, &in_root(format!("{call:?} {end:?}")), 0o755)
                    .await?
                    .ino;
                let at = child(dir, "f");
                let file = client
                    .create(&ROOT, &at, CreateFile::file(0o644))
                    .await?
                    .ino;
                let writer = client.open_write(&ROOT, file).await?;
                let wrote = writer.append(Bytes::from_static(b"12345")).await?;
                let mut reply = pin!(attributes(&client, call, dir, file));
                ensure!(
                    io.timeout(Duration::from_millis(1), &mut reply)
                        .await
                        .is_err()
                );
                io.sleep(Duration::from_millis(50)).await;
                match end {
                    End::Close => writer.close().await?,
                    End::Recall => other.open_write(&ROOT, file).await?.close().await?,
                }
                let attr = reply.await?;
                if (attr.size, attr.mtime_ns) != (5, wrote.mtime_ns) {
                    wrong.push((call, end, attr.size));
                }
                // A later change is not hidden.
                other.setattr(&ROOT, &at, SetAttr::size(2)).await?;
                ensure!(attributes(&client, call, dir, file).await?.size == 2);
            }
        }
        ensure!(wrong.is_empty(), "{wrong:?}");
        Ok(())
    })
}
