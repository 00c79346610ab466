//! Small replicas in segments, checked against a map of their contents.

use super::*;
use boomfs_io::sim::{Injection, Shortage, Unsynced};
use std::time::Duration;

const SIZE: u64 = 1 << 20;
const FIRST_SEGMENT: &str = "/data/segments/00000001";
const FIRST_INDEX: &str = "/data/segments/00000001.index";

type Contents = BTreeMap<u64, Vec<u8>>;

async fn open_packing(io: &Io) -> Arc<Store> {
    let store = open(io).await;
    store.upgrade_format(FORMAT).await.unwrap();
    store
}

/// Stores and checkpoints blocks of 1,000 bytes.
async fn fill(store: &Arc<Store>, blocks: std::ops::RangeInclusive<u64>) -> Contents {
    let data = |block: u64| [&block.to_le_bytes()[..], &pattern(992, 1)].concat();
    let contents: Contents = blocks.map(|block| (block, data(block))).collect();
    let new = contents.iter().map(|(b, data)| filled(*b, 1, SIZE, data));
    assert_eq!(store.put_new(new.collect(), true).await, []);
    store.checkpoint().await.unwrap();
    contents
}

/// Deletes all blocks but every tenth.
async fn delete_most(store: &Store, contents: &mut Contents) {
    let gone = contents.extract_if(.., |block, _| block % 10 != 0);
    let gone: Vec<_> = gone.map(|(b, _)| (BlockId(b), Generation(9))).collect();
    store.delete(&gone).await.unwrap();
}

async fn assert_holds(store: &Arc<Store>, contents: &Contents) {
    let reported = store.report().into_iter().map(|r| (r.block.0, r.length));
    let expected = contents.iter().map(|(b, data)| (*b, data.len() as u64));
    assert_eq!(Vec::from_iter(reported), Vec::from_iter(expected));
    for (block, data) in contents {
        assert!(read_all(store, *block).await.unwrap() == *data, "{block}");
    }
    assert_accounts_agree(store);
}

/// The number and the bytes of the files in a directory.
fn usage(world: &World, directory: &str) -> (usize, usize) {
    let mut files = world.seen("dn");
    files.retain(|(path, _)| path.starts_with(Path::new(DATA).join(directory)));
    (files.len(), files.iter().map(|(_, data)| data.len()).sum())
}

async fn restart(world: &World, unsynced: Unsynced) -> Arc<Store> {
    world.crash_with("dn", unsynced);
    open(&world.node("dn")).await
}

#[test]
fn small_replicas_share_a_file_and_leave_the_index() {
    let world = World::new(1);
    world.run(async {
        let store = open_packing(&world.node("dn")).await;
        let contents = fill(&store, 1..=500).await;
        assert_eq!(usage(&world, "blocks"), (0, 0));
        let (files, bytes) = usage(&world, "segments");
        assert!(
            files == 2 && bytes < 550_000,
            "{files} files, {bytes} bytes"
        );
        assert_holds(&store, &contents).await;
        store.tick().await;
        assert_eq!(lock(&store.index).len(), 0);
        assert_holds(&restart(&world, Unsynced::Lost).await, &contents).await;
    });
}

#[test]
fn reported_usage_is_the_same_before_and_after_packing() {
    let world = World::new(1);
    world.run(async {
        let store = open_packing(&world.node("dn")).await;
        let new = (1..=50).map(|block| filled(block, 1, SIZE, &pattern(1_000, 1)));
        assert_eq!(store.put_new(new.collect(), true).await, []);
        store.tick().await;
        assert_eq!((store.size().1, store.settled_bytes()), (409_600, 52_000));
        store.checkpoint().await.unwrap();
        assert_eq!((store.size().1, store.settled_bytes()), (52_000, 52_000));
    });
}

#[test]
fn format_1_keeps_files_until_it_is_upgraded() {
    let world = World::new(2);
    world.run(async {
        let store = open(&world.node("dn")).await;
        let mut contents = fill(&store, 1..=50).await;
        contents.insert(51, pattern(100_000, 5));
        let large = put_new(&store, 51, 1, SIZE, &contents[&51], true);
        large.await.unwrap();
        store.tidy_segments().await;
        assert_eq!(usage(&world, "segments"), (0, 0));
        assert_eq!(store.identity().await.format, 1);
        store.upgrade_format(FORMAT + 1).await.unwrap();
        store.tidy_segments().await;
        assert_eq!(usage(&world, "blocks").0, 1);
        assert_holds(&store, &contents).await;
        let store = restart(&world, Unsynced::Kept).await;
        assert_eq!(store.identity().await.format, FORMAT);
        assert_holds(&store, &contents).await;
    });
}

