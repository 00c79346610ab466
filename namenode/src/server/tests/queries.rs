//! Queries, block reports and orders to DataNodes.

use super::*;
use std::collections::BTreeSet;

fn datanode(node: u64) -> Peer {
    Peer::DataNode {
        node: NodeId(node),
        nonce: 5,
        incarnation: 1,
        addr: "dn:1".to_owned(),
        site: Default::default(),
        capacity: 10,
        free: 5,
    }
}

fn replica(block: u64) -> ReplicaInfo {
    ReplicaInfo {
        block: BlockId(block),
        generation: Generation(1),
        length: 7,
    }
}

#[test]
fn long_lists_of_changes_come_in_pieces() {
    let world = World::new(27);
    world.run(async {
        let server = start(&world).await;
        let mut raw = Raw::connect(&world.node("dn"), server.addr()).await;
        let welcome = raw.hello(datanode(0)).await;
        std::assert_matches!(welcome, Some(FromNameNode::Welcome { .. }));
        raw.send(ToNameNode::Received {
            replicas: (1..=5_000).map(replica).collect(),
            gone: (5_001..=10_000).map(BlockId).collect(),
        })
        .await;
        let (mut copied, mut deleted) = (BTreeSet::new(), BTreeSet::new());
        for _ in 1..=10_000 {
            match raw.receive().await {
                Some(FromNameNode::Order { order, .. }) => match order {
                    Order::Copy { generation, .. } => copied.extend([generation.0]),
                    Order::Delete { blocks } => deleted.extend(blocks.iter().map(|b| b.1.0)),
                    other => unreachable!("{other:?}"),
                },
                other => panic!("{other:?}"),
            }
        }
        assert_eq!(copied, BTreeSet::from([256, 136]));
        assert_eq!(deleted, copied);
    });
}

#[test]
fn datanodes_report_and_get_orders() {
    let world = World::new(9);
    world.run(async {
        let server = start(&world).await;
        let io = world.node("dn");
        let mut raw = Raw::connect(&io, server.addr()).await;
        let Some(FromNameNode::Welcome { node, .. }) = raw.hello(datanode(0)).await else {
            panic!()
        };
        assert!(node.0 > 0);
        raw.send(ToNameNode::Heartbeat {
            capacity: 10,
            free: 5,
        })
        .await;
        let replicas = (1..=10_000).map(replica).collect();
        raw.send(ToNameNode::Report {
            replicas,
            first: true,
            last: true,
        })
        .await;
        raw.send(ToNameNode::Received {
            replicas: vec![replica(3)],
            gone: vec![BlockId(4)],
        })
        .await;
        let (one, two) = (raw.receive().await, raw.receive().await);
        let target = NodeAddr {
            node: NodeId(2),
            addr: "dn:1".to_owned(),
        };
        let copy = Order::Copy {
            block: BlockId(3),
            generation: Generation(1),
            length: 7,
            target,
            grant: None,
        };
        let delete = Order::Delete {
            blocks: vec![(BlockId(4), Generation(1))],
        };
        let order = |order| {
            Some(FromNameNode::Order {
                ballot: (1 << 16) | 1,
                order,
            })
        };
        assert!(
            (one == order(copy.clone()) && two == order(delete.clone()))
                || (one == order(delete) && two == order(copy))
        );

        let mut observer = Raw::observer(&io, server.addr()).await;
        let text = "? n(count<B>) :- replica(B, _)".to_owned();
        observer.send(query_request(1, text, 10, false)).await;
        let Some(FromNameNode::Rows {
            added,
            end: true,
            failure: None,
            ..
        }) = observer.receive().await
        else {
            panic!()
        };
        assert_eq!(added, ["[10000]"]);
    });
}

#[test]
fn queries_are_answered_in_pages_and_refused_with_reasons() {
    with_server(10, async |_, server, io| {
        let mut raw = Raw::client(&io, server.addr(), None).await;
        for seq in 1..=1200 {
            raw.command(seq, create(&format!("f{seq:04}"))).await;
        }
        for _ in 1..=1200 {
            raw.receive().await.unwrap();
        }
        let mut observer = Raw::observer(&io, server.addr()).await;
        let query = |text: &str, limit| query_request(9, text, limit, false);
        observer
            .send(query("? d(N) :- dentry(Name: N)", 5000))
            .await;
        let mut all = Vec::new();
        loop {
            let Some(FromNameNode::Rows {
                req: 9,
                columns,
                added,
                removed,
                end,
                failure: None,
                ..
            }) = observer.receive().await
            else {
                panic!()
            };
            assert_eq!(columns, ["N"]);
            assert!(removed.is_empty() && added.len() <= 500);
            all.extend(added);
            if end {
                break;
            }
        }
        assert_eq!(
            all,
            (1..=1200)
                .map(|n| format!("[\"f{n:04}\"]"))
                .collect::<Vec<_>>()
        );
        for (text, limit, why) in [
            ("? d(N) :- nothing(N)", 10, "nothing"),
            ("? d(N :- x", 10, "query:1"),
            ("? d(N) :- dentry(Name: N)", 10, "more than 10 rows"),
            ("? d(N) :- request(Seq: N)", 10, "event"),
        ] {
            observer.send(query(text, limit)).await;
            let Some(FromNameNode::Rows {
                end: true,
                failure: Some(failure),
                ..
            }) = observer.receive().await
            else {
                panic!()
            };
            assert!(failure.message.contains(why), "{text}: {failure}");
        }
    });
}

