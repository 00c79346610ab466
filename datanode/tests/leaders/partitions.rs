//! The guards that keep one partition from deleting the blocks of another. `nn1` leads the root partition, and `nn2`
//! partition 1.

use super::*;

const OTHER_BLOCK: BlockId = BlockId(1 << 53 | 5);

fn listing(version: u64, group: u64, addr: &str) -> FromNameNode {
    let partitions = vec![PartitionAddresses {
        number: 1,
        cluster: ClusterId(group),
        namenodes: vec![addr.to_owned()],
    }];
    FromNameNode::Partitions {
        version,
        partitions,
    }
}

fn deletion(ballot: u64, block: BlockId) -> FromNameNode {
    FromNameNode::Order {
        ballot,
        order: Order::Delete {
            blocks: vec![(block, Generation(1))],
        },
    }
}

async fn start(world: &World) -> DataNode {
    let config = Config::new("/data", "127.0.0.1:9", vec!["nn1:1".to_owned()]);
    DataNode::start(world.node("dn"), config).await.unwrap()
}

/// A DataNode with one block of each partition. The root partition is at ballot 9, and the other at 2.
struct Both {
    io: Io,
    node: DataNode,
    root: Link,
    other: Link,
    listeners: [Listener; 2],
}

fn with_both(test: impl AsyncFnOnce(&World, Both)) {
    let world = World::new(7);
    world.run(async {
        let ios = [world.node("nn1"), world.node("nn2")];
        let (listeners, node) = (listeners(&ios).await, start(&world).await);
        let (mut root, _) = Link::accept(&ios[0], &listeners[0]).await;
        root.welcome(9).await;
        root.say(listing(10, 88, "nn2:1")).await;
        let (mut other, _) = Link::accept(&ios[1], &listeners[1]).await;
        other.welcome(2).await;
        assert_eq!(
            (root.report().await, other.report().await),
            (vec![], vec![])
        );
        write_block(&world, &ios[0], BLOCK).await;
        write_block(&world, &ios[0], OTHER_BLOCK).await;
        let [_, io] = ios;
        test(
            &world,
            Both {
                io,
                node,
                root,
                other,
                listeners,
            },
        )
        .await;
    });
}

#[test]
fn partition_receives_reports_of_its_own_blocks_only() {
    with_both(async |_, mut both| {
        for (link, ballot, own) in [
            (&mut both.root, 9, BLOCK),
            (&mut both.other, 2, OTHER_BLOCK),
        ] {
            link.say(FromNameNode::Leads { ballot }).await;
            let mut heard = Vec::new();
            loop {
                match link.receive().await {
                    ToNameNode::Received { replicas, .. } => heard.extend(replicas),
                    ToNameNode::Report { replicas, .. } => break heard.extend(replicas),
                    _ => {}
                }
            }
            assert!(
                heard.len() > 1 && heard.iter().all(|replica| replica.block == own),
                "{heard:?}"
            );
        }
    });
}

#[test]
fn an_order_for_the_block_of_another_partition_is_ignored() {
    with_both(async |_, mut both| {
        both.other.say(deletion(2, BLOCK)).await;
        both.root.say(deletion(9, OTHER_BLOCK)).await;
        both.io.sleep(Duration::from_secs(5)).await;
        assert_eq!(both.node.replicas().len(), 2);
    });
}

#[test]
fn each_partition_has_its_own_ballot_even_after_a_crash() {
    with_both(async |world, both| {
        world.crash_with("dn", Unsynced::Lost);
        drop((both.node, both.root, both.other));
        // The root partition stays silent.
        let node = start(world).await;
        let (mut other, _) = Link::accept(&both.io, &both.listeners[1]).await;
        other.welcome(0).await;
        assert_eq!(other.report().await, [OTHER_BLOCK]);
        other.say(deletion(1, OTHER_BLOCK)).await;
        until(&both.io, "ignored", || {
            node.metrics().orders_stale.load(Ordering::Relaxed) == 1
        })
        .await;
        other.say(deletion(2, OTHER_BLOCK)).await;
        until(&both.io, "deleted", || node.replicas().len() == 1).await;
    });
}

#[test]
fn partition_number_is_never_rebound_to_another_group() {
    with_both(async |world, mut both| {
        let listener = world.node("nn3").listen("nn3:1").await.unwrap();
        let connects = async || {
            both.io
                .timeout(Duration::from_secs(10), listener.accept())
                .await
                .is_ok()
        };
        both.root.say(listing(9, 88, "nn3:1")).await;
        assert!(!connects().await, "the list is outdated");
        both.root.say(listing(11, 99, "nn3:1")).await;
        assert!(!connects().await, "the group is another");
        both.root.say(listing(12, 88, "nn3:1")).await;
        assert!(connects().await, "the group has moved");
    });
}
