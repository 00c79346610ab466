//! What snapshots need from DataNodes, and the space that they take there.

use super::tree::{at, ino, read, write};
use super::{assert_fails, with_rule};
use crate::cluster::{Cluster, until};
use crate::paths::ROOT;
use anyhow::{Result, ensure};
use boomfs_client::{Client, CreateFile, Ino, Op, SetAttr};
use boomfs_io::sim::{Unsynced, World};
use boomfs_tests::Numbers;
use std::time::Duration;

const LENGTH: usize = 1 << 20;

/// Creates a file that has one block.
async fn create(client: &Client, path: &str, data: &[u8]) -> Result<Ino> {
    let file = CreateFile {
        block_size: 2 * LENGTH as u64,
        replication: 1,
        ..CreateFile::file(0o644)
    };
    let ino = client.create(&ROOT, &at(path), file).await?.ino;
    write(client, &ROOT, path, 0, data.to_vec()).await?;
    Ok(ino)
}

fn power_failure_after_snapshot() -> Result<()> {
    let world = World::new(1);
    world.run(async {
        let mut cluster = Cluster::start(&world, 1).await?;
        let (client, data) = (cluster.client("user").await?, Numbers(1).bytes(LENGTH));
        create(&client, "f", &data).await?;
        client.create_snapshot(&ROOT, Ino::ROOT, b"s").await?;
        cluster.crash_datanode_with(1, Unsynced::Lost);
        cluster.start_datanode(1).await?;
        let found = read(&client, ino(&client, ".snapshot/s/f").await?).await;
        ensure!(
            found.is_ok_and(|found| found == data),
            "the snapshot has lost data"
        );
        Ok(())
    })
}

#[test]
fn a_snapshot_survives_a_power_failure_only_because_of_its_sync() -> Result<()> {
    power_failure_after_snapshot()?;
    boomfs_datanode::mutant::SKIPS_SNAPSHOT_SYNC.set(true);
    let outcome = power_failure_after_snapshot();
    boomfs_datanode::mutant::SKIPS_SNAPSHOT_SYNC.set(false);
    assert_fails(outcome, "the snapshot has lost data");
    Ok(())
}

/// Measures the simulated disk, and not what the DataNode reports.
fn space_follows_data() -> Result<()> {
    let world = World::new(2);
    world.run(async {
        let cluster = Cluster::start(&world, 1).await?;
        let (client, disk) = (cluster.client("user").await?, world.node("dn1"));
        let free = async || anyhow::Ok(disk.space("/datanode".as_ref()).await?.free);
        create(&client, "first", b"x").await?;
        disk.sleep(Duration::from_secs(20)).await;
        let empty = free().await?;
        let expect = async |after_s, bytes: usize| {
            disk.sleep(Duration::from_secs(after_s)).await;
            let used = empty.saturating_sub(free().await?);
            ensure!(
                used.abs_diff(bytes as u64) < 150_000,
                "the DataNode stores {used} bytes for {bytes}"
            );
            Ok(())
        };
        let mut data = Numbers(2).bytes(LENGTH);
        create(&client, "plain", &data).await?;
        client
            .setattr(&ROOT, &at("plain"), SetAttr::size(100))
            .await?;
        let log = create(&client, "log", &data).await?;
        create(&client, "cut", &data).await?;
        for name in [b"1", b"2", b"3"] {
            client.create_snapshot(&ROOT, Ino::ROOT, name).await?;
            write(&client, &ROOT, "log", data.len() as u64, name.to_vec()).await?;
            data.extend(name);
        }
        client
            .setattr(&ROOT, &at("cut"), SetAttr::size(100))
            .await?;
        data.splice(..LENGTH / 2, vec![1; LENGTH / 2]);
        write(&client, &ROOT, "log", 0, vec![1; LENGTH / 2]).await?;
        expect(30, LENGTH * 5 / 2).await?;
        for name in [b"1", b"2", b"3"] {
            client.delete_snapshot(&ROOT, Ino::ROOT, name).await?;
        }
        // Deleted replicas stay in the trash for ten minutes.
        expect(630, LENGTH).await?;
        ensure!(read(&client, log).await? == data);
        ensure!(
            client.query("? block(B, 0);", 1).await?.rows.is_empty(),
            "a block is still shared"
        );
        Ok(())
    })
}

#[test]
fn datanodes_store_what_files_and_snapshots_hold() -> Result<()> {
    space_follows_data()
}

#[test]
#[ignore = "runs in `.ci/long mutants`"]
fn replicas_that_are_not_shortened_are_found() {
    let outcome = with_rule(
        "Stored <= Generation, Size > Length",
        "Stored < Generation, Size > Length",
        space_follows_data,
    );
    assert_fails(outcome, "the DataNode stores");
}

#[test]
fn readers_and_syncs_continue_when_another_client_truncates() -> Result<()> {
    let world = World::new(3);
    world.run(async {
        let cluster = Cluster::start(&world, 1).await?;
        let (client, other) = (
            cluster.client("user").await?,
            cluster.client("other").await?,
        );
        let io = world.node("user");
        io.sleep(Duration::from_secs(3)).await;
        let file = create(&client, "f", &vec![1; LENGTH]).await?;
        let reader = client.open_read(file).await?;
        ensure!(*reader.read_at(5000, 1).await? == [1]);
        other.setattr(&ROOT, &at("f"), SetAttr::size(100)).await?;
        until(&io, &other, "? r(L) :- replica(_, _, _, L);", |rows| {
            rows == ["[100]"]
        })
        .await?;
        ensure!(reader.read_at(900_000, 10).await?.is_empty());
        Ok(client.sync_file(&ROOT, file).await?)
    })
}

#[test]
fn a_schedule_that_cannot_sync_lets_writers_continue_and_is_reported() -> Result<()> {
    let world = World::new(4);
    world.run(async {
        let mut cluster = Cluster::start(&world, 1).await?;
        let (client, io) = (cluster.client("user").await?, world.node("user"));
        // The only replica is not synced when its disk hangs.
        create(&client, "f", &vec![1; LENGTH]).await?;
        world.hang_disk("dn1", true);
        cluster.start_datanode(2).await?;
        let schedule = Op::ScheduleSnapshots {
            dir: Ino::ROOT,
            name: b"s".to_vec(),
            interval_ns: 1_000_000_000,
            keep: 1,
        };
        client.command(&ROOT, schedule).await?;
        let file = client
            .create(&ROOT, &at("g"), CreateFile::file(0o644))
            .await?
            .ino;
        let mut waits_s = Vec::new();
        for _ in 0..90 {
            io.sleep(Duration::from_secs(1)).await;
            let started = world.elapsed();
            client.open_write(&ROOT, file).await?.close().await?;
            waits_s.push((world.elapsed() - started).as_secs());
        }
        waits_s.retain(|wait| *wait > 0);
        ensure!(
            waits_s.len() == 3 && waits_s.iter().all(|wait| *wait <= 14),
            "{waits_s:?}"
        );
        let failing = "? r(Error) :- failing_schedule(_, _, Error);";
        ensure!(
            client
                .query(failing, 1)
                .await?
                .rows
                .concat()
                .contains("dn1:9100")
        );
        world.hang_disk("dn1", false);
        until(&io, &client, failing, <[_]>::is_empty).await
    })
}
