//! DataNodes on outdated data directories, and replicas that return after their data was declared lost.

use crate::datanodes::{cluster, pass};
use crate::driver::*;
use crate::helpers::*;
use crate::holes::commit_sparse;
use crate::salvage::{BLOCK, file, lost, rejoin_with, run_salvage};
use overlog::Value;

/// Reports the journal position of process `run`.
fn position(c: &mut Driver, (conn, node): &(String, i64), run: i64, opened: i64, durable: i64) {
    let report = list([run, opened, durable].map(i));
    c.feed(
        "reports_position",
        vec![Value::addr(conn), i(*node), report],
    );
}

fn restart(c: &mut Driver, a: &Client) {
    c.restart();
    c.hello("a", a.session, 0);
}

#[test]
fn an_outdated_directory_truncates_nothing_across_namenode_restarts() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    position(&mut c, &nodes[0], 1, 10, 50);
    pass(&mut c, &a, &nodes, 1);
    for run in [2, 3] {
        restart(&mut c, &a);
        rejoin_with(&mut c, &nodes[0], &[]);
        position(&mut c, &nodes[0], run, 20 * run, 20 * run + 9);
        run_salvage(&mut c, &a, &nodes, 40);
        assert_eq!((lost(&mut c), c.attr_of(ino).unwrap().size), (vec![], 100));
        assert_eq!(c.column("rolled_back", 0), [nodes[0].1]);
    }
    rejoin_with(&mut c, &nodes[0], &[(blocks[0], 1, 100)]);
    position(&mut c, &nodes[0], 4, 51, 80);
    pass(&mut c, &a, &nodes, 7);
    assert_eq!((c.rows("rolled_back"), c.deletions()), (vec![], vec![]));
}

/// A file in the new directory `d` with one block of 100 bytes, some of them holes. Its lease is still held.
fn open_file(c: &mut Driver, a: &mut Client, node: &(String, i64), holes: i64) -> (i64, i64, i64) {
    let dir = c.attr(a, mkdir(1, "d")).ino;
    c.ok(a, cmd("set_quota", dir, "", [i(0), i(1 << 40)]));
    let ino = c.attr(a, create_with(dir, "f", true, true, 0)).ino;
    let block = c.add_block(a, ino, 0).block;
    c.received(&node.0, node.1, &[(block, 1, 100)], &[]);
    c.attr(a, commit_sparse(ino, 100, block, 100, holes));
    (dir, ino, block)
}

#[test]
fn an_outdated_directory_does_not_truncate_a_file_that_was_open() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (_, ino, block) = open_file(&mut c, &mut a, &nodes[0], 0);
    position(&mut c, &nodes[0], 1, 10, 50);
    pass(&mut c, &a, &nodes, 1);
    rejoin_with(&mut c, &nodes[0], &[(block, 1, 10)]);
    position(&mut c, &nodes[0], 2, 20, 29);
    pass(&mut c, &a, &nodes, 7);
    c.ok(&mut a, cmd("release", ino, "", []));
    run_salvage(&mut c, &a, &nodes, 40);
    assert_eq!((lost(&mut c), c.attr_of(ino).unwrap().size), (vec![], 100));
}

#[test]
fn an_undone_salvage_restores_the_usage_and_recalls_the_delegation() {
    for (holes, kept) in [(0, 10), (30, 10), (70, 60), (70, 0)] {
        let (mut c, mut a, nodes) = cluster(1, 1);
        let (dir, ino, block) = open_file(&mut c, &mut a, &nodes[0], holes);
        c.ok(&mut a, cmd("release", ino, "", []));
        let usage =
            |c: &mut Driver| ["quota", "quota_root", "block_holes"].map(|table| c.rows(table));
        let before = usage(&mut c);
        rejoin_with(&mut c, &nodes[0], &[(block, 1, kept)]);
        run_salvage(&mut c, &a, &nodes, 35);
        assert_eq!(lost(&mut c), [(ino, kept, 100 - kept, false)]);
        let request = cmd("delegate_existing", 0, "", [list([i(ino)]), i(0)]);
        assert_eq!(ints(&c.ok(&mut a, request)[1]), [dir]);
        c.sent.clear();
        c.received("d1", nodes[0].1, &[(block, 1, 100)], &[]);
        pass(&mut c, &a, &nodes, 2);
        assert!(c.count_sent("a", "recall") > 0);
        assert_eq!(usage(&mut c), before);
        c.ok(&mut a, cmd("return_loans", 0, "", []));
        assert_eq!(c.attr_of(ino).unwrap().allocated, 100 - holes);
    }
}

#[test]
fn a_crash_or_a_reconnection_is_no_rollback() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    position(&mut c, &nodes[0], 1, 10, 50);
    pass(&mut c, &a, &nodes, 1);
    for durable in [70, 90] {
        rejoin_with(&mut c, &nodes[0], &[(blocks[0], 1, 40)]);
        position(&mut c, &nodes[0], 2, 51, durable);
    }
    run_salvage(&mut c, &a, &nodes, 35);
    assert_eq!(lost(&mut c), [(ino, 40, 60, false)]);
}

#[test]
fn returning_replicas_undo_a_salvage_in_any_order() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[BLOCK, BLOCK, 100]);
    let layout = |c: &mut Driver| {
        let attr = c.attr_of(ino).unwrap();
        let tables = ["block", "fileblock", "usage"].map(|table| c.rows(table));
        (attr.size, attr.allocated, tables)
    };
    let before = layout(&mut c);
    rejoin_with(&mut c, &nodes[0], &[(blocks[0], 1, 10)]);
    run_salvage(&mut c, &a, &nodes, 35);
    assert_eq!(c.attr_of(ino).unwrap().size, 10);
    restart(&mut c, &a);

    rejoin_with(
        &mut c,
        &nodes[0],
        &[(blocks[0], 1, 10), (blocks[2], 1, 100)],
    );
    pass(&mut c, &a, &nodes, 3);
    let mut held = lost(&mut c);
    held.sort_unstable();
    let gap = [(ino, 10, BLOCK - 10, true), (ino, BLOCK, BLOCK, true)];
    assert_eq!(held, gap, "the gap must not read as zeros");

    let rest = [(blocks[0], 1, BLOCK), (blocks[1], 1, BLOCK)];
    c.received("d1", nodes[0].1, &rest, &[]);
    pass(&mut c, &a, &nodes, 3);
    assert_eq!(layout(&mut c), before);
    assert_eq!((lost(&mut c), c.deletions()), (vec![], vec![]));
    assert_eq!(c.rows("salvaged").len(), 0);
}

#[test]
fn lost_data_of_a_changed_file_is_kept_until_the_loss_is_acknowledged() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    rejoin_with(&mut c, &nodes[0], &[]);
    run_salvage(&mut c, &a, &nodes, 35);
    c.attr(&mut a, resize(ino, 500));
    rejoin_with(&mut c, &nodes[0], &[(blocks[0], 1, 100)]);
    pass(&mut c, &a, &nodes, 3);
    assert_eq!((c.rows("block"), c.deletions()), (vec![], vec![]));
    let loss = c.column("lost", 0)[0];
    c.ok(&mut a, cmd("forget_loss", 0, "", [i(loss)]));
    pass(&mut c, &a, &nodes, 1);
    assert_eq!(c.deletions(), [("d1".into(), blocks[0], 1)]);
}
