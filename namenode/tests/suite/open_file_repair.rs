//! Re-replication of files that stay open for writing. Writes pause during the copy.

use crate::datanodes::{Nodes, cluster, pass};
use crate::driver::*;
use crate::helpers::*;

/// A file of one block that a client keeps open, and a node of the block that has died. Gives the file, the block, the
/// nodes that are left, and the one that has no replica.
fn open_and_short() -> (Driver, Client, i64, i64, Nodes, (String, i64)) {
    let (mut c, mut a, mut nodes) = cluster(3, 4);
    let f = c.attr(&mut a, create_with(1, "log", true, true, 0)).ino;
    let added = c.ok(&mut a, add_block(f, 0));
    let Block {
        block, nodes: has, ..
    } = Block::from(added.as_slice());
    for (conn, node) in nodes.iter().filter(|(_, node)| has.contains(node)) {
        c.received(conn, *node, &[(block, 1, 100)], &[]);
    }
    c.attr(&mut a, commit(f, 100, &[(block, 1, 100)]));
    let free = nodes.iter().find(|(_, node)| !has.contains(node));
    let free = free.unwrap().clone();
    nodes.retain(|(_, node)| *node != has[0]);
    pass(&mut c, &a, &nodes, 11);
    assert_eq!(c.rows("under_replicated"), [vec![i(block), i(2), i(3)]]);
    (c, a, f, block, nodes, free)
}

#[test]
fn lease_of_an_open_file_is_recalled_for_repair() {
    let (mut c, mut a, f, block, nodes, free) = open_and_short();
    c.taken();
    pass(&mut c, &a, &nodes, 6);
    assert!(c.count_sent("a", "recall") > 0);
    assert_eq!(c.copies(), [], "it is written");
    c.ok(&mut a, cmd("release", f, "", []));
    assert_eq!(c.err(&mut a, cmd("acquire", f, "", [])), "EAGAIN");
    c.taken();
    pass(&mut c, &a, &nodes, 1);
    let copies = c.copies();
    assert_eq!(copies.len(), 1);
    assert_eq!((copies[0].1, copies[0].4), (block, free.1));
    assert_eq!(c.err(&mut a, cmd("acquire", f, "", [])), "EAGAIN");
    c.received(&free.0, free.1, &[(block, 1, 100)], &[]);
    assert_eq!(c.attr(&mut a, cmd("acquire", f, "", [])).size, 100);
    // The writer goes on with all of them.
    let next = c.ok(&mut a, cmd("reserve_generation", f, "", [i(block)]));
    assert_eq!(Block::from(next.as_slice()).nodes.len(), 3);
    c.taken();
    pass(&mut c, &a, &nodes, 60);
    assert_eq!(c.count_sent("a", "recall"), 0);
}

#[test]
fn stalled_repair_does_not_block_writers() {
    let (mut c, mut a, f, _, nodes, _) = open_and_short();
    pass(&mut c, &a, &nodes, 6);
    c.ok(&mut a, cmd("release", f, "", []));
    pass(&mut c, &a, &nodes, 12);
    assert_eq!(c.err(&mut a, cmd("acquire", f, "", [])), "EAGAIN");
    pass(&mut c, &a, &nodes, 12);
    c.attr(&mut a, cmd("acquire", f, "", []));
    // The writer has a minute before it is tried again.
    c.taken();
    pass(&mut c, &a, &nodes, 50);
    assert_eq!(c.count_sent("a", "recall"), 0);
    pass(&mut c, &a, &nodes, 20);
    assert!(c.count_sent("a", "recall") > 0);
}

#[test]
fn repair_does_not_expire_a_session_with_an_idle_open_file() {
    let (mut c, a, _, _, nodes, _) = open_and_short();
    pass(&mut c, &a, &nodes, 120);
    assert_eq!(c.sessions(), [a.session]);
}

#[test]
fn no_lease_is_recalled_without_a_repair_target() {
    let (mut c, a, _, _, mut nodes, free) = open_and_short();
    nodes.retain(|node| *node != free);
    // The last node without a replica dies, too; what was called for before is over by then.
    pass(&mut c, &a, &nodes, 110);
    c.taken();
    pass(&mut c, &a, &nodes, 100);
    assert_eq!(c.count_sent("a", "recall"), 0);
}
