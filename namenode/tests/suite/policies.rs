//! What the rules do with the results of replication policies. The system tests evaluate policies.

use crate::datanodes::{cluster, file, pass};
use crate::driver::*;
use overlog::Value;

/// Installs a policy and returns its version.
fn install(c: &mut Driver, a: &mut Client, name: &str, minimum: i64) -> i64 {
    c.ok(
        a,
        cmd(
            "set_policy",
            0,
            "",
            [s(name), s("text"), i(minimum), i(5 * SECOND)],
        ),
    );
    version(c, name)
}

fn version(c: &mut Driver, name: &str) -> i64 {
    let rows = c.rows("policy");
    rows.iter().find(|row| row[0] == s(name)).unwrap()[1]
        .as_int()
        .unwrap()
}

fn step(c: &mut Driver, name: &str, version: i64, ino: i64, replicas: i64) {
    c.feed(
        "policy_step",
        vec![s(name), i(version), list([list([i(ino), i(replicas)])])],
    );
}

#[test]
fn the_highest_override_applies_and_the_file_keeps_its_own_replication() {
    let (mut c, mut a, nodes) = cluster(3, 3);
    file(&mut c, &mut a, "f", &nodes);
    let before = c.lookup(1, "f", false).unwrap();
    let ino = before.ino;
    let (p, q) = (
        install(&mut c, &mut a, "p", 2),
        install(&mut c, &mut a, "q", 1),
    );
    for (name, version, asked, want) in [
        ("p", p, 1, 2),
        ("p", p, -7, 2),
        ("q", q, 1, 2),
        ("q", q, 99, 16),
        ("p", p, 5, 16),
        ("q", q, 0, 5),
        ("p", p - 1, 9, 5),
    ] {
        step(&mut c, name, version, ino, asked);
        assert_eq!(c.column("block", 5), [want], "{name} asked for {asked}");
    }
    assert_eq!(c.attr_of(ino).unwrap(), before);

    c.ok(&mut a, cmd("set_replication", ino, "", [i(4)]));
    c.ok(&mut a, cmd("acquire", ino, "", []));
    c.ok(&mut a, add_block(ino, 65_536));
    c.restart();
    assert_eq!(c.column("block", 5), [5, 5]);
    step(&mut c, "p", p, ino, 0);
    assert_eq!(c.column("block", 5), [4, 4]);
}

#[test]
fn a_removed_policy_stays_until_its_overrides_are_gone() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    file(&mut c, &mut a, "f", &nodes[..2]);
    let ino = c.lookup(1, "f", false).unwrap().ino;
    let first = install(&mut c, &mut a, "p", 2);
    step(&mut c, "p", first, ino, 3);
    c.ok(&mut a, cmd("remove_policy", 0, "", [s("p")]));
    pass(&mut c, &a, &nodes, 2);
    assert_eq!(
        c.rows("policy_status")[0][..4],
        [s("p"), s("removing"), i(2), i(1)]
    );
    let last = version(&mut c, "p");
    step(&mut c, "p", last, ino, 0);
    pass(&mut c, &a, &nodes, 1);
    assert_eq!((c.rows("policy").len(), c.column("block", 5)), (0, vec![2]));
    assert_eq!(
        c.err(&mut a, cmd("remove_policy", 0, "", [s("p")])),
        "ENOENT"
    );
}

#[test]
fn a_policy_recalls_neither_a_delegation_nor_a_write_lease() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    let dir = Attr::from(&c.ok(&mut a, cmd("mkdir", 1, "d", [i(0o755), i(0), b(true)]))[1]).ino;
    let ino = Attr::from(&c.ok(&mut a, create_with(dir, "f", true, true, 0))[1]).ino;
    let block = c.ok(&mut a, add_block(ino, 0))[1].as_int().unwrap();
    for (conn, node) in &nodes[..2] {
        c.received(conn, *node, &[(block, 1, 0)], &[]);
    }
    let version = install(&mut c, &mut a, "p", 2);
    step(&mut c, "p", version, ino, 3);
    pass(&mut c, &a, &nodes, 8);
    assert_eq!(
        (c.column("block", 5), c.column("delegation", 0)),
        (vec![3], vec![dir])
    );
    assert_eq!(c.count_sent("a", "recall"), 0);
}

#[test]
fn read_rates_add_up_by_file_and_demand_expires() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let block = file(&mut c, &mut a, "f", &nodes);
    let ino = c.lookup(1, "f", false).unwrap().ino;
    for (conn, node) in &nodes {
        let rates = list([list([i(block), i(700)]), list([i(999), i(5)])]);
        c.feed("reports_reads", vec![Value::addr(conn), i(*node), rates]);
    }
    assert_eq!(c.rows("read_rate"), [[i(ino), i(1_400)]]);

    let announce =
        |readers, start, end| cmd("announce_demand", ino, "", [i(readers), i(start), i(end)]);
    let now = c.wall;
    assert_eq!(c.err(&mut a, announce(9, 1, 2)), "EINVAL");
    c.ok(&mut a, announce(9, now, now + 2 * SECOND));
    c.ok(&mut a, announce(8, now + 1, now + 60 * SECOND));
    pass(&mut c, &a, &nodes, 3);
    assert_eq!(c.column("demand", 1), [8]);
    c.ok(&mut a, announce(0, 0, 0));
    assert_eq!(c.rows("demand").len(), 0);
}
