//! Individual store operations.
#![allow(
    clippy::disallowed_methods,
    reason = "tests look at real files and clocks beside the simulator"
)]

mod startup;

use super::*;
use crate::errno::{EEXIST, EIO, ENOENT, ENOSPC, ESTALE};
use crate::reporter::Change;
use boomfs_io::sim::Unsynced;
use boomfs_wire::ReplicaInfo;
use std::time::Duration;

const SIZE: u64 = 1 << 20;

fn count_of(counter: &AtomicU64) -> u64 {
    counter.load(Ordering::Relaxed)
}

/// Runs on simulated disks, and on real ones.
fn on_both(test: impl AsyncFn(Io, PathBuf)) {
    let world = World::new(7);
    world.run(test(world.node("dn"), PathBuf::from(DATA)));
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(test(Io::real(), dir.path().join("data")));
}

#[test]
fn bytes_come_back_after_writes_of_any_alignment_and_a_restart() {
    on_both(async |io, data| {
        let opened = try_open_with(&io, &data, 0).await.unwrap();
        let store = opened.store;
        let w = new_block(&store, 1, 1, SIZE).await.unwrap();
        let mut expected = Vec::new();
        for (at, len) in [
            (0, 10),
            (10, 4086),
            (4096, 100_000),
            (3, 5000),
            (200_000, 7),
            (SIZE - 3, 3),
        ] {
            let bytes = pattern(len, at as u8);
            write(&w, at, &bytes).await.unwrap();
            let end = at as usize + len;
            if expected.len() < end {
                expected.resize(end, 0);
            }
            expected[at as usize..end].copy_from_slice(&bytes);
            assert_eq!(read_all(&store, 1).await.unwrap(), expected);
        }
        for at in [SIZE - 2, u64::MAX - 10] {
            let over = write(&w, at, b"abc").await.unwrap_err();
            assert_eq!(over.errno, crate::errno::EFBIG);
        }
        store.close().await;
        let info = ReplicaInfo {
            block: BlockId(1),
            generation: Generation(1),
            length: SIZE,
        };
        assert_eq!(store.report(), [info]);
        drop((store, w));
        let store = try_open_with(&io, &data, 0).await.unwrap().store;
        assert_eq!(store.report(), [info]);
        assert_eq!(read_all(&store, 1).await.unwrap(), expected);
    });
}

#[test]
fn a_newer_generation_fences_the_older() {
    on_both(async |io, data| {
        let store = try_open_with(&io, &data, 0).await.unwrap().store;
        let old = new_block(&store, 1, 1, SIZE).await.unwrap();
        write(&old, 0, &pattern(5000, 1)).await.unwrap();
        let open = |generation, existing| {
            store.open_block(BlockId(1), Generation(generation), existing, SIZE)
        };
        let new = open(3, Some((Generation(1), 4500))).await.unwrap();
        assert_eq!(write(&old, 0, b"late").await.unwrap_err().errno, ESTALE);
        write(&new, 4500, b"more").await.unwrap();
        let mut expected = pattern(5000, 1);
        expected.truncate(4500);
        expected.extend_from_slice(b"more");
        assert_eq!(read_all(&store, 1).await.unwrap(), expected);
        assert_eq!(
            open(2, Some((Generation(1), 0))).await.err().unwrap().errno,
            ESTALE
        );
        assert_eq!(
            open(4, Some((Generation(4), 0))).await.err().unwrap().errno,
            ESTALE
        );
        assert_eq!(open(3, None).await.err().unwrap().errno, EEXIST);
        // Bytes lost in a crash are not replaced with zeros.
        let lost = open(4, Some((Generation(3), 4505))).await.err().unwrap();
        assert_eq!(lost.errno, ESTALE);
        assert!(
            lost.message
                .contains("lost bytes: its length is 4504, expected 4505"),
            "{lost:?}"
        );
        assert_eq!(read_all(&store, 1).await.unwrap(), expected);
        let stale = new.replica.read(Generation(4), 0, 1).await.err().unwrap();
        assert_eq!(stale.errno, ESTALE);
        // A new block of the same id under a higher generation starts empty.
        open(5, None).await.unwrap();
        assert_eq!(read_all(&store, 1).await.unwrap(), b"");
        let missing = store
            .open_block(BlockId(2), Generation(1), Some((Generation(1), 0)), SIZE)
            .await;
        assert_eq!(missing.err().unwrap().errno, ENOENT);
    });
}

