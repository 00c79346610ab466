//! Removal of DataNodes, and new data directories that replace old ones.

use crate::datanodes::{cluster, file, pass};
use crate::driver::*;
use overlog::Value;

fn remove(node: i64, force: bool) -> Command {
    cmd("remove_datanode", 0, "", [i(node), b(force)])
}

/// Says hello as a DataNode; how it was refused, if it was.
pub(crate) fn refused(
    c: &mut Driver,
    conn: &str,
    node: i64,
    nonce: i64,
    addr: &str,
) -> Vec<String> {
    let room = i(1 << 40);
    let mut hello = vec![i(c.arrival + 1), Value::addr(conn), i(node), i(nonce), i(9)];
    hello.extend([s(addr), room.clone(), room, s("host"), s("default")]);
    c.arrival += 1;
    c.feed("hello_datanode", hello);
    c.refusals(conn)
}

#[test]
fn removed_datanode_cannot_rejoin() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    let gone = nodes[2].1;
    file(&mut c, &mut a, "f", &nodes[..2]);
    assert_eq!(c.err(&mut a, remove(gone, false)), "EBUSY", "it is live");
    pass(&mut c, &a, &nodes[..2], 12);
    assert_eq!(c.err(&mut a, remove(gone, false).by(5, 5, &[])), "EPERM");
    assert_eq!(c.err(&mut a, remove(77_777, false)), "ENOENT");
    c.ok(&mut a, remove(gone, false));
    assert_eq!(c.column("datanode", 0), [nodes[0].1, nodes[1].1]);
    assert_eq!((c.rows("datanode_at").len(), c.rows("node").len()), (2, 2));
    assert_eq!(refused(&mut c, "x", gone, 3, "d3:1"), ["ENODEV"]);
    assert_eq!(c.rows("datanode").len(), 2);
    // Another data directory may now use the address, and the old one is not waited for.
    c.restart();
    for (at, (conn, node)) in nodes[..2].iter().enumerate() {
        c.datanode_at(conn, *node, at as i64 + 1, &format!("{conn}:1"));
    }
    c.pass(1);
    assert_eq!(c.rows("safe_mode_ended").len(), 1);
    assert_ne!(c.datanode("d3", 8), gone);
}

#[test]
fn forced_removal_evicts_a_live_datanode() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    file(&mut c, &mut a, "f", &nodes[..2]);
    pass(&mut c, &a, &nodes[..2], 12);
    let other = nodes[2].1;
    c.ok(&mut a, remove(nodes[0].1, true));
    assert_eq!(c.refusals(&nodes[0].0), ["ENODEV"], "it hears so at once");
    // What it had does not count for the removal of another one.
    assert_eq!(c.err(&mut a, remove(other, false)), "EAGAIN");
    assert_eq!(c.column("datanode", 0), [nodes[1].1, other]);
    c.pass(1);
    assert_eq!(c.column("up", 0), [nodes[1].1]);
    assert!(!c.column("replica", 1).contains(&nodes[0].1));
    c.ok(&mut a, remove(other, false));
}

#[test]
fn possible_holder_of_a_last_replica_is_removed_only_by_force() {
    let (mut c, mut a, nodes) = cluster(1, 2);
    file(&mut c, &mut a, "f", &nodes[..1]);
    pass(&mut c, &a, &nodes[1..], 12);
    assert_eq!(c.err(&mut a, remove(nodes[0].1, false)), "ENOTEMPTY");
    // What is known after a restart: what the others do not have.
    c.restart();
    c.hello("a", a.session, 0);
    assert_eq!(c.err(&mut a, remove(nodes[0].1, false)), "EAGAIN");
    c.datanode_at("d2", nodes[1].1, 2, "d2:1");
    pass(&mut c, &a, &nodes[1..], 31);
    assert_eq!(c.err(&mut a, remove(nodes[0].1, false)), "ENOTEMPTY");
    c.ok(&mut a, remove(nodes[0].1, true));
    assert_eq!(c.column("datanode", 0), [nodes[1].1]);
}

/// Its disk may not be mounted.
#[test]
fn new_directory_at_a_known_address_waits_for_removal_of_the_old_one() {
    let (mut c, mut a, nodes) = cluster(1, 2);
    let (old, slot) = (nodes[0].1, c.slot);
    assert_eq!(refused(&mut c, "x", 0, 8, "d1:1"), ["EEXIST"]);
    pass(&mut c, &a, &nodes[1..], 12);
    assert_eq!(refused(&mut c, "y", 0, 8, "d1:1"), ["EEXIST"]);
    assert_eq!((c.slot, c.rows("pending_handshake").len()), (slot, 0));
    // The address is free as soon as the old one is known to be elsewhere.
    c.register("z", old, 1, "host:7");
    let new = c.register("x", 0, 8, "d1:1");
    assert!(new > old);
    pass(&mut c, &a, &nodes[1..], 12);
    assert_eq!(refused(&mut c, "y", 0, 9, "host:7"), ["EEXIST"]);
    c.ok(&mut a, remove(old, false));
    assert!(c.register("y", 0, 9, "host:7") > new);
}
