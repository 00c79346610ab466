//! A block that is or was shared behaves like any other.

use crate::datanodes::{cluster, pass};
use crate::driver::*;
use crate::restore::restore;
use crate::salvage::{file, lost, rejoin_with, run_salvage};
use crate::snapshots::{blocks, create_snapshot, delete_snapshot, take, tree, write};
use overlog::Value;

fn clone(c: &mut Driver, a: &mut Client, source: i64, name: &str) -> i64 {
    c.attr(
        a,
        cmd("clone_inode", 1, name, [i(source), b(false), b(false)]),
    )
    .ino
}

#[test]
fn replication_follows_the_files_that_use_a_block() {
    let (mut c, mut a, nodes) = cluster(3, 3);
    let (c, a) = (&mut c, &mut a);
    let (first, _) = file(c, a, "f", &nodes, &[100]);
    let second = clone(c, a, first, "g");
    take(c, a, &nodes, 1, "s");
    c.ok(a, resize(second, 0));
    for (ino, factor, expected) in [(first, 1, 3), (second, 2, 2), (first, 3, 3)] {
        c.ok(a, cmd("set_replication", ino, "", [i(factor)]));
        pass(c, a, &nodes, 2);
        assert_eq!(c.column("block", 5), [expected]);
    }
}

#[test]
fn the_last_user_gets_a_block_unless_an_earlier_snapshot_would_show_it() {
    for has_snapshot in [false, true] {
        let (mut c, mut a, nodes) = cluster(1, 1);
        let (c, a) = (&mut c, &mut a);
        let (source, ids) = file(c, a, "f", &nodes, &[100]);
        let dir = c.attr(a, mkdir(1, "d")).ino;
        let last = c.attr(a, create(dir, "g")).ino;
        let top = has_snapshot.then(|| take(c, a, &nodes, dir, "s"));
        let before = top.map(|top| tree(c, top));
        c.batch(
            a,
            &[
                cmd("restore_inode", last, "", [i(source)]),
                resize(last, 40),
                resize(source, 0),
            ],
        );
        pass(c, a, &nodes, 9);
        assert_eq!(
            c.column("block", 1),
            [0],
            "readers may still have its location"
        );
        pass(c, a, &nodes, 4);
        assert_eq!(c.column("block", 1), [if has_snapshot { 0 } else { last }]);
        assert_eq!(
            c.rows("overlong_replica"),
            [[nodes[0].1, ids[0], 1, 40].map(i)]
        );
        assert_eq!(top.map(|top| tree(c, top)), before);
    }
}

#[test]
fn only_the_replicas_of_a_truncated_block_are_shortened() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    let (ino, ids) = file(c, a, "f", &nodes, &[100]);
    let is_ordered = |c: &mut Driver, a: &Client, generation, length| {
        c.received("d1", nodes[0].1, &[(ids[0], generation, length)], &[]);
        c.sent.clear();
        pass(c, a, &nodes, 2);
        c.count_sent("d1", "order_shorten") > 0
    };
    assert!(!is_ordered(c, a, 1, 200));
    c.ok(a, resize(ino, 40));
    assert_eq!(
        [(1, 200), (1, 40), (2, 200)]
            .map(|(generation, length)| is_ordered(c, a, generation, length)),
        [true, false, false]
    );
}

#[test]
fn a_deletion_in_the_tick_of_a_block_report_counts() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let block = file(&mut c, &mut a, "f", &nodes, &[100]).1[0];
    let from = [Value::addr("d1"), i(nodes[0].1)];
    let listed = c.row(
        "report",
        [
            &from[..],
            &[b(true), b(true), list([list([block, 1, 100].map(i))])],
        ]
        .concat(),
    );
    let deleted = c.row(
        "incremental_report",
        [&from[..], &[none(), some(block)]].concat(),
    );
    c.run(vec![listed, deleted]);
    assert_eq!(c.column("missing", 0), [block]);
}

#[test]
fn every_user_gets_its_data_back_when_the_replicas_return() {
    for has_snapshot in [false, true] {
        let (mut c, mut a, nodes) = cluster(1, 1);
        let (c, a) = (&mut c, &mut a);
        c.ok(a, cmd("set_quota", 1, "", [i(100), i(0)]));
        let (first, ids) = file(c, a, "f", &nodes, &[100, 100]);
        let files = [first, clone(c, a, first, "g")];
        if has_snapshot {
            take(c, a, &nodes, 1, "s");
        }
        let state =
            |c: &mut Driver| files.map(|ino| (blocks(c, ino), c.attr_of(ino).unwrap().size));
        let before = state(c);
        rejoin_with(c, &nodes[0], &[(ids[1], 1, 70)]);
        run_salvage(c, a, &nodes, 70);
        assert_eq!((lost(c).len(), c.column("quota", 4)), (4, vec![140]));
        rejoin_with(c, &nodes[0], &[(ids[0], 1, 100), (ids[1], 1, 100)]);
        pass(c, a, &nodes, 3);
        assert_eq!(
            (state(c), lost(c), c.column("quota", 4)),
            (before, vec![], vec![400])
        );
        assert!(c.rows("missing").is_empty() && c.rows("shared_loss").is_empty());
    }
}

