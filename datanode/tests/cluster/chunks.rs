//! Reads that report overwrites, and leave the data to a client on the same machine.

use crate::peers::*;
use boomfs_wire::*;
use std::time::Duration;

/// The time since the overwrite in seconds, where the data is, and the length of the body.
async fn read(
    client: &mut PeerConnection,
    offset: u64,
    short_circuit: bool,
) -> (Option<u64>, Option<(u64, u64)>, usize) {
    let message = ToDataNode::ReadChunks {
        cluster: CLUSTER,
        block: BLOCK,
        generation: Generation(1),
        offset,
        length: 8192,
        short_circuit,
        grant: None,
    };
    let (answer, body) = client.ask(message, &[]).await;
    let FromDataNode::Chunks {
        overwritten_ns_ago,
        file,
        ..
    } = answer
    else {
        panic!("{answer:?}");
    };
    let seconds = overwritten_ns_ago.map(|ns| (ns + 500_000_000) / 1_000_000_000);
    (seconds, file.map(|at| (at.offset, at.length)), body.len())
}

#[test]
fn only_changed_bytes_count_as_overwritten() {
    simulated(3, async |cluster| {
        let (nodes, data) = (&cluster.addrs[..1], pattern(100_000));
        let client = &mut PeerConnection::to(&cluster.io, &nodes[0].addr).await;
        client.open(1, None, nodes).await;
        assert_eq!(client.packet(0, &data[..90_000], true).await, fine());
        // The replica's data starts after one page of checksums.
        assert_eq!(
            read(client, 10, true).await,
            (None, Some((4096, 12_288)), 0)
        );
        // An append of whole pages. Its first page is only in the journal.
        assert_eq!(client.packet(86_016, &data[86_016..], false).await, fine());
        assert_eq!(read(client, 86_016, true).await, (None, None, 8192));

        assert_eq!(client.packet(20_000, b"new", true).await, fine());
        cluster.io.sleep(Duration::from_secs(7)).await;
        assert_eq!(read(client, 0, false).await, (None, None, 8192));
        assert_eq!(read(client, 16_384, false).await, (Some(7), None, 8192));
        assert_eq!(client.packet(99_999, b"\xff\xfe", true).await, fine());
        assert_eq!(read(client, 98_304, false).await, (Some(0), None, 1697));
        cluster.stop().await;
    });
}
