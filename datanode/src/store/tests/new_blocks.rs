//! Creation of complete blocks.

use super::*;
use crate::errno::{EEXIST, EINVAL};
use crate::store::layout::Paths;
use boomfs_io::sim::Unsynced;
use boomfs_wire::ReplicaInfo;
use std::time::Duration;

const SIZE: u64 = 1 << 20;

fn info(block: u64, length: u64) -> ReplicaInfo {
    ReplicaInfo {
        block: BlockId(block),
        generation: Generation(1),
        length,
    }
}

async fn files(io: &Io) -> usize {
    let directory = Paths::new(Path::new(DATA)).block_dir(BlockId(1));
    match io.read_dir(&directory).await {
        Ok(items) => items.len(),
        Err(e) => {
            assert_eq!(e.kind(), io::ErrorKind::NotFound);
            0
        }
    }
}

#[test]
fn small_blocks_share_one_write_and_get_files_at_checkpoint() {
    for cut in [false, true] {
        let world = World::new(1);
        world.run(small_blocks(world.clone(), cut));
    }
}

async fn small_blocks(world: World, cut: bool) {
    let io = world.node("dn");
    let opened = try_open(&io).await.unwrap();
    let store = opened.store;
    let bytes = |block: u64| pattern(block as usize * 997, block as u8);
    let new = (1..=40).map(|block| filled(block, 1, SIZE, &bytes(block)));
    assert!(store.put_new(new.collect(), true).await.is_empty());
    let syncs = &opened.metrics.journal_syncs;
    assert_eq!(syncs.load(Ordering::Relaxed), 1);
    assert_eq!(files(&io).await, 0);
    let all: Vec<ReplicaInfo> = (1..=40).map(|block| info(block, block * 997)).collect();
    assert_eq!(store.report(), all);
    // What is deleted before it has a file never gets one.
    store.delete(&[(BlockId(40), Generation(1))]).await.unwrap();
    store.flush_since(u64::MAX).await;
    assert_eq!(files(&io).await, 0);
    // One that is written to has a file from then on.
    let existing = Some((Generation(1), 997));
    let opening = store.open_block(BlockId(1), Generation(2), existing, SIZE);
    let w = opening.await.unwrap();
    write(&w, 997, &pattern(5000, 9)).await.unwrap();
    assert_eq!(files(&io).await, 1);
    w.replica.sync().await.unwrap();
    if cut {
        store.checkpoint().await.unwrap();
        assert_eq!(files(&io).await, 39);
    }
    // A power failure loses nothing.
    drop((store, w));
    world.crash_with("dn", Unsynced::Lost);
    let store = open(&world.node("dn")).await;
    assert!(store.get(BlockId(40)).is_err());
    for block in 2..40 {
        assert_eq!(read_all(&store, block).await.unwrap(), bytes(block));
    }
    let grown = [bytes(1), pattern(5000, 9)].concat();
    assert_eq!(read_all(&store, 1).await.unwrap(), grown);
}

#[test]
fn checkpoint_loses_no_block_that_is_being_created() {
    let world = World::new(4);
    world.run(async {
        let io = world.node("dn");
        let store = open(&io).await;
        let other = new_block(&store, 2, 1, SIZE).await.unwrap();
        write(&other, 0, b"other").await.unwrap();
        // A checkpoint waits for a journal sync, and a new block waits for the checkpoint.
        world.set_sync_delay_ms("dn", 100_000);
        let (synced, cut, made) = tokio::join!(
            biased;
            other.replica.sync(),
            async {
                io.sleep(Duration::from_millis(10)).await;
                store.checkpoint().await
            },
            async {
                io.sleep(Duration::from_millis(20)).await;
                world.mend_disk("dn");
                put_new(&store, 1, 1, SIZE, b"small", true).await
            },
        );
        synced.unwrap();
        cut.unwrap();
        made.unwrap();
    });
    world.crash_with("dn", Unsynced::Lost);
    world.run(async {
        let store = open(&world.node("dn")).await;
        assert_eq!(read_all(&store, 1).await.unwrap(), b"small");
    });
}

#[test]
fn duplicate_block_in_a_batch_is_created_once() {
    let world = World::new(5);
    world.run(async {
        let store = open(&world.node("dn")).await;
        let new = [b"same", b"same", b"else"].map(|data| filled(1, 1, SIZE, data));
        let failed = store.put_new(new.into(), true).await;
        let [(BlockId(1), failure)] = failed.as_slice() else {
            panic!("{failed:?}")
        };
        assert_eq!(failure.errno, EEXIST);
        assert_eq!(read_all(&store, 1).await.unwrap(), b"same");
        // It leaves nothing behind.
        store.delete(&[(BlockId(1), Generation(1))]).await.unwrap();
        assert_eq!(store.size(), (0, 0));
        assert_eq!(store.shared().pending.load(Ordering::Relaxed), 0);
    });
}

#[test]
fn resent_block_is_accepted_but_nothing_is_overwritten() {
    let world = World::new(2);
    world.run(async {
        let store = open(&world.node("dn")).await;
        for len in [5_000, 200_000] {
            let (block, data) = (len as u64, pattern(len, 1));
            put_new(&store, block, 1, SIZE, &data, false).await.unwrap();
            put_new(&store, block, 1, SIZE, &data, true).await.unwrap();
            let other = put_new(&store, block, 1, SIZE, &pattern(len, 2), false).await;
            assert_eq!(other.unwrap_err().errno, EEXIST);
            assert_eq!(read_all(&store, block).await.unwrap(), data);
        }
        // A block that fails does not affect the others.
        let new = vec![filled(7, 1, 4097, b"a"), filled(8, 1, SIZE, b"b")];
        let failed = store.put_new(new, false).await;
        let [(block, failure)] = failed.as_slice() else {
            panic!("{failed:?}")
        };
        assert_eq!((*block, failure.errno), (BlockId(7), EINVAL));
        assert_eq!(read_all(&store, 8).await.unwrap(), b"b");
    });
}
