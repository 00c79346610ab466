//! Messages to rows and rows to messages.

use super::hello;
use super::input::{self, Numbers};
use super::output::{self, Cluster, Sent};
use super::{ConnId, PeerEvents, errno, json, operations};
use boomfs_io::trust::Principal;
use boomfs_wire::*;
use overlog::ir::{RelId, Relation, Type};
use overlog::{Row, Value};

const CONN: ConnId = ConnId(17);

fn numbers() -> Numbers {
    Numbers {
        arrival: 1,
        conn: CONN,
        session: 20,
        seq: 3,
        ack: 2,
    }
}

fn caller() -> Caller {
    Caller {
        uid: 1000,
        gid: 100,
        groups: vec![4, 27],
    }
}

fn at(base: u64, path: &[&str]) -> At {
    At {
        base: Ino(base),
        path: path.iter().map(|n| n.as_bytes().to_vec()).collect(),
    }
}

fn command_cost(op: &Op) -> usize {
    operations::Call::command(op, None).map_or(0, |call| call.cost())
}

fn read_cost(op: &ReadOp) -> usize {
    operations::Call::read(op, None).map_or(0, |call| call.cost())
}

/// The row and cost of a request in JSON, or its errno.
fn encoded(json: &str) -> String {
    let (row, cost, header) = match serde_json::from_str::<Op>(json) {
        Ok(op) => (
            input::request(numbers(), &caller(), &op, None),
            command_cost(&op),
            r#"[1, @"c11", 20, 3, 2, 1000, 100, [4, 27], "#,
        ),
        Err(_) => {
            let op = serde_json::from_str(json).expect(json);
            (
                input::ask(CONN, -5, &caller(), &op),
                read_cost(&op),
                r#"[@"c11", -5, 1000, 100, [4, 27], "#,
            )
        }
    };
    match row.map(|row| format!("{row:?}")) {
        Ok(row) => format!("[{} cost {cost}", row.strip_prefix(header).expect(&row)),
        Err(failure) => errno::name(failure.errno).to_owned(),
    }
}

/// Requests, each followed by its encoding. Logs contain these rows, so existing rows must not change.
pub(crate) fn samples() -> impl Iterator<Item = (&'static str, &'static str)> {
    let lines = include_str!("requests.txt").lines().map(str::trim);
    lines.clone().zip(lines.skip(1)).step_by(2)
}

#[test]
fn requests_keep_their_encoding_and_cost() {
    for (json, expected) in samples() {
        assert_eq!(encoded(json), expected, "{json}");
    }
}

#[test]
fn every_wire_variant_has_a_sample_and_its_own_name() {
    // Serde's error lists the variants.
    let commands = serde_json::from_str::<Op>("\"\"").unwrap_err().to_string();
    let reads = serde_json::from_str::<ReadOp>("\"\"")
        .unwrap_err()
        .to_string();
    let lists = [&commands, &reads].map(|list| list.split('`').skip(3).step_by(2));
    let mut variants: Vec<_> = lists.into_iter().flatten().collect();
    let names = samples().filter_map(|(json, _)| json.split('"').nth(1));
    // The server answers these without the rules.
    let mut sampled: Vec<_> = names.chain(["Identify", "Changes"]).collect();
    variants.sort_unstable();
    sampled.sort_unstable();
    sampled.dedup();
    assert_eq!(variants, sampled, "add a sample to requests.txt");
}

fn site() -> Site {
    Site {
        host: "h".to_owned(),
        rack: "r".to_owned(),
    }
}

