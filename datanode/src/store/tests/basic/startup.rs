//! Opening a data directory: validation, crash recovery and journal truncation.

use super::*;

#[test]
fn data_directory_in_use_is_refused() {
    on_both(async |io, data| {
        let _held = try_open_with(&io, &data, 0).await.unwrap();
        let refused = try_open_with(&io, &data, 0).await.err().unwrap();
        assert!(matches!(refused, Error::InUse { .. }), "{refused}");
    });
}

#[test]
fn another_cluster_or_node_is_refused() {
    on_both(async |io, data| {
        let store = try_open_with(&io, &data, 0).await.unwrap().store;
        store.join(ClusterId(5), NodeId(2), "nn:1").await.unwrap();
        drop(store);
        let store = try_open_with(&io, &data, 0).await.unwrap().store;
        let identity = store.identity().await;
        assert_eq!(
            (identity.cluster, identity.node, identity.incarnation),
            (ClusterId(5), NodeId(2), 2)
        );
        store.join(ClusterId(5), NodeId(2), "nn:1").await.unwrap();
        let refused = store
            .join(ClusterId(6), NodeId(2), "nn:1")
            .await
            .unwrap_err();
        assert!(matches!(refused, Error::OtherCluster { .. }), "{refused}");
        assert!(store.join(ClusterId(5), NodeId(3), "nn:1").await.is_err());
        assert!(store.accepts_ballot(0, 4).await.unwrap());
        assert!(!store.accepts_ballot(0, 3).await.unwrap());
        drop(store);
        let store = try_open_with(&io, &data, 0).await.unwrap().store;
        assert!(
            !store.accepts_ballot(0, 3).await.unwrap(),
            "the ballot is remembered"
        );
    });
}

fn tree(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut out = BTreeMap::new();
    for item in std::fs::read_dir(dir).unwrap() {
        let path = item.unwrap().path();
        if path.is_dir() {
            out.extend(tree(&path));
        } else {
            out.insert(path.clone(), std::fs::read(&path).unwrap());
        }
    }
    out
}

/// Opens a corrupted data directory and checks that it is left unchanged.
async fn refused(corrupt: impl Fn(&Path)) -> Error {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let io = Io::real();
    let store = try_open_with(&io, &data, 0).await.unwrap().store;
    let w = new_block(&store, 1, 1, SIZE).await.unwrap();
    for i in 0..3 {
        write(&w, 0, &[i; 100]).await.unwrap();
        w.replica.sync().await.unwrap();
    }
    drop((store, w));
    corrupt(&data);
    let before = tree(&data);
    let error = try_open_with(&io, &data, 0).await.err().unwrap();
    assert_eq!(tree(&data), before);
    error
}

fn patch(path: &Path, at: usize, bytes: &[u8]) {
    let mut all = std::fs::read(path).unwrap();
    all[at..at + bytes.len()].copy_from_slice(bytes);
    std::fs::write(path, all).unwrap();
}

/// Sets a format version and recomputes the checksum that covers it.
fn as_newer(path: &Path, at: usize, version: u8, crc: std::ops::Range<usize>) {
    patch(path, at, &[version]);
    let all = std::fs::read(path).unwrap();
    let behind = if at == 6 { &all[crc.end..] } else { &[] };
    let sum = crc32c::crc32c_append(crc32c::crc32c(&all[..crc.start]), behind);
    patch(path, crc.start, &sum.to_le_bytes());
}

#[tokio::test]
async fn corrupt_data_directory_is_refused_and_left_unchanged() {
    let identity = refused(|data| patch(&data.join("identity"), 25, &[0xff])).await;
    let text = identity.to_string();
    assert!(
        matches!(identity, Error::Corrupt { .. }) && text.contains("identity: corrupt"),
        "{text}"
    );
    let newer = refused(|data| as_newer(&data.join("identity"), 6, 9, 16..20)).await;
    assert!(
        matches!(
            newer,
            Error::NewerFormat {
                found: 9,
                known: 1,
                ..
            }
        ),
        "{newer}"
    );
    let journal = "journal.0000000000000001";
    let bad_replica_info = refused(|data| patch(&data.join(journal), 100, &[0xee])).await;
    assert!(
        matches!(bad_replica_info, Error::Corrupt { offset: 64, .. }),
        "{bad_replica_info}"
    );
    let newer = refused(|data| as_newer(&data.join(journal), 8, 2, 60..64)).await;
    assert!(
        matches!(
            newer,
            Error::NewerFormat {
                found: 2,
                known: 1,
                ..
            }
        ),
        "{newer}"
    );
    let bad_replica_info = refused(|data| patch(&data.join(journal), 8, &[3])).await;
    assert!(
        matches!(bad_replica_info, Error::Corrupt { offset: 0, .. }),
        "{bad_replica_info}"
    );
    let bad_replica_info = refused(|data| patch(&data.join("identity"), 7, &[0x20])).await;
    assert!(
        matches!(bad_replica_info, Error::Corrupt { .. }),
        "{bad_replica_info}"
    );
    let replica = "blocks/0/000/0000000000000001";
    let newer = refused(|data| as_newer(&data.join(replica), 8, 3, 124..128)).await;
    assert!(
        matches!(
            newer,
            Error::NewerFormat {
                found: 3,
                known: 1,
                ..
            }
        ),
        "{newer}"
    );
    let foreign = refused(|data| std::fs::remove_file(data.join("identity")).unwrap()).await;
    assert!(matches!(foreign, Error::Foreign { .. }), "{foreign}");
}

