//! Reads from damaged or unreachable replicas, and readahead.

use super::*;

/// The error of reading the start of a file.
async fn read_error(client: &Client, ino: Ino) -> Error {
    let reader = client.open_read(ino).await.unwrap();
    reader.read_at(0, 10).await.unwrap_err()
}

/// S11.
#[test]
fn prefetch_serves_only_the_version_that_the_open_found() {
    writing(23, 3, 1 << 20, async |fake, client, writer| {
        let (ino, old, new) = (writer.ino(), pattern(1, 5000), pattern(2, 5000));
        writer.write_at(0, old.clone()).await.unwrap();
        writer.close().await.unwrap();
        let prefetch = async || {
            client.prefetch(ino, getattr(client, ino).await.contents, 5000);
            sleep(fake, Duration::from_millis(100)).await;
        };
        let open = async || {
            let reader = client.open_read(ino).await.unwrap();
            reader.use_prefetched(getattr(client, ino).await.contents);
            reader
        };
        let overwrite = async |bytes: &Bytes| {
            let other = fake.client().await;
            let writer = other.open_write(&root(), ino).await.unwrap();
            writer.write_at(0, bytes.clone()).await.unwrap();
            writer.close().await.unwrap();
        };
        prefetch().await;
        let (reader, before) = (open().await, client.traffic());
        assert_eq!(reader.read_at(0, 4096).await.unwrap(), old[..4096]);
        assert_eq!(reader.read_at(4096, 4096).await.unwrap(), old[4096..]);
        let after = client.traffic();
        assert_eq!(after.questions, before.questions);
        assert_eq!(after.read_bytes, before.read_bytes);
        // The file changes before the open.
        prefetch().await;
        overwrite(&new).await;
        assert_eq!(open().await.read_at(0, 8192).await.unwrap(), new);
        // It changes after the open, and the reader sees its new attributes (S12).
        prefetch().await;
        let reader = open().await;
        overwrite(&old).await;
        getattr(client, ino).await;
        assert_eq!(reader.read_at(0, 8192).await.unwrap(), old);
    });
}

/// S15.
#[test]
fn reader_uses_another_replica_for_corrupt_chunk() {
    writing(19, 3, 1 << 20, async |fake, client, writer| {
        let bytes = pattern(1, 3_000_000);
        writer.write_at(0, bytes.clone()).await.unwrap();
        writer.close().await.unwrap();
        for node in [1, 2] {
            fake.state().nodes.get_mut(&NodeId(node)).unwrap().rotten = true;
        }
        // Replica order is random, so with many readers each replica is tried first.
        for _ in 0..20 {
            let reader = client.open_read(writer.ino()).await.unwrap();
            assert!(reader.read_at(1000, 2_000_000).await.unwrap() == bytes.slice(1000..2_001_000));
            sleep(fake, limits::DEMOTION).await;
        }
        let suspected = |node| fake.state().nodes[&NodeId(node)].suspected.len();
        assert!(suspected(1) > 0 && suspected(2) > 0 && suspected(3) == 0);
        // Without a valid replica, the read fails.
        fake.state().nodes.get_mut(&NodeId(3)).unwrap().rotten = true;
        let error = read_error(client, writer.ino()).await;
        assert_eq!(error.errno(), errno::EIO);
        assert!(
            error.to_string().contains("does not match its checksum"),
            "{error}"
        );
    });
}

#[test]
fn lost_range_is_unreadable_but_adjacent_data_is_readable() {
    writing(22, 3, 1 << 20, async |fake, client, writer| {
        let bytes = pattern(1, 300_000);
        writer.write_at(0, bytes.clone()).await.unwrap();
        writer.close().await.unwrap();
        let ino = writer.ino();
        fake.state().files.get_mut(&ino).unwrap().lost = vec![(100_000, 50_000)];
        let reader = client.open_read(ino).await.unwrap();
        for (from, to) in [(0, 100_001), (149_999, 150_001), (120_000, 120_001)] {
            let error = reader.read_at(from, to - from as usize).await.unwrap_err();
            assert_eq!(error.errno(), errno::EIO);
            assert!(
                error
                    .to_string()
                    .contains("50000 bytes at offset 100000 were lost"),
                "{error}"
            );
        }
        let (before, behind) = (
            reader.read_at(0, 100_000).await.unwrap(),
            reader.read_at(150_000, 1 << 20).await.unwrap(),
        );
        assert!(before == bytes.slice(..100_000) && behind == bytes.slice(150_000..));
    });
}

#[test]
fn reader_skips_dead_and_unresponsive_replicas() {
    writing(20, 3, 1 << 20, async |fake, client, writer| {
        let bytes = pattern(1, 100_000);
        writer.write_at(0, bytes.clone()).await.unwrap();
        writer.close().await.unwrap();
        fake.state().nodes.get_mut(&NodeId(1)).unwrap().dead = true;
        fake.state().nodes.get_mut(&NodeId(2)).unwrap().mute = true;
        for _ in 0..8 {
            let reader = client.open_read(writer.ino()).await.unwrap();
            assert!(reader.read_at(0, 1 << 20).await.unwrap() == bytes);
        }
        fake.state().nodes.get_mut(&NodeId(3)).unwrap().dead = true;
        let error = read_error(client, writer.ino()).await;
        assert_eq!(error.errno(), errno::ETIMEDOUT);
        let text = error.to_string();
        assert!(
            text.contains("DataNode 1 at dn1:9000") && text.contains("DataNode 3 at dn3:9000"),
            "{text}"
        );
    });
}

#[test]
fn sequential_reader_reads_ahead_and_sees_every_byte() {
    writing(21, 3, 3 << 20, async |fake, client, writer| {
        let bytes = pattern(1, 9_999_999);
        writer.write_at(0, bytes.clone()).await.unwrap();
        writer.close().await.unwrap();
        let reader = client.open_read(writer.ino()).await.unwrap();
        let mut read = Vec::new();
        loop {
            let part = reader.read_at(read.len() as u64, 131_072).await.unwrap();
            if part.is_empty() {
                break;
            }
            read.extend_from_slice(&part);
        }
        assert!(read == bytes);
        let reads: u64 = fake.state().nodes.values().map(|node| node.reads).sum();
        assert!(reads < 20, "{reads} reads for 10 windows");
        // The file changes under the open reader.
        let writer = client.open_write(&root(), writer.ino()).await.unwrap();
        writer.write_at(9_000_000, pattern(2, 10)).await.unwrap();
        assert_eq!(reader.read_at(9_000_000, 10).await.unwrap(), pattern(2, 10));
        writer.close().await.unwrap();
        assert_eq!(reader.read_at(9_000_000, 10).await.unwrap(), pattern(2, 10));
        let set = SetAttr {
            size: Some(5),
            ..SetAttr::default()
        };
        set_attr(client, writer.ino(), set).await;
        assert_eq!(reader.read_at(0, 100).await.unwrap(), bytes.slice(0..5));
    });
}

#[test]
fn a_block_reader_works_with_datanodes_of_an_earlier_release() {
    writing(29, 3, 1 << 20, async |_, client, writer| {
        let (ino, data) = (writer.ino(), pattern(1, 20_000));
        writer.write_at(0, data.clone()).await.unwrap();
        writer.close().await.unwrap();
        let contents = getattr(client, ino).await.contents;
        let reader = client.open_blocks(ino, contents, 0..20_000).await.unwrap();
        let chunks = reader.read(0..20_000).await.unwrap();
        assert_eq!((chunks.data, chunks.checksums), (data, vec![]));
    });
}
