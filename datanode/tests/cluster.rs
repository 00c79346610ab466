//! DataNodes with a mock NameNode: pipelines, fencing, re-replication, deletion and block reports.

#![allow(
    clippy::unwrap_used,
    clippy::expect_used,
    clippy::panic,
    clippy::indexing_slicing
)]

#[path = "cluster/batches.rs"]
mod batches;
#[path = "cluster/chunks.rs"]
mod chunks;
#[path = "cluster/generations.rs"]
mod generations;
#[path = "cluster/peers.rs"]
mod peers;

use boomfs_datanode::{Config, DataNode, Error};
use boomfs_io::Io;
use boomfs_io::sim::{Unsynced, World};
use boomfs_wire::frame::{read_message, write_message};
use boomfs_wire::*;
use peers::*;
use std::path::PathBuf;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::io::AsyncWriteExt;

#[test]
fn three_nodes_write_together_and_report_their_replicas() {
    on_both(async |cluster| {
        let (io, nodes) = (cluster.io.clone(), &cluster.addrs[..3]);
        let mut client = PeerConnection::to(&io, &nodes[0].addr).await;
        assert_eq!(client.open(1, None, nodes).await, opened(&[1, 2, 3]));
        let data = pattern(300_000);
        assert_eq!(client.packet(0, &data[..131_072], false).await, fine());
        assert_eq!(client.packet(131_072, &data[131_072..], true).await, fine());
        assert_eq!(client.ask(ToDataNode::ClosePipeline, &[]).await.0, fine());
        for node in 1..=3 {
            until(&io, "reported", || {
                cluster.namenode.replica(node) == Some((1, 300_000))
            })
            .await;
            let mut reader = PeerConnection::to(&io, &nodes[node as usize - 1].addr).await;
            let (start, body) = reader.read(1, 5000, 1000).await.unwrap();
            assert_eq!((start, body.as_slice()), (4096, &data[4096..8192]));
            let (start, body) = reader.read(1, 299_999, 1 << 20).await.unwrap();
            assert_eq!((start, body.as_slice()), (299_008, &data[299_008..]));
            assert_eq!(reader.read(1, 300_000, 10).await.unwrap().1, b"");
            assert_eq!(reader.read(2, 0, 10).await, Err(ESTALE));
        }
        cluster.stop().await;
    });
}

#[test]
fn complete_new_blocks_are_stored_in_batches() {
    on_both(async |mut cluster| {
        let (io, nodes) = (cluster.io.clone(), cluster.addrs[..3].to_vec());
        let mut client = PeerConnection::to(&io, &nodes[0].addr).await;
        let data = pattern(5000);
        let new = |block: u64, data: &[u8]| NewBlock {
            block: BlockId(block),
            generation: Generation(1),
            block_size: SIZE,
            length: data.len() as u64,
            checksums: data.chunks(CHUNK).map(crc32c::crc32c).collect(),
            grant: None,
        };
        let store = |blocks: Vec<NewBlock>| ToDataNode::Store {
            cluster: CLUSTER,
            node: nodes[0].node,
            rest: nodes[1..].to_vec(),
            blocks,
            sync: true,
        };
        let stored = FromDataNode::Stored { failed: vec![] };
        // Nothing is written if something is wrong with the bytes.
        let damaged = [&data[..4999], b"x"].concat();
        let answer = client.ask(store(vec![new(5, &data)]), &damaged).await.0;
        assert_eq!(errno(&answer), EBADMSG);
        for length in [0, 4999, 5001, u64::MAX] {
            let wrong = NewBlock {
                length,
                ..new(5, &data)
            };
            let answer = client.ask(store(vec![wrong]), &data).await.0;
            assert!([EINVAL, EBADMSG].contains(&errno(&answer)), "{length}");
        }
        let all = vec![new(5, &data), new(6, b"six"), new(7, &data[..4096])];
        let body = [&data, &b"six"[..], &data[..4096]].concat();
        assert_eq!(client.ask(store(all.clone()), &body).await.0, stored);
        for node in 1..=3 {
            until(&io, "reported", || {
                cluster.namenode.replica(node) == Some((1, 5000))
            })
            .await;
            let mut reader = PeerConnection::to(&io, &nodes[node as usize - 1].addr).await;
            assert_eq!(reader.read(1, 0, SIZE).await.unwrap().1, data);
        }
        // A retry after a lost reply.
        assert_eq!(client.ask(store(all), &body).await.0, stored);
        // The dead node is reported for each block; the other nodes store them.
        let gone = cluster.nodes.remove(1);
        gone.shutdown().await;
        let more = vec![new(77, &data), new(78, b"x")];
        let answer = client
            .ask(store(more), &[&data, &b"x"[..]].concat())
            .await
            .0;
        let FromDataNode::Stored { failed } = answer else {
            panic!("{answer:?}")
        };
        let failed: Vec<_> = failed
            .iter()
            .map(|(block, node, _)| (block.0, node.0))
            .collect();
        assert_eq!(failed, [(77, 2), (78, 2)]);
        for node in &cluster.nodes[..2] {
            assert!(
                node.replicas()
                    .iter()
                    .any(|replica| replica.block == BlockId(78))
            );
        }
        cluster.stop().await;
    });
}