/// Recovery must survive a crash at any point, including in two consecutive startups.
#[test]
fn crashes_while_starting_are_survived() {
    for unsynced in [Unsynced::Lost, Unsynced::Kept] {
        for cut_us in (0..6_000).step_by(150) {
            let world = World::new(11);
            let expected = pattern(30_000, 3);
            world.run(async {
                let io = world.node("dn");
                let store = try_open(&io).await.unwrap().store;
                let w = new_block(&store, 1, 1, SIZE).await.unwrap();
                write(&w, 0, &pattern(30_000, 9)).await.unwrap();
                write(&w, 0, &expected).await.unwrap();
                w.replica.sync().await.unwrap();
            });
            for _ in 0..2 {
                world.crash_with("dn", unsynced);
                world.run(async {
                    let io = world.node("dn");
                    let cut = Duration::from_micros(cut_us);
                    let _ = tokio::time::timeout(cut, try_open(&io)).await;
                });
            }
            world.crash_with("dn", unsynced);
            world.run(async {
                let io = world.node("dn");
                let store = try_open(&io).await.unwrap().store;
                let found = read_all(&store, 1).await.unwrap();
                assert_eq!(found, expected, "starts cut after {cut_us} us");
            });
        }
    }
}

async fn journals(io: &Io) -> usize {
    let items = io.read_dir(Path::new(DATA)).await.unwrap();
    items
        .iter()
        .filter(|i| i.name.starts_with("journal."))
        .count()
}

#[test]
fn a_start_after_a_crash_syncs_no_replica_that_was_synced() {
    for unsynced in [Unsynced::Lost, Unsynced::Kept] {
        let world = World::new(12);
        // The last has more chunks than go into the journal at a sync.
        let bytes = |block: u64| {
            pattern(
                if block == 41 {
                    200_000
                } else {
                    1000 * block as usize
                },
                3,
            )
        };
        world.run(async {
            let store = open(&world.node("dn")).await;
            for block in 1..=41 {
                let w = new_block(&store, block, 1, SIZE).await.unwrap();
                write(&w, 0, &bytes(block)).await.unwrap();
                w.replica.sync().await.unwrap();
            }
        });
        for _ in 0..2 {
            world.crash_with("dn", unsynced);
            world.run(async {
                let opened = try_open(&world.node("dn")).await.unwrap();
                assert_eq!(count_of(&opened.metrics.replica_syncs), 0);
                for block in 1..=41 {
                    assert_eq!(read_all(&opened.store, block).await.unwrap(), bytes(block));
                }
            });
        }
    }
}

#[test]
fn journals_are_kept_until_their_records_are_applied() {
    let world = World::new(13);
    world.run(async {
        let store = open(&world.node("dn")).await;
        let w = new_block(&store, 1, 1, SIZE).await.unwrap();
        write(&w, 0, &pattern(9000, 1)).await.unwrap();
        w.replica.sync().await.unwrap();
    });
    world.crash_with("dn", Unsynced::Lost);
    world.run(async {
        let io = world.node("dn");
        let opened = try_open(&io).await.unwrap();
        assert_eq!(journals(&io).await, 2);
        opened.store.tick().await;
        let cut = async {
            while journals(&io).await > 1 {
                io.sleep(Duration::from_millis(10)).await;
            }
        };
        io.timeout(Duration::from_secs(5), cut).await.unwrap();
        assert_eq!(count_of(&opened.metrics.replica_syncs), 1);
    });
    world.crash_with("dn", Unsynced::Lost);
    world.run(async {
        let io = world.node("dn");
        let store = open(&io).await;
        assert_eq!(read_all(&store, 1).await.unwrap(), pattern(9000, 1));
        store.close().await;
        assert_eq!(journals(&io).await, 1);
    });
}

#[test]
fn idle_journal_is_checkpointed() {
    let world = World::new(14);
    world.run(async {
        let io = world.node("dn");
        let store = open(&io).await;
        let w = new_block(&store, 1, 1, SIZE).await.unwrap();
        write(&w, 0, &pattern(9000, 1)).await.unwrap();
        w.replica.sync().await.unwrap();
        // The record that can rebuild a torn header is itself checkpointed later.
        for _ in 0..20 {
            io.sleep(Duration::from_secs(1)).await;
            store.tick().await;
        }
        assert!(store.shared().journal.is_idle());
        assert_eq!(journals(&io).await, 1);
    });
    world.crash_with("dn", Unsynced::Lost);
    world.run(async {
        let io = world.node("dn");
        let opened = try_open(&io).await.unwrap();
        assert_eq!(journals(&io).await, 1, "there was nothing to keep it for");
        assert_eq!(count_of(&opened.metrics.replica_syncs), 0);
        assert_eq!(read_all(&opened.store, 1).await.unwrap(), pattern(9000, 1));
    });
}
