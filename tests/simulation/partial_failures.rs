//! Slow links, hung disks and partial partitions, on three NameNodes and four DataNodes with TLS.

use crate::group::Group;
use crate::model_client::pattern;
use crate::paths::{ROOT, in_root};
use anyhow::{Context, Result, ensure};
use boomfs_client::{Caller, Client, Config, CreateFile, Ino};
use boomfs_io::Io;
use boomfs_io::sim::World;
use boomfs_wire::{NodeId, Op};
use std::time::Duration;

const DATANODES: [&str; 4] = ["dn0", "dn1", "dn2", "dn3"];
const NAMENODES: [&str; 3] = ["nn0", "nn1", "nn2"];
/// Bytes per second.
const MBIT: u64 = 125_000;
const FILE: usize = 100_000;
/// The seconds in which the cluster must route around a failure.
const REACTION: u64 = 15;

struct Fixture {
    world: World,
    group: Group,
    io: Io,
    client: Client,
    /// On a host that no fault affects.
    monitor: Client,
}

fn simulate(seed: u64, test: impl AsyncFnOnce(&Fixture) -> Result<()>) -> Result<()> {
    let world = World::new(seed);
    world.run(async {
        let group = Group::start(&world, 3, 4).await?;
        let (io, config) = (group.user("user")?, Config::new(group.addrs(), "user"));
        io.sleep(Duration::from_secs(6)).await;
        let fixture = Fixture {
            world: world.clone(),
            client: Client::connect(io.clone(), config.clone()).await?,
            monitor: Client::observer(group.user("look")?, config).await?,
            group,
            io,
        };
        test(&fixture).await.with_context(|| format!("seed {seed}"))
    })
}

impl Fixture {
    /// Writes a file with the group's small blocks.
    async fn write(&self, len: usize) -> Result<Ino> {
        self.write_blocks(len, 0).await
    }

    async fn write_blocks(&self, len: usize, block_size: u64) -> Result<Ino> {
        let file = CreateFile {
            block_size,
            ..CreateFile::file(0o644)
        };
        let (caller, at) = (
            Caller::default(),
            in_root(format!("f{}", self.io.random_u64())),
        );
        let ino = self.client.create(&caller, &at, file).await?.ino;
        let writer = self.client.open_write(&caller, ino).await?;
        writer.write_at(0, pattern(ino.0, len).into()).await?;
        writer.fsync().await?;
        writer.close().await?;
        Ok(ino)
    }

    /// Reads sequentially, in pieces as the kernel does.
    async fn read(&self, ino: Ino, len: usize) -> Result<()> {
        let (reader, mut offset) = (self.client.open_read(ino).await?, 0);
        for expected in pattern(ino.0, len).chunks(128 << 10) {
            ensure!(
                reader.read_at(offset, expected.len()).await? == expected,
                "wrong data at {offset}"
            );
            offset += expected.len() as u64;
        }
        Ok(())
    }

    async fn timed<T>(&self, act: impl Future<Output = Result<T>>) -> Result<(T, Duration)> {
        let began = self.world.elapsed();
        Ok((act.await?, self.world.elapsed() - began))
    }

    /// Writes and reads files for a time, and returns the longest that one took.
    async fn work(&self, seconds: u64) -> Result<Duration> {
        let (end, mut worst) = (
            self.world.elapsed() + Duration::from_secs(seconds),
            Duration::ZERO,
        );
        while self.world.elapsed() < end {
            let both = async { self.read(self.write(FILE).await?, FILE).await };
            worst = worst.max(self.timed(both).await?.1);
            self.io.sleep(Duration::from_millis(700)).await;
        }
        Ok(worst)
    }

    async fn sleep(&self, seconds: u64) {
        self.io.sleep(Duration::from_secs(seconds)).await;
    }

    /// The leader's host and ballot.
    async fn leader(&self) -> Result<(String, u64)> {
        let (round, node) = self.monitor.status().await?.ballot.context("no leader")?;
        Ok((self.group.host(node.0 as usize - 1), round))
    }