#[test]
fn only_a_truncation_excuses_missing_bytes_in_a_sync() {
    on_both(async |io, data| {
        let store = try_open_with(&io, &data, 0).await.unwrap().store;
        let first = new_block(&store, 1, 1, SIZE).await.unwrap();
        write(&first, 0, &pattern(5000, 1)).await.unwrap();
        let wanted = ReplicaInfo {
            block: BlockId(1),
            generation: Generation(1),
            length: 6000,
        };
        for (generation, length, failures) in [(2, 5000, 1), (3, 4500, 0)] {
            let existing = Some((Generation(1), length));
            let opening = store.open_block(BlockId(1), Generation(generation), existing, SIZE);
            opening.await.unwrap();
            assert_eq!(store.sync(&[wanted]).await.len(), failures);
        }
    });
}

#[test]
fn small_synced_writes_cost_one_sync_of_the_journal_each_and_share_it() {
    let world = World::new(3);
    world.run(async {
        let opened = try_open(&world.node("dn")).await.unwrap();
        let store = opened.store;
        let w = new_block(&store, 1, 1, SIZE).await.unwrap();
        write(&w, 0, &[1; 100]).await.unwrap();
        assert_eq!(
            count_of(&opened.metrics.journal_syncs),
            0,
            "nothing was asked to be synced"
        );
        for i in 1..=5 {
            write(&w, 100 * i, &[2; 100]).await.unwrap();
            w.replica.sync().await.unwrap();
            assert_eq!(count_of(&opened.metrics.journal_syncs), i);
        }
        let mut tasks = tokio::task::JoinSet::new();
        for block in 10..42 {
            let store = store.clone();
            tasks.spawn(async move {
                let w = new_block(&store, block, 1, SIZE).await.unwrap();
                write(&w, 0, &[3; 4096]).await.unwrap();
                w.replica.sync().await.unwrap();
            });
        }
        tasks.join_all().await;
        let syncs = count_of(&opened.metrics.journal_syncs) - 5;
        assert!((1..=4).contains(&syncs), "{syncs} syncs for 32 writers");
        assert_eq!(count_of(&opened.metrics.replica_syncs), 0);
    });
}

#[test]
fn writes_without_a_sync_are_on_disk_within_five_seconds() {
    let world = World::new(4);
    world.run(async {
        let io = world.node("dn");
        let store = open(&io).await;
        let ticking = store.clone();
        let clock = io.clone();
        tokio::spawn(async move {
            loop {
                clock.sleep(Duration::from_secs(1)).await;
                ticking.tick().await;
            }
        });
        let small = new_block(&store, 1, 1, SIZE).await.unwrap();
        let large = new_block(&store, 2, 1, SIZE).await.unwrap();
        write(&small, 0, &pattern(100, 1)).await.unwrap();
        write(&large, 0, &pattern(500_000, 2)).await.unwrap();
        io.sleep(Duration::from_secs(5)).await;
        world.crash_with("dn", Unsynced::Lost);
    });
    world.run(async {
        let store = open(&world.node("dn")).await;
        assert_eq!(read_all(&store, 1).await.unwrap(), pattern(100, 1));
        assert_eq!(read_all(&store, 2).await.unwrap(), pattern(500_000, 2));
    });
}