#[test]
fn a_message_is_passed_on_to_each_node_once() {
    on_both(async |cluster| {
        let (io, nodes) = (cluster.io.clone(), cluster.addrs.clone());
        let mut client = PeerConnection::to(&io, &nodes[0].addr).await;
        let many = (2..66).map(|node| NodeAddr {
            node: NodeId(node),
            addr: nodes[1].addr.clone(),
        });
        for rest in [
            vec![nodes[1].clone(), nodes[0].clone()],
            vec![nodes[1].clone(), nodes[2].clone(), nodes[1].clone()],
            many.collect(),
        ] {
            let members = [&nodes[..1], &rest[..]].concat();
            assert_eq!(errno(&client.open(1, None, &members).await), EINVAL);
            let store = ToDataNode::Store {
                cluster: CLUSTER,
                node: nodes[0].node,
                rest,
                blocks: vec![],
                sync: false,
            };
            assert_eq!(errno(&client.ask(store, &[]).await.0), EINVAL);
        }
        cluster.stop().await;
    });
}

#[test]
fn members_copy_from_their_own_replicas() {
    on_both(async |cluster| {
        let (io, nodes) = (cluster.io.clone(), cluster.addrs[..3].to_vec());
        // One member has another last byte, as if it had been written meanwhile.
        let data = pattern(300_000);
        let other = [&data[..299_999], b"x"].concat();
        for (node, data) in nodes.iter().zip([&data, &data, &other]) {
            let original = NewBlock {
                block: BlockId(77),
                generation: Generation(2),
                block_size: SIZE,
                length: 300_000,
                checksums: data.chunks(CHUNK).map(crc32c::crc32c).collect(),
                grant: None,
            };
            let store = ToDataNode::Store {
                cluster: CLUSTER,
                node: node.node,
                rest: vec![],
                blocks: vec![original],
                sync: false,
            };
            let stored = FromDataNode::Stored { failed: vec![] };
            let mut client = PeerConnection::to(&io, &node.addr).await;
            assert_eq!(client.ask(store, data).await.0, stored);
        }
        let copy = |from: u64, generation, offset, length| ToDataNode::Copy {
            from: BlockId(from),
            generation: Generation(generation),
            offset,
            length,
            checksums: vec![],
            grant: None,
        };
        let mut client = PeerConnection::to(&io, &nodes[0].addr).await;
        assert_eq!(errno(&client.ask(copy(77, 2, 0, 5), &[]).await.0), EINVAL);
        client.open(1, None, &nodes).await;
        for (wrong, why) in [
            (copy(78, 2, 0, 5), ENOENT),
            (copy(77, 3, 0, 5), ESTALE),
            (copy(77, 2, 0, 300_001), ESTALE),
            (copy(77, 2, 5, 5), EINVAL),
            (copy(77, 2, 0, 0), EINVAL),
            (copy(77, 2, 0, u64::MAX), EINVAL),
        ] {
            let answer = client.ask(wrong.clone(), &[]).await.0;
            assert_eq!(errno(&answer), why, "{wrong:?}");
        }
        assert_eq!(
            client.ask(copy(77, 2, 0, 200_704), &[]).await.0,
            fine(),
            "so far all are alike"
        );
        assert_eq!(client.read(1, 0, SIZE).await.unwrap().1, data[..200_704]);
        let rest = client.ask(copy(77, 2, 200_704, 99_296), &[]).await.0;
        assert_eq!(failed_nodes(&rest), [(3, EBUSY)]);
        client.ask(ToDataNode::ClosePipeline, &[]).await;
        for node in &nodes[..2] {
            let mut reader = PeerConnection::to(&io, &node.addr).await;
            assert_eq!(reader.read(1, 0, SIZE).await.unwrap().1, data);
        }
        cluster.stop().await;
    });
}

