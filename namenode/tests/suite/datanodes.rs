//! DataNode registration, block reports, liveness, safe mode and re-replication.

use crate::driver::*;
use crate::helpers::*;
use overlog::Value;

/// DataNodes with their connections.
pub(crate) type Nodes = Vec<(String, i64)>;

/// The first block ID of another partition. Replicas of such blocks are recorded, and cause no orders.
const FOREIGN: i64 = 1 << 53;

/// Nodes that have reported nothing, a client, and a store that has settled.
pub(crate) fn cluster(replication: i64, count: i64) -> (Driver, Client, Nodes) {
    with_datanodes(Driver::new(replication), count)
}

pub(crate) fn with_datanodes(mut c: Driver, count: i64) -> (Driver, Client, Nodes) {
    let nodes = (1..=count)
        .map(|n| (format!("d{n}"), c.datanode(&format!("d{n}"), n)))
        .collect();
    let client = c.client("a");
    c.pass(1);
    assert_eq!(c.rows("safe_mode_ended").len(), 1);
    (c, client, nodes)
}

/// A closed file of one block that these nodes have.
pub(crate) fn file(c: &mut Driver, a: &mut Client, name: &str, nodes: &[(String, i64)]) -> i64 {
    let ino = c.attr(a, create_with(1, name, true, true, 0)).ino;
    let block = c.add_block(a, ino, 0).block;
    for (conn, node) in nodes {
        c.received(conn, *node, &[(block, 1, 100)], &[]);
    }
    c.attr(a, commit(ino, 100, &[(block, 1, 100)]));
    c.ok(a, cmd("release", ino, "", []));
    block
}

/// Time passes; everybody else is heard of.
pub(crate) fn pass(c: &mut Driver, a: &Client, alive: &[(String, i64)], seconds: i64) {
    for _ in 0..seconds {
        c.pass(1);
        // One run for all heartbeats, because checking the invariants makes every run expensive.
        let heartbeats = alive
            .iter()
            .map(|(conn, node)| c.row("heartbeat", beat(conn, *node, 1 << 40)));
        let renewal = vec![
            Value::addr(&a.conn),
            i(a.session),
            none(),
            i(c.mono),
            b(true),
        ];
        c.run(heartbeats.chain([c.row("renew", renewal)]).collect());
    }
}

/// The DataNodes answer the orders to hash a replica. All have the same data.
pub(crate) fn report_equal_hashes(c: &mut Driver, nodes: &[(String, i64)]) {
    for (event, row) in c.taken() {
        let node = nodes.iter().find(|(conn, _)| row[0] == Value::addr(conn));
        if let ("order_hash", Some((_, node))) = (&*event, node) {
            for replica in row[1].as_list().unwrap() {
                let report = list(replica.as_list().unwrap().iter().cloned().chain([i(7)]));
                c.feed("reports_hash", vec![row[0].clone(), i(*node), report]);
            }
        }
    }
}

fn beat(conn: &str, node: i64, free: i64) -> Vec<Value> {
    vec![Value::addr(conn), i(node), i(1 << 40), i(free)]
}

/// Nodes that are alive.
fn up(c: &mut Driver) -> Vec<i64> {
    c.column("up", 0)
}

/// The locations of a block that a reader receives.
pub(crate) fn located(c: &mut Driver, block: i64) -> Vec<i64> {
    let ino = c
        .rows("block")
        .iter()
        .find(|row| row[0] == i(block))
        .unwrap()[1]
        .as_int()
        .unwrap();
    let payload = c
        .read_request("locate", ino, "", vec![i(0), i(1 << 40)])
        .unwrap()
        .unwrap();
    firsts(&payload[3].as_list().unwrap()[0].as_list().unwrap()[4])
}

fn under_replicated(c: &mut Driver) -> Vec<i64> {
    c.column("under_replicated", 0)
}

// Identity.