#[test]
fn corrupt_replica_is_reported_and_kept_but_never_served() {
    let world = World::new(5);
    let path = Path::new("/data/blocks/0/000/0000000000000001");
    world.run(async {
        let io = world.node("dn");
        let opened = try_open(&io).await.unwrap();
        let store = opened.store;
        let w = new_block(&store, 1, 1, SIZE).await.unwrap();
        write(&w, 0, &pattern(20_000, 1)).await.unwrap();
        w.replica.sync().await.unwrap();
        let data_at = Layout::new(SIZE).unwrap().data_at();
        world.corrupt("dn", path, data_at + 9000, 0x10).unwrap();
        assert_eq!(
            w.replica.read(Generation(1), 0, 4096).await.unwrap().data,
            pattern(20_000, 1)[..4096]
        );
        opened.queue.take();
        let bad = w.replica.read(Generation(1), 8192, 10).await.err().unwrap();
        assert_eq!(bad.errno, EIO);
        let told = opened.queue.take().changes;
        assert_eq!(
            told,
            [(BlockId(1), Change::There(bad_replica_info(BlockId(1))))]
        );
        assert_eq!(read_all(&store, 1).await.unwrap_err().errno, EIO);
        assert_eq!(write(&w, 0, b"x").await.unwrap_err().errno, EIO);
        assert_eq!(store.report(), [bad_replica_info(BlockId(1))]);
        store.close().await;
    });
    world.run(async {
        let io = world.node("dn");
        let store = open(&io).await;
        assert_eq!(
            read_all(&store, 1).await.unwrap_err().errno,
            EIO,
            "it is remembered"
        );
        // A good copy takes its place; the bad file goes to the trash.
        let copy = store
            .open_copy(BlockId(1), Generation(1), SIZE)
            .await
            .unwrap();
        write(&copy, 0, &pattern(20_000, 1)).await.unwrap();
        assert_eq!(
            read_all(&store, 1).await.unwrap_err().errno,
            EIO,
            "not before it is complete"
        );
        store.finish_copy(&copy.replica).await.unwrap();
        store.drop_copy(&copy.replica).await;
        assert_eq!(read_all(&store, 1).await.unwrap(), pattern(20_000, 1));
        for (directory, entries) in [("/data/quarantine", 0), ("/data/trash", 1)] {
            let found = io.read_dir(Path::new(directory)).await.unwrap();
            assert_eq!(found.len(), entries, "{directory}");
        }
        assert_eq!(io.read_dir(Path::new("/data/copy")).await.unwrap(), []);
    });
    world.crash_with("dn", Unsynced::Lost);
    world.run(async {
        let store = open(&world.node("dn")).await;
        assert_eq!(read_all(&store, 1).await.unwrap(), pattern(20_000, 1));
    });
}

#[test]
fn unreadable_replica_is_bad_and_can_be_replaced() {
    on_both(async |io, data| {
        let opened = try_open_with(&io, &data, 0).await.unwrap();
        let store = opened.store;
        for block in 1..=2 {
            let w = new_block(&store, block, 1, SIZE).await.unwrap();
            write(&w, 0, &pattern(20_000, 1)).await.unwrap();
            w.replica.sync().await.unwrap();
            w.replica.close_idle(u64::MAX);
            let path = store.shared().names.replica(BlockId(block));
            io.remove_file(&path).await.unwrap();
        }
        opened.queue.take();
        assert_eq!(read_all(&store, 1).await.unwrap_err().errno, EIO);
        let told = opened.queue.take().changes;
        assert_eq!(
            told,
            [(BlockId(1), Change::There(bad_replica_info(BlockId(1))))]
        );
        // The checkpoint succeeds even if the other replica was never read.
        store.checkpoint().await.unwrap();
        assert_eq!(store.report(), [1, 2].map(|b| bad_replica_info(BlockId(b))));
        let copy = store.open_copy(BlockId(1), Generation(1), SIZE).await;
        let copy = copy.unwrap();
        write(&copy, 0, &pattern(20_000, 1)).await.unwrap();
        store.finish_copy(&copy.replica).await.unwrap();
        assert_eq!(read_all(&store, 1).await.unwrap(), pattern(20_000, 1));
    });
}