#[test]
fn members_keep_their_connections_for_the_next_pipeline() {
    on_both(async |mut cluster| {
        let (io, nodes) = (cluster.io.clone(), cluster.addrs[..3].to_vec());
        let mut client = PeerConnection::to(&io, &nodes[0].addr).await;
        for generation in 1..=5 {
            let existing = (generation > 1).then_some((generation - 1, 10));
            let answer = client.open(generation, existing, &nodes).await;
            assert_eq!(answer, opened(&[1, 2, 3]));
            assert_eq!(client.packet(0, &pattern(10), false).await, fine());
            assert_eq!(client.ask(ToDataNode::ClosePipeline, &[]).await.0, fine());
        }
        for node in &cluster.nodes[..3] {
            let connections = node.metrics().connections.load(Ordering::Relaxed);
            // A slow disk may have cost one of them.
            assert!(connections < 5, "{connections}");
        }
        // A dead pooled connection is detected, and the downstream members are still reached.
        let gone = cluster.nodes.remove(1);
        gone.shutdown().await;
        let FromDataNode::Opened { members, .. } = client.open(6, Some((5, 10)), &nodes).await
        else {
            panic!("not opened")
        };
        assert_eq!(members, [NodeId(1), NodeId(3)]);
        cluster.stop().await;
    });
}

#[test]
fn a_newer_pipeline_fences_the_older_on_every_member() {
    on_both(async |cluster| {
        let (io, nodes) = (cluster.io.clone(), &cluster.addrs[..3]);
        let mut old = PeerConnection::to(&io, &nodes[0].addr).await;
        assert_eq!(old.open(1, None, nodes).await, opened(&[1, 2, 3]));
        assert_eq!(old.packet(0, &pattern(10_000), false).await, fine());
        let mut new = PeerConnection::to(&io, &nodes[1].addr).await;
        let two = [nodes[1].clone(), nodes[2].clone()];
        assert_eq!(new.open(2, Some((1, 9000)), &two).await, opened(&[2, 3]));
        let late = old.packet(10_000, b"late", false).await;
        assert_eq!(failed_nodes(&late), [(2, ESTALE), (3, ESTALE)]);
        assert_eq!(new.packet(9000, b"new", true).await, fine());
        let mut expected = pattern(9000);
        expected.extend_from_slice(b"new");
        assert_eq!(new.ask(ToDataNode::ClosePipeline, &[]).await.0, fine());
        for node in two {
            let mut reader = PeerConnection::to(&io, &node.addr).await;
            assert_eq!(reader.read(2, 0, SIZE).await.unwrap().1, expected);
        }
        assert_eq!(
            errno(&old.open(1, Some((1, 0)), &nodes[2..]).await),
            EINVAL,
            "meant for another node"
        );
        let mut third = PeerConnection::to(&io, &nodes[2].addr).await;
        assert_eq!(
            errno(&third.open(1, Some((1, 0)), &nodes[2..]).await),
            ESTALE
        );
        cluster.stop().await;
    });
}

