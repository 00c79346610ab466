//! DataNodes on outdated data directories, and replicas that return after their data was declared lost.

use crate::datanodes::{cluster, pass};
use crate::driver::*;
use crate::salvage::{BLOCK, comes_back, file, judge, lost};
use overlog::Value;

/// Reports the journal position of process `run`.
fn position(c: &mut Real, (conn, node): &(String, i64), run: i64, opened: i64, durable: i64) {
    let report = list([run, opened, durable].map(i));
    c.feed(
        "reports_position",
        vec![Value::addr(conn), i(*node), report],
    );
}

fn restart(c: &mut Real, a: &Client) {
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
        comes_back(&mut c, &nodes[0], &[]);
        position(&mut c, &nodes[0], run, 20 * run, 20 * run + 9);
        judge(&mut c, &a, &nodes, 40);
        assert_eq!((lost(&mut c), c.look(ino).unwrap().size), (vec![], 100));
        assert_eq!(c.column("rolled_back", 0), [nodes[0].1]);
    }
    comes_back(&mut c, &nodes[0], &[(blocks[0], 1, 100)]);
    position(&mut c, &nodes[0], 4, 51, 80);
    pass(&mut c, &a, &nodes, 7);
    assert_eq!((c.rows("rolled_back"), c.deletions()), (vec![], vec![]));
}

#[test]
fn a_crash_or_a_reconnection_is_no_rollback() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[100]);
    position(&mut c, &nodes[0], 1, 10, 50);
    pass(&mut c, &a, &nodes, 1);
    for durable in [70, 90] {
        comes_back(&mut c, &nodes[0], &[(blocks[0], 1, 40)]);
        position(&mut c, &nodes[0], 2, 51, durable);
    }
    judge(&mut c, &a, &nodes, 35);
    assert_eq!(lost(&mut c), [(ino, 40, 60, false)]);
}

#[test]
fn returning_replicas_undo_a_salvage_in_any_order() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (ino, blocks) = file(&mut c, &mut a, "f", &nodes, &[BLOCK, BLOCK, 100]);
    let layout = |c: &mut Real| {
        let attr = c.look(ino).unwrap();
        let tables = ["block", "fileblock", "usage"].map(|table| c.rows(table));
        (attr.size, attr.allocated, tables)
    };
    let before = layout(&mut c);
    comes_back(&mut c, &nodes[0], &[(blocks[0], 1, 10)]);
    judge(&mut c, &a, &nodes, 35);
    assert_eq!(c.look(ino).unwrap().size, 10);
    restart(&mut c, &a);

    comes_back(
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
    comes_back(&mut c, &nodes[0], &[]);
    judge(&mut c, &a, &nodes, 35);
    let set = Set {
        size: Some(500),
        ..Set::default()
    };
    c.attr(&mut a, setattr(ino, "", set));
    comes_back(&mut c, &nodes[0], &[(blocks[0], 1, 100)]);
    pass(&mut c, &a, &nodes, 3);
    assert_eq!((c.rows("block"), c.deletions()), (vec![], vec![]));
    let loss = c.column("lost", 0)[0];
    c.ok(&mut a, cmd("forget_loss", 0, "", [i(loss)]));
    pass(&mut c, &a, &nodes, 1);
    assert_eq!(c.deletions(), [("d1".into(), blocks[0], 1)]);
}
