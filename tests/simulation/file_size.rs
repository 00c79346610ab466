//! A client never sees a file smaller than its own completed writes have made it (S13).

use crate::cluster::Cluster;
use crate::faults::{self, Fault};
use crate::group::Group;
use crate::paths::{ROOT, child, in_root};
use crate::seeds::{first, scaled};
use anyhow::{Context, Result, ensure};
use boomfs_client::{Attr, Client, Config, CreateFile, Ino, SetAttr};
use boomfs_io::sim::World;
use bytes::Bytes;
use std::cell::Cell;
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

/// One client appends to a file and reads its size, while another recalls the lease. Returns the number of checks.
async fn append_under_faults(world: &World) -> Result<u64> {
    let group = Group::start(world, 3, 3).await?;
    let io = group.user("user")?;
    let connect = |name| Client::connect(io.clone(), Config::new(group.addrs(), name));
    let (client, other) = (connect("writer").await?, connect("other").await?);
    if world.seed().is_multiple_of(2) {
        client.delegate_new();
    }
    let dir = client.mkdir(&ROOT, &in_root("d"), 0o755).await?.ino;
    let file = client
        .create(&ROOT, &child(dir, "f"), CreateFile::file(0o644))
        .await?
        .ino;
    let (written, checks, is_over) = (Cell::new(0), Cell::new(0), Cell::new(false));
    let pause = |max_ms| io.sleep(Duration::from_millis(1 + io.random_u64() % max_ms));
    let inject = async {
        let mut now_ms = 0;
        for planned in faults::plan(&world.node("fate"), 3, 3, 4_000, faults::DRIFT) {
            io.sleep(Duration::from_millis(planned.at_ms - now_ms))
                .await;
            now_ms = planned.at_ms;
            // These can cause write errors, after which the size is undefined.
            match planned.fault {
                Fault::FillDisk(..)
                | Fault::FailSync(_)
                | Fault::Rot(..)
                | Fault::Crash(4.., ..) => {}
                fault => group.inject(fault),
            }
        }
        group.calm().await?;
        is_over.set(true);
        anyhow::Ok(())
    };
    let append = async {
        while !is_over.get() {
            let writer = client.open_write(&ROOT, file).await?;
            for _ in 0..=io.random_u64() % 4 {
                writer.append(Bytes::from_static(&[1; 100])).await?;
                written.set(written.get() + 100);
                pause(30).await;
            }
            writer.close().await?;
        }
        Ok(())
    };
    let recall = async {
        while !is_over.get() {
            pause(400).await;
            // The lookup commits a delegated create. Until then, only the writer knows the inode.
            let file = other.lookup(&ROOT, &child(dir, "f"), false).await?.ino;
            other.open_write(&ROOT, file).await?.close().await?;
        }
        Ok(())
    };
    let check = async |call| {
        while !is_over.get() {
            let mut reply = pin!(attributes(&client, call, dir, file));
            let attr = match io.timeout(Duration::from_millis(1), &mut reply).await {
                Ok(attr) => attr?,
                Err(_) => {
                    pause(150).await;
                    reply.await?
                }
            };
            ensure!(
                attr.size >= written.get(),
                "{call:?}: {} of {written:?} bytes",
                attr.size
            );
            checks.set(checks.get() + 1);
            pause(20).await;
        }
        Ok(())
    };
    let [getattr, list, lookup] =
        [Call::Getattr, Call::List, Call::Lookup].map(|call| Box::pin(check(call)));
    tokio::try_join!(inject, append, recall, getattr, list, lookup)?;
    ensure!(other.getattr(&ROOT, file).await?.size == written.get());
    Ok(checks.get())
}

#[test]
fn a_file_never_shrinks_under_random_faults_recalls_and_slow_replies() -> Result<()> {
    let run = |seed| {
        let world = World::new(seed);
        ensure!(world.run(append_under_faults(&world))? > 0);
        Ok(())
    };
    let failure = first(1..=scaled(60)?, |seed| {
        run(seed).context(format!("seed {seed}")).err()
    });
    failure.map_or(Ok(()), Err)
}
