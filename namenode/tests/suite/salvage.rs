//! Blocks without a complete replica after a crash of the whole cluster.

use crate::datanode_removal::refused;
use crate::datanodes::{Nodes, cluster, pass};
use crate::driver::*;
use crate::helpers::*;
use overlog::Value;

pub(crate) const BLOCK: i64 = 65_536;

/// A closed file whose blocks have these lengths; its number and theirs.
pub(crate) fn file(
    c: &mut Driver,
    a: &mut Client,
    name: &str,
    nodes: &Nodes,
    lengths: &[i64],
) -> (i64, Vec<i64>) {
    let ino = c.attr(a, create_with(1, name, true, true, 0)).ino;
    let mut told: Vec<ReportedReplica> = vec![];
    for at in 0..lengths.len() as i64 {
        let block = c.add_block(a, ino, at * BLOCK).block;
        told.push((block, 1, lengths[at as usize]));
    }
    for (conn, node) in nodes {
        c.received(conn, *node, &told, &[]);
    }
    let size = (lengths.len() as i64 - 1) * BLOCK + lengths.last().unwrap();
    c.attr(a, commit(ino, size, &told));
    c.ok(a, cmd("release", ino, "", []));
    (ino, told.iter().map(|told| told.0).collect())
}

/// A node comes back after a power cut, with this.
pub(crate) fn rejoin_with(c: &mut Driver, (conn, node): &(String, i64), has: &[ReportedReplica]) {
    let nonce = conn[1..].parse().expect("the nonce in its name");
    c.register(conn, *node, nonce, &format!("{conn}:1"));
    c.report(conn, *node, (true, true), has);
}

/// Seconds pass; nodes that are asked what they have say it.
pub(crate) fn run_salvage(c: &mut Driver, a: &Client, nodes: &[(String, i64)], seconds: i64) {
    for _ in 0..seconds {
        c.sent.retain(|(event, _)| event != "request_block_report");
        pass(c, a, nodes, 1);
        for (conn, node) in nodes {
            if c.count_sent(conn, "request_block_report") > 0 {
                let rows = c.rows("replica");
                let here = rows.iter().filter(|row| row[1] == i(*node));
                let has = here.map(|row| [0, 2, 3].map(|at| row[at].as_int().unwrap()));
                let has: Vec<ReportedReplica> = has.map(|[b, g, l]| (b, g, l)).collect();
                c.report(conn, *node, (true, true), &has);
            }
        }
    }
}

/// Number, inode, offset, length, and whether they are held.
pub(crate) fn lost(c: &mut Driver) -> Vec<(i64, i64, i64, bool)> {
    let rows = c.rows("lost");
    let int = |value: &Value| value.as_int().unwrap();
    let one = |row: &Vec<Value>| {
        (
            int(&row[1]),
            int(&row[2]),
            int(&row[3]),
            row[5].as_bool().unwrap(),
        )
    };
    rows.iter().map(one).collect()
}

#[test]
fn longest_remaining_replica_becomes_the_block() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    rejoin_with(&mut c, &nodes[0], &[(blocks[0], 1, 40)]);
    rejoin_with(&mut c, &nodes[1], &[(blocks[0], 1, 70)]);
    run_salvage(&mut c, &a, &nodes, 30);
    assert_eq!(
        (lost(&mut c), c.column("missing", 0)),
        (vec![], blocks.clone())
    );
    c.sent.clear();
    run_salvage(&mut c, &a, &nodes, 4);
    let now = c.attr_of(ino).unwrap();
    assert_eq!((now.size, now.allocated), (70, 70));
    assert_eq!(
        (lost(&mut c), c.column("missing", 0)),
        (vec![(ino, 70, 30, false)], vec![])
    );
    assert_eq!(c.rows("lost_bytes")[0][..3], [s("/f"), i(70), i(30)]);
    assert_eq!(c.copies(), [("d2".into(), blocks[0], 1, 70, nodes[0].1)]);
    // The loss stays on record across leaders until it is acknowledged.
    c.restart();
    let loss = c.column("lost", 0)[0];
    let mut b = c.client("bb");
    assert_eq!(
        c.err(&mut b, cmd("forget_loss", 0, "", [i(loss)]).by(7, 7, &[])),
        "EPERM"
    );
    assert_eq!(
        c.err(&mut b, cmd("forget_loss", 0, "", [i(loss + 1)])),
        "ENOENT"
    );
    c.ok(&mut b, cmd("forget_loss", 0, "", [i(loss)]));
    assert_eq!((lost(&mut c), c.attr_of(ino).unwrap().size), (vec![], 70));
}

