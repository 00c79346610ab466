//! When a pipeline's replicas are reported, and which members a new generation reaches.

use crate::peers::*;
use boomfs_datanode::{Config, DataNode};
use boomfs_io::Io;
use boomfs_io::sim::{Unsynced, World};
use boomfs_wire::ToDataNode;
use std::time::Duration;

/// Runs a test on three DataNodes. Every message takes the same time, so messages arrive in the order of sending.
fn with_fixed_latency(test: impl AsyncFnOnce(&World, Cluster)) {
    let world = World::new(5);
    world.set_latency_ms(5, 5);
    world.run(async {
        let ios: Vec<Io> = (0..3).map(|i| world.node(&format!("dn{i}"))).collect();
        test(&world, sim_cluster(&world, &ios, &world.node("nn")).await).await;
    });
}

#[test]
fn the_namenode_knows_the_replicas_before_the_close_is_answered() {
    with_fixed_latency(async |_, cluster| {
        let known = || [1, 2, 3].map(|node| cluster.namenode.replica(node));
        let mut client = PeerConnection::to(&cluster.io, &cluster.addrs[0].addr).await;
        assert_eq!(
            client.open(1, None, &cluster.addrs).await,
            opened(&[1, 2, 3])
        );
        assert_eq!(client.packet(0, &pattern(9_000), false).await, fine());
        assert!(!known().contains(&Some((1, 9_000))));
        assert_eq!(client.ask(ToDataNode::ClosePipeline, &[]).await.0, fine());
        assert_eq!(known(), [Some((1, 9_000)); 3]);
    });
}

/// With `synced`, the overwrite goes to the journal; without, it is written in place.
#[test]
fn a_new_generation_makes_overwrites_durable_and_skips_a_member_that_restarted() {
    for synced in [true, false] {
        with_fixed_latency(async |world, cluster| {
            let (io, nodes) = (&cluster.io, &cluster.addrs);
            let restart = async |at: usize| {
                let name = format!("dn{at}");
                world.crash_with(&name, Unsynced::Lost);
                let namenodes = vec![cluster.namenode.addr.clone()];
                let config = Config::new("/data", nodes[at].addr.clone(), namenodes);
                let node = DataNode::start(world.node(&name), config).await.unwrap();
                assert!(node.registered(Duration::from_secs(60)).await);
                node
            };
            let mut client = PeerConnection::to(io, &nodes[0].addr).await;
            assert_eq!(client.open(1, None, nodes).await, opened(&[1, 2, 3]));
            assert_eq!(client.packet(0, &[1; 100], synced).await, fine());
            assert_eq!(client.packet(0, &[2; 100], false).await, fine());
            let _last = restart(2).await;
            let answer = client.open(2, Some((1, 100)), nodes).await;
            assert_eq!(
                failed_nodes(&answer)
                    .iter()
                    .map(|f| f.0)
                    .collect::<Vec<_>>(),
                [3]
            );
            let _second = restart(1).await;
            let mut reader = PeerConnection::to(io, &nodes[1].addr).await;
            assert_eq!(reader.read(2, 0, 100).await.unwrap().1, [2; 100]);
            let mut reader = PeerConnection::to(io, &nodes[2].addr).await;
            assert!(reader.read(2, 0, 100).await.is_err());
        });
    }
}
