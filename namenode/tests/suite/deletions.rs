//! Which replicas the NameNode orders DataNodes to delete.

use crate::datanode_removal::refused;
use crate::datanodes::{Nodes, cluster, file, located, pass};
use crate::driver::*;
use crate::helpers::*;

#[test]
fn excess_replicas_are_deleted_one_at_a_time() {
    let (mut c, mut a, nodes) = cluster(1, 3);
    let block = file(&mut c, &mut a, "f", &nodes);
    c.sent.clear();
    pass(&mut c, &a, &nodes, 2);
    assert_eq!(c.deletions(), [("d3".into(), block, 1)]);
    pass(&mut c, &a, &nodes, 1);
    assert_eq!(c.deletions().len(), 2, "said again while it is not gone");
    assert!(c.deletions().iter().all(|gone| gone.0 == "d3"));
    c.received("d3", nodes[2].1, &[], &[block]);
    c.sent.clear();
    pass(&mut c, &a, &nodes, 1);
    assert_eq!(c.deletions(), [("d2".into(), block, 1)]);
    c.received("d2", nodes[1].1, &[], &[block]);
    c.sent.clear();
    pass(&mut c, &a, &nodes, 3);
    assert_eq!(c.deletions(), [], "never the last");
}

/// A block with two replicas whose replication factor has just been lowered to 1.
fn lowered(silent_for: i64) -> (Driver, Client, Nodes, i64) {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let block = file(&mut c, &mut a, "f", &nodes);
    pass(&mut c, &a, &nodes, 1);
    pass(&mut c, &a, &nodes[1..], silent_for);
    let ino = c.column("block", 1)[0];
    c.ok(&mut a, cmd("set_replication", ino, "", [i(1)]));
    c.sent.clear();
    (c, a, nodes, block)
}

#[test]
fn a_crashed_datanode_does_not_make_a_live_replica_excess() {
    for silent_for in [0, 1, 5] {
        let (mut c, a, nodes, block) = lowered(silent_for);
        pass(&mut c, &a, &nodes[1..], 15);
        assert_eq!(c.deletions(), [], "{silent_for}");
        assert_eq!(located(&mut c, block), [nodes[1].1]);
    }
}

#[test]
fn a_removed_datanode_does_not_make_a_live_replica_excess() {
    let (mut c, mut a, nodes, block) = lowered(0);
    pass(&mut c, &a, &nodes[1..], 3);
    let remove = cmd("remove_datanode", 0, "", [i(nodes[0].1), b(true)]);
    c.ok(&mut a, remove);
    pass(&mut c, &a, &nodes[1..], 3);
    assert_eq!(c.deletions(), []);
    assert_eq!(located(&mut c, block), [nodes[1].1]);
}

#[test]
fn a_restarted_datanode_confirms_its_replicas_with_its_block_report() {
    let (mut c, a, nodes, block) = lowered(0);
    c.register("d1", nodes[0].1, 1, "d1:1");
    pass(&mut c, &a, &nodes, 4);
    assert_eq!(c.deletions(), []);
    c.report("d1", nodes[0].1, (true, true), &[(block, 1, 100)]);
    pass(&mut c, &a, &nodes, 1);
    assert_eq!(c.deletions(), [("d2".into(), block, 1)]);
}

#[test]
fn a_slow_deletion_is_never_followed_by_that_of_another_replica() {
    let (mut c, mut a, nodes, block) = lowered(0);
    pass(&mut c, &a, &nodes, 2);
    c.ok(&mut a, cmd("drain_datanode", 0, "", [i(nodes[0].1)]));
    pass(&mut c, &a, &nodes, 35);
    let mut ordered = c.deletions();
    ordered.dedup();
    assert_eq!(ordered, [("d2".into(), block, 1)]);
}