#[test]
fn late_duplicate_open_does_not_disturb_its_pipeline() {
    on_both(async |cluster| {
        let (io, nodes) = (cluster.io.clone(), &cluster.addrs[..3]);
        let mut client = PeerConnection::to(&io, &nodes[0].addr).await;
        let mut unheard = PeerConnection::to(&io, &nodes[0].addr).await;
        let data = pattern(10_000);
        for (generation, from, to) in [(1, 0, 9000), (2, 9000, 10_000)] {
            let existing = (from > 0).then_some((generation - 1, from as u64));
            // A retry after a lost reply.
            for peer in [&mut unheard, &mut client] {
                let answer = peer.open(generation, existing, nodes).await;
                assert_eq!(answer, opened(&[1, 2, 3]));
            }
            let written = client.packet(from as u64, &data[from..to], true).await;
            assert_eq!(written, fine());
        }
        let mut late = PeerConnection::to(&io, &nodes[1].addr).await;
        let answer = late.open(2, Some((1, 9000)), &nodes[1..]).await;
        assert_eq!(errno(&answer), ESTALE);
        assert_eq!(client.packet(10_000, b"more", false).await, fine());
        for node in nodes {
            let mut reader = PeerConnection::to(&io, &node.addr).await;
            let there = reader.read(2, 0, SIZE).await.unwrap().1;
            assert_eq!(there, [&data, &b"more"[..]].concat());
        }
        cluster.stop().await;
    });
}

#[test]
fn failed_pipeline_member_is_reported_and_the_others_continue() {
    on_both(async |mut cluster| {
        let (io, nodes) = (cluster.io.clone(), cluster.addrs.clone());
        let gone = cluster.nodes.remove(1);
        gone.shutdown().await;
        let mut client = PeerConnection::to(&io, &nodes[0].addr).await;
        let answer = client.open(1, None, &nodes[..3]).await;
        let FromDataNode::Opened { members, .. } = &answer else {
            panic!("{answer:?}")
        };
        assert_eq!(members, &[NodeId(1), NodeId(3)]);
        assert_eq!(
            failed_nodes(&answer)
                .iter()
                .map(|f| f.0)
                .collect::<Vec<_>>(),
            [2]
        );
        assert_eq!(client.packet(0, &pattern(5000), true).await, fine());
        let third = cluster.nodes.remove(1);
        third.shutdown().await;
        let failed = client.packet(5000, b"x", true).await;
        assert_eq!(
            failed_nodes(&failed)
                .iter()
                .map(|f| f.0)
                .collect::<Vec<_>>(),
            [3]
        );
        assert_eq!(
            client.open(2, Some((1, 5001)), &nodes[..1]).await,
            opened(&[1])
        );
        let (_, body) = PeerConnection::to(&io, &nodes[0].addr)
            .await
            .read(2, 0, SIZE)
            .await
            .unwrap();
        assert_eq!(body.len(), 5001);
        cluster.stop().await;
    });
}

#[test]
fn a_packet_that_was_damaged_on_the_way_is_refused() {
    on_both(async |cluster| {
        let (io, nodes) = (cluster.io.clone(), &cluster.addrs[..2]);
        let mut client = PeerConnection::to(&io, &nodes[0].addr).await;
        client.open(1, None, nodes).await;
        let packet = |checksums| ToDataNode::Packet {
            parts: vec![PacketRange {
                offset: 0,
                length: 3,
                checksums,
            }],
            sync: false,
        };
        assert_eq!(errno(&client.ask(packet(vec![1]), b"abc").await.0), EBADMSG);
        assert_eq!(errno(&client.ask(packet(vec![]), b"abc").await.0), EBADMSG);
        let good = crc32c::crc32c(b"abc");
        assert_eq!(
            errno(&client.ask(packet(vec![good, good]), b"abc").await.0),
            EBADMSG
        );
        assert_eq!(client.ask(packet(vec![good]), b"abc").await.0, fine());
        assert_eq!(
            client.packet(SIZE - 1, b"xy", false).await,
            FromDataNode::Written {
                failed: match client.packet(SIZE - 1, b"xy", false).await {
                    FromDataNode::Written { failed } => failed,
                    other => panic!("{other:?}"),
                }
            }
        );
        assert_eq!(client.read(1, 0, 10).await.unwrap().1, b"abc");
        cluster.stop().await;
    });
}

