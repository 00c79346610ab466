//! Replicas that share files, checked against a map of their contents.

use super::*;
use boomfs_io::sim::{Injection, Shortage, Unsynced};
use std::time::Duration;

const SIZE: u64 = 4 << 20;
/// Enough for a file to become a base.
const RUN: usize = 33 * CHUNK;

type Contents = BTreeMap<u64, Vec<u8>>;

async fn open_sharing(io: &Io) -> Arc<Store> {
    let store = open(io).await;
    store.upgrade_format(FORMAT).await.unwrap();
    store
}

async fn clone(store: &Arc<Store>, from: u64, to: u64, length: usize) -> Res<()> {
    let writer = new_block(store, to, 1, SIZE).await?;
    store
        .clone_replica(&writer, BlockId(from), Generation(1), length as u64)
        .await
}

/// Writes and syncs under a new generation.
async fn change(store: &Arc<Store>, block: u64, offset: usize, data: &[u8]) -> Res<()> {
    let info = store.get(BlockId(block))?.info().unwrap();
    let (next, existing) = (
        Generation(info.generation.0 + 1),
        Some((info.generation, info.length)),
    );
    let writer = store.open_block(info.block, next, existing, SIZE).await?;
    write(&writer, offset as u64, data).await?;
    writer.replica.sync().await
}

fn apply(contents: &mut Contents, block: u64, offset: usize, data: &[u8]) {
    let bytes = contents.get_mut(&block).unwrap();
    bytes.resize(bytes.len().max(offset + data.len()), 0);
    bytes[offset..offset + data.len()].copy_from_slice(data);
}

async fn delete(store: &Store, block: u64) -> Res<()> {
    store
        .delete(&[(BlockId(block), Generation(u64::MAX))])
        .await
}

async fn assert_holds(store: &Arc<Store>, contents: &Contents) {
    for (block, data) in contents {
        assert!(read_all(store, *block).await.unwrap() == *data, "{block}");
    }
    assert_accounts_agree(store);
}

/// Lets the trash expire, and the bases be reviewed.
async fn settle(store: &Arc<Store>) {
    store.checkpoint().await.unwrap();
    for _ in 0..2 {
        store.shared.io.sleep(Duration::from_secs(601)).await;
        store.tidy_bases().await;
        store.shared.disk_space.tidy().await;
    }
}

async fn used(io: &Io) -> u64 {
    let space = io.space(DATA.as_ref()).await.unwrap();
    space.capacity - space.free
}

fn world(seed: u64) -> World {
    let world = World::new(seed);
    world.set_time_limit(Duration::from_secs(1 << 20));
    world
}

#[test]
fn clones_stay_independent_through_changes_and_power_failures() {
    for seed in 0..8 {
        let world = world(seed);
        world.run(async {
            let random = world.node("random");
            let below = |limit: usize| random.random_u64() as usize % limit;
            let mut store = open_sharing(&world.node("dn")).await;
            let mut contents = Contents::from([(1, pattern(3 * RUN + 5, 1))]);
            put_new(&store, 1, 1, SIZE, &contents[&1], true)
                .await
                .unwrap();
            for step in 2..70 {
                let block = *contents.keys().nth(below(contents.len())).unwrap();
                let length = contents[&block].len();
                let shorter = length - below(2) * below(length / 3 + 1);
                match below(10) {
                    0..=2 if contents.len() < 5 => {
                        clone(&store, block, step, shorter).await.unwrap();
                        contents.insert(step, contents[&block][..shorter].to_vec());
                    }
                    0..=3 if contents.len() > 1 => {
                        delete(&store, block).await.unwrap();
                        contents.remove(&block);
                    }
                    4 => {
                        let replica = store.get(BlockId(block)).unwrap();
                        replica
                            .shorten(replica.generation(), shorter as u64)
                            .await
                            .unwrap();
                        contents.get_mut(&block).unwrap().truncate(shorter);
                    }
                    5 => {
                        world.crash_with("dn", Unsynced::Random);
                        store = open(&world.node("dn")).await;
                    }
                    6 => settle(&store).await,
                    _ => {
                        let (offset, size) = (below(length + 9000), [10, 9000, RUN][below(3)]);
                        let data = if below(4) == 0 {
                            vec![0; size]
                        } else {
                            pattern(size, step as u8)
                        };
                        change(&store, block, offset, &data).await.unwrap();
                        apply(&mut contents, block, offset, &data);
                    }
                }
                assert_holds(&store, &contents).await;
            }
            while contents.len() > 1 {
                delete(&store, contents.pop_first().unwrap().0)
                    .await
                    .unwrap();
            }
            settle(&store).await;
            assert_holds(&store, &contents).await;
            let left: usize = contents.values().map(Vec::len).sum();
            assert!(store.size().1 <= (left + 18 * CHUNK) as u64, "seed {seed}");
        });
    }
}

#[test]
fn a_growing_log_shares_its_data_and_all_space_returns() {
    let world = world(1);
    world.run(async {
        let io = world.node("dn");
        let store = open_sharing(&io).await;
        let mut contents = Contents::from([(1, pattern(RUN, 1))]);
        put_new(&store, 1, 1, SIZE, &contents[&1], true)
            .await
            .unwrap();
        settle(&store).await;
        let first = used(&io).await;
        for block in 2..=20 {
            let (old, more) = (contents[&(block - 1)].clone(), pattern(RUN, block as u8));
            clone(&store, block - 1, block, old.len()).await.unwrap();
            change(&store, block, old.len(), &more).await.unwrap();
            contents.insert(block, [old, more].concat());
        }
        settle(&store).await;
        assert_holds(&store, &contents).await;
        assert_eq!(lock(&store.shared.bases).of(BlockId(20)).len(), 16);
        // Whole copies would take 210 runs.
        assert!(used(&io).await - first < 24 * RUN as u64);
        for block in 2..=20 {
            delete(&store, block).await.unwrap();
        }
        settle(&store).await;
        assert!(used(&io).await <= first + CHUNK as u64);
    });
}