#[test]
fn salvage_waits_for_an_absent_datanode() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    rejoin_with(&mut c, &nodes[0], &[(blocks[0], 1, 40)]);
    rejoin_with(&mut c, &nodes[1], &[]);
    run_salvage(&mut c, &a, &nodes[..2], 100);
    assert_eq!(
        (lost(&mut c), c.column("missing", 0)),
        (vec![], blocks.clone())
    );
    rejoin_with(&mut c, &nodes[2], &[(blocks[0], 1, 100)]);
    run_salvage(&mut c, &a, &nodes, 40);
    assert_eq!((lost(&mut c), c.attr_of(ino).unwrap().size), (vec![], 100));
    assert_eq!(c.column("missing", 0), [0; 0]);
}

#[test]
fn salvage_waits_for_every_datanode_to_answer() {
    let (mut c, mut a, nodes) = cluster(1, 2);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    rejoin_with(&mut c, &nodes[0], &[(blocks[0], 1, 40)]);
    rejoin_with(&mut c, &nodes[1], &[]);
    pass(&mut c, &a, &nodes, 1);
    assert_eq!(
        (
            c.count_sent("d1", "request_block_report"),
            c.count_sent("d2", "request_block_report")
        ),
        (1, 1)
    );
    c.report("d1", nodes[0].1, (true, true), &[(blocks[0], 1, 40)]);
    pass(&mut c, &a, &nodes, 40);
    // What it had said last was not all.
    c.report("d2", nodes[1].1, (true, false), &[]);
    pass(&mut c, &a, &nodes, 2);
    assert_eq!(lost(&mut c), []);
    c.report("d2", nodes[1].1, (false, true), &[(blocks[0], 1, 100)]);
    pass(&mut c, &a, &nodes, 40);
    assert_eq!((lost(&mut c), c.attr_of(ino).unwrap().size), (vec![], 100));
}

#[test]
fn older_copy_of_the_log_truncates_nothing() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    assert_eq!(refused(&mut c, "dx", 1_000_000, 7, "dx:1"), ["ENODEV"]);
    for node in &nodes {
        rejoin_with(&mut c, node, &[(blocks[0], 1, 40)]);
    }
    run_salvage(&mut c, &a, &nodes, 70);
    assert_eq!((lost(&mut c), c.attr_of(ino).unwrap().size), (vec![], 100));
    // One that has been away for long does not come back.
    (c.wall, c.mono) = (c.wall + 600 * SECOND, c.mono + 600 * SECOND);
    for (conn, node) in &nodes {
        c.beat(conn, *node);
    }
    c.renew(&a, &[]);
    run_salvage(&mut c, &a, &nodes, 40);
    assert_eq!(lost(&mut c), [(ino, 40, 60, false)]);
}

#[test]
fn salvage_waits_for_a_datanode_once_the_log_reaches_its_id() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    let node = c.column("counter", 0)[0] + 3;
    assert_eq!(refused(&mut c, "dx", node, 7, "dx:1"), ["ENODEV"]);
    for name in 0..5 {
        c.ok(&mut a, create(1, &name.to_string()));
    }
    for node in &nodes {
        rejoin_with(&mut c, node, &[(blocks[0], 1, 40)]);
    }
    for again in 0..7 {
        run_salvage(&mut c, &a, &nodes, 100);
        let conn = format!("dx{again}");
        assert_eq!(refused(&mut c, &conn, node, 7, "dx:1"), ["ENODEV"]);
    }
    assert_eq!((lost(&mut c), c.attr_of(ino).unwrap().size), (vec![], 100));
}

