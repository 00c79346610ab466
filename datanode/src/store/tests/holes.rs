//! Sparse replicas on a real filesystem, with `st_blocks` as the oracle.
#![allow(clippy::disallowed_methods, reason = "the oracle is the real file")]

use super::*;
use std::os::unix::fs::MetadataExt;

const SIZE: usize = 2 << 20;
/// Less than one dense replica.
const CAPACITY: u64 = 1 << 20;

#[tokio::test]
async fn holes_take_no_space_after_writes_copies_and_restarts() {
    let (io, dir) = (Io::real(), tempfile::tempdir().unwrap());
    let reopen = async || {
        try_open_with(&io, dir.path(), CAPACITY)
            .await
            .unwrap()
            .store
    };
    let mut store = reopen().await;
    let mut expected = vec![0; SIZE];
    let writer = new_block(&store, 1, 1, SIZE as u64).await.unwrap();
    for (at, data, sync) in [
        (SIZE - 9000, vec![0; 9000], false),
        (0, vec![1; 800_000], false),
        (400_000, vec![0; 400_000], true),
        (10, vec![0; 400_000], false),
        (1 << 20, vec![2; CHUNK], true),
    ] {
        write(&writer, at as u64, &data).await.unwrap();
        expected[at..at + data.len()].copy_from_slice(&data);
        if sync {
            writer.replica.sync().await.unwrap();
        }
    }
    let copy = store
        .open_copy(BlockId(2), Generation(1), SIZE as u64)
        .await
        .unwrap();
    write(&copy, 0, &expected).await.unwrap();
    store.finish_copy(&copy.replica).await.unwrap();
    // Two replicas, each with a header and two chunks of data.
    let free = CAPACITY - 6 * CHUNK64;
    assert_eq!(store.shared().disk_space.report().1, free);
    for clean in [false, true] {
        if clean {
            store.close().await;
        } else {
            store.shared().release();
        }
        store = reopen().await;
        assert_eq!(store.shared().disk_space.report().1, free);
        for block in [1, 2] {
            let file = std::fs::metadata(store.shared().names.replica(BlockId(block))).unwrap();
            assert!(file.blocks() * 512 <= 8 * CHUNK64, "{file:?}");
            assert!(read_all(&store, block).await.unwrap() == expected);
        }
    }
    let existing = Some((Generation(1), SIZE as u64));
    let writer = store
        .open_block(BlockId(1), Generation(2), existing, SIZE as u64)
        .await
        .unwrap();
    let filled = write(&writer, 0, &vec![3; 1 << 20]).await;
    assert_eq!(filled.unwrap_err().errno, crate::errno::ENOSPC);
}