#[test]
fn data_with_the_checksum_of_zeros_is_not_taken_for_a_hole() {
    let world = world(2);
    world.run(async {
        let store = open_sharing(&world.node("dn")).await;
        // The polynomial of CRC-32C.
        let mut data = vec![0xf1, 0x76, 0xec, 0x05, 0x01];
        data.resize(CHUNK, 0);
        assert_eq!(crc32c::crc32c(&data), sparse::zero_crc());
        data.extend(pattern(RUN, 1));
        put_new(&store, 1, 1, SIZE, &data, true).await.unwrap();
        clone(&store, 1, 2, data.len()).await.unwrap();
        assert_holds(&store, &Contents::from([(2, data)])).await;
    });
}

/// A replica, and its clone with one change.
async fn pair(world: &World) -> (Arc<Store>, Contents) {
    let (store, data) = (open_sharing(&world.node("dn")).await, pattern(2 * RUN, 1));
    put_new(&store, 1, 1, SIZE, &data, true).await.unwrap();
    clone(&store, 1, 2, data.len()).await.unwrap();
    change(&store, 2, 5, b"changed").await.unwrap();
    let mut contents = Contents::from([(1, data.clone()), (2, data)]);
    apply(&mut contents, 2, 5, b"changed");
    (store, contents)
}

#[test]
fn replicas_that_shared_a_file_return_from_the_trash() {
    for deleted in [&[1][..], &[2], &[1, 2]] {
        let world = world(3);
        world.run(async {
            let (store, mut contents) = pair(&world).await;
            store.checkpoint().await.unwrap();
            let wanted = store.report();
            for block in deleted {
                delete(&store, *block).await.unwrap();
            }
            store.tidy_bases().await;
            let (recovered, failed) = store.undelete(&wanted).await;
            assert_eq!((recovered.len(), failed), (deleted.len(), vec![]));
            change(&store, 1, 9000, b"later").await.unwrap();
            apply(&mut contents, 1, 9000, b"later");
            settle(&store).await;
            assert_holds(&store, &contents).await;
        });
    }
}

#[test]
fn a_truncated_base_is_noticed_at_startup() {
    let world = world(4);
    world.run(async {
        let (store, _) = pair(&world).await;
        store.checkpoint().await.unwrap();
        world.crash_with("dn", Unsynced::Kept);
        let (io, path) = (world.node("dn"), store.shared.names.replica(BlockId(1)));
        let file = io
            .open(&path, boomfs_io::Open::write_create())
            .await
            .unwrap();
        file.set_len(RUN as u64).await.unwrap();
        assert_eq!(
            open(&io).await.report(),
            [1, 2].map(BlockId).map(bad_replica_info)
        );
    });
}

/// Clones an overlay, appends to a base, and deletes. Replica 2 and the first bytes of replica 1 stay.
async fn disturb(store: &Arc<Store>) -> Res<()> {
    clone(store, 2, 3, 2 * RUN).await?;
    change(store, 1, RUN, &pattern(2 * RUN, 9)).await?;
    store.checkpoint().await?;
    delete(store, 3).await
}

async fn assert_undisturbed(store: &Arc<Store>, contents: &Contents) {
    settle(store).await;
    assert!(read_all(store, 1).await.unwrap()[..RUN] == contents[&1][..RUN]);
    assert!(read_all(store, 2).await.unwrap() == contents[&2]);
    assert!(
        store
            .report()
            .iter()
            .all(|replica| replica.generation.0 > 0)
    );
    assert_accounts_agree(store);
}

#[test]
fn a_crash_at_any_point_leaves_the_other_users_of_a_file_intact() {
    let finishes = |cut_ms: u64| {
        let world = world(cut_ms);
        world.run(async {
            let (store, contents) = pair(&world).await;
            world.set_sync_delay_ms("dn", 8);
            let (io, cut) = (world.node("dn"), Duration::from_millis(cut_ms));
            let is_finished = io.timeout(cut, disturb(&store)).await.is_ok();
            world.crash_with(
                "dn",
                [Unsynced::Kept, Unsynced::Lost, Unsynced::Random][cut_ms as usize % 3],
            );
            assert_undisturbed(&open(&world.node("dn")).await, &contents).await;
            is_finished
        })
    };
    let points = (0..1000).take_while(|cut_ms| !finishes(*cut_ms)).count();
    assert!((15..1000).contains(&points), "{points}");
}

#[test]
fn a_shortage_at_any_call_leaves_the_other_users_of_a_file_intact() {
    let is_reached = |call: u64| {
        let world = world(call);
        world.run(async {
            let (store, contents) = pair(&world).await;
            world.inject(
                "dn",
                Injection::always(Shortage::Space).calls(call..call + 2),
            );
            let _ = disturb(&store).await;
            let injected = world.end_injection("dn");
            delete(&store, 3).await.unwrap();
            change(&store, 1, RUN, b"again").await.unwrap();
            assert_undisturbed(&store, &contents).await;
            injected > 0
        })
    };
    let calls = (0..1000).take_while(|call| is_reached(*call)).count();
    assert!((15..1000).contains(&calls), "{calls}");
}
