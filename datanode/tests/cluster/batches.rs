//! Re-replication of small replicas in batches.

use crate::peers::*;
use boomfs_wire::*;
use std::sync::atomic::Ordering;
use std::time::Duration;

async fn store(cluster: &Cluster, node: usize, block: u64, generation: u64, data: &[u8]) {
    let new = NewBlock {
        block: BlockId(block),
        generation: Generation(generation),
        block_size: SIZE,
        length: data.len() as u64,
        checksums: vec![crc32c::crc32c(data)],
        grant: None,
    };
    let message = ToDataNode::Store {
        cluster: CLUSTER,
        node: cluster.addrs[node].node,
        rest: Vec::new(),
        blocks: vec![new],
        sync: true,
    };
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