#[test]
fn corrupt_header_is_rewritten() {
    let world = World::new(5);
    let path = Path::new("/data/blocks/0/000/0000000000000001");
    world.run(async {
        let store = open(&world.node("dn")).await;
        let w = new_block(&store, 1, 1, SIZE).await.unwrap();
        write(&w, 0, &pattern(20_000, 1)).await.unwrap();
        store.checkpoint().await.unwrap();
        world.corrupt("dn", path, 17, 1).unwrap();
        store.get(BlockId(1)).unwrap().verify().await.unwrap();
        store.close().await;
    });
    world.run(async {
        let store = open(&world.node("dn")).await;
        assert_eq!(read_all(&store, 1).await.unwrap(), pattern(20_000, 1));
    });
}

#[test]
fn an_unfinished_copy_is_never_seen() {
    let world = World::new(6);
    world.run(async {
        let io = world.node("dn");
        let store = open(&io).await;
        let copy = store
            .open_copy(BlockId(1), Generation(4), SIZE)
            .await
            .unwrap();
        write(&copy, 0, &pattern(9000, 1)).await.unwrap();
        assert!(store.report().is_empty());
        store.drop_copy(&copy.replica).await;
        assert_eq!(io.read_dir(Path::new("/data/copy")).await.unwrap(), []);
        store
            .open_copy(BlockId(2), Generation(4), SIZE)
            .await
            .unwrap();
    });
    world.crash_with("dn", Unsynced::Kept);
    world.run(async {
        let io = world.node("dn");
        let store = open(&io).await;
        assert!(store.report().is_empty());
        assert_eq!(io.read_dir(Path::new("/data/copy")).await.unwrap(), []);
    });
}

#[test]
fn deleted_replicas_stay_in_the_trash_for_ten_minutes() {
    let world = World::new(8);
    world.run(async {
        let io = world.node("dn");
        let opened = try_open(&io).await.unwrap();
        let store = opened.store;
        for block in 1..=3 {
            let w = new_block(&store, block, block, SIZE).await.unwrap();
            write(&w, 0, &pattern(9000, 1)).await.unwrap();
        }
        let order: Vec<_> = (1..=3).map(|b| (BlockId(b), Generation(2))).collect();
        store.delete(&order).await.unwrap();
        let left: Vec<_> = store.report().iter().map(|r| r.block.0).collect();
        assert_eq!(left, [3], "its generation is higher than the order's");
        assert_eq!(read_all(&store, 1).await.unwrap_err().errno, ENOENT);
        let trash = Path::new("/data/trash");
        store.shared().disk_space.tidy().await;
        // The wall clock is in the future for a moment.
        world.set_clock_offset_ns("dn", 70 * 365 * 24 * 3600 * 1_000_000_000);
        io.sleep(Duration::from_secs(599)).await;
        store.shared().disk_space.tidy().await;
        assert_eq!(io.read_dir(trash).await.unwrap().len(), 2);
        io.sleep(Duration::from_secs(2)).await;
        store.shared().disk_space.tidy().await;
        assert_eq!(io.read_dir(trash).await.unwrap(), []);
        // The same block may come again, and a restart does not delete it a second time.
        let copy = store
            .open_copy(BlockId(1), Generation(1), SIZE)
            .await
            .unwrap();
        write(&copy, 0, b"again").await.unwrap();
        store.finish_copy(&copy.replica).await.unwrap();
    });
    world.crash_with("dn", Unsynced::Lost);
    world.run(async {
        let store = open(&world.node("dn")).await;
        assert_eq!(read_all(&store, 1).await.unwrap(), b"again");
        assert_eq!(read_all(&store, 2).await.unwrap_err().errno, ENOENT);
    });
}

