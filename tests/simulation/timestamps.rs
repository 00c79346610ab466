//! The timestamps of one client never go backward, whichever clock its machine has (S22).

use crate::group::Group;
use anyhow::{Context, Result, ensure};
use boomfs_client::{At, Caller, Client, Config, CreateFile, Ino, SetAttr, SetTime};
use boomfs_io::sim::World;
use boomfs_tests::Numbers;
use bytes::Bytes;
use std::time::Duration;

const SECOND_NS: i64 = 1_000_000_000;

fn at(base: Ino, name: &str) -> At {
    At {
        base,
        path: Vec::from_iter((!name.is_empty()).then(|| name.into())),
    }
}

/// Makes a change that sets an mtime, and returns that.
async fn change(client: &Client, dir: Ino, file: Ino, choice: u64, step: u64) -> Result<i64> {
    let (root, itself) = (Caller::default(), at(file, ""));
    let touch = SetAttr {
        mtime: Some(SetTime::Now),
        ..SetAttr::default()
    };
    let attr = match choice {
        0 | 1 => {
            let writer = client.open_write(&root, file).await?;
            let wrote = writer.append(Bytes::from_static(b"x")).await?;
            if choice == 0 {
                writer.close().await?;
            }
            return Ok(wrote.mtime_ns);
        }
        2 => client.setattr(&root, &itself, touch).await?,
        3 => client.setattr(&root, &itself, SetAttr::size(0)).await?,
        _ => {
            client
                .create(&root, &at(dir, &step.to_string()), CreateFile::file(0o644))
                .await?
        }
    };
    Ok(attr.mtime_ns)
}

async fn run(world: &World, seed: u64, client_ns: i64, partition_ns: i64) -> Result<()> {
    world.set_latency_ms(1, 3);
    let (root, group) = (Caller::default(), Group::start(world, 1, 1).await?);
    let io = group.user("user")?;
    let connect = || Client::connect(io.clone(), Config::new(group.addrs(), "user"));
    let admin = connect().await?;
    let top = admin.mkdir(&root, &at(Ino::ROOT, "p"), 0o755).await?.ino;
    let beside = group.start_beside(1).await?;
    world.set_clock_offset_ns(&beside.host(0), partition_ns);
    beside.attach(top).await?;
    io.sleep(Duration::from_secs(2)).await;
    let top = admin.lookup(&root, &at(Ino::ROOT, "p"), false).await?.ino;

    world.set_clock_offset_ns("user", client_ns);
    let client = connect().await?;
    client.delegate_new();
    // Each partition has a directory that is delegated and one that is not.
    let mut places = Vec::new();
    for parent in [Ino::ROOT, top] {
        for (creator, name) in [(&admin, "existing"), (&client, "new")] {
            let dir = creator.mkdir(&root, &at(parent, name), 0o755).await?.ino;
            let file = creator
                .create(&root, &at(dir, "file"), CreateFile::file(0o644))
                .await?;
            places.push((dir, file.ino));
        }
    }
    let (mut numbers, mut last_ns) = (Numbers(seed), 0);
    for step in 0..120 {
        let (dir, file) = *places
            .get(numbers.below(4) as usize)
            .context("no directory")?;
        let choice = numbers.below(5);
        let mtime_ns = change(&client, dir, file, choice, step).await?;
        let early_ns = last_ns - mtime_ns;
        ensure!(
            early_ns <= 0,
            "step {step}, change {choice} in {dir}: {early_ns} ns before the previous one"
        );
        last_ns = mtime_ns;
    }
    let off_ns = last_ns - (io.now_ns() - client_ns);
    ensure!(
        off_ns.abs() < SECOND_NS / 5,
        "{off_ns} ns from the cluster's time"
    );
    Ok(client.close().await?)
}

#[test]
fn later_changes_never_get_earlier_times() -> Result<()> {
    for (seed, client_ns, partition_ns) in
        [(1, 60 * SECOND_NS, 0), (2, -60 * SECOND_NS, SECOND_NS / 20)]
    {
        let world = World::new(seed);
        world
            .run(run(&world, seed, client_ns, partition_ns))
            .with_context(|| format!("with seed {seed}"))?;
    }
    Ok(())
}