#[test]
fn an_overwritten_replica_is_packed_again_without_a_file() {
    let world = World::new(3);
    world.run(async {
        let store = open_packing(&world.node("dn")).await;
        let mut contents = fill(&store, 1..=3).await;
        // With the same generation and length, only the mark tells the two records apart.
        let existing = Some((Generation(1), 1000));
        let writer = store.open_block(BlockId(2), Generation(1), existing, SIZE);
        write(&writer.await.unwrap(), 10, b"new").await.unwrap();
        contents.get_mut(&2).unwrap()[10..13].copy_from_slice(b"new");
        store.checkpoint().await.unwrap();
        assert_eq!(usage(&world, "blocks"), (0, 0));
        assert_holds(&restart(&world, Unsynced::Lost).await, &contents).await;
    });
}

#[test]
fn deleted_replicas_can_be_recovered_until_their_space_returns() {
    let world = World::new(4);
    world.run(async {
        let store = open_packing(&world.node("dn")).await;
        let all = fill(&store, 1..=500).await;
        let mut contents = all.clone();
        delete_most(&store, &mut contents).await;
        store.checkpoint().await.unwrap();
        let store = restart(&world, Unsynced::Lost).await;
        store.tidy_segments().await;
        let wanted = |block| ReplicaInfo {
            block: BlockId(block),
            generation: Generation(1),
            length: 1000,
        };
        let (recovered, failed) = store.undelete(&[wanted(7), wanted(10)]).await;
        assert_eq!((recovered, failed), (vec![BlockId(7)], vec![]));
        contents.insert(7, all[&7].clone());
        store.shared.io.sleep(Duration::from_secs(601)).await;
        store.tidy_segments().await;
        assert!(usage(&world, "segments").1 < 60_000);
        assert_eq!(store.undelete(&[wanted(8)]).await, (vec![], vec![]));
        assert_holds(&restart(&world, Unsynced::Lost).await, &contents).await;
    });
}

#[test]
fn a_damaged_or_missing_index_is_rebuilt() {
    let world = World::new(5);
    world.run(async {
        let store = open_packing(&world.node("dn")).await;
        let mut contents = fill(&store, 1..=100).await;
        delete_most(&store, &mut contents).await;
        contents.extend(fill(&store, 101..=105).await);
        let index = Path::new(FIRST_INDEX);
        let read_index = async || world.node("dn").read_file(index).await.unwrap();
        let intact = read_index().await;
        world.corrupt("dn", index, 100, 1).unwrap();
        assert_holds(&restart(&world, Unsynced::Kept).await, &contents).await;
        assert!(read_index().await == intact);
        world.node("dn").remove_file(index).await.unwrap();
        assert_holds(&restart(&world, Unsynced::Kept).await, &contents).await;
        assert!(read_index().await == intact);
    });
}

#[test]
fn a_segment_with_unreadable_records_is_quarantined_instead_of_removed() {
    let world = World::new(6);
    world.run(async {
        let store = open_packing(&world.node("dn")).await;
        let mut contents = fill(&store, 1..=100).await;
        // The header of the first record.
        world.corrupt("dn", FIRST_SEGMENT.as_ref(), 30, 1).unwrap();
        assert_holds(&restart(&world, Unsynced::Kept).await, &contents).await;
        world.corrupt("dn", FIRST_INDEX.as_ref(), 100, 1).unwrap();
        let store = restart(&world, Unsynced::Kept).await;
        contents.remove(&1);
        assert_holds(&store, &contents).await;
        assert!(store.shared.segments.compact(Pressure::Full).await);
        assert_eq!(usage(&world, "quarantine").0, 1);
        assert_holds(&store, &contents).await;
    });
}

#[test]
fn a_corrupt_replica_stays_out_of_service_until_it_verifies_or_is_replaced() {
    let world = World::new(7);
    world.run(async {
        let store = open_packing(&world.node("dn")).await;
        let contents = fill(&store, 1..=3).await;
        let flip = |block: u64| {
            let offset = 1040 * block - 500;
            world
                .corrupt("dn", FIRST_SEGMENT.as_ref(), offset, 1)
                .unwrap();
        };
        let bad = |store: &Arc<Store>| {
            let bad = store.report().into_iter().filter(|r| r.generation.0 == 0);
            Vec::from_iter(bad.map(|replica| replica.block.0))
        };
        flip(1);
        flip(2);
        assert_eq!(read_all(&store, 1).await.unwrap_err().errno, EIO);
        assert!(store.get(BlockId(2)).unwrap().verify().await.is_err());
        assert_eq!(bad(&restart(&world, Unsynced::Kept).await), [1, 2]);
        let store = restart(&world, Unsynced::Kept).await;
        store.checkpoint().await.unwrap();
        let store = restart(&world, Unsynced::Lost).await;
        flip(1);
        store.recheck().await;
        assert_eq!(bad(&store), [2]);
        let copy = store.open_copy(BlockId(2), Generation(1), SIZE).await;
        let copy = copy.unwrap();
        write(&copy, 0, &contents[&2]).await.unwrap();
        store.finish_copy(&copy.replica).await.unwrap();
        assert_eq!(usage(&world, "quarantine"), (0, 0));
        assert_holds(&restart(&world, Unsynced::Lost).await, &contents).await;
    });
}