    /// Checks the impaired nodes, each as `host state cause`.
    async fn expect_impaired(&self, expected: &[&str]) -> Result<()> {
        let query = r#"host("datanode", N, A) :- node(N, _, A); host("namenode", N, A) :- namenode(N, _, A);
            ? r(A, State, Cause) :- impaired_node(Role, N, State, Cause), host(Role, N, A);"#;
        let mut found = Vec::new();
        for row in self.monitor.query(query, 100).await?.rows {
            found.push(
                serde_json::from_str::<Vec<String>>(&row)?
                    .join(" ")
                    .replace(":9000", ""),
            );
        }
        ensure!(
            found == expected,
            "impaired: {found:?}, expected {expected:?}"
        );
        Ok(())
    }

    /// Checks that latency returns to normal during a fault, and that the verdict ends with it.
    async fn routes_around(&self, verdict: &str, set_fault: impl Fn(bool)) -> Result<()> {
        let normal = self.work(5).await?;
        set_fault(true);
        let (_, reaction) = self.timed(self.work(REACTION)).await?;
        ensure!(
            reaction.as_secs() <= REACTION,
            "a call blocked until {reaction:?}"
        );
        self.expect_impaired(&[verdict]).await?;
        let during = self.work(10).await?;
        ensure!(
            during < 3 * normal,
            "{during:?} during the fault, {normal:?} before"
        );
        set_fault(false);
        self.sleep(30).await;
        self.expect_impaired(&[]).await
    }
}

#[test]
fn transfers_fill_a_slow_link_without_timeouts_or_elections() -> Result<()> {
    // The first file takes longer to read than its block access tokens last. The second has the default block size.
    for (mbit, len, block_size) in [(1, 2 << 20, 64 << 10), (20, 4 << 20, 64 << 20)] {
        simulate(mbit, async |f| {
            for host in DATANODES.into_iter().chain(NAMENODES).chain(["user"]) {
                f.world.set_link_rate(host, Some(mbit * MBIT));
            }
            let leader = f.leader().await?;
            let ideal = Duration::from_secs_f64(len as f64 / (mbit * MBIT) as f64);
            let (ino, write) = f.timed(f.write_blocks(len, block_size)).await?;
            let ((), read) = f.timed(f.read(ino, len)).await?;
            let at_once = async { Ok(f.client.open_read(ino).await?.read_at(0, len).await?) };
            let (_, at_once) = f.timed(at_once).await?;
            ensure!(
                write.max(read).max(at_once) < 2 * ideal,
                "write {write:?}, read {read:?} and {at_once:?}, ideal {ideal:?}"
            );
            ensure!(f.monitor.status().await?.under_replicated == 0);
            ensure!(f.leader().await? == leader);
            f.expect_impaired(&[]).await
        })?;
    }
    Ok(())
}

#[test]
fn a_datanode_with_a_hung_disk_is_avoided() -> Result<()> {
    simulate(1, async |f| {
        f.routes_around("dn1 stalled disk", |on| f.world.hang_disk("dn1", on))
            .await
    })
}

#[test]
fn a_datanode_with_a_slow_disk_is_avoided() -> Result<()> {
    simulate(2, async |f| {
        let slow = |on| f.world.set_sync_delay_ms("dn1", if on { 800 } else { 2 });
        f.routes_around("dn1 slow disk", slow).await
    })
}

#[test]
fn a_datanode_with_a_slow_link_is_avoided() -> Result<()> {
    simulate(3, async |f| {
        let slow = |on: bool| f.world.set_link_rate("dn2", on.then_some(MBIT));
        f.routes_around("dn2 slow link", slow).await
    })
}