#[test]
fn a_new_node_is_registered_in_the_log() {
    let mut c = Driver::new(3);
    let slot = c.slot;
    let node = c.register("d1", 0, 7, "host:1");
    assert_eq!(c.rows("datanode"), [vec![i(node), i(7)]]);
    assert_eq!((c.slot, up(&mut c)), (slot + 1, vec![node]));
    let row = &c.rows("node")[0];
    assert_eq!(
        (&row[1], &row[2], &row[6]),
        (&Value::addr("d1"), &s("host:1"), &b(false))
    );
    c.report("d1", node, (true, true), &[]);
    assert_eq!(c.rows("node")[0][6], b(true), "it has reported");
}

#[test]
fn repeated_handshake_keeps_the_datanode_id() {
    let mut c = Driver::new(3);
    let node = c.register("d1", 0, 7, "host:1");
    let slot = c.slot;
    // It did not hear its number.
    assert_eq!(c.register("d2", 0, 7, "host:1"), node);
    // It restarted elsewhere.
    assert_eq!(c.register("d3", node, 7, "host:2"), node);
    // A different data directory is a different DataNode, whatever ID it claims.
    c.send_hello("x", node, 8);
    let refused = c.taken();
    assert!(refused.iter().all(|(event, _)| event != "welcome_datanode"));
    let refused = refused.iter().find(|(event, _)| event == "refuse");
    assert_eq!(refused.unwrap().1[1], s("EACCES"));
    assert_eq!(c.rows("datanode").len(), 1);
    assert_eq!(c.rows("datanode_at"), [vec![i(node), s("host:2")]]);
    assert_eq!(c.slot, slot + 1, "the log says where it is");
    let row = &c.rows("node")[0];
    assert_eq!((&row[1], &row[2]), (&Value::addr("d3"), &s("host:2")));
    c.restart();
    assert_eq!(c.register("d4", node, 7, "host:2"), node);
    assert_eq!(up(&mut c), [node]);
    assert_eq!(
        c.register("d5", 0, 8, "host:3"),
        c.rows("datanode")[1][0].as_int().unwrap()
    );
}

#[test]
fn duplicate_handshakes_in_one_run_register_a_datanode_once() {
    let mut c = Driver::new(3);
    let hello = |conn: &str, arrival: i64, node: i64| {
        let room = i(1 << 40);
        vec![
            i(arrival),
            Value::addr(conn),
            i(node),
            i(7),
            i(1),
            s(conn),
            room.clone(),
            room,
            s("h"),
            s("r"),
        ]
    };
    let rows = vec![
        c.row("hello_datanode", hello("y", 1, 0)),
        c.row("hello_datanode", hello("x", 2, 0)),
    ];
    c.run(rows);
    assert_eq!(
        (
            c.count_sent("x", "welcome_datanode"),
            c.count_sent("y", "welcome_datanode")
        ),
        (1, 1)
    );
    assert_eq!(c.rows("datanode").len(), 1);
    assert_eq!(
        c.rows("node")[0][1],
        Value::addr("x"),
        "the later one is where it is"
    );
    let node = c.rows("datanode")[0][0].as_int().unwrap();
    let rows = vec![
        c.row("hello_datanode", hello("z", 3, node)),
        c.row("hello_datanode", hello("w", 4, node)),
    ];
    c.run(rows);
    assert_eq!(c.rows("node")[0][1], Value::addr("w"));
    assert_eq!(
        c.rows("pending_handshake").len(),
        0,
        "nothing is left of it"
    );
}

#[test]
fn nodes_of_other_clusters_are_refused() {
    let mut c = Driver::new(3);
    let room = i(1 << 40);
    let hello = vec![
        i(1),
        Value::addr("x"),
        i(99),
        i(7),
        i(1),
        s("host:1"),
        room.clone(),
        room,
        s("h"),
        s("r"),
    ];
    c.feed("hello_datanode", hello);
    assert_eq!(c.refusals("x"), ["ENODEV"]);
    assert_eq!((c.rows("datanode").len(), c.rows("node").len()), (0, 0));
    c.feed("heartbeat", beat("y", 99, 0));
    assert_eq!(c.refusals("y"), ["ESTALE"], "it has to greet first");
}