#[test]
fn a_missing_segment_does_not_block_checkpoints() {
    let world = World::new(8);
    world.run(async {
        let store = open_packing(&world.node("dn")).await;
        fill(&store, 1..=2).await;
        let store = restart(&world, Unsynced::Lost).await;
        let removed = store.shared.io.remove_file(FIRST_SEGMENT.as_ref());
        removed.await.unwrap();
        assert_eq!(read_all(&store, 1).await.unwrap_err().errno, EIO);
        put_new(&store, 3, 1, SIZE, b"new", true).await.unwrap();
        store.checkpoint().await.unwrap();
        assert_eq!(read_all(&store, 3).await.unwrap(), b"new");
        let generations = store.report().into_iter().map(|r| r.generation.0);
        assert_eq!(Vec::from_iter(generations), [0, 0, 1]);
    });
}

#[test]
fn a_write_beyond_the_capacity_compacts_a_segment() {
    let world = World::new(9);
    world.run(async {
        let io = world.node("dn");
        let opened = try_open_with(&io, DATA.as_ref(), 1 << 20).await;
        let store = opened.unwrap().store;
        store.upgrade_format(FORMAT).await.unwrap();
        let mut contents = Contents::new();
        for first in (1..700).step_by(35) {
            contents.extend(fill(&store, first..=first + 34).await);
        }
        let large = pattern(600_000, 1);
        let refused = put_new(&store, 900, 1, SIZE, &large, true).await;
        assert_eq!(refused.unwrap_err().errno, crate::errno::ENOSPC);
        delete_most(&store, &mut contents).await;
        contents.remove(&900);
        store
            .delete(&[(BlockId(900), Generation(1))])
            .await
            .unwrap();
        assert!(store.shared.disk_space.report().1 > 900_000);
        put_new(&store, 901, 1, SIZE, &large, true).await.unwrap();
        contents.insert(901, large);
        assert_holds(&store, &contents).await;
    });
}

#[test]
fn deleting_replicas_frees_a_disk_without_any_space() {
    let world = World::new(10);
    world.run(async {
        let io = world.node("dn");
        let store = open_packing(&io).await;
        let mut contents = fill(&store, 1..=2000).await;
        let space = async || io.space(DATA.as_ref()).await.unwrap();
        let before = space().await;
        world.set_capacity("dn", before.capacity - before.free);
        delete_most(&store, &mut contents).await;
        store.shared.disk_space.refresh().await;
        store.tidy_segments().await;
        assert!(space().await.free > 1_700_000, "{:?}", space().await);
        store.checkpoint().await.unwrap();
        assert_holds(&restart(&world, Unsynced::Lost).await, &contents).await;
    });
}

#[test]
fn a_full_disk_gets_space_back_from_a_segment_that_it_cannot_copy() {
    let world = World::new(11);
    world.run(async {
        let io = world.node("dn");
        let store = open_packing(&io).await;
        let mut contents = fill(&store, 1..=2000).await;
        let space = io.space(DATA.as_ref()).await.unwrap();
        world.set_capacity("dn", space.capacity - space.free);
        let gone = Vec::from_iter((1..=400).map(|block| (BlockId(block), Generation(1))));
        store.delete(&gone).await.unwrap();
        contents.retain(|block, _| *block > 400);
        assert!(store.shared.reclaim(1).await);
        store.shared.disk_space.refresh().await;
        let (_, free) = store.shared.disk_space.report();
        assert!((400_000..=420_000).contains(&free), "{free}");
        assert_holds(&restart(&world, Unsynced::Kept).await, &contents).await;
    });
}

#[test]
fn a_segment_whose_trash_cannot_be_copied_does_not_keep_a_disk_full() {
    let world = World::new(12);
    world.run(async {
        let io = world.node("dn");
        let store = open_packing(&io).await;
        fill(&store, 1..=2000).await;
        let every_other = |first: u64| {
            Vec::from_iter(
                (first..=2000)
                    .step_by(2)
                    .map(|block| (BlockId(block), Generation(1))),
            )
        };
        // Garbage and trash alternate, so no page can be punched out.
        store.delete(&every_other(1)).await.unwrap();
        store.shared.segments.expire(u64::MAX);
        store.delete(&every_other(2)).await.unwrap();
        let space = async || io.space(DATA.as_ref()).await.unwrap();
        world.set_capacity("dn", space().await.capacity - space().await.free);
        for _ in 0..3 {
            store.shared.disk_space.refresh().await;
            store.tidy_segments().await;
            io.sleep(Duration::from_secs(1)).await;
        }
        assert!(space().await.free > 2_000_000, "{:?}", space().await);
    });
}

