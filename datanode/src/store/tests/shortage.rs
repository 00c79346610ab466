//! Shortages of descriptors, memory, space and inodes, checked against a model in memory.

use super::*;
use crate::errno::{EIO, ENOSPC};
use boomfs_io::sim::{Injection, Shortage, Unsynced};

const SIZE: u64 = 256 << 10;

/// Repeats an operation as a client does. No failure may suggest damage.
async fn retry<T>(mut operation: impl AsyncFnMut() -> Res<T>) -> T {
    for _ in 0..20 {
        match operation().await {
            Ok(done) => return done,
            Err(failure) => assert!([12, 23, 24, 28].contains(&failure.errno), "{failure}"),
        }
    }
    panic!("the operation still fails after the shortage");
}

/// A store and the bytes that it acknowledged.
struct Workload {
    store: Arc<Store>,
    model: BTreeMap<u64, Vec<u8>>,
    generation: u64,
}

impl Workload {
    /// Opens a pipeline that keeps `keep` bytes, writes and syncs.
    async fn change(&mut self, block: u64, keep: usize, writes: &[(usize, &[u8])]) {
        let existing = self
            .model
            .contains_key(&block)
            .then_some((Generation(1), keep as u64));
        let writer = retry(async || {
            self.generation += 1;
            let writer = self
                .store
                .open_block(BlockId(block), Generation(self.generation), existing, SIZE)
                .await?;
            for (at, data) in writes {
                write(&writer, *at as u64, data).await?;
            }
            Ok(writer)
        })
        .await;
        writer.replica.close_idle(u64::MAX);
        retry(async || writer.replica.sync().await).await;
        let bytes = self.model.entry(block).or_default();
        bytes.truncate(keep);
        for (at, data) in writes {
            bytes.resize(bytes.len().max(at + data.len()), 0);
            bytes[*at..at + data.len()].copy_from_slice(data);
        }
    }

    async fn run(&mut self, data: &[u8]) {
        let store = self.store.clone();
        let (small, other) = (&data[1..5001], &data[2..9002]);
        self.change(
            1,
            0,
            &[(0, data), (100, small), (90_000, small), (80_000, small)],
        )
        .await;
        for block in 2..=4 {
            retry(async || put_new(&store, block, 1, SIZE, small, true).await).await;
            self.model.insert(block, small.to_vec());
        }
        self.change(1, 95_000, &[(4000, &[0; 9000]), (20_000, other)])
            .await;
        retry(async || store.checkpoint().await).await;
        self.change(1, 30_001, &[(21_000, small), (40_000, small)])
            .await;
        retry(async || {
            let copy = store.open_copy(BlockId(3), Generation(9), SIZE).await?;
            let copied = async {
                write(&copy, 0, other).await?;
                store.finish_copy(&copy.replica).await
            }
            .await;
            store.drop_copy(&copy.replica).await;
            copied
        })
        .await;
        self.model.insert(3, other.to_vec());
        retry(async || store.delete(&[(BlockId(4), Generation(1))]).await).await;
        self.model.remove(&4);
        retry(async || store.checkpoint().await).await;
        self.change(2, 5000, &[(5000, data)]).await;
    }
}

async fn assert_holds(store: &Arc<Store>, model: &BTreeMap<u64, Vec<u8>>) {
    for (block, bytes) in model {
        assert!(
            read_all(store, *block).await.unwrap() == *bytes,
            "block {block}"
        );
    }
    let data = model.values().flat_map(|bytes| bytes.chunks(CHUNK));
    let pages = data.filter(|chunk| ![0; CHUNK].starts_with(chunk)).count() + model.len();
    assert_eq!(store.size(), (model.len() as u64, (pages * CHUNK) as u64));
}