#[test]
fn datanode_with_an_invented_id_does_not_block_salvage() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    // It has the nonce of the first one.
    assert_eq!(refused(&mut c, "dx", 1_000_000, 1, "dx:1"), ["ENODEV"]);
    for node in &nodes {
        rejoin_with(&mut c, node, &[(blocks[0], 1, 40)]);
    }
    run_salvage(&mut c, &a, &nodes, 40);
    assert_eq!(lost(&mut c), [(ino, 40, 60, false)]);
}

#[test]
fn file_without_remaining_data_becomes_empty() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let (ino, _) = file(&mut c, &mut a, "f", &nodes, &[BLOCK, BLOCK, 100]);
    let used = c.rows("usage")[0][1].as_int().unwrap();
    nodes.iter().for_each(|node| rejoin_with(&mut c, node, &[]));
    run_salvage(&mut c, &a, &nodes, 35);
    let now = c.attr_of(ino).unwrap();
    assert_eq!((now.size, now.allocated), (0, 0));
    let expected = [(0, BLOCK), (BLOCK, BLOCK), (2 * BLOCK, 100)];
    let mut lost = lost(&mut c);
    lost.sort_unstable();
    assert_eq!(lost, expected.map(|(at, len)| (ino, at, len, false)));
    assert_eq!(c.rows("usage")[0][1], i(used - 3));
    assert_eq!((c.rows("fileblock").len(), c.rows("block").len()), (0, 0));
}

#[test]
fn loss_in_the_middle_of_a_file_is_held_until_acknowledged() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[BLOCK, BLOCK, 100]);
    for node in &nodes {
        rejoin_with(&mut c, node, &[(blocks[0], 1, 10), (blocks[2], 1, 100)]);
    }
    run_salvage(&mut c, &a, &nodes, 35);
    let now = c.attr_of(ino).unwrap();
    assert_eq!((now.size, now.allocated), (2 * BLOCK + 100, 110));
    let both = [(ino, 10, BLOCK - 10, true), (ino, BLOCK, BLOCK, true)];
    let mut found = lost(&mut c);
    found.sort_unstable();
    assert_eq!(found, both);
    assert_eq!(c.column("missing", 0), [0; 0]);
    // Readers learn of the loss, and writes to its range are refused. Other writes continue.
    let located = c
        .read_request("locate", ino, "", vec![i(0), i(10)])
        .unwrap()
        .unwrap();
    let held = both.map(|(_, at, len, _)| list([i(at), i(len)]));
    assert_eq!(located[4], list(held));
    c.ok(&mut a, cmd("acquire", ino, "", []));
    let add = |at: i64| add_block(ino, at);
    let reserve = |block: i64| cmd("reserve_generation", ino, "", [i(block)]);
    assert_eq!(c.err(&mut a, add(BLOCK)), "EIO");
    assert_eq!(c.err(&mut a, reserve(blocks[0])), "EIO");
    c.ok(&mut a, add(3 * BLOCK));
    c.ok(&mut a, reserve(blocks[2]));
    // Truncating before the loss, or acknowledging it, unblocks the file.
    c.attr(&mut a, resize(ino, BLOCK));
    c.ok(&mut a, add(BLOCK));
    assert_eq!(c.err(&mut a, reserve(blocks[0])), "EIO");
    let before = c.attr_of(ino).unwrap().mtime;
    for loss in c.column("lost", 0) {
        c.ok(&mut a, cmd("forget_loss", 0, "", [i(loss)]));
    }
    c.ok(&mut a, reserve(blocks[0]));
    assert_eq!(lost(&mut c), []);
    assert!(c.attr_of(ino).unwrap().mtime > before, "caches are dropped");
}