#[test]
fn non_request_events_are_encoded() {
    let shown = |row: Row| format!("{row:?}");
    assert_eq!(
        shown(hello::client(1, CONN, 0, 9, "tar", 0).unwrap()),
        // The nonce is kept as 63 bits of its SHA-256.
        r#"[1, @"c11", 0, 7340497735619556390, "tar", 0]"#
    );
    let says = hello::DataNode {
        node: 2,
        nonce: 9,
        incarnation: 3,
        addr: "dn:1",
        site: &site(),
        capacity: 10,
        free: 5,
    };
    let row = hello::datanode(1, CONN, says).unwrap();
    assert_eq!(
        shown(row),
        r#"[1, @"c11", 2, 4, 3, "dn:1", 10, 5, "h", "r"]"#
    );
    let long = hello::DataNode {
        addr: &"a".repeat(256),
        ..says
    };
    assert_eq!(
        hello::datanode(1, CONN, long).unwrap_err().errno,
        errno::EINVAL
    );
    for nonce in [0, 1] {
        let nobody = hello::datanode(1, CONN, hello::DataNode { nonce, ..says });
        assert_eq!(nobody.unwrap_err().errno, errno::EINVAL);
    }
    // Sums of what disks say have to be numbers, too.
    assert_eq!(
        shown(input::heartbeat(CONN, 2, u64::MAX, 5).unwrap()),
        r#"[@"c11", 2, 1125899906842624, 5]"#
    );
    assert_eq!(
        shown(input::bringing(CONN, 20, &[Ino(5), Ino(6)]).unwrap()),
        r#"[@"c11", 20, [5, 6]]"#
    );
    assert_eq!(
        shown(input::renew(CONN, 20, &[Ino(6)], 5, true).unwrap()),
        r#"[@"c11", 20, [6], 5, true]"#
    );
    assert_eq!(shown(input::closed(CONN)), r#"[@"c11"]"#);
    assert_eq!(
        shown(input::heartbeat(CONN, 2, 10, 5).unwrap()),
        r#"[@"c11", 2, 10, 5]"#
    );
    let disk = DiskState {
        disk: 9,
        capacity: 10,
        free: 5,
        trash: 3,
        scrubbed_ns: 7,
        scrub_percent: 50,
        bad: 1,
    };
    assert_eq!(
        shown(input::disk_state(CONN, 2, &disk).unwrap()),
        r#"[@"c11", 2, 4, 10, 5, 3, 7, 50, 1]"#
    );
    let replica = ReplicaInfo {
        block: BlockId(30),
        generation: Generation(1),
        length: 7,
    };
    let row = input::report(CONN, 2, true, false, &[replica]).unwrap();
    assert_eq!(shown(row), r#"[@"c11", 2, true, false, [[30, 1, 7]]]"#);
    let row = input::received(CONN, 2, &[replica], [31]).unwrap();
    assert_eq!(shown(row), r#"[@"c11", 2, [[30, 1, 7]], [31]]"#);
    let vote = Row::new(&[Value::list([
        Value::list([Value::Int(4), Value::Int(2)]),
        Value::list([Value::Int(7), Value::list([])]),
    ])]);
    let value = input::vote_value(vote.as_bytes()).unwrap();
    assert_eq!(shown(Row::check(value.to_vec(), 1).unwrap()), "[[7, []]]");
    assert_eq!(input::vote_value(b"\xff"), None);
    assert_eq!(input::peer_nonce(input::peer_addr(77).as_bytes()), Some(77));
    assert_eq!(input::peer_nonce(b"disk"), None);
    assert_eq!(shown(input::timer(8)), "[8]");
    assert_eq!(
        shown(input::configure(3, 4096, 9, "a:1").unwrap()),
        r#"[3, 4096, 9, "a:1", @"n9"]"#
    );
}

#[test]
fn certificate_id_zero_is_refused() {
    let asks = |number| {
        let role = role::MOUNT.to_owned();
        let new = hello::Enrollment {
            shown: None,
            token: b"token",
            wanted: &Principal { role, number },
            key: b"key",
        };
        hello::enrollment(1, CONN, new).map_err(|failure| failure.errno)
    };
    assert_eq!(asks(0), Err(errno::EINVAL));
    assert!(asks(2).is_ok());
}

#[test]
fn expensive_requests_use_more_of_the_run_budget() {
    let locate = |length| {
        let (ino, offset) = (Ino(1), 0);
        read_cost(&ReadOp::Locate {
            ino,
            offset,
            length,
        })
    };
    // What clients ask for first: a run takes many of them.
    assert_eq!(locate(16 << 20), 16);
    assert_eq!(locate(u64::MAX), operations::MAX_RUN_STEPS / 4);
    let status = read_cost(&ReadOp::Status);
    assert_eq!(status, operations::MAX_RUN_STEPS);
    let punch = |from, to| {
        command_cost(&Op::Punch {
            ino: Ino(1),
            from,
            to,
        })
    };
    assert!(punch(0, 1 << 40) > punch(1 << 40, (1 << 40) + 4096));
    let rename = |from: &[&str], to: &[&str]| {
        command_cost(&Op::Rename {
            from: at(1, from),
            to: at(1, to),
            no_replace: false,
            exchange: false,
        })
    };
    assert_eq!(rename(&["a"], &["b"]), 0);
    // HDFS clients always send whole paths.
    let whole_paths = rename(&["a", "b", "c"], &["a", "b", "d"]);
    assert!((12..=16).contains(&(operations::MAX_RUN_STEPS / whole_paths)));
}

/// The rules count on from what others say.
#[test]
fn peer_slots_and_rounds_near_overflow_are_refused() {
    let program = crate::rules::program().unwrap();
    let fits = |event: &str, payload: Value| {
        let event = program.relation(program.find(event).unwrap());
        let mut row = vec![Value::addr("n1"); event.columns.len() - 1];
        row.push(payload);
        input::is_in_range(event, &Row::new(&row))
    };
    for (number, is_right) in [(1, true), (1 << 46, true), (i64::MAX - 1, false)] {
        assert_eq!(fits("nack", ints(&[number, 2])), is_right);
        assert_eq!(fits("fetch", Value::Int(number)), is_right);
    }
    // A renamed column must not escape the check.
    for event in PeerEvents::find(&program).unwrap().all() {
        let event = program.relation(RelId(event.number));
        let unbounded = [
            "From",
            "Node",
            "Sent",
            "Span",
            "Wall",
            "Digest",
            "Supported",
            "Confirmed",
            "DiskWait",
            "DiskLatency",
        ];
        for column in event.columns.iter().filter(|column| column.ty == Type::Int) {
            let alone = Relation {
                columns: vec![column.clone()],
                ..event.clone()
            };
            let passes = input::is_in_range(&alone, &Row::new(&[Value::Int(i64::MAX)]));
            assert_eq!(passes, unbounded.contains(&&*column.name), "{column:?}");
        }
    }
}

#[test]
fn unencodable_requests_are_refused() {
    let errno = |op: Op| {
        let refused = input::request(numbers(), &caller(), &op, None);
        refused.unwrap_err().errno
    };
    let unlink = |name: &[u8]| Op::Unlink {
        at: At {
            base: Ino(1),
            path: vec![name.to_vec()],
        },
    };
    for bad in [&b""[..], b".", b"a/b", b"a\0b"] {
        assert_eq!(errno(unlink(bad)), errno::EINVAL);
    }
    // Longer than a name may be: the rules say so, for they know what comes first.
    assert!(input::request(numbers(), &caller(), &unlink(&[b'x'; 300]), None).is_ok());
    assert_eq!(errno(unlink(&[b'x'; 5000])), 36);
    assert_eq!(
        errno(Op::AcquireLease { ino: Ino(u64::MAX) }),
        errno::EINVAL
    );
    assert_eq!(
        errno(Op::ReserveGeneration {
            ino: Ino(1),
            block: BlockId(2),
            nodes: (1..=65).map(NodeId).collect(),
        }),
        errno::EINVAL
    );
    // What is added to them has to leave a number.
    for (files, bytes) in [(1 << 62, 0), (0, 1 << 62)] {
        let dir = Ino(1);
        assert_eq!(errno(Op::SetQuota { dir, files, bytes }), errno::EINVAL);
    }
    assert_eq!(
        errno(Op::MakeToken {
            digest: "d".to_owned(),
            role: role::MOUNT.to_owned(),
            life_ns: 1 << 62,
            limits: None,
        }),
        errno::EINVAL
    );
    let exclude = vec![NodeId(i64::MAX as u64); 200_000];
    assert_eq!(
        errno(Op::AddBlock {
            ino: Ino(1),
            offset: 0,
            exclude
        }),
        errno::EMSGSIZE
    );
}

#[test]
fn delegated_command_carries_its_timestamp() {
    let rmdir = Op::Rmdir { at: at(3, &["d"]) };
    let row = input::request(numbers(), &caller(), &rmdir, Some(77)).unwrap();
    let shown: Vec<String> = row.values()[8..].iter().map(Value::to_string).collect();
    assert_eq!(shown.join(" "), r#""dated" 3 ["d"] [77, "rmdir", []]"#);
}

#[test]
fn names_are_bytes() {
    let name = vec![0xff, 0xfe, b'x'];
    let row = input::request(
        numbers(),
        &caller(),
        &Op::Unlink {
            at: At {
                base: Ino(1),
                path: vec![name.clone()],
            },
        },
        None,
    );
    let values = row.unwrap().values();
    assert_eq!(values[10], Value::list([Value::str(&name)]));
}

/// Builds rows directly; the same as packing values.
#[test]
fn packer_matches_value_encoding() {
    let row = input::bringing(CONN, 20, &[0, 1, 255, 256, i64::MAX as u64].map(Ino)).unwrap();
    let list = [0, 1, 255, 256, i64::MAX].map(Value::Int);
    assert_eq!(
        row,
        Row::new(&[Value::addr("c11"), Value::Int(20), Value::list(list)])
    );
}

fn cluster() -> Cluster {
    Cluster {
        cluster: ClusterId(5),
        ballot: 1,
        block_size: 4096,
        replication: 3,
        node: 0,
    }
}

fn ints(items: &[i64]) -> Value {
    Value::list(items.iter().map(|i| Value::Int(*i)).collect::<Vec<_>>())
}

fn row(rest: &[Value]) -> Row {
    let mut all = vec![Value::addr("c11")];
    all.extend_from_slice(rest);
    Row::new(&all)
}

fn message(sent: Sent, rest: &[Value]) -> FromNameNode {
    output::message(sent, &row(rest), &cluster()).unwrap()
}

fn attr_value() -> Value {
    let mut items = vec![Value::Int(9), Value::str("file")];
    items.extend((3..17).map(Value::Int));
    items.push(Value::Bool(true));
    Value::list(items)
}

fn attr() -> Attr {
    Attr {
        ino: Ino(9),
        kind: Kind::File,
        mode: 3,
        uid: 4,
        gid: 5,
        size: 6,
        allocated: 7,
        nlink: 8,
        rdev: 9,
        atime_ns: 10,
        mtime_ns: 11,
        ctime_ns: 12,
        crtime_ns: 13,
        block_size: 14,
        replication: 15,
        contents: 16,
        extended: true,
    }
}

#[test]
fn handshake_replies_and_orders_are_decoded() {
    let welcome = |session, node| FromNameNode::Welcome {
        cluster: ClusterId(5),
        session: SessionId(session),
        node: NodeId(node),
        ballot: 1,
        block_size: 4096,
        replication: 3,
    };
    assert_eq!(
        message(Sent::WelcomeClient, &[Value::Int(20)]),
        welcome(20, 0)
    );
    assert_eq!(
        message(Sent::WelcomeDataNode, &[Value::Int(2)]),
        welcome(0, 2)
    );
    assert_eq!(
        message(Sent::Revoked, &[ints(&[3, 1 << 60])]),
        FromNameNode::Revoked {
            numbers: vec![3, 1 << 60]
        }
    );
    let refused = message(
        Sent::Refuse,
        &["ESTALE".into(), "session 20 has expired".into()],
    );
    let failure = Failure {
        errno: 116,
        message: "session 20 has expired".to_owned(),
    };
    assert_eq!(refused, FromNameNode::Refused { failure });
    assert_eq!(message(Sent::Renewed, &[]), FromNameNode::Renewed);
    let copy = [30, 2, 100, 3].map(Value::Int);
    let target = NodeAddr {
        node: NodeId(3),
        addr: "dn:1".to_owned(),
    };
    let order = Order::Copy {
        block: BlockId(30),
        generation: Generation(2),
        length: 100,
        target,
        grant: None,
    };
    let copy = [&copy[..], &["dn:1".into()]].concat();
    assert_eq!(
        message(Sent::OrderCopy, &copy),
        FromNameNode::Order { ballot: 1, order }
    );
    let order = Order::Delete {
        blocks: vec![(BlockId(30), Generation(2))],
    };
    let delete = [Value::list([ints(&[30, 2])])];
    assert_eq!(
        message(Sent::OrderDelete, &delete),
        FromNameNode::Order { ballot: 1, order }
    );
}

#[test]
fn payloads_become_answers() {
    let node = Value::list([Value::Int(2), "dn:1".into()]);
    let block = [30, 0, 1, 100].map(Value::Int);
    let block = [&block[..], &[Value::list([node.clone()])]].concat();
    let located = LocatedBlock {
        block: BlockId(30),
        offset: 0,
        generation: Generation(1),
        length: 100,
        nodes: vec![NodeAddr {
            node: NodeId(2),
            addr: "dn:1".to_owned(),
        }],
        grant: None,
    };
    let entry = Value::list([Value::Int(4), Value::str([0xff]), attr_value()]);
    let space = StatFs {
        capacity: 1,
        free: 2,
        inodes: 3,
        blocks: 4,
        replication: 5,
        block_size: 6,
        returning: 7,
    };
    let nodes = Value::list([Value::list([
        Value::Int(2),
        "dn:1".into(),
        true.into(),
        Value::Int(10),
        Value::Int(5),
        Value::Int(1),
        Value::list([Value::list([7, 50, 1].map(Value::Int))]),
        Value::list([Value::list(["h".into(), "r".into()])]),
    ])]);
    let status = Status {
        nodes: vec![NodeStatus {
            node: NodeId(2),
            addr: "dn:1".to_owned(),
            site: site(),
            live: true,
            capacity: 10,
            free: 5,
            blocks: 1,
            scrubbed_ns: 7,
            scrub_percent: 50,
            bad: 1,
        }],
        under_replicated: 1,
        missing: 2,
        lost: 4,
        sessions: 3,
        starting: false,
        namenodes: vec![NameNodeStatus {
            node: NodeId(2),
            addr: "nn:1".to_owned(),
            votes: true,
            slot: 7,
            live: false,
        }],
        ballot: Some((5, NodeId(1))),
        space: space.clone(),
        applied_slot: 0,
    };
    let tagged = |tag: &str, items: &[Value]| Value::list([&[tag.into()], items].concat());
    let cases = [
        (Value::list([]), Answer::Done),
        (
            tagged("attr", &[attr_value(), "kept".into()]),
            Answer::Undelegated(attr()),
        ),
        (
            tagged(
                "locks",
                &[true.into(), false.into(), ints(&[]), attr_value()],
            ),
            Answer::Locks {
                taken: true,
                kept: false,
                others: vec![],
                attr: attr(),
            },
        ),
        (tagged("attr", &[attr_value()]), Answer::Attr(attr())),
        (
            tagged("inodes", &[5.into(), 10.into()]),
            Answer::Inodes {
                first: Ino(5),
                count: 10,
            },
        ),
        (tagged("block", &block), Answer::Block(located.clone())),
        (
            tagged("attr", &[attr_value(), Value::list(block.clone())]),
            Answer::Made(attr(), located.clone()),
        ),
        (
            tagged(
                "blocks",
                &[
                    100.into(),
                    4096.into(),
                    Value::list([Value::list(block)]),
                    Value::list([Value::list([7.into(), 8.into()])]),
                ],
            ),
            Answer::Blocks {
                size: 100,
                block_size: 4096,
                blocks: vec![located],
                lost: vec![(7, 8)],
            },
        ),
        (
            tagged("entries", &[1.into(), Value::list([entry]), true.into()]),
            Answer::Entries {
                parent: Ino(1),
                entries: vec![Entry {
                    cookie: 4,
                    name: vec![0xff],
                    attr: attr(),
                }],
                end: true,
            },
        ),
        (
            tagged("target", &["/x".into()]),
            Answer::Target(b"/x".to_vec()),
        ),
        (
            tagged("statfs", &[1, 2, 3, 4, 5, 6, 7].map(Value::Int)),
            Answer::StatFs(space),
        ),
        (
            tagged(
                "status",
                &[
                    nodes,
                    1.into(),
                    2.into(),
                    3.into(),
                    false.into(),
                    Value::list([Value::list([
                        2.into(),
                        "nn:1".into(),
                        true.into(),
                        7.into(),
                        false.into(),
                    ])]),
                    Value::list([ints(&[5, 1])]),
                    4.into(),
                    ints(&[1, 2, 3, 4, 5, 6, 7]),
                ],
            ),
            Answer::Status(status),
        ),
    ];
    for (payload, want) in cases {
        assert_eq!(output::answer(&payload).unwrap(), want);
        // Every inode number is translated, and nothing else.
        let reply = row(&[Value::Int(3), "".into(), payload.clone()]);
        let shown = output::message_for(
            Sent::ReadReply,
            &reply,
            &output::Cluster::default(),
            Some(&|ino| Ino(ino.0 + 70)),
        );
        let Ok(FromNameNode::ReadAnswered { result, .. }) = shown else {
            panic!("{shown:?}")
        };
        let expected = format!("{want:?}").replace("Ino(", "Ino(7");
        assert_eq!(format!("{:?}", result.unwrap()), expected);
        let reply = message(Sent::Reply, &[Value::Int(3), "".into(), payload.clone()]);
        assert_eq!(
            reply,
            FromNameNode::Answered {
                seq: 3,
                result: Ok(want.clone())
            }
        );
        let read = output::read_reply(&row(&[Value::Int(-4), "".into(), payload])).unwrap();
        assert_eq!(read, (-4, Ok(want)));
    }
}

#[test]
fn failures_keep_errno_and_message() {
    let payload = Value::list(["/a: no such directory".into()]);
    let reply = message(Sent::Reply, &[Value::Int(3), "ENOENT".into(), payload]);
    let failure = Failure {
        errno: 2,
        message: "/a: no such directory".to_owned(),
    };
    assert_eq!(
        reply,
        FromNameNode::Answered {
            seq: 3,
            result: Err(failure)
        }
    );
}

#[test]
fn malformed_payload_is_an_internal_error() {
    for payload in [
        ints(&[1]),
        Value::list(["attr".into()]),
        Value::list(["attr".into(), ints(&[1])]),
        Value::Int(3),
    ] {
        let reply = message(Sent::Reply, &[Value::Int(3), "".into(), payload]);
        let FromNameNode::Answered {
            seq: 3,
            result: Err(failure),
        } = reply
        else {
            panic!("{reply:?}")
        };
        assert_eq!(failure.errno, errno::EIO);
    }
    let reply = message(
        Sent::Reply,
        &[Value::Int(3), "EWHAT".into(), Value::list([])],
    );
    let FromNameNode::Answered {
        result: Err(failure),
        ..
    } = reply
    else {
        panic!("{reply:?}")
    };
    assert_eq!(failure.errno, errno::EIO);
    assert!(output::message(Sent::WelcomeClient, &row(&[Value::Int(-1)]), &cluster()).is_err());
    assert!(output::message(Sent::OrderCopy, &row(&[]), &cluster()).is_err());
    assert!(output::read_reply(&row(&["x".into(), "".into(), Value::list([])])).is_err());
}

#[test]
fn connection_ids_round_trip_as_addresses() {
    assert_eq!(ConnId(17).to_string(), "c11");
    assert_eq!(ConnId::parse(b"c11"), Some(ConnId(17)));
    for bad in [
        &b""[..],
        b"c",
        b"17",
        b"cx",
        b"c99999999999999999999",
        b"nn",
    ] {
        assert_eq!(ConnId::parse(bad), None);
    }
}

#[test]
fn rows_as_json() {
    let values = [
        Value::Int(-3),
        Value::Bool(true),
        Value::float(1.5),
        Value::float(f64::NAN),
        Value::str("a\"b\n"),
        Value::str([b'x', 0, 0xff]),
        Value::bytes([0, 0xab]),
        Value::addr("c1"),
        Value::list([Value::Int(1), Value::list([])]),
    ];
    assert_eq!(
        json::row(&values),
        "[-3,true,1.5,\"nan\",\"a\\\"b\\n\",\"x\\u0000\u{fffd}ff\",\"00ab\",\"c1\",[1,[]]]"
    );
}