/// Runs a scenario with a shortage that starts at its first call, then at its second, and so on. The scenario returns
/// the number of calls that failed.
fn at_every_call(scenario: impl AsyncFn(&World, Injection) -> u64) {
    for (shortage, calls) in [
        (Shortage::Descriptors, 1),
        (Shortage::Memory, 3),
        (Shortage::Space, 1),
    ] {
        let reached = (0..).take_while(|first| {
            println!("{shortage:?} at call {first}");
            let world = World::new(*first);
            let injection = Injection::always(shortage).calls(*first..first + calls);
            world.run(scenario(&world, injection)) > 0
        });
        assert!(reached.count() > 50);
    }
}

#[test]
fn a_shortage_at_any_call_loses_nothing() {
    let data = pattern(70_000, 1);
    at_every_call(async |world, injection| {
        let opened = try_open(&world.node("dn")).await.unwrap();
        let mut work = Workload {
            store: opened.store,
            model: BTreeMap::new(),
            generation: 1,
        };
        world.inject("dn", injection);
        work.run(&data).await;
        let failed = world.end_injection("dn");
        assert_eq!(opened.metrics.bad_replicas.load(Ordering::Relaxed), 0);
        assert!(opened.failure.get().is_none());
        assert_holds(&work.store, &work.model).await;
        world.crash_with("dn", Unsynced::Lost);
        assert_holds(&open(&world.node("dn")).await, &work.model).await;
        failed
    });
}

/// Kills a store that has a block in the journal only, a journaled write into a hole, and an unsynced tail.
async fn kill_busy_store(world: &World) -> BTreeMap<u64, Vec<u8>> {
    let store = open(&world.node("dn")).await;
    let data = pattern(9000, 1);
    store.accepts_ballot(0, 1).await.unwrap();
    put_new(&store, 1, 1, SIZE, &[0; 9000], true).await.unwrap();
    store.checkpoint().await.unwrap();
    let existing = Some((Generation(1), 9000));
    let writer = store
        .open_block(BlockId(1), Generation(2), existing, SIZE)
        .await
        .unwrap();
    write(&writer, 0, &data).await.unwrap();
    write(&writer, 9000, &data).await.unwrap();
    put_new(&store, 2, 1, SIZE, &data, true).await.unwrap();
    write(&new_block(&store, 3, 1, SIZE).await.unwrap(), 0, &data)
        .await
        .unwrap();
    world.crash_with("dn", Unsynced::Kept);
    BTreeMap::from([(1, data.repeat(2)), (2, data.clone()), (3, data)])
}

#[test]
fn a_shortage_at_any_call_of_recovery_loses_nothing() {
    at_every_call(async |world, injection| {
        let model = kill_busy_store(world).await;
        world.inject("dn", injection);
        let opened = try_open(&world.node("dn")).await;
        let failed = world.end_injection("dn");
        let store = match opened {
            Ok(opened) => opened.store,
            Err(e) => {
                assert!(e.is_shortage(), "{e}");
                open(&world.node("dn")).await
            }
        };
        assert_holds(&store, &model).await;
        store.close().await;
        world.crash_with("dn", Unsynced::Lost);
        assert_holds(&open(&world.node("dn")).await, &model).await;
        failed
    });
}

#[test]
fn a_store_starts_serves_and_deletes_without_free_blocks_or_inodes() {
    for no_inodes in [false, true] {
        let world = World::new(1);
        world.run(async {
            let mut model = kill_busy_store(&world).await;
            if no_inodes {
                world.set_inode_limit("dn", Some(0));
            } else {
                world.set_capacity("dn", 0);
            }
            for ballot in 2..5 {
                let store = open(&world.node("dn")).await;
                assert_holds(&store, &model).await;
                assert!(!store.accepts_ballot(0, ballot - 2).await.unwrap());
                assert!(store.accepts_ballot(0, ballot).await.unwrap());
                let large = put_new(&store, 9, ballot, SIZE, &[1; 100_000], true).await;
                assert_eq!(large.unwrap_err().errno, ENOSPC);
                store.delete(&[(BlockId(9), Generation(9))]).await.unwrap();
                if no_inodes {
                    let small = new_block(&store, 10 + ballot, 1, SIZE).await.unwrap();
                    write(&small, 0, &[7; 5000]).await.unwrap();
                    write(&small, 4000, &[7; 5000]).await.unwrap();
                    small.replica.sync().await.unwrap();
                    model.insert(10 + ballot, vec![7; 9000]);
                }
                assert_eq!(store.checkpoint().await.unwrap_err().errno, ENOSPC);
                assert!(store.shared().disk_space.report().1 <= 32 << 20);
                store.delete(&[(BlockId(3), Generation(1))]).await.unwrap();
                model.remove(&3);
                world.crash("dn");
            }
            let store = open(&world.node("dn")).await;
            world.set_inode_limit("dn", None);
            world.mend_disk("dn");
            store.shared().disk_space.refresh().await;
            assert!(store.shared().disk_space.report().1 > 1 << 30);
            store.close().await;
            assert_eq!(store.shared().pending.load(Ordering::Relaxed), 0);
            world.crash_with("dn", Unsynced::Lost);
            assert_holds(&open(&world.node("dn")).await, &model).await;
        });
    }
}

