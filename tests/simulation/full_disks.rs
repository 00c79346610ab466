//! Full disks.

use crate::cluster::{BLOCK, Cluster};
use crate::data_loss::check_each;
use crate::group::Group;
use crate::model_client::{User, pattern};
use crate::paths::{below, in_root};
use anyhow::{Context, Result, bail, ensure};
use boomfs_client::{Caller, Client, Config, Ino, errno};
use boomfs_io::sim::World;
use bytes::Bytes;
use std::time::Duration;

/// Enough directories to exhaust a NameNode's reserved space.
const MANY: usize = 1_500;

/// The index of the leader.
async fn leader(client: &Client) -> Result<usize> {
    let (_, node) = client.status().await?.ballot.context("nobody leads")?;
    Ok(usize::try_from(node.0)? - 1)
}

async fn make(client: &Client, name: &str) -> Result<(), boomfs_client::Error> {
    client
        .mkdir(&Caller::default(), &in_root(name), 0o755)
        .await
        .map(|_| ())
}

#[test]
fn leader_with_a_full_disk_steps_down() -> Result<()> {
    let world = World::new(31);
    world.run(async {
        let group = Group::start(&world, 3, 0).await?;
        let client =
            Client::connect(group.user("user")?, Config::new(group.addrs(), "user")).await?;
        make(&client, "before").await?;
        let first = leader(&client).await?;
        world.set_capacity(&group.host(first), 0);
        for n in 0..MANY {
            make(&client, &format!("d{n}")).await?;
        }
        let second = leader(&client).await?;
        ensure!(second != first, "NameNode {first} leads on");
        // With all disks full, writes fail and reads continue.
        for at in 0..3 {
            world.set_capacity(&group.host(at), 0);
        }
        let io = group.user("user")?;
        let mut refused = None;
        for n in 0..MANY {
            match make(&client, &format!("e{n}")).await {
                Ok(()) => {}
                Err(e) if e.errno() == errno::ENOSPC => {
                    refused = Some(n);
                    break;
                }
                Err(e) => bail!("{e}"),
            }
        }
        refused.context("nothing was refused")?;
        client
            .lookup(&Caller::default(), &in_root("before"), true)
            .await?;
        for at in 0..3 {
            world.set_capacity(&group.host(at), 1 << 40);
        }
        io.sleep(Duration::from_secs(1)).await;
        for n in 0..MANY {
            make(&client, &format!("f{n}")).await?;
        }
        client.close().await?;
        group.settle().await
    })
}

#[test]
fn leader_with_space_rejects_commands_while_both_followers_are_full() -> Result<()> {
    let world = World::new(34);
    world.run(async {
        let group = Group::start(&world, 3, 0).await?;
        let io = group.user("user")?;
        let client = Client::connect(io.clone(), Config::new(group.addrs(), "user")).await?;
        let first = leader(&client).await?;
        let followers = Vec::from_iter((0..3).filter(|at| *at != first).map(|at| group.host(at)));
        for host in &followers {
            world.set_capacity(host, 0);
        }
        let mut made = 0;
        let error = loop {
            match make(&client, &format!("d{made}")).await {
                Ok(()) => made += 1,
                Err(error) => break error,
            }
            ensure!(made < MANY, "nothing was refused");
        };
        ensure!(error.errno() == errno::ENOSPC, "{error}");
        ensure!(error.to_string().contains("too many NameNodes"), "{error}");
        let (last, caller) = (in_root(format!("d{}", made - 1)), Caller::default());
        client.lookup(&caller, &last, true).await?;
        // One follower with space makes a majority.
        for (number, host) in followers.iter().enumerate() {
            world.set_capacity(host, 1 << 40);
            io.sleep(Duration::from_secs(1)).await;
            make(&client, &format!("after{number}")).await?;
        }
        client.close().await?;
        group.settle().await
    })
}

#[test]
fn delegation_is_returned_once_the_namenode_has_disk_space() -> Result<()> {
    let world = World::new(33);
    world.run(async {
        let group = Group::start(&world, 1, 0).await?;
        let client = async |name: &str| {
            let config = Config::new(group.addrs(), name);
            anyhow::Ok(Client::connect(group.user(name)?, config).await?)
        };
        let (holder, other) = (client("holder").await?, client("other").await?);
        holder.delegate_new();
        make(&holder, "delegated").await?;
        let session = holder.session();
        world.set_capacity(&group.host(0), 0);
        let io = group.user("io")?;
        // Some space may become free when pending writes complete.
        let (mut number, mut refused) = (0, 0);
        while refused < 5 {
            if make(&other, &format!("d{number}")).await.is_ok() {
                (number, refused) = (number + 1, 0);
            } else {
                refused += 1;
                io.sleep(Duration::from_secs(1)).await;
            }
        }
        let looker = other.clone();
        let looks = tokio::task::spawn_local(async move {
            let missing = below(Ino::ROOT, "delegated/nothing");
            looker.lookup(&Caller::default(), &missing, false).await
        });
        io.sleep(Duration::from_secs(5)).await;
        ensure!(!looks.is_finished(), "{:?}", looks.await?);
        world.set_capacity(&group.host(0), 1 << 40);
        let found = io.timeout(Duration::from_secs(5), looks).await??;
        let errno = found.err().map(|error| error.errno());
        ensure!(errno == Some(errno::ENOENT), "{errno:?}");
        ensure!(holder.session() == session, "its session has ended");
        Ok(())
    })
}

/// Appends a block at a time, each synced, until there is no room.
async fn fill(user: &mut User, name: &str) -> Result<()> {
    user.create(name).await?;
    let ino = user.ino(name).await?;
    let writer = user.client.open_write(&user.caller, ino).await?;
    for seed in 0.. {
        let data = pattern(seed, BLOCK);
        let started = user.io.mono_ns();
        writer.append(Bytes::from(data.clone())).await?;
        let Err(why) = writer.fsync().await else {
            user.files.entry(name.to_owned()).or_default().extend(data);
            continue;
        };
        let took = Duration::from_nanos(user.io.mono_ns() - started);
        ensure!(why.errno() == errno::ENOSPC, "{why}");
        ensure!(took < Duration::from_secs(3), "{why} after {took:?}");
        break;
    }
    let closed = writer.close().await;
    ensure!(closed.is_err(), "a close must tell what was lost");
    Ok(())
}

#[test]
fn full_datanodes_keep_their_data_and_accept_writes_after_deletions() -> Result<()> {
    let world = World::new(32);
    world.run(async {
        let cluster = Cluster::start(&world, 3).await?;
        let mut user = User::new(&world, &cluster).await?;
        // The disks fill up at different times.
        for number in 1..=3 {
            world.set_capacity(&format!("dn{number}"), (24 << 20) + number * 90_000);
        }
        for name in ["kept", "large"] {
            user.create(name).await?;
            user.append(name, pattern(1, 20 * BLOCK)).await?;
        }
        fill(&mut user, "last").await?;
        user.check().await?;
        // A full disk must not lose existing replicas.
        check_each(&user).await?;
        user.unlink("large").await?;
        user.create("new").await?;
        user.append("new", pattern(2, 15 * BLOCK)).await?;
        user.repaired().await?;
        check_each(&user).await?;
        cluster.stop().await
    })
}
