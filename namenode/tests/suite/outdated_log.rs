//! A NameNode on an older copy of its data directory.

use crate::datanodes::{Nodes, cluster, file, pass};
use crate::driver::*;
use crate::restore::{AGE, restore};
use crate::salvage::rejoin_with;

/// The first DataNode has reported a block that only a newer history knows. The second has one of a deleted file.
fn outdated(commands_before_report: usize) -> (Driver, Client, Nodes, i64) {
    let (mut c, mut a, nodes) = cluster(1, 2);
    file(&mut c, &mut a, "f", &nodes[1..]);
    let newer = c.column("counter", 0)[0] + 3;
    for number in 0..commands_before_report {
        c.ok(&mut a, mkdir(1, &format!("d{number}")));
    }
    rejoin_with(&mut c, &nodes[0], &[(newer, 1, 100)]);
    assert_eq!(c.column("outdated_log", 0), [nodes[0].1]);
    c.ok(&mut a, unlink(1, "f"));
    (c, a, nodes, newer)
}

#[test]
fn an_older_copy_stays_known_across_restarts_and_deletes_nothing() {
    for commands_before_report in [0, 10] {
        let (mut c, mut a, nodes, newer) = outdated(commands_before_report);
        assert!(c.attr(&mut a, mkdir(1, "new")).ino > newer + 1_000_000);
        let held = c.rows("replica");
        c.restart();
        c.hello("a", a.session, 0);
        c.taken();
        c.send_hello(&nodes[0].0, nodes[0].1, 1);
        assert_eq!(c.refusals(&nodes[0].0), ["ENODEV"]);
        let block = held[0][0].as_int().unwrap();
        rejoin_with(&mut c, &nodes[1], &[(block, 1, 100)]);
        pass(&mut c, &a, &nodes[1..], 40);
        assert_eq!(
            (c.column("garbage", 0), c.deletions()),
            (vec![block], vec![])
        );
    }
}

#[test]
fn a_restore_admits_the_datanode_and_keeps_its_newer_block_for_the_review() {
    let (mut c, _, nodes, newer) = outdated(0);
    restore(&mut c, AGE);
    rejoin_with(&mut c, &nodes[0], &[(newer, 1, 100)]);
    assert_eq!(c.column("refused_datanode", 0), [0; 0]);
    assert_eq!(c.column("newer_block", 0), [newer]);
}

#[test]
fn the_removal_of_a_faulty_datanode_lets_deletions_continue() {
    let (mut c, mut a, nodes, _) = outdated(0);
    c.ok(
        &mut a,
        cmd("remove_datanode", 0, "", [i(nodes[0].1), b(true)]),
    );
    pass(&mut c, &a, &nodes[1..], 20);
    assert!(!c.deletions().is_empty());
}