#[test]
fn a_truncated_segment_is_noticed_at_startup() {
    let world = World::new(13);
    world.run(async {
        let io = world.node("dn");
        let contents = fill(&open_packing(&io).await, 1..=10).await;
        let file = io
            .open(FIRST_SEGMENT.as_ref(), boomfs_io::Open::write_create())
            .await
            .unwrap();
        file.set_len(4500).await.unwrap();
        let store = restart(&world, Unsynced::Kept).await;
        let generations = store.report().into_iter().map(|r| r.generation.0);
        assert_eq!(Vec::from_iter(generations), [1, 1, 1, 1, 0, 0, 0, 0, 0, 0]);
        store.checkpoint().await.unwrap();
        for (block, data) in contents.range(5..) {
            let copy = store
                .open_copy(BlockId(*block), Generation(1), SIZE)
                .await
                .unwrap();
            write(&copy, 0, data).await.unwrap();
            store.finish_copy(&copy.replica).await.unwrap();
        }
        assert_holds(&restart(&world, Unsynced::Lost).await, &contents).await;
    });
}

/// A conversion, a checkpoint that packs and deletes, and a compaction.
async fn reorganize(store: &Arc<Store>) {
    store.tidy_segments().await;
    let _ = store.checkpoint().await;
    store.shared.segments.compact(Pressure::Full).await;
}

/// A store with work for each step of [`reorganize`].
async fn prepare(io: &Io) -> (Arc<Store>, Contents) {
    let store = open(io).await;
    let mut contents = fill(&store, 101..=105).await;
    store.upgrade_format(FORMAT).await.unwrap();
    let mut packed = fill(&store, 1..=40).await;
    delete_most(&store, &mut packed).await;
    contents.extend(packed);
    let existing = Some((Generation(1), 1000));
    let writer = store.open_block(BlockId(10), Generation(1), existing, SIZE);
    let writer = writer.await.unwrap();
    contents.insert(10, pattern(1000, 9));
    write(&writer, 0, &contents[&10]).await.unwrap();
    writer.replica.sync().await.unwrap();
    contents.insert(50, b"new".to_vec());
    put_new(&store, 50, 1, SIZE, b"new", true).await.unwrap();
    (store, contents)
}

/// Nothing is lost or returns, also when the next process deletes replicas and then loses power.
async fn assert_recovers(world: &World, unsynced: Unsynced, mut contents: Contents) {
    let store = restart(world, unsynced).await;
    assert_holds(&store, &contents).await;
    let gone = [20, 101].map(|block| (BlockId(block), Generation(1)));
    contents.retain(|block, _| ![20, 101].contains(block));
    store.delete(&gone).await.unwrap();
    store.checkpoint().await.unwrap();
    store.checkpoint().await.unwrap();
    assert_holds(&restart(world, Unsynced::Lost).await, &contents).await;
}

#[test]
fn a_crash_at_any_point_of_packing_or_compaction_loses_nothing() {
    for unsynced in [Unsynced::Kept, Unsynced::Lost, Unsynced::Random] {
        let finishes = |cut_ms: u64| {
            let world = World::new(cut_ms);
            world.run(async {
                let io = world.node("dn");
                let (store, contents) = prepare(&io).await;
                world.set_sync_delay_ms("dn", 4);
                let cut = Duration::from_millis(cut_ms);
                let is_finished = io.timeout(cut, reorganize(&store)).await.is_ok();
                assert_recovers(&world, unsynced, contents).await;
                is_finished
            })
        };
        let points = (0..1000).take_while(|cut_ms| !finishes(*cut_ms)).count();
        assert!((15..1000).contains(&points), "{points}");
    }
}

#[test]
fn a_shortage_at_any_call_of_packing_or_compaction_loses_nothing() {
    let is_reached = |call: u64| {
        let world = World::new(call);
        world.run(async {
            let (store, contents) = prepare(&world.node("dn")).await;
            let injection = Injection::always(Shortage::Space).calls(call..call + 2);
            world.inject("dn", injection);
            reorganize(&store).await;
            let injected = world.end_injection("dn");
            assert_holds(&store, &contents).await;
            let unsynced = [Unsynced::Kept, Unsynced::Random][call as usize % 2];
            assert_recovers(&world, unsynced, contents).await;
            injected > 0
        })
    };
    let calls = (0..1000).take_while(|call| is_reached(*call)).count();
    assert!((15..1000).contains(&calls), "{calls}");
}