#[test]
fn several_heartbeats_in_one_run() {
    let (mut c, _, nodes) = cluster(1, 1);
    // They waited while the NameNode was busy.
    let rows = [500, 300, 400].map(|free| c.row("heartbeat", beat("d1", nodes[0].1, free)));
    c.run(rows.to_vec());
    assert_eq!(
        c.rows("node")[0][5],
        i(300),
        "the least room that it told of"
    );
}

// What they have.

#[test]
fn full_report_replaces_the_known_replicas() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let one = file(&mut c, &mut a, "f", &nodes);
    let two = file(&mut c, &mut a, "g", &nodes);
    assert_eq!(
        (located(&mut c, one).len(), located(&mut c, two).len()),
        (1, 1)
    );
    let (conn, node) = &nodes[0];
    c.report(conn, *node, (true, false), &[(two, 1, 100)]);
    assert_eq!(
        (located(&mut c, one).len(), located(&mut c, two).len()),
        (0, 1)
    );
    c.report(conn, *node, (false, true), &[(one, 1, 100)]);
    assert_eq!(
        (located(&mut c, one).len(), located(&mut c, two).len()),
        (1, 1)
    );
    // First and last at once: it has nothing.
    c.report(conn, *node, (true, true), &[]);
    assert_eq!(c.rows("replica").len(), 0);
}

#[test]
fn incremental_reports_add_and_remove_replicas() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let block = file(&mut c, &mut a, "f", &[]);
    let (conn, node) = &nodes[0];
    pass(&mut c, &a, &nodes, 3);
    assert_eq!(
        c.rows("missing"),
        [vec![i(block), c.rows("block")[0][1].clone()]]
    );
    c.received(conn, *node, &[(block, 1, 100)], &[]);
    assert_eq!(c.rows("replica"), [[block, *node, 1, 100].map(i).to_vec()]);
    c.received(conn, *node, &[(block, 2, 50)], &[]);
    assert_eq!(c.rows("replica"), [[block, *node, 2, 50].map(i).to_vec()]);
    c.received(conn, *node, &[], &[block]);
    assert_eq!(c.rows("replica").len(), 0);
}

#[test]
fn several_reports_of_one_replica_in_one_run_are_merged() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let block = file(&mut c, &mut a, "f", &[]);
    let (conn, node) = &nodes[0];
    let told = |generation: i64, length: i64| {
        let came = list([list([block, generation, length].map(i))]);
        vec![Value::addr(conn), i(*node), came, none()]
    };
    let rows = [(1, 900), (2, 10), (2, 50)].map(|(g, l)| c.row("incremental_report", told(g, l)));
    c.run(rows.to_vec());
    assert_eq!(
        c.rows("replica"),
        [[block, *node, 2, 50].map(i).to_vec()],
        "the newest and longest"
    );
}

#[test]
fn unreported_block_is_located_without_datanodes() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let block = file(&mut c, &mut a, "f", &nodes);
    assert_eq!(located(&mut c, block), [nodes[0].1, nodes[1].1]);
    c.restart();
    // The block and its length are known, but not its locations: a client that gets none retries.
    assert_eq!(located(&mut c, block), Vec::<i64>::new());
    c.register("d2", nodes[1].1, 2, "host:1");
    assert_eq!(located(&mut c, block), Vec::<i64>::new());
    c.report("d2", nodes[1].1, (true, true), &[(block, 1, 100)]);
    assert_eq!(located(&mut c, block), [nodes[1].1]);
}

// Life and death.

#[test]
fn a_node_is_dead_after_10_s_of_silence() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let block = file(&mut c, &mut a, "f", &nodes);
    c.beat("d1", nodes[0].1);
    pass(&mut c, &a, &nodes[1..], 10);
    assert_eq!(located(&mut c, block), [nodes[0].1, nodes[1].1]);
    pass(&mut c, &a, &nodes[1..], 1);
    assert_eq!(up(&mut c), [nodes[1].1]);
    assert_eq!(
        located(&mut c, block),
        [nodes[1].1],
        "what it has does not count"
    );
    assert_eq!(under_replicated(&mut c), [block]);
    c.sent.clear();
    c.beat("d1", nodes[0].1);
    assert_eq!(c.refusals("d1"), ["ESTALE"], "it has to greet again");
    assert_eq!(up(&mut c), [nodes[1].1]);
}

