//! Starts that take the headers of replica files from the index.

use super::*;
use boomfs_io::Open;
use boomfs_io::sim::Unsynced;

const SIZE: u64 = 1 << 20;
const LENGTH: usize = 100_000;
const INDEX: &str = "/data/blocks.index";

/// A checkpointed store with blocks 1 to 3.
async fn filled_store(io: &Io) -> Arc<Store> {
    let store = open(io).await;
    store.upgrade_format(FORMAT).await.unwrap();
    for block in 1..=3 {
        let data = pattern(LENGTH, block as u8);
        put_new(&store, block, 1, SIZE, &data, true).await.unwrap();
    }
    store.checkpoint().await.unwrap();
    store.checkpoint().await.unwrap();
    store
}

async fn overwrite(store: &Store, block: u64, old: u64) {
    let existing = Some((Generation(old), LENGTH as u64));
    let writer = store.open_block(BlockId(block), Generation(old + 1), existing, SIZE);
    let writer = writer.await.unwrap();
    write(&writer, 0, &pattern(LENGTH, 9)).await.unwrap();
    writer.replica.sync().await.unwrap();
}

async fn write_file(io: &Io, path: &Path, offset: u64, bytes: Vec<u8>) {
    let file = io.open(path, Open::write_create()).await.unwrap();
    file.write_at(offset, bytes).await.unwrap();
    file.sync_data().await.unwrap();
}

async fn restart(world: &World) -> Arc<Store> {
    world.crash_with("dn", Unsynced::Lost);
    open(&world.node("dn")).await
}

fn generations(store: &Store) -> Vec<u64> {
    store.report().iter().map(|r| r.generation.0).collect()
}

#[test]
fn a_start_reads_headers_only_without_a_usable_index() {
    let world = World::new(1);
    world.run(async {
        let store = filled_store(&world.node("dn")).await;
        let path = store.shared.names.replica(BlockId(2));
        write_file(&world.node("dn"), &path, 0, vec![7; 8]).await;
        let store = restart(&world).await;
        assert_eq!(generations(&store), [1, 1, 1]);
        assert!(read_all(&store, 2).await.unwrap() == pattern(LENGTH, 2));
        assert_accounts_agree(&store);

        write_file(&world.node("dn"), Path::new(INDEX), 30, vec![7; 8]).await;
        assert_eq!(generations(&*restart(&world).await), [1, 0, 1]);

        // That start has rebuilt the index.
        let path = store.shared.names.replica(BlockId(3));
        write_file(&world.node("dn"), &path, 0, vec![7; 8]).await;
        assert_eq!(generations(&*restart(&world).await), [1, 0, 1]);
    });
}

#[test]
fn a_new_generation_is_reported_after_any_number_of_checkpoints() {
    for checkpoints in 0..3 {
        let world = World::new(checkpoints);
        world.run(async {
            let store = filled_store(&world.node("dn")).await;
            overwrite(&store, 2, 1).await;
            store.delete(&[(BlockId(3), Generation(1))]).await.unwrap();
            for _ in 0..checkpoints {
                store.checkpoint().await.unwrap();
            }
            for _ in 0..2 {
                let store = restart(&world).await;
                assert_eq!(generations(&store), [1, 2]);
                assert!(read_all(&store, 2).await.unwrap() == pattern(LENGTH, 9));
                store.checkpoint().await.unwrap();
            }
        });
    }
}

#[test]
fn an_older_file_is_not_served_under_the_indexed_generation() {
    let world = World::new(1);
    world.run(async {
        let io = world.node("dn");
        let store = filled_store(&io).await;
        let path = store.shared.names.replica(BlockId(2));
        let older = io.read_file(&path).await.unwrap();
        overwrite(&store, 2, 1).await;
        for _ in 0..3 {
            store.tick().await;
            store.checkpoint().await.unwrap();
        }
        write_file(&io, &path, 0, older).await;
        let store = restart(&world).await;
        assert_eq!(read_all(&store, 2).await.unwrap_err().errno, EIO);
        store.recheck_soon();
        store.recheck().await;
        assert_eq!(generations(&store), [1, 0, 1]);
    });
}