#[test]
fn copy_survives_a_concurrent_deletion_of_its_block() {
    let world = World::new(8);
    world.run(async {
        let io = world.node("dn");
        let store = open(&io).await;
        // The deletion is slow because the second replica is busy.
        let order = [1, 2].map(|block| (BlockId(block), Generation(1)));
        new_block(&store, 1, 1, SIZE).await.unwrap();
        let busy = new_block(&store, 2, 1, SIZE).await.unwrap();
        write(&busy, 0, &pattern(500_000, 1)).await.unwrap();
        let copy = store.open_copy(BlockId(1), Generation(2), SIZE).await;
        let copy = copy.unwrap();
        write(&copy, 0, b"copied").await.unwrap();
        world.set_sync_delay_ms("dn", 100_000);
        let (synced, deleted, copied) = tokio::join!(
            biased;
            busy.replica.sync(),
            async {
                io.sleep(Duration::from_millis(10)).await;
                world.mend_disk("dn");
                store.delete(&order).await
            },
            async {
                io.sleep(Duration::from_millis(20)).await;
                store.finish_copy(&copy.replica).await
            },
        );
        synced.unwrap();
        deleted.unwrap();
        copied.unwrap();
        assert_eq!(read_all(&store, 1).await.unwrap(), b"copied");
        assert_eq!(read_all(&store, 2).await.unwrap_err().errno, ENOENT);
    });
    world.crash_with("dn", Unsynced::Lost);
    world.run(async {
        let store = open(&world.node("dn")).await;
        assert_eq!(read_all(&store, 1).await.unwrap(), b"copied");
    });
}

async fn in_trash(io: &Io) -> usize {
    io.read_dir(Path::new("/data/trash")).await.unwrap().len()
}

#[test]
fn trash_is_purged_oldest_first_when_space_is_needed() {
    let world = World::new(8);
    world.run(async {
        let io = world.node("dn");
        let opened = try_open_with(&io, Path::new(DATA), 1_000_000).await;
        let store = opened.unwrap().store;
        for block in 1..=2 {
            let w = new_block(&store, block, 1, SIZE).await.unwrap();
            write(&w, 0, &pattern(400_000, 1)).await.unwrap();
        }
        for block in 1..=2 {
            store
                .delete(&[(BlockId(block), Generation(1))])
                .await
                .unwrap();
            io.sleep(Duration::from_secs(1)).await;
            store.shared().disk_space.tidy().await;
        }
        assert_eq!(in_trash(&io).await, 2, "there is room");
        assert_eq!(store.shared().disk_space.report(), (1_000_000, 1_000_000));
        let w = new_block(&store, 3, 1, SIZE).await.unwrap();
        write(&w, 0, &pattern(500_000, 3)).await.unwrap();
        assert_eq!(in_trash(&io).await, 1);
        write(&w, 500_000, &pattern(480_000, 4)).await.unwrap();
        assert_eq!(in_trash(&io).await, 0);
        let full = write(&w, 980_000, &pattern(30_000, 5)).await;
        assert_eq!(full.unwrap_err().errno, ENOSPC);
    });
}

#[test]
fn store_deletes_and_restarts_on_a_full_disk() {
    let world = World::new(8);
    world.run(async {
        let io = world.node("dn");
        let store = open(&io).await;
        for block in 1..=3 {
            let w = new_block(&store, block, 1, SIZE).await.unwrap();
            write(&w, 0, &pattern(SIZE as usize, 1)).await.unwrap();
            w.replica.sync().await.unwrap();
        }
        let space = io.space(Path::new(DATA)).await.unwrap();
        world.set_capacity("dn", space.capacity - space.free);
        let full = new_block(&store, 4, 1, SIZE).await.err().unwrap();
        assert_eq!(full.errno, ENOSPC);
        store.delete(&[(BlockId(1), Generation(1))]).await.unwrap();
        // Another process uses the freed space.
        store.delete(&[(BlockId(2), Generation(1))]).await.unwrap();
        assert_eq!(in_trash(&io).await, 2);
        store.shared().release();
    });
    world.crash_with("dn", Unsynced::Kept);
    world.run(async {
        let io = world.node("dn");
        let store = open(&io).await;
        let w = new_block(&store, 5, 1, SIZE).await.unwrap();
        write(&w, 0, &pattern(200_000, 2)).await.unwrap();
        assert_eq!(
            read_all(&store, 3).await.unwrap(),
            pattern(SIZE as usize, 1)
        );
    });
}