#[test]
fn a_dead_node_comes_back() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let block = file(&mut c, &mut a, "f", &nodes);
    pass(&mut c, &a, &nodes[1..], 12);
    c.register("d1", nodes[0].1, 1, "host:1");
    assert_eq!(
        located(&mut c, block),
        [nodes[1].1],
        "not until it has reported"
    );
    c.report("d1", nodes[0].1, (true, true), &[(block, 1, 100)]);
    assert_eq!(located(&mut c, block), [nodes[0].1, nodes[1].1]);
    assert_eq!(under_replicated(&mut c), Vec::<i64>::new());
}

#[test]
fn a_heartbeat_in_the_run_of_the_timer_counts() {
    let (mut c, _, nodes) = cluster(1, 1);
    c.wall += 20 * SECOND;
    c.mono += 20 * SECOND;
    let rows = vec![
        c.row("every_second", vec![i(c.wall)]),
        c.row("heartbeat", beat("d1", nodes[0].1, 1 << 40)),
    ];
    c.run(rows);
    assert_eq!(
        up(&mut c),
        [nodes[0].1],
        "the NameNode was stopped, and not the node"
    );
}

#[test]
fn reports_of_a_dead_datanode_are_ignored() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let block = file(&mut c, &mut a, "f", &nodes);
    pass(&mut c, &a, &nodes[1..], 12);
    // It had not noticed.
    c.received("d1", nodes[0].1, &[(block, 1, 100)], &[]);
    assert_eq!(located(&mut c, block), [nodes[1].1]);
    c.report("d1", nodes[0].1, (true, true), &[(block, 1, 100)]);
    assert_eq!(
        c.column("replica", 1),
        [nodes[1].1],
        "what is not alive has nothing"
    );
    assert_eq!(c.rows("reported").len(), 1);
    c.register("d1", nodes[0].1, 1, "host:1");
    assert_eq!(located(&mut c, block), [nodes[1].1]);
}

#[test]
fn late_messages_on_a_replaced_connection_are_ignored() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let block = file(&mut c, &mut a, "f", &nodes);
    let node = nodes[0].1;
    c.register("d2", node, 1, "host:1");
    c.report("d2", node, (true, true), &[(block, 1, 100)]);
    let known = (c.rows("node"), c.rows("replica"));
    c.received("d1", node, &[(block, 2, 50)], &[]);
    c.received("d1", node, &[], &[block]);
    c.report("d1", node, (true, true), &[]);
    c.feed("heartbeat", beat("d1", node, 0));
    assert_eq!((c.rows("node"), c.rows("replica")), known);
    assert!(c.refusals("d1").contains(&"ESTALE".to_string()));
    // Nor does what is said on both in one run.
    let rows =
        [("d1", 0), ("d2", 7)].map(|(conn, free)| c.row("heartbeat", beat(conn, node, free)));
    c.run(rows.to_vec());
    assert_eq!(c.rows("node")[0][5], i(7));
    assert_eq!(c.refusals("d2"), Vec::<String>::new());
}

#[test]
fn datanode_recovers_from_a_late_handshake_on_a_replaced_connection() {
    let (mut c, mut a, nodes) = cluster(1, 2);
    let block = file(&mut c, &mut a, "f", &nodes[..1]);
    let (conn, node) = &nodes[0];
    // It had left that one before it greeted on the one that it uses.
    c.register("left", *node, 1, "host:1");
    assert_eq!(c.rows("reported").len(), 1, "what greets has to report");
    c.sent.clear();
    c.beat(conn, *node);
    assert_eq!(c.refusals(conn), ["ESTALE"], "it has to greet again");
    c.register("d3", *node, 1, "host:1");
    c.report("d3", *node, (true, true), &[(block, 1, 100)]);
    c.sent.clear();
    c.beat("d3", *node);
    assert_eq!(c.refusals("d3"), Vec::<String>::new());
    // Orders go to where it is.
    c.received("d3", *node, &[(block, 1, 100), (3, 1, 1)], &[]);
    c.pass(1);
    assert_eq!(c.deletions().len(), 1);
    assert_eq!(c.count_sent("d3", "order_delete"), 1);
}