#[test]
fn a_datanode_that_dies_during_a_deletion_holds_up_no_other() {
    let (mut c, mut a, nodes) = cluster(1, 3);
    let block = file(&mut c, &mut a, "f", &nodes);
    pass(&mut c, &a, &nodes, 2);
    assert_eq!(c.deletions(), [("d3".into(), block, 1)]);
    c.sent.clear();
    pass(&mut c, &a, &nodes[..2], 15);
    assert_eq!(c.rows("trim_candidate").len(), 0);
    let remove = cmd("remove_datanode", 0, "", [i(nodes[2].1), b(false)]);
    c.ok(&mut a, remove);
    c.sent.clear();
    pass(&mut c, &a, &nodes[..2], 4);
    assert_eq!(c.deletions().first(), Some(&("d2".into(), block, 1)));
}

#[test]
fn a_datanode_is_not_removed_while_the_other_replica_is_unconfirmed() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    file(&mut c, &mut a, "f", &nodes);
    pass(&mut c, &a, &nodes[1..], 12);
    pass(&mut c, &a, &[], 3);
    let remove = || cmd("remove_datanode", 0, "", [i(nodes[0].1), b(false)]);
    assert_eq!(c.err(&mut a, remove()), "EAGAIN");
    pass(&mut c, &a, &nodes[1..], 1);
    c.ok(&mut a, remove());
}

#[test]
fn replicas_on_dead_datanodes_do_not_make_others_excess() {
    let (mut c, mut a, nodes) = cluster(1, 2);
    let f = c.attr(&mut a, create_with(1, "f", true, true, 0)).ino;
    let block = c.add_block(&mut a, f, 0).block;
    c.attr(&mut a, commit(f, 100, &[(block, 1, 100)]));
    c.received("d1", nodes[0].1, &[(block, 1, 100)], &[]);
    c.received("d2", nodes[1].1, &[(block, 1, 100)], &[]);
    pass(&mut c, &a, &nodes[1..], 12);
    c.ok(&mut a, cmd("release", f, "", []));
    c.sent.clear();
    pass(&mut c, &a, &nodes[1..], 3);
    assert_eq!(c.deletions(), []);
}

#[test]
fn stale_replicas_go_when_there_are_enough_others() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    let f = c.attr(&mut a, create_with(1, "f", true, true, 0)).ino;
    let block = c.add_block(&mut a, f, 0).block;
    for (conn, node) in &nodes[..2] {
        c.received(conn, *node, &[(block, 1, 100)], &[]);
    }
    c.ok(&mut a, cmd("reserve_generation", f, "", [i(block)]));
    c.received("d3", nodes[2].1, &[(block, 2, 100)], &[]);
    c.ok(
        &mut a,
        cmd(
            "commit_generation",
            f,
            "",
            [i(block), i(2), list([i(nodes[2].1)])],
        ),
    );
    c.attr(&mut a, commit(f, 100, &[(block, 2, 100)]));
    c.ok(&mut a, cmd("release", f, "", []));
    c.sent.clear();
    c.pass(1);
    // One has it in the new generation, and two are wanted: the old ones may be the last resort.
    assert_eq!(
        (located(&mut c, block), c.deletions()),
        (vec![nodes[2].1], vec![])
    );
    let copy = c.copies()[0].clone();
    assert_eq!(
        (copy.0.as_str(), copy.2),
        ("d3", 2),
        "from the node with the new one"
    );
    let (target, stale) = if copy.4 == nodes[0].1 { (0, 1) } else { (1, 0) };
    c.received(&nodes[target].0, nodes[target].1, &[(block, 2, 100)], &[]);
    c.sent.clear();
    c.pass(1);
    assert_eq!(c.deletions(), [], "the valid replicas are not confirmed");
    pass(&mut c, &a, &nodes, 2);
    assert_eq!(c.deletions(), [(nodes[stale].0.clone(), block, 1)]);
}