#[test]
fn a_full_disk_fails_its_writer_and_nothing_else() {
    let world = World::new(9);
    world.run(async {
        let io = world.node("dn");
        let store = open(&io).await;
        let small = new_block(&store, 1, 1, SIZE).await.unwrap();
        write(&small, 0, &pattern(5000, 1)).await.unwrap();
        let large = new_block(&store, 2, 1, SIZE).await.unwrap();
        write(&large, 0, &pattern(5000, 2)).await.unwrap();
        let used = 64 << 30;
        let free = io.space(Path::new(DATA)).await.unwrap().free;
        // The last measurement shows free space, but the disk fills during the write.
        world.set_capacity("dn", used - free + 100_000);
        let full = write(&large, 5000, &pattern(200_000, 3)).await.unwrap_err();
        assert_eq!(full.errno, ENOSPC);
        assert_eq!(read_all(&store, 2).await.unwrap(), pattern(5000, 2));
        small.replica.sync().await.unwrap();
        write(&small, 100, &pattern(100, 9)).await.unwrap();
        large.replica.sync().await.unwrap();
        store.shared().disk_space.refresh().await;
        store.close().await;
    });
    world.run(async {
        let store = open(&world.node("dn")).await;
        assert_eq!(read_all(&store, 2).await.unwrap(), pattern(5000, 2));
        assert_eq!(
            read_all(&store, 1).await.unwrap()[100..200],
            pattern(100, 9)
        );
    });
}

#[test]
fn configured_capacity_is_enforced() {
    on_both(async |io, data| {
        let store = try_open_with(&io, &data, 100_000).await.unwrap().store;
        let w = new_block(&store, 1, 1, SIZE).await.unwrap();
        write(&w, 0, &pattern(80_000, 1)).await.unwrap();
        assert_eq!(
            write(&w, 80_000, &pattern(30_000, 1))
                .await
                .unwrap_err()
                .errno,
            ENOSPC
        );
        write(&w, 0, &pattern(80_000, 2)).await.unwrap();
        assert_eq!(read_all(&store, 1).await.unwrap(), pattern(80_000, 2));
        let (capacity, free) = store.shared().disk_space.report();
        assert_eq!((capacity, free), (100_000, 100_000 - 81_920 - 4096));
    });
}

#[test]
fn a_failed_sync_of_the_journal_stops_the_node() {
    let world = World::new(10);
    world.run(async {
        let opened = try_open(&world.node("dn")).await.unwrap();
        let w = new_block(&opened.store, 1, 1, SIZE).await.unwrap();
        write(&w, 0, b"abc").await.unwrap();
        world.fail_next_sync("dn");
        assert_eq!(w.replica.sync().await.unwrap_err().errno, EIO);
        assert_eq!(
            w.replica.sync().await.unwrap_err().errno,
            EIO,
            "not tried again"
        );
        assert_eq!(write(&w, 0, b"x").await.unwrap_err().errno, EIO);
        assert!(new_block(&opened.store, 2, 1, SIZE).await.is_err());
        let why = opened.failure.get().unwrap();
        std::assert_matches!(*why, Error::DiskFailed { .. });
    });
}

#[test]
fn failed_replica_sync_marks_only_that_replica_bad() {
    let world = World::new(11);
    world.run(async {
        let opened = try_open(&world.node("dn")).await.unwrap();
        let store = opened.store;
        let w = new_block(&store, 1, 1, SIZE).await.unwrap();
        write(&w, 0, &pattern(500_000, 1)).await.unwrap();
        world.fail_next_sync("dn");
        assert_eq!(w.replica.sync().await.unwrap_err().errno, EIO);
        assert_eq!(read_all(&store, 1).await.unwrap_err().errno, EIO);
        let other = new_block(&store, 2, 1, SIZE).await.unwrap();
        write(&other, 0, b"fine").await.unwrap();
        other.replica.sync().await.unwrap();
        assert!(opened.failure.get().is_none());
    });
}

#[test]
fn an_order_to_delete_an_absent_replica_corrects_the_namenode() {
    let world = World::new(1);
    world.run(async {
        let opened = try_open(&world.node("dn")).await.unwrap();
        opened
            .store
            .delete(&[(BlockId(7), Generation(1))])
            .await
            .unwrap();
        let changes = opened.queue.take().changes;
        assert_eq!(changes, [(BlockId(7), crate::reporter::Change::Gone)]);
    });
}