#[test]
fn packet_writes_scattered_ranges_of_its_block() {
    on_both(async |cluster| {
        let (io, nodes) = (cluster.io.clone(), &cluster.addrs[..2]);
        let mut expected = pattern(300_000);
        let mut client = PeerConnection::to(&io, &nodes[0].addr).await;
        client.open(1, None, nodes).await;
        assert_eq!(client.packet(0, &expected, true).await, fine());
        // Whole chunks, parts of one, across two, and behind the end.
        let places = [(299_990, 20), (8192, 4096), (5, 3), (200_000, 5000)];
        let data: Vec<u8> = (0..9119_u32).map(|n| (n % 249) as u8).collect();
        let mut rest = &data[..];
        let mut parts = vec![];
        expected.resize(300_010, 0);
        for (offset, length) in places {
            let (mine, others) = rest.split_at(length);
            parts.push(part(offset as u64, mine));
            expected[offset..offset + length].copy_from_slice(mine);
            rest = others;
        }
        let packet = |parts: &[PacketRange]| ToDataNode::Packet {
            parts: parts.to_vec(),
            sync: false,
        };
        for (wrong, why) in [
            (packet(&parts[..3]), EINVAL),
            (packet(&[]), EINVAL),
            (packet(&[&parts[..], &parts[..1]].concat()), EINVAL),
            (packet(&vec![part(0, b""); MAX_PACKET_RANGES + 1]), EINVAL),
        ] {
            assert_eq!(errno(&client.ask(wrong, &data).await.0), why);
        }
        assert_eq!(client.ask(packet(&parts), &data).await.0, fine());
        assert_eq!(client.ask(ToDataNode::ClosePipeline, &[]).await.0, fine());
        for node in nodes {
            let mut reader = PeerConnection::to(&io, &node.addr).await;
            let there = reader.read(1, 0, SIZE).await.unwrap().1;
            assert!(there == expected);
        }
        cluster.stop().await;
    });
}

#[test]
fn malformed_frames_close_their_connection_and_are_counted() {
    on_both(async |cluster| {
        let (io, nodes) = (cluster.io.clone(), &cluster.addrs[..1]);
        for bytes in [
            vec![0u8; 64],
            b"GET /index.html HTTP/1.1\r\n\r\n".to_vec(),
            vec![0xff; 4000],
        ] {
            let mut stream = io
                .connect(&nodes[0].addr, "datanode", Duration::from_secs(1))
                .await
                .unwrap();
            stream.write_all(&bytes).await.unwrap();
            let answer = io
                .timeout(
                    Duration::from_secs(5),
                    read_message::<FromDataNode, _>(&mut stream),
                )
                .await;
            assert!(matches!(answer, Ok(Ok(None) | Err(_))), "{answer:?}");
        }
        let metrics = cluster.nodes[0].metrics();
        assert_eq!(metrics.malformed_frames.load(Ordering::Relaxed), 3);
        let mut client = PeerConnection::to(&io, &nodes[0].addr).await;
        assert_eq!(
            errno(&client.ask(ToDataNode::ClosePipeline, &[]).await.0),
            EINVAL
        );
        assert_eq!(client.open(1, None, nodes).await, opened(&[1]));
        cluster.stop().await;
    });
}

async fn one_replica(cluster: &Cluster, len: usize) {
    let nodes = &cluster.addrs[..1];
    let mut client = PeerConnection::to(&cluster.io, &nodes[0].addr).await;
    client.open(3, None, nodes).await;
    assert_eq!(client.packet(0, &pattern(len), true).await, fine());
    assert_eq!(client.ask(ToDataNode::ClosePipeline, &[]).await.0, fine());
}