#[test]
fn a_full_report_replaces_the_replicas_part_by_part_in_any_order() {
    let (mut c, _, nodes) = cluster(1, 1);
    let mut part = |ends, blocks: &[i64]| {
        let replicas = Vec::from_iter(blocks.iter().map(|block| (FOREIGN + block, 1, 1)));
        c.report("d1", nodes[0].1, ends, &replicas);
        let rows = c.rows("replica");
        Vec::from_iter(rows.iter().map(|row| row[0].as_int().unwrap() - FOREIGN))
    };
    assert_eq!(part((true, true), &[1, 2, 3, 5, 7, 9]), [1, 2, 3, 5, 7, 9]);
    assert_eq!(part((true, false), &[3, 1]), [1, 3, 5, 7, 9]);
    assert_eq!(part((false, false), &[6]), [1, 3, 6, 7, 9]);
    assert_eq!(part((false, false), &[5]), [1, 3, 5, 6, 7, 9]);
    assert_eq!(part((false, true), &[7]), [1, 3, 5, 6, 7]);
    // A report that was cut off does not affect the next one.
    assert_eq!(part((true, false), &[1, 3, 5]), [1, 3, 5, 6, 7]);
    assert_eq!(part((true, false), &[]), [1, 3, 5, 6, 7]);
    assert_eq!(part((false, true), &[6]), [6]);
}

#[test]
fn neither_a_long_report_nor_a_pause_of_the_namenode_kills_a_datanode() {
    let (mut c, _, nodes) = cluster(1, 1);
    for part in 0..15 {
        c.report(
            "d1",
            nodes[0].1,
            (part == 0, false),
            &[(FOREIGN + part, 1, 1)],
        );
        c.pass(1);
    }
    assert_eq!(c.rows("replica").len(), 15);
    c.mono += 20_000_000_000;
    c.pass(1);
    assert_eq!(c.rows("up").len(), 1);
    c.pass(1);
    assert_eq!(c.rows("up").len(), 0);
}

#[test]
fn the_replicas_of_a_dead_datanode_are_forgotten_in_steps() {
    let (mut c, _, nodes) = cluster(1, 1);
    let node = nodes[0].1;
    let replicas = Vec::from_iter((FOREIGN..FOREIGN + 1_100).map(|block| (block, 1, 1)));
    let state = |c: &mut Driver| ["replica", "up", "dying"].map(|table| c.rows(table).len());
    c.report("d1", node, (true, true), &replicas);
    c.pass(11);
    assert_eq!(state(&mut c), [588, 1, 1]);
    // A late report on the old connection is refused, but a new handshake ends the expiry.
    c.report("d1", node, (true, true), &replicas);
    assert_eq!(state(&mut c), [588, 1, 1]);
    c.register("d1", node, 1, "d1:1");
    c.report("d1", node, (true, true), &replicas);
    c.pass(10);
    assert_eq!(state(&mut c), [1_100, 1, 0]);
    c.pass(2);
    assert_eq!(state(&mut c), [76, 1, 1]);
    c.pass(1);
    assert_eq!(state(&mut c), [0, 0, 0]);
}

// The start.

/// Restarts a store in which block `f` should have two replicas and has one, and the store does not know `x`.
fn restarted() -> (Driver, Client, Nodes, i64) {
    let (mut c, mut a, nodes) = cluster(2, 3);
    let block = file(&mut c, &mut a, "f", &nodes[..1]);
    c.restart();
    c.hello("a", a.session, 0);
    (c, a, nodes, block)
}

