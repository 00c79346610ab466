//! Replicas that arrive whole: new ones, and copies in batches.

use crate::peers::*;
use boomfs_wire::*;
use std::sync::atomic::Ordering;
use std::time::Duration;

fn request(cluster: &Cluster, node: usize, block: u64, generation: u64, data: &[u8]) -> ToDataNode {
    let new = NewBlock {
        block: BlockId(block),
        generation: Generation(generation),
        block_size: SIZE,
        length: data.len() as u64,
        checksums: data.chunks(CHUNK).map(crc32c::crc32c).collect(),
        grant: None,
    };
    ToDataNode::Store {
        cluster: CLUSTER,
        node: cluster.addrs[node].node,
        rest: Vec::new(),
        blocks: vec![new],
        sync: true,
    }
}

async fn store(cluster: &Cluster, node: usize, block: u64, generation: u64, data: &[u8]) {
    let message = request(cluster, node, block, generation, data);
    let mut client = PeerConnection::to(&cluster.io, &cluster.addrs[node].addr).await;
    let (answer, _) = client.ask(message, data).await;
    assert_eq!(answer, FromDataNode::Stored { failed: Vec::new() });
}

#[test]
fn small_copies_share_syncs_and_a_stale_replica_is_replaced() {
    simulated(3, async |cluster| {
        let (io, blocks) = (cluster.io.clone(), BLOCK.0..BLOCK.0 + 100);
        for block in blocks.clone() {
            store(&cluster, 0, block, 2, &pattern(1000)).await;
        }
        store(&cluster, 1, BLOCK.0, 1, b"stale").await;
        let upgrade = FromNameNode::UpgradeFormat { format: 2 };
        cluster.namenode.send(1, upgrade);
        let (source, target) = (cluster.nodes[0].metrics(), cluster.nodes[1].metrics());
        let syncs = || {
            let counters = [&target.journal_syncs, &target.replica_syncs];
            counters
                .map(|n| n.load(Ordering::Relaxed))
                .iter()
                .sum::<u64>()
        };
        let before = syncs();
        for block in blocks {
            let copy = Order::Copy {
                block: BlockId(block),
                generation: Generation(2),
                length: 1000,
                target: cluster.addrs[1].clone(),
                grant: None,
            };
            cluster.namenode.order(1, 7, copy);
        }
        until(&io, "copied", || {
            source.copies_sent.load(Ordering::Relaxed) == 100
        })
        .await;
        assert!(syncs() - before < 25, "{}", syncs() - before);
        io.sleep(Duration::from_secs(10)).await;
        assert_eq!(cluster.nodes[1].replicas(), cluster.nodes[0].replicas());
        assert_eq!(cluster.namenode.replica(2), Some((2, 1000)));
        let mut reader = PeerConnection::to(&io, &cluster.addrs[1].addr).await;
        assert_eq!(reader.read(2, 0, SIZE).await.unwrap().1, pattern(1000));
        cluster.stop().await;
    });
}

#[test]
fn an_interrupted_store_reports_its_empty_replica_and_can_be_repeated() {
    on_both(async |cluster| {
        let (io, data) = (cluster.io.clone(), pattern(400_000));
        let message = request(&cluster, 0, BLOCK.0, 1, &data);
        let header = frame::encode_message(&message, data.len()).unwrap();
        let mut client = PeerConnection::to(&io, &cluster.addrs[0].addr).await;
        frame::write_flushed(&mut client.stream, &[&header, &data[..1000]].concat())
            .await
            .unwrap();
        until(&io, "reported", || {
            cluster.namenode.replica(1) == Some((1, 0))
        })
        .await;
        drop(client);
        store(&cluster, 0, BLOCK.0, 1, &data).await;
        until(&io, "reported", || {
            cluster.namenode.replica(1) == Some((1, 400_000))
        })
        .await;
        let mut reader = PeerConnection::to(&io, &cluster.addrs[0].addr).await;
        assert_eq!(reader.read(1, 0, SIZE).await.unwrap().1, data);
        cluster.stop().await;
    });
}
