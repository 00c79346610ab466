//! The rate and order of re-replication.

use crate::datanodes::{Nodes, cluster, pass};
use crate::driver::*;
use crate::helpers::*;
use overlog::Value;

const MIB: i64 = 1 << 20;

/// Closed files of one block of this length, which these nodes have.
fn files(c: &mut Driver, a: &mut Client, count: i64, length: i64, nodes: &Nodes) -> Vec<i64> {
    fn all(
        c: &mut Driver,
        a: &mut Client,
        commands: impl Iterator<Item = Command>,
    ) -> Vec<Vec<Value>> {
        let commands = Vec::from_iter(commands);
        let answers = commands.chunks(100).flat_map(|some| c.batch(a, some));
        answers.map(Result::unwrap).collect()
    }
    let create = |n: i64| {
        let args = [
            s("file"),
            i(0o644),
            i(0),
            b(true),
            b(true),
            i(64 * MIB),
            i(0),
            i(0),
        ];
        cmd("create", 1, &format!("f{n}-{length}"), args)
    };
    let made = all(c, a, (0..count).map(create));
    let inodes = Vec::from_iter(made.iter().map(|made| Attr::from(&made[1]).ino));
    let add = |ino: &i64| cmd("add_block", *ino, "", [i(0), none()]);
    let added = all(c, a, inodes.iter().map(add));
    let blocks = Vec::from_iter(
        added
            .iter()
            .map(|added| Block::from(added.as_slice()).block),
    );
    let told = Vec::from_iter(blocks.iter().map(|block| (*block, 1, length)));
    for (conn, node) in nodes {
        c.received(conn, *node, &told, &[]);
    }
    let close = |(ino, told): (&i64, &ReportedReplica)| last_commit(*ino, length, &[*told]);
    all(c, a, inodes.iter().zip(&told).map(close));
    blocks
}

fn copied(c: &mut Driver) -> Vec<i64> {
    let blocks = c.copies().iter().map(|copy| copy.1).collect();
    c.sent.clear();
    blocks
}

#[test]
fn repair_starves_no_block() {
    let (mut c, mut a, nodes) = cluster(2, 3);
    let blocks = files(&mut c, &mut a, 300, 100, &nodes[..1].to_vec());
    c.sent.clear();
    pass(&mut c, &a, &nodes, 1);
    assert_eq!(copied(&mut c), blocks[..256], "the first second's");
    pass(&mut c, &a, &nodes, 1);
    assert_eq!(copied(&mut c), blocks[256..]);
    pass(&mut c, &a, &nodes, 2);
    assert_eq!(copied(&mut c), [0; 0], "all are under way");
}

#[test]
fn unrepairable_blocks_do_not_delay_other_repairs() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let big = files(&mut c, &mut a, 260, MIB, &nodes[..1].to_vec());
    let small = files(&mut c, &mut a, 3, 100, &nodes[..1].to_vec());
    // The other node has room for the small ones only.
    let room = vec![Value::addr("d2"), i(nodes[1].1), i(1 << 40), i(MIB)];
    c.sent.clear();
    for _ in 0..3 {
        c.feed("heartbeat", room.clone());
        c.pass(1);
    }
    assert_eq!(copied(&mut c), small);
    assert_eq!(c.rows("under_replicated").len(), big.len() + small.len());
}

#[test]
fn repair_bytes_in_flight_are_bounded() {
    let (mut c, mut a, nodes) = cluster(2, 2);
    let blocks = files(&mut c, &mut a, 8, 64 * MIB, &nodes[..1].to_vec());
    c.sent.clear();
    pass(&mut c, &a, &nodes, 5);
    assert_eq!(copied(&mut c), blocks[..3]);
    for block in &blocks[..3] {
        c.received("d2", nodes[1].1, &[(*block, 1, 64 * MIB)], &[]);
    }
    pass(&mut c, &a, &nodes, 2);
    assert_eq!(
        copied(&mut c),
        blocks[3..6],
        "as soon as the first are there"
    );
}