#[test]
fn nothing_is_repaired_or_deleted_until_all_nodes_have_reported() {
    let (mut c, a, nodes, block) = restarted();
    for (nonce, (conn, node)) in (1..).zip(&nodes[..2]) {
        c.datanode_at(conn, *node, nonce, "host:1");
    }
    // One is short of a replica, and one that was dropped is garbage.
    c.received("d1", nodes[0].1, &[(block, 1, 100), (3, 1, 1)], &[]);
    pass(&mut c, &a, &nodes[..2], 5);
    assert_eq!((c.copies(), c.deletions()), (vec![], vec![]));
    c.register("d3", nodes[2].1, 3, "host:3");
    pass(&mut c, &a, &nodes, 1);
    assert_eq!(
        (c.copies(), c.deletions()),
        (vec![], vec![]),
        "it has greeted, and not reported"
    );
    c.report("d3", nodes[2].1, (true, false), &[]);
    pass(&mut c, &a, &nodes, 1);
    assert_eq!(
        (c.copies(), c.deletions()),
        (vec![], vec![]),
        "nor all of it"
    );
    c.report("d3", nodes[2].1, (false, true), &[]);
    pass(&mut c, &a, &nodes, 2);
    assert_eq!(c.copies().len(), 1);
    assert_eq!(c.deletions().len(), 1);
}

#[test]
fn safe_mode_waits_30_s_for_an_absent_datanode() {
    let (mut c, a, nodes, block) = restarted();
    for (nonce, (conn, node)) in (1..).zip(&nodes[..2]) {
        c.datanode_at(conn, *node, nonce, "host:1");
    }
    c.received("d1", nodes[0].1, &[(block, 1, 100)], &[]);
    pass(&mut c, &a, &nodes[..2], 30);
    assert_eq!((c.rows("safe_mode_ended").len(), c.copies()), (0, vec![]));
    pass(&mut c, &a, &nodes[..2], 2);
    assert_eq!(c.rows("safe_mode_ended").len(), 1);
    assert_eq!(c.copies(), [("d1".into(), block, 1, 100, nodes[1].1)]);
}

#[test]
fn safe_mode_lasts_while_a_report_arrives() {
    let (mut c, a, nodes, block) = restarted();
    c.datanode_at("d1", nodes[0].1, 1, "host:1");
    c.register("d2", nodes[1].1, 2, "host:2");
    c.report("d2", nodes[1].1, (true, false), &[]);
    pass(&mut c, &a, &nodes[..2], 35);
    assert_eq!(c.rows("safe_mode_ended").len(), 0);
    c.report("d2", nodes[1].1, (false, true), &[(block, 1, 100)]);
    pass(&mut c, &a, &nodes[..2], 1);
    assert_eq!(
        c.rows("safe_mode_ended").len(),
        1,
        "the third is not waited for"
    );
}

// Copies.

#[test]
fn under_replicated_block_is_copied_to_a_datanode_without_it() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    let block = file(&mut c, &mut a, "f", &nodes[..2]);
    pass(&mut c, &a, &nodes, 1);
    assert_eq!(c.copies(), []);
    c.received("d1", nodes[0].1, &[], &[block]);
    c.received("d3", nodes[2].1, &[(block, 1, 100)], &[]);
    c.received("d3", nodes[2].1, &[], &[block]);
    c.feed("heartbeat", beat("d1", nodes[0].1, 100));
    c.sent.clear();
    c.pass(1);
    // The first has no more room than the block takes, and the second has the block.
    assert_eq!(c.copies(), [("d2".into(), block, 1, 100, nodes[2].1)]);
    let order = c
        .sent
        .iter()
        .find(|(event, _)| event == "order_copy")
        .unwrap();
    assert_eq!(order.1[5], s("d3:1"), "with the address of the target");
}