#[test]
fn copy_and_delete_commands_run_unless_their_ballot_is_stale() {
    on_both(async |cluster| {
        let io = cluster.io.clone();
        one_replica(&cluster, 900_001).await;
        let copy = Order::Copy {
            block: BLOCK,
            generation: Generation(3),
            length: 900_001,
            target: cluster.addrs[3].clone(),
            grant: None,
        };
        cluster.namenode.order(1, 7, copy.clone());
        until(&io, "copied", || {
            cluster.namenode.replica(4) == Some((3, 900_001))
        })
        .await;
        let mut reader = PeerConnection::to(&io, &cluster.addrs[3].addr).await;
        assert_eq!(reader.read(3, 0, SIZE).await.unwrap().1, pattern(900_001));
        let delete = |generation| Order::Delete {
            blocks: vec![(BLOCK, Generation(generation))],
        };
        cluster.namenode.order(1, 6, delete(3));
        let metrics = cluster.nodes[0].metrics();
        until(&io, "ignored", || {
            metrics.orders_stale.load(Ordering::Relaxed) == 1
        })
        .await;
        assert_eq!(cluster.nodes[0].replicas().len(), 1);
        cluster.namenode.order(1, 7, delete(3));
        until(&io, "deleted", || cluster.namenode.replica(1).is_none()).await;
        assert_eq!(cluster.nodes[0].replicas(), []);
        // Orders may come twice.
        cluster.namenode.order(1, 7, copy);
        cluster.namenode.order(1, 7, delete(3));
        until(&io, "obeyed", || {
            metrics.orders.load(Ordering::Relaxed) == 4
        })
        .await;
        cluster.stop().await;
    });
}

#[test]
fn replica_with_an_uncommitted_generation_is_copied() {
    on_both(async |cluster| {
        let io = cluster.io.clone();
        one_replica(&cluster, 9000).await;
        let mut writer = PeerConnection::to(&io, &cluster.addrs[0].addr).await;
        let answer = writer.open(4, Some((3, 9000)), &cluster.addrs[..1]).await;
        assert_eq!(answer, opened(&[1]));
        drop(writer);
        let copy = Order::Copy {
            block: BLOCK,
            generation: Generation(3),
            length: 9000,
            target: cluster.addrs[3].clone(),
            grant: None,
        };
        cluster.namenode.order(1, 7, copy);
        until(&io, "copied", || {
            cluster.namenode.replica(4) == Some((3, 9000))
        })
        .await;
        let mut reader = PeerConnection::to(&io, &cluster.addrs[3].addr).await;
        assert_eq!(reader.read(3, 0, SIZE).await.unwrap().1, pattern(9000));
        cluster.stop().await;
    });
}

#[test]
fn interrupted_copy_is_discarded() {
    on_both(async |cluster| {
        let io = cluster.io.clone();
        let target = &cluster.addrs[0];
        let mut sender = PeerConnection::to(&io, &target.addr).await;
        let open = ToDataNode::OpenPipeline {
            cluster: CLUSTER,
            block: BLOCK,
            generation: Generation(2),
            existing: None,
            block_size: SIZE,
            node: target.node,
            rest: vec![],
            copy: true,
            grant: None,
        };
        assert_eq!(sender.ask(open, &[]).await.0, opened(&[1]));
        assert_eq!(sender.packet(0, &pattern(5000), false).await, fine());
        drop(sender);
        let mut reader = PeerConnection::to(&io, &target.addr).await;
        assert_eq!(reader.read(1, 0, 10).await, Err(2));
        assert_eq!(cluster.nodes[0].replicas(), []);
        cluster.stop().await;
    });
}

