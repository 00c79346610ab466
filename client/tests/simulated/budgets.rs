//! Connection and memory budgets, as observed by the DataNodes.

use super::*;
use crate::{errno, limits};
use boomfs_wire::NodeId;
use std::time::Duration;

fn with_files(nodes: u64, files: usize, test: impl AsyncFnOnce(&Fake, &Client, &[FileWriter])) {
    with_client(1, nodes, 64 << 20, async |fake, client| {
        let mut writers = Vec::new();
        for number in 0..files {
            writers.push(create_open(&client, &format!("f{number}")).await);
        }
        test(fake, &client, &writers).await;
    });
}

async fn sleep(fake: &Fake, seconds: u64) {
    super::sleep(fake, Duration::from_secs(seconds)).await;
}

async fn append_line(writers: &[FileWriter], round: u64) {
    for writer in writers {
        writer
            .append(pattern(writer.ino().0 * 8 + round, 100))
            .await
            .unwrap();
    }
}

fn assert_lines(fake: &Fake, writers: &[FileWriter], rounds: u64) {
    for ino in writers.iter().map(FileWriter::ino) {
        let lines: Vec<_> = (0..rounds)
            .map(|round| pattern(ino.0 * 8 + round, 100))
            .collect();
        assert_eq!(fake.contents(ino), lines.concat());
        assert_eq!(fake.state().files[&ino].blocks[&0].members.len(), 3);
    }
}

/// S1, S39.
#[test]
fn write_back_of_many_files_uses_few_connections() {
    with_files(3, 1000, async |fake, client, writers| {
        for round in 0..3 {
            append_line(writers, round).await;
            sleep(fake, 10).await;
            assert_lines(fake, writers, round + 1);
        }
        client.close().await.unwrap();
        let peak = fake.state().peak_connections;
        assert!(peak <= 256, "{peak} connections");
    });
}

/// S39.
#[test]
fn queueing_longer_than_the_deadline_loses_nothing() {
    with_files(3, 1500, async |fake, _, writers| {
        fake.state().datanode_delay = Duration::from_secs(7);
        // New blocks travel in bundles, appends through pipelines.
        for round in 0..2 {
            append_line(writers, round).await;
            let began = fake.world.elapsed();
            for flush in writers.iter().map(FileWriter::flush).collect::<Vec<_>>() {
                flush.await.unwrap();
            }
            assert!(fake.world.elapsed() - began > limits::CALL_DEADLINE);
            assert_lines(fake, writers, round + 1);
        }
    });
}

/// S1. Each file stays below the size at which it would start sending by itself.
#[test]
fn writes_wait_when_the_dirty_budget_is_full() {
    with_files(1, 2400, async |fake, client, writers| {
        let bytes = pattern(1, 120 << 10);
        for (done, writer) in writers.iter().enumerate() {
            writer.append(bytes.clone()).await.unwrap();
            let stored = fake.state().nodes[&NodeId(1)].replicas.len();
            assert!((done + 1 - stored) * bytes.len() <= 256 << 20);
        }
        client.close().await.unwrap();
        assert!(
            writers
                .iter()
                .all(|writer| fake.contents(writer.ino()) == bytes)
        );
        assert_eq!(client.own.blocks.pool.budgets.dirty.used(), 0);
    });
}

#[test]
fn an_append_that_times_out_leaves_no_hole() {
    with_files(3, 1, async |fake, client, writers| {
        let all = client.own.blocks.pool.budgets.dirty.take(usize::MAX).await;
        let error = writers[0].append(pattern(1, 10)).await.unwrap_err();
        assert_eq!(error.errno(), errno::ETIMEDOUT);
        drop(all);
        append_line(writers, 0).await;
        writers[0].close().await.unwrap();
        assert_lines(fake, writers, 1);
    });
}

#[test]
fn readers_beyond_the_budget_read_correctly_and_idle_ones_hold_nothing() {
    with_files(1, 1, async |fake, client, writers| {
        let bytes = pattern(1, 4 << 20);
        writers[0].append(bytes.clone()).await.unwrap();
        writers[0].close().await.unwrap();
        let mut tasks = tokio::task::JoinSet::new();
        for _ in 0..300 {
            let reader = client.open_read(writers[0].ino()).await.unwrap();
            let bytes = bytes.clone();
            tasks.spawn(async move {
                for at in (0..8).map(|n| n * 4096) {
                    let read = reader.read_at(at as u64, 4096).await.unwrap();
                    assert!(read == bytes.slice(at..at + 4096));
                }
                reader
            });
        }
        let _idle = tasks.join_all().await;
        let readahead = &client.own.blocks.pool.budgets.readahead;
        // No further window fits.
        assert_eq!(readahead.used().div_ceil(1 << 20), 128);
        assert!(fake.state().peak_connections <= 128);
        sleep(fake, 5).await;
        assert_eq!(readahead.used(), 0);
    });
}

/// S12.
#[test]
fn readahead_follows_a_change_that_attributes_show() {
    with_files(3, 1, async |fake, _, writers| {
        let (writer, other) = (&writers[0], fake.client().await);
        let reader = other.open_read(writer.ino()).await.unwrap();
        for version in 1..=5 {
            let bytes = pattern(version, 1000);
            writer.write_at(0, bytes.clone()).await.unwrap();
            writer.flush().await.unwrap();
            other.getattr(&root(), writer.ino()).await.unwrap();
            for _ in 0..4 {
                assert_eq!(reader.read_at(0, 1000).await.unwrap(), bytes);
            }
        }
    });
}