#[test]
fn a_copy_is_ordered_once_and_again_after_30_s() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let block = file(&mut c, &mut a, "f", &nodes[..1]);
    c.sent.clear();
    pass(&mut c, &a, &nodes, 30);
    let order = ("d1".to_owned(), block, 1, 100, nodes[1].1);
    assert_eq!(c.copies(), std::slice::from_ref(&order));
    pass(&mut c, &a, &nodes, 3);
    assert_eq!(c.copies(), [order.clone(), order]);
    c.received("d2", nodes[1].1, &[(block, 1, 100)], &[]);
    assert_eq!(
        (c.rows("copying").len(), under_replicated(&mut c).len()),
        (0, 0)
    );
    c.sent.clear();
    pass(&mut c, &a, &nodes, 32);
    assert_eq!(c.copies(), []);
}

#[test]
fn a_copy_to_a_node_that_died_goes_to_another_at_once() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    let block = file(&mut c, &mut a, "f", &nodes[..1]);
    c.pass(1);
    let target = c.copies()[0].4;
    let alive: Nodes = nodes
        .iter()
        .filter(|(_, node)| *node != target)
        .cloned()
        .collect();
    c.sent.clear();
    pass(&mut c, &a, &alive, 12);
    let other = alive[1].1;
    assert_eq!(c.copies(), [("d1".into(), block, 1, 100, other)]);
}

#[test]
fn retried_copy_may_choose_other_datanodes() {
    let (mut c, mut a, nodes) = cluster(2, 4);
    let block = file(&mut c, &mut a, "f", &nodes[..1]);
    c.sent.clear();
    for _ in 0..50 {
        c.wall += 9 * SECOND;
        c.mono += 9 * SECOND;
        let beats = nodes.iter().map(|(conn, node)| beat(conn, *node, 1 << 40));
        let mut rows: Vec<_> = beats.map(|values| c.row("heartbeat", values)).collect();
        rows.push(c.row("every_second", vec![i(c.wall)]));
        c.run(rows);
    }
    let mut targets: Vec<i64> = c.copies().iter().map(|copy| copy.4).collect();
    assert_eq!(targets.len(), 10, "one in 45 s");
    assert!(c.copies().iter().all(|copy| copy.1 == block));
    targets.sort_unstable();
    targets.dedup();
    let others: Vec<i64> = nodes[1..].iter().map(|(_, node)| *node).collect();
    assert_eq!(targets, others);
}

#[test]
fn blocks_that_cannot_be_copied_do_not_keep_others_waiting() {
    let (mut c, mut a, nodes) = cluster(3, 2);
    // More replicas wanted than there are nodes.
    for n in 0..32 {
        file(&mut c, &mut a, &format!("f{n}"), &nodes);
    }
    let block = file(&mut c, &mut a, "g", &nodes[..1]);
    c.sent.clear();
    c.pass(1);
    assert_eq!(c.copies(), [("d1".into(), block, 1, 100, nodes[1].1)]);
}

#[test]
fn file_under_write_is_not_rereplicated() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    let few = file(&mut c, &mut a, "few", &nodes[..1]);
    let many = file(&mut c, &mut a, "many", &nodes);
    for row in c.rows("block") {
        c.ok(&mut a, cmd("acquire", row[1].as_int().unwrap(), "", []));
    }
    c.sent.clear();
    pass(&mut c, &a, &nodes, 2);
    assert_eq!((c.copies(), c.deletions()), (vec![], vec![]));
    for row in c.rows("block") {
        c.ok(&mut a, cmd("release", row[1].as_int().unwrap(), "", []));
    }
    c.sent.clear();
    pass(&mut c, &a, &nodes, 2);
    assert_eq!(
        c.copies().iter().map(|copy| copy.1).collect::<Vec<_>>(),
        [few]
    );
    assert_eq!(
        c.deletions().iter().map(|gone| gone.1).collect::<Vec<_>>(),
        [many]
    );
}

#[test]
fn block_without_replicas_is_missing_and_not_copied() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let block = file(&mut c, &mut a, "f", &[]);
    c.sent.clear();
    pass(&mut c, &a, &nodes, 2);
    assert_eq!((c.copies(), c.column("missing", 0)), (vec![], vec![block]));
}