#[test]
fn a_restarted_namenode_gets_a_full_report() {
    on_both(async |cluster| {
        let io = cluster.io.clone();
        one_replica(&cluster, 10).await;
        until(&io, "alive", || {
            let k = cluster.namenode.known.lock().unwrap();
            k.reports.get(&NodeId(1)) == Some(&1)
                && k.heartbeats.get(&NodeId(1)).is_some_and(|n| *n >= 2)
        })
        .await;
        cluster.stop().await;
    });
}

#[test]
fn suspect_replica_is_marked_bad_only_if_verification_fails() {
    let world = World::new(12);
    world.run(async {
        let ios: Vec<Io> = (0..4).map(|i| world.node(&format!("dn{i}"))).collect();
        let io = world.node("nn");
        let cluster = sim_cluster(&world, &ios, &io).await;
        one_replica(&cluster, 100_000).await;
        let suspect = async || {
            let mut peer = PeerConnection::to(&io, &cluster.addrs[0].addr).await;
            write_message(
                &mut peer.stream,
                &ToDataNode::Suspect {
                    block: BLOCK,
                    grant: None,
                },
                &[],
            )
            .await
            .unwrap();
            peer.stream.flush().await.unwrap();
            peer.read(3, 0, 1).await
        };
        until(&io, "reported", || {
            cluster.namenode.replica(1) == Some((3, 100_000))
        })
        .await;
        suspect().await.unwrap();
        io.sleep(Duration::from_secs(3)).await;
        assert_eq!(cluster.namenode.replica(1), Some((3, 100_000)));
        let file = PathBuf::from("/data/blocks/0/000/0000000000000005");
        world.corrupt("dn0", &file, 90_000, 1).unwrap();
        // It may have found it before the read.
        let _ = suspect().await;
        until(&io, "found bad", || {
            cluster.namenode.replica(1) == Some((0, 0))
        })
        .await;
        let mut reader = PeerConnection::to(&io, &cluster.addrs[0].addr).await;
        assert_eq!(reader.read(3, 0, 1).await, Err(EIO));
        assert!(ios[0].exists(&file).await, "the bytes are kept");
        cluster.stop().await;
    });
}

/// T9.
#[test]
fn one_unauthenticated_host_cannot_take_all_connection_slots() {
    let world = World::new(15);
    world.run(async {
        let io = world.node("nn");
        let cluster = sim_cluster(&world, &[world.node("dn0")], &io).await;
        one_replica(&cluster, 1000).await;
        let (addr, busy) = (&cluster.addrs[0].addr, world.node("busy"));
        // Peers that have sent a request keep their connections.
        let mut asking = Vec::new();
        for _ in 0..800 {
            let mut peer = PeerConnection::to(&busy, addr).await;
            assert_eq!(peer.read(3, 0, 1000).await.unwrap().1, pattern(1000));
            asking.push(peer);
        }
        let mut silent = Vec::new();
        for _ in 0..1100 {
            silent.push(PeerConnection::to(&busy, addr).await);
        }
        asking.push(PeerConnection::to(&busy, addr).await);
        asking.push(PeerConnection::to(&world.node("other"), addr).await);
        for peer in &mut asking {
            assert_eq!(peer.read(3, 0, 1000).await.unwrap().1, pattern(1000));
        }
        cluster.stop().await;
    });
}

#[test]
fn synced_bytes_survive_a_crash_of_everything() {
    let world = World::new(13);
    let run = |check: bool| {
        world.run(async {
            let ios: Vec<Io> = (0..3).map(|i| world.node(&format!("dn{i}"))).collect();
            let io = world.node("nn");
            let cluster = sim_cluster(&world, &ios, &io).await;
            let mut client = PeerConnection::to(&io, &cluster.addrs[0].addr).await;
            if check {
                for node in &cluster.addrs {
                    let mut reader = PeerConnection::to(&io, &node.addr).await;
                    assert_eq!(
                        reader.read(1, 0, SIZE).await.unwrap().1[..70_000],
                        pattern(70_000)
                    );
                }
                let again = client.open(2, Some((1, 70_000)), &cluster.addrs).await;
                assert_eq!(again, opened(&[1, 2, 3]));
            } else {
                client.open(1, None, &cluster.addrs).await;
                assert_eq!(client.packet(0, &pattern(70_000), true).await, fine());
                assert_eq!(client.packet(70_000, &pattern(5000), false).await, fine());
            }
        });
    };
    run(false);
    (0..3).for_each(|i| world.crash_with(&format!("dn{i}"), Unsynced::Random));
    world.crash_with("nn", Unsynced::Kept);
    run(true);
}