#[test]
fn twenty_thousand_unsynced_replicas_need_64_descriptors() {
    let world = World::new(2);
    world.set_descriptor_limit("dn", Some(64));
    world.run(async {
        let store = open(&world.node("dn")).await;
        let model: BTreeMap<u64, Vec<u8>> = (1..=20_000u64)
            .map(|block| (block, block.to_le_bytes().to_vec()))
            .collect();
        let mut writers = Vec::new();
        for (block, bytes) in &model {
            let writer = new_block(&store, *block, 1, 4096).await.unwrap();
            write(&writer, 0, bytes).await.unwrap();
            writers.push(writer);
        }
        world.crash_with("dn", Unsynced::Kept);
        assert_holds(&open(&world.node("dn")).await, &model).await;
    });
}

const REPLICA: &str = "/data/blocks/0/000/0000000000000001";

#[test]
fn a_bad_replica_returns_once_its_checksums_verify() {
    for (synced, restart) in [(false, false), (false, true), (true, false), (true, true)] {
        let world = World::new(3);
        world.run(async {
            let mut store = open(&world.node("dn")).await;
            let model = BTreeMap::from([(1, pattern(100_000, 1))]);
            put_new(&store, 1, 1, SIZE, &model[&1], synced)
                .await
                .unwrap();
            let flip = || world.corrupt("dn", Path::new(REPLICA), 50_000, 1).unwrap();
            flip();
            assert_eq!(read_all(&store, 1).await.unwrap_err().errno, EIO);
            if restart {
                store.close().await;
                store = open(&world.node("dn")).await;
            }
            store.recheck_soon();
            store.recheck().await;
            assert_eq!(store.report(), [bad_replica_info(BlockId(1))]);
            flip();
            world
                .node("dn")
                .sleep(std::time::Duration::from_secs(6))
                .await;
            store.recheck().await;
            assert_holds(&store, &model).await;
            world.crash_with("dn", Unsynced::Lost);
            assert_holds(&open(&world.node("dn")).await, &model).await;
        });
    }
}

/// After the power cut the file has the old bytes with their old, matching checksums.
#[test]
fn a_replica_that_lost_an_overwrite_to_a_disk_error_stays_bad() {
    let world = World::new(4);
    world.run(async {
        let store = open(&world.node("dn")).await;
        let writer = new_block(&store, 1, 1, SIZE).await.unwrap();
        write(&writer, 0, &pattern(100_000, 1)).await.unwrap();
        store.checkpoint().await.unwrap();
        write(&writer, 0, &pattern(100_000, 2)).await.unwrap();
        world.fail_next_sync("dn");
        assert_eq!(writer.replica.sync().await.unwrap_err().errno, EIO);
        put_new(&store, 2, 1, SIZE, b"syncs the journal", true)
            .await
            .unwrap();
        world.crash_with("dn", Unsynced::Lost);
        for _ in 0..2 {
            let store = open(&world.node("dn")).await;
            store.recheck().await;
            assert_eq!(read_all(&store, 1).await.unwrap_err().errno, EIO);
            store.close().await;
        }
    });
}