#[test]
fn file_under_write_is_not_salvaged() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    c.ok(&mut a, cmd("acquire", ino, "", []));
    for node in &nodes {
        rejoin_with(&mut c, node, &[(blocks[0], 1, 40)]);
    }
    run_salvage(&mut c, &a, &nodes, 70);
    assert_eq!((lost(&mut c), c.attr_of(ino).unwrap().size), (vec![], 100));
    c.ok(&mut a, cmd("release", ino, "", []));
    run_salvage(&mut c, &a, &nodes, 70);
    assert_eq!(lost(&mut c), [(ino, 40, 60, false)]);
}

#[test]
fn corrupt_replica_is_left_to_the_operator() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    rejoin_with(&mut c, &nodes[0], &[(blocks[0], 1, 40)]);
    rejoin_with(&mut c, &nodes[1], &[(blocks[0], 0, 0)]);
    c.sent.clear();
    run_salvage(&mut c, &a, &nodes, 100);
    assert_eq!((lost(&mut c), c.attr_of(ino).unwrap().size), (vec![], 100));
    assert_eq!((c.column("missing", 0), c.deletions()), (blocks, vec![]));
}

#[test]
fn an_older_replica_is_kept_where_there_is_no_other() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    c.ok(&mut a, cmd("acquire", ino, "", []));
    let reserved = c.ok(&mut a, cmd("reserve_generation", ino, "", [i(blocks[0])]));
    let generation = Block::from(reserved.as_slice()).generation;
    let members = list([i(nodes[1].1)]);
    let adopted = [i(blocks[0]), i(generation), members];
    c.ok(&mut a, cmd("commit_generation", ino, "", adopted));
    c.attr(&mut a, commit(ino, 100, &[(blocks[0], generation, 100)]));
    c.ok(&mut a, cmd("release", ino, "", []));
    rejoin_with(&mut c, &nodes[0], &[(blocks[0], 1, 90)]);
    rejoin_with(&mut c, &nodes[1], &[]);
    rejoin_with(&mut c, &nodes[2], &[]);
    c.sent.clear();
    run_salvage(&mut c, &a, &nodes, 100);
    assert_eq!((lost(&mut c), c.attr_of(ino).unwrap().size), (vec![], 100));
    assert_eq!(
        (c.column("missing", 0), c.deletions()),
        (blocks.clone(), vec![])
    );
    // Of the generation that was written last, a short one is better.
    rejoin_with(&mut c, &nodes[1], &[(blocks[0], generation, 40)]);
    run_salvage(&mut c, &a, &nodes, 70);
    assert_eq!(lost(&mut c), [(ino, 40, 60, false)]);
    // Removing the file also removes its loss record.
    c.ok(&mut a, cmd("unlink", 1, "f", []));
    run_salvage(&mut c, &a, &nodes, 15);
    assert_eq!((lost(&mut c), c.attr_of(ino).is_err()), (vec![], true));
}

#[test]
fn block_changed_since_the_salvage_proposal_is_not_truncated() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    let salvage = |generation: i64, length: i64| {
        let args = [0, blocks[0], generation, length, 40].map(i);
        let head = [0; 6].map(i).to_vec();
        let tail = vec![none(), s("salvage"), i(ino), none(), list(args)];
        list([Value::list([head, tail].concat())])
    };
    for (generation, length) in [(2, 100), (1, 99)] {
        c.decide(list([i(c.wall), salvage(generation, length)]));
    }
    c.ok(&mut a, cmd("acquire", ino, "", []));
    c.decide(list([i(c.wall), salvage(1, 100)]));
    assert_eq!((lost(&mut c), c.attr_of(ino).unwrap().size), (vec![], 100));
    c.ok(&mut a, cmd("release", ino, "", []));
    c.decide(list([i(c.wall), salvage(1, 100)]));
    assert_eq!(lost(&mut c), [(ino, 40, 60, false)]);
}