#[test]
fn closed_overwrite_survives_a_crash() {
    let world = World::new(14);
    let run = |check: bool| {
        world.run(async {
            let io = world.node("nn");
            let cluster = sim_cluster(&world, &[world.node("dn0")], &io).await;
            let mut client = PeerConnection::to(&io, &cluster.addrs[0].addr).await;
            let old = pattern(70_000);
            let new: Vec<u8> = old[..5000].iter().map(|byte| !byte).collect();
            if check {
                let now = client.read(2, 0, SIZE).await.unwrap().1;
                assert!(now[10..5010] == new && now[5010..70_000] == old[5010..]);
                return;
            }
            client.open(1, None, &cluster.addrs).await;
            assert_eq!(client.packet(0, &old, true).await, fine());
            assert_eq!(client.ask(ToDataNode::ClosePipeline, &[]).await.0, fine());
            client.open(2, Some((1, 70_000)), &cluster.addrs).await;
            assert_eq!(client.packet(10, &new, false).await, fine());
            assert_eq!(client.ask(ToDataNode::ClosePipeline, &[]).await.0, fine());
        });
    };
    run(false);
    world.crash_with("dn0", Unsynced::Lost);
    world.crash_with("nn", Unsynced::Kept);
    run(true);
}

#[test]
fn a_namenode_of_another_cluster_is_left_alone() {
    on_both(async |mut cluster| {
        let io = cluster.io.clone();
        let node = cluster.nodes.remove(0);
        node.shutdown().await;
        cluster.stop().await;
        drop(io);
    });
    let dir = tempfile::tempdir().unwrap();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    runtime.block_on(async {
        let io = Io::real();
        let first = NameNode::start(&io, CLUSTER).await;
        let config = Config::new(
            dir.path().join("dn"),
            "127.0.0.1:0",
            vec![first.addr.clone()],
        );
        let node = DataNode::start(io.clone(), config.clone()).await.unwrap();
        assert!(node.registered(Duration::from_secs(60)).await);
        node.shutdown().await;
        let other = NameNode::start(&io, ClusterId(78)).await;
        let config = Config {
            namenodes: vec![other.addr, first.addr],
            ..config
        };
        // The directory is unlocked when the previous instance's last task ends.
        let started = async {
            loop {
                match DataNode::start(io.clone(), config.clone()).await {
                    Err(Error::InUse { .. }) => io.sleep(Duration::from_millis(10)).await,
                    other => break other.unwrap(),
                }
            }
        };
        let node = io.timeout(Duration::from_secs(60), started).await.unwrap();
        assert!(node.registered(Duration::from_secs(60)).await);
        assert_eq!(node.identity().await.0, CLUSTER);
        let failed = io.timeout(Duration::from_secs(1), node.failed()).await;
        assert!(failed.is_err(), "{failed:?}");
        node.shutdown().await;
    });
}

#[test]
fn two_simulations_with_one_seed_are_the_same() {
    let run = || {
        simulated(21, async |cluster| {
            one_replica(&cluster, 200_000).await;
            let copy = Order::Copy {
                block: BLOCK,
                generation: Generation(3),
                length: 200_000,
                target: cluster.addrs[1].clone(),
                grant: None,
            };
            cluster.namenode.order(1, 1, copy);
            until(&cluster.io, "copied", || {
                cluster.namenode.replica(2).is_some()
            })
            .await;
            cluster.stop().await;
        })
        .trace()
    };
    assert_eq!(run(), run());
}