#[test]
fn no_node_is_excluded_if_all_disks_are_slow() -> Result<()> {
    simulate(4, async |f| {
        let leader = f.leader().await?;
        for host in DATANODES.into_iter().chain(NAMENODES) {
            f.world.set_sync_delay_ms(host, 400);
        }
        f.work(30).await?;
        ensure!(f.leader().await? == leader);
        f.expect_impaired(&[]).await
    })
}

#[test]
fn the_replicas_of_a_stalled_datanode_get_substitutes() -> Result<()> {
    simulate(5, async |f| {
        f.write(5 * FILE).await?;
        f.world.hang_disk("dn0", true);
        let query = r#"? few(B) :- block(B), Copies := count<N> { valid(B, N), node(N, _, A), A != "dn0:9000" }, Copies < 3;"#;
        ensure!(!f.monitor.query(query, 100).await?.rows.is_empty());
        f.sleep(90).await;
        let few = f.monitor.query(query, 100).await?.rows;
        ensure!(few.is_empty(), "{few:?}");
        Ok(())
    })
}

#[test]
fn a_snapshot_does_not_wait_for_a_stalled_datanode() -> Result<()> {
    simulate(20, async |f| {
        // The DataNodes have yet to sync this file.
        let ino = f.write(0).await?;
        let writer = f.client.open_write(&ROOT, ino).await?;
        writer.write_at(0, pattern(ino.0, 5 * FILE).into()).await?;
        writer.close().await?;
        f.world.hang_disk("dn0", true);
        for (name, seconds) in [(b"early", REACTION), (b"later", 2)] {
            let snapshot = async { Ok(f.client.create_snapshot(&ROOT, Ino::ROOT, name).await?) };
            let (_, took) = f.timed(snapshot).await?;
            ensure!(took.as_secs() < seconds, "{took:?}");
            f.expect_impaired(&["dn0 stalled disk"]).await?;
        }
        Ok(())
    })
}