#[test]
fn replicas_of_deleted_blocks_are_garbage() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let block = file(&mut c, &mut a, "f", &nodes);
    c.ok(
        &mut a,
        setattr(
            1,
            "f",
            Set {
                size: Some(0),
                ..Set::default()
            },
        ),
    );
    c.sent.clear();
    c.pass(1);
    assert_eq!(c.deletions(), [("d1".into(), block, 1)]);
    c.received("d1", nodes[0].1, &[], &[block]);
    c.sent.clear();
    c.pass(1);
    assert_eq!(c.deletions(), []);
}

#[test]
fn blocks_that_this_log_has_not_allocated_are_never_deleted_or_reused() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (next, node) = (c.column("counter", 0)[0], nodes[0].1);
    c.sent.clear();
    c.received("d1", node, &[(next + 1, 1, 1)], &[]);
    assert_eq!(c.refusals("d1"), ["ENODEV"]);
    let ino = c.attr(&mut a, create_with(1, "f", true, true, 0)).ino;
    let add = add_block(ino, 0);
    assert_eq!(c.err(&mut a, add), "EAGAIN");
    assert!(c.column("counter", 0)[0] > next + 1);
    assert_eq!(refused(&mut c, "again", node, 1, "d1:1"), ["ENODEV"]);
    pass(&mut c, &a, &[], 3);
    assert_eq!(c.deletions(), []);
}

#[test]
fn blocks_of_other_partitions_are_never_deleted() {
    let (mut c, _, nodes) = cluster(1, 1);
    let (first, node) = (2 << 53, nodes[0].1);
    let counter = overlog::Row::new(&[i(first + 100), i(first + (1 << 46))]);
    c.restart_with(|table, rows| {
        if table == "counter" {
            *rows = vec![counter.clone()]
        }
    });
    c.register("d1", node, 1, "d1:1");
    let blocks = [17, first - 1, first + 17, 3 << 53].map(|block| (block, 1, 1));
    c.report("d1", node, (true, true), &blocks);
    c.pass(1);
    c.sent.clear();
    c.pass(1);
    assert_eq!(c.deletions(), [("d1".into(), first + 17, 1)]);
}

#[test]
fn garbage_is_deleted_in_steps_and_ignored_orders_starve_no_replica() {
    let (mut c, mut a, nodes) = cluster(1, 2);
    for n in 0..3 {
        let commands: Vec<Command> = (0..250).map(|m| unlink(1, &format!("{n}.{m}"))).collect();
        c.batch(&mut a, &commands);
    }
    let next = file(&mut c, &mut a, "last", &nodes[..1]);
    let ignored = Vec::from_iter((next - 700..next - 1).map(|block| (block, 1, 1)));
    c.received("d1", nodes[0].1, &ignored, &[]);
    c.received("d2", nodes[1].1, &[(next - 1, 1, 1)], &[]);
    let mut expected = Vec::from_iter(ignored.iter().map(|r| ("d1".to_owned(), r.0, 1)));
    expected.push(("d2".to_owned(), next - 1, 1));
    for _ in 0..2 {
        c.sent.clear();
        pass(&mut c, &a, &nodes, 1);
        assert_eq!(c.deletions(), expected[..256]);
        for _ in 0..4 {
            c.feed("background_step", vec![i(c.wall)]);
        }
        assert_eq!(c.deletions(), expected, "each once, until the next second");
    }
}

#[test]
fn pending_replicas_are_those_of_the_garbage_view() {
    let (mut c, mut a, nodes) = cluster(1, 2);
    let block = file(&mut c, &mut a, "f", &nodes[..1]);
    c.ok(&mut a, mkdir(1, "a"));
    let next = file(&mut c, &mut a, "last", &nodes[..1]);
    assert!(c.rows("pending_free").is_empty());
    let (short, deleted, corrupt) = ((block, 1, 0), (next - 1, 1, 1), (next - 2, 0, 0));
    c.received("d2", nodes[1].1, &[short, deleted, corrupt], &[]);
    assert_eq!(c.column("garbage", 0), [block, next - 2, next - 1]);
    assert_eq!(c.rows("pending_free"), [[s("replicas"), i(3)]]);
}