#[test]
fn a_restored_file_adopts_the_copy_of_a_block_that_is_gone() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    let [(gone, _), (kept, ids)] = ["f", "g"].map(|name| file(c, a, name, &nodes, &[100]));
    take(c, a, &nodes, 1, "s");
    let newer = restore(c, 31_000_000_000_000) + 100;
    rejoin_with(
        c,
        &nodes[0],
        &[
            (ids[0], 1, 100),
            (newer, 3, 120),
            (newer + 1, 2, 130),
            (newer + 2, 2, 110),
        ],
    );
    let positions =
        [[newer, gone, 0], [newer + 1, gone, 0], [newer + 2, kept, 0]].map(|at| list(at.map(i)));
    c.feed(
        "reports_block_positions",
        vec![Value::addr("d1"), i(nodes[0].1), list(positions)],
    );
    let a = &mut c.client("a");
    pass(c, a, &nodes, 4);
    assert_eq!(
        [gone, kept].map(|ino| blocks(c, ino)),
        [[[newer, 0, 100]], [[ids[0], 0, 100]]]
    );
    assert_eq!(
        (
            c.column("changed_since_backup", 0),
            c.column("newer_block", 0)
        ),
        (vec![gone], vec![newer + 1, newer + 2])
    );
    c.ok(a, delete_snapshot(1, "s"));
    pass(c, a, &nodes, 2);
    assert!(c.rows("missing").is_empty());
}

#[test]
fn releases_without_snapshots_are_named_and_get_no_lease_of_a_shared_file() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    let dir = c.attr(a, mkdir(1, "d")).ino;
    let [inside, moved, cloned, plain] =
        ["d/f", "d/g", "f", "g"].map(|name| file(c, a, name, &nodes, &[100]).0);
    take(c, a, &nodes, dir, "s");
    c.ok(a, rename(dir, "g", 1, "moved"));
    clone(c, a, cloned, "copy");
    let runs = |c: &mut Driver, conn: &str, level| {
        c.feed(
            "reports_release",
            vec![Value::addr(conn), s("0.1"), i(level)],
        )
    };
    runs(c, "d1", 1);
    assert_eq!(c.err(a, create_snapshot(dir, "t")), "EBUSY");
    assert!(format!("{:?}", c.sent).contains("DataNode d1:1 (release 0.1)"));
    runs(c, "d1", 2);
    let old = &mut c.client("old");
    runs(c, &old.conn, 1);
    assert_eq!(c.err(a, create_snapshot(dir, "t")), "EBUSY");
    assert!(c.rows("pending_snapshot").is_empty());
    for ino in [inside, moved, cloned] {
        assert_eq!(c.err(old, cmd("acquire", ino, "", [])), "read_only");
    }
    write(c, old, plain, 1 << 16, 1);
}

#[test]
fn concat_changes_all_of_its_files_or_none() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (c, a) = (&mut c, &mut a);
    c.ok(a, cmd("set_quota", 1, "", [i(100), i(0)]));
    let [target, own, theirs] = ["f", "g", "h"].map(|name| file(c, a, name, &nodes, &[100]).0);
    c.batch(a, &[chmod(1, 0o1777), chown(target, 7), chown(own, 7)]);
    let result = c.attr(a, cmd("clone_unnamed", 1, "", [i(target)])).ino;
    write(c, a, result, 0, 200);
    let concat = |c: &mut Driver| {
        let inodes = c.rows("inode");
        let version = |ino| inodes.iter().find(|row| row[0] == i(ino)).unwrap()[15].clone();
        let parts =
            [("g", own), ("h", theirs)].map(|(name, ino)| list([s(name), i(ino), version(ino)]));
        cmd(
            "concat_files",
            target,
            "",
            [version(target), i(result), i(1), list(parts)],
        )
    };
    let outdated = concat(c);
    c.ok(a, resize(theirs, 100));
    let (current, before) = (concat(c), tree(c, 1));
    assert_eq!(c.err(a, outdated), "EIO");
    assert_eq!(c.err(a, current.clone().by(7, 7, &[])), "EPERM");
    assert_eq!(tree(c, 1), before);
    c.ok(a, current);
    assert_eq!(
        (
            blocks(c, target),
            c.column("dentry", 2),
            c.column("quota", 4)
        ),
        (blocks(c, result), vec![target], vec![300])
    );
}