#[test]
fn a_snapshot_waits_for_stalled_datanodes_that_may_have_all_replicas_of_a_block() -> Result<()> {
    for (seed, replication) in [(22, 1), (23, 2)] {
        simulate(seed, async |f| {
            let file = CreateFile {
                replication,
                ..CreateFile::file(0o644)
            };
            let ino = f.client.create(&ROOT, &in_root("few"), file).await?.ino;
            let writer = f.client.open_write(&ROOT, ino).await?;
            writer.write_at(0, pattern(ino.0, 20 * FILE).into()).await?;
            writer.close().await?;
            let hosts = &DATANODES[..replication as usize];
            hosts.iter().for_each(|host| f.world.hang_disk(host, true));
            f.sleep(REACTION).await;
            let refused = f.client.create_snapshot(&ROOT, Ino::ROOT, b"s").await;
            let error = refused.err().context("the snapshot was taken")?.to_string();
            ensure!(hosts.iter().all(|host| error.contains(host)), "{error}");
            hosts.iter().for_each(|host| f.world.hang_disk(host, false));
            f.client.create_snapshot(&ROOT, Ino::ROOT, b"s").await?;
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_snapshot_waits_for_a_stalled_datanode_with_the_last_replica_of_a_block() -> Result<()> {
    simulate(24, async |f| {
        let ino = f.write(0).await?;
        let writer = f.client.open_write(&ROOT, ino).await?;
        writer.write_at(0, pattern(ino.0, 20 * FILE).into()).await?;
        writer.close().await?;
        f.world.hang_disk("dn0", true);
        f.world.crash("dn1");
        f.world.crash("dn2");
        f.sleep(60).await;
        let live = f.monitor.query("? live(N) :- up(N);", 100).await?.rows;
        ensure!(live.len() == 2, "{live:?}");
        f.expect_impaired(&["dn0 stalled disk"]).await?;
        let refused = f.client.create_snapshot(&ROOT, Ino::ROOT, b"s").await;
        let error = refused.err().context("the snapshot was taken")?.to_string();
        ensure!(error.contains("dn0"), "{error}");
        f.world.hang_disk("dn0", false);
        f.client.create_snapshot(&ROOT, Ino::ROOT, b"s").await?;
        Ok(())
    })
}

#[test]
fn the_drain_of_a_stalled_datanode_ends_when_its_replicas_have_substitutes() -> Result<()> {
    simulate(21, async |f| {
        let rows = async |query| anyhow::Ok(f.monitor.query(query, 100).await?.rows.concat());
        let few = r#"? few(B) :- block(B), Copies := count<N> { valid(B, N), node(N, _, A), A != "dn0:9000" }, Copies < 3;"#;
        let ready = r#"? ready(N) :- drain_status(N, _, "ready");"#;
        f.write(5 * FILE).await?;
        let [node]: [u64; 1] =
            serde_json::from_str(&rows(r#"? r(N) :- node(N, _, "dn0:9000");"#).await?)?;
        // At first, only two DataNodes work.
        f.world.hang_disk("dn0", true);
        f.world.hang_disk("dn1", true);
        f.sleep(REACTION).await;
        f.client
            .command(&ROOT, Op::DrainDataNode { node: NodeId(node) })
            .await?;
        f.sleep(10).await;
        ensure!(rows(ready).await?.is_empty());
        f.world.hang_disk("dn1", false);
        f.sleep(30).await;
        ensure!(!rows(ready).await?.is_empty() && rows(few).await?.is_empty());
        Ok(())
    })
}

#[test]
fn a_read_does_not_wait_for_a_frozen_replica() -> Result<()> {
    for (seed, host) in (6..).zip(DATANODES) {
        simulate(seed, async |f| {
            let ino = f.write(5 * FILE).await?;
            f.world.pause(host, true);
            let ((), took) = f.timed(f.read(ino, 5 * FILE)).await?;
            ensure!(took < Duration::from_secs(2), "{took:?}");
            Ok(())
        })?;
    }
    Ok(())
}

#[test]
fn a_leader_with_a_hung_disk_hands_over() -> Result<()> {
    simulate(10, async |f| {
        let (old, _) = f.leader().await?;
        f.routes_around(&format!("{old} stalled disk"), |on| {
            f.world.hang_disk(&old, on)
        })
        .await?;
        ensure!(f.leader().await?.0 != old);
        Ok(())
    })
}

#[test]
fn a_leader_that_is_cut_from_the_datanodes_hands_over() -> Result<()> {
    simulate(11, async |f| {
        let (old, _) = f.leader().await?;
        let cut = |on| {
            DATANODES
                .iter()
                .for_each(|host| f.world.partition(&old, host, on))
        };
        f.routes_around(&format!("{old} isolated link"), cut)
            .await?;
        ensure!(f.leader().await?.0 != old);
        Ok(())
    })
}

#[test]
fn leadership_settles_when_every_leader_loses_a_datanode() -> Result<()> {
    simulate(12, async |f| {
        let mut leaders = Vec::new();
        for _ in 0..8 {
            let (leader, _) = f.leader().await?;
            for host in NAMENODES {
                f.world.partition(host, "dn0", host == leader);
            }
            leaders.push(leader);
            f.sleep(20).await;
        }
        leaders.dedup();
        ensure!(leaders.len() == NAMENODES.len(), "{leaders:?}");
        Ok(())
    })
}

#[test]
fn a_client_that_is_cut_from_the_leader_goes_through_a_follower() -> Result<()> {
    simulate(13, async |f| {
        let leader = f.leader().await?;
        let caller = Caller::default();
        let writer = f.client.open_write(&caller, f.write(1).await?).await?;
        f.world.partition(&leader.0, "user", true);
        f.work(REACTION).await?;
        // This includes an attempt at the direct route.
        let during = f.work(25).await?;
        ensure!(during < Duration::from_secs(1), "{during:?}");
        // The session and its lease have survived.
        writer.write_at(0, pattern(1, 10).into()).await?;
        writer.close().await?;
        ensure!(f.leader().await? == leader);
        Ok(())
    })
}