#[test]
fn removed_data_counts_as_pending_space_until_it_is_deleted() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let returning = |c: &mut Driver| {
        let answer = c.read_by(0, 0, &[], "statfs", 0, "", vec![]);
        answer.unwrap().unwrap()[7].as_int().unwrap()
    };
    pass(&mut c, &a, &nodes, 20);
    let block = file(&mut c, &mut a, "f", &nodes);
    assert_eq!(returning(&mut c), 0);
    c.ok(&mut a, unlink(1, "f"));
    assert_eq!(returning(&mut c), 1, "the file");
    pass(&mut c, &a, &nodes, 4);
    assert_eq!(
        (c.rows("orphan").len(), returning(&mut c)),
        (0, 1),
        "its replica"
    );
    c.received("d1", nodes[0].1, &[], &[block]);
    assert_eq!(returning(&mut c), 0);
}

/// T9.
#[test]
fn unknown_replicas_are_limited_per_datanode() {
    let (mut c, limit) = with_limit("MAX_UNKNOWN", 128 * 64);
    let parts = limit as i64 / 64;
    let (conn, node) = ("d1", c.datanode("d1", 1));
    let mut a = c.client("a");
    c.pass(1);
    let part = |number: i64| -> Vec<ReportedReplica> {
        let first = 1_000_000 + number * 64;
        (first..first + 64).map(|block| (block, 0, 10)).collect()
    };
    for number in 0..parts + 4 {
        c.report(conn, node, (number == 0, false), &part(number));
    }
    let known = limit + 64;
    assert_eq!(c.rows("replica").len(), known);
    // What a file has is noted all the same.
    let file = c.attr(&mut a, create_with(1, "f", true, true, 0)).ino;
    let added = c.ok(&mut a, add_block(file, 0));
    let block = added[1].as_int().unwrap();
    c.received(conn, node, &[(block, 1, 10)], &[]);
    assert_eq!(c.rows("replica").len(), known + 1);
    // The rest is asked for when there is room for it.
    c.sent.clear();
    c.pass(1);
    assert_eq!(c.count_sent(conn, "request_block_report"), 0);
    for number in 0..parts / 2 + 2 {
        let gone: Vec<i64> = part(number).iter().map(|told| told.0).collect();
        c.received(conn, node, &[], &gone);
    }
    c.sent.clear();
    c.pass(2);
    assert_eq!(c.count_sent(conn, "request_block_report"), 1);
}

#[test]
fn a_pinned_block_outlives_its_truncation_and_only_rewrites_count() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let block = file(&mut c, &mut a, "f", &nodes);
    let Attr { ino, size, .. } = c.lookup(1, "f", false).unwrap();
    let pin = |c: &mut Driver| {
        let answer = c.read_request("pin_blocks", ino, "", vec![list([i(block)])]);
        answer.unwrap().unwrap()[2..4].to_vec()
    };
    c.ok(&mut a, cmd("acquire", ino, "", []));
    c.ok(&mut a, commit(ino, size + 1, &[(block, 1, size + 1)]));
    c.ok(&mut a, resize(ino, size + 2));
    assert_eq!(pin(&mut c), [i(0), b(true)]);
    let overwrite = [i(size + 2), none(), list([s("now")])];
    c.ok(&mut a, cmd("commit", ino, "", overwrite));
    assert_eq!(pin(&mut c), [i(1), b(true)]);
    // Several readers report the same overwrite.
    for _ in 0..2 {
        c.ok(&mut a, cmd("count_rewrite", ino, "", [i(1)]));
        assert_eq!(pin(&mut c), [i(2), b(true)]);
    }
    c.ok(&mut a, resize(ino, 0));
    assert_eq!(pin(&mut c), [i(3), b(false)]);
    c.sent.clear();
    pass(&mut c, &a, &nodes, 29);
    assert_eq!(c.deletions(), []);
    pass(&mut c, &a, &nodes, 4);
    assert_eq!(c.deletions()[0], ("d1".into(), block, 1));
}