#[test]
fn a_watched_query_sends_its_answer_and_then_changes() {
    with_server(11, async |_, server, io| {
        let mut raw = Raw::client(&io, server.addr(), None).await;
        let mut observer = Raw::observer(&io, server.addr()).await;
        let text = "? d(N) :- dentry(Name: N)".to_owned();
        observer.send(query_request(4, text, 100, true)).await;
        let mut added = async || match observer.receive().await {
            Some(FromNameNode::Rows {
                req: 4,
                added,
                removed,
                end: false,
                failure: None,
                ..
            }) => {
                assert!(removed.is_empty());
                added
            }
            other => panic!("{other:?}"),
        };
        assert_eq!(added().await, Vec::<String>::new());
        raw.create(1, "a").await.unwrap();
        assert_eq!(added().await, ["[\"a\"]"]);
        raw.create(2, "a").await.unwrap_err();
        raw.create(3, "b").await.unwrap();
        assert_eq!(added().await, ["[\"b\"]"]);
        observer.send(ToNameNode::Cancel { req: 4 }).await;
        let text = "? d(count<N>) :- dentry(Name: N)".to_owned();
        observer.send(query_request(5, text, 100, false)).await;
        let Some(FromNameNode::Rows { req: 5, added, .. }) = observer.receive().await else {
            panic!()
        };
        assert_eq!(added, ["[2]"]);
        raw.create(4, "c").await.unwrap();
        observer.send(read_request(1, ReadOp::StatFs)).await;
        assert!(
            matches!(
                observer.receive().await,
                Some(FromNameNode::ReadAnswered { .. })
            ),
            "the watch has ended"
        );
    });
}

const PAIRS: &str = "? pairs(A, B) :- dentry(Name: A), dentry(Name: B)";

/// Makes files with such long names that all pairs of them take 80 MB.
async fn make_pairs(raw: &mut Raw) {
    for seq in 1..=100 {
        raw.create(seq, &format!("{seq:0>4000}")).await.unwrap();
    }
}

fn query(req: u64, text: &str, watch: bool) -> ToNameNode {
    query_request(req, text, 1_000_000, watch)
}

#[test]
fn queries_of_one_certificate_share_a_memory_budget() {
    with_server(24, async |_, server, io| {
        let mut raw = Raw::client(&io, server.addr(), None).await;
        make_pairs(&mut raw).await;
        let mut both = Vec::new();
        for req in 1..=2 {
            both.extend(encode_message(&query(req, PAIRS, false), 0).unwrap());
        }
        raw.stream.write_all(&both).await.unwrap();
        let (mut ended, mut why) = (0, None);
        while ended < 2 && why.is_none() {
            let answer = raw.receive().await;
            let Some(FromNameNode::Rows { end, failure, .. }) = answer else {
                panic!("{answer:?}")
            };
            ended += usize::from(end);
            why = failure;
        }
        let why = why.expect("one of them fails");
        assert!(why.message.contains("other queries"), "{why}");
    });
}

#[test]
fn sent_rows_do_not_count_against_memory_budget() {
    with_server(25, async |_, server, io| {
        let mut raw = Raw::client(&io, server.addr(), None).await;
        make_pairs(&mut raw).await;
        raw.send(query(1, PAIRS, false)).await;
        // More than half of it.
        let mut rows = 0;
        while rows < 6_000 {
            let Some(FromNameNode::Rows {
                added,
                failure: None,
                ..
            }) = raw.receive().await
            else {
                panic!()
            };
            rows += added.len();
        }
        raw.send(query(2, PAIRS, false)).await;
        // The second is computed while the client does not read.
        io.sleep(Duration::from_secs(1)).await;
        let failure = loop {
            let answer = raw.receive().await;
            let Some(FromNameNode::Rows { req, failure, .. }) = answer else {
                panic!("{answer:?}")
            };
            if req == 2 {
                break failure;
            }
        };
        assert_eq!(failure, None);
    });
}

#[test]
fn subscription_counts_against_other_queries_and_survives() {
    with_server(26, async |_, server, io| {
        let mut raw = Raw::client(&io, server.addr(), None).await;
        make_pairs(&mut raw).await;
        // The answer is short; to keep it right takes all pairs.
        let counted = "? pairs(count<[A, B]>) :- dentry(Name: A), dentry(Name: B)";
        let heard = async |raw: &mut Raw| match raw.receive().await {
            Some(FromNameNode::Rows { added, failure, .. }) => (added, failure),
            other => panic!("{other:?}"),
        };
        let all = vec!["[10000]".to_owned()];
        raw.send(query(1, counted, true)).await;
        assert_eq!(heard(&mut raw).await, (all.clone(), None));
        raw.send(query(2, counted, false)).await;
        let why = heard(&mut raw).await.1.expect("there is no room for it");
        assert!(why.message.contains("other queries"), "{why}");
        // Its budget is refreshed meanwhile.
        io.sleep(Duration::from_secs(15)).await;
        raw.send(ToNameNode::Cancel { req: 1 }).await;
        raw.send(query(3, counted, false)).await;
        assert_eq!(heard(&mut raw).await, (all, None));
    });
}
