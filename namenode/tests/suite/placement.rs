//! Replica placement across hosts and racks, and moves that restore it.

use crate::datanodes::{Nodes, file, pass};
use crate::driver::*;
use crate::helpers::*;
use overlog::Value;
use std::collections::{BTreeMap, BTreeSet};

/// Hosts and racks of nodes.
type Sites = BTreeMap<i64, (&'static str, &'static str)>;

/// Nodes on these hosts in these racks, which have reported that they have nothing.
fn cluster(
    replication: i64,
    sites: &[(&'static str, &'static str)],
) -> (Driver, Client, Nodes, Sites) {
    let mut c = Driver::new(replication);
    let (mut nodes, mut all) = (Nodes::new(), Sites::new());
    for (at, site) in sites.iter().enumerate() {
        let conn = format!("d{}", at + 1);
        let node = join_at(&mut c, *site, &conn, 0, at as i64 + 1);
        nodes.push((conn, node));
        all.insert(node, *site);
    }
    let client = c.client("a");
    c.pass(1);
    (c, client, nodes, all)
}

fn join_at(c: &mut Driver, site: (&str, &str), conn: &str, node: i64, nonce: i64) -> i64 {
    let node = c.register_from(site, conn, node, nonce, &format!("{conn}:1"));
    c.report(conn, node, (true, true), &[]);
    node
}

/// The nodes that get each of some new blocks.
fn placed(c: &mut Driver, a: &mut Client, count: i64) -> Vec<Vec<i64>> {
    let ino = c.attr(a, create_with(1, "placed", true, true, 0)).ino;
    let add = |n: i64| {
        let added = c.ok(a, add_block(ino, n * 65_536));
        Block::from(added.as_slice()).nodes
    };
    (0..count).map(add).collect()
}

fn distinct(sites: &Sites, nodes: &[i64]) -> (usize, usize) {
    let hosts: BTreeSet<&str> = nodes.iter().map(|node| sites[node].0).collect();
    let racks: BTreeSet<&str> = nodes.iter().map(|node| sites[node].1).collect();
    (hosts.len(), racks.len())
}

/// Nodes that have a block whole.
fn holders_of(c: &mut Driver, block: i64) -> Vec<i64> {
    let rows = c.rows("valid");
    let mut all: Vec<i64> = rows
        .iter()
        .filter(|row| row[0] == i(block))
        .map(|row| row[1].as_int().unwrap())
        .collect();
    all.sort_unstable();
    all
}

/// Lets nodes obey for so many seconds; how many orders they got.
fn execute_orders(c: &mut Driver, a: &Client, nodes: &Nodes, seconds: i64) -> usize {
    let mut orders = 0;
    for _ in 0..seconds {
        c.sent.clear();
        pass(c, a, nodes, 1);
        // A finished copy starts further ones.
        while let (copies, deletions) = (c.copies(), c.deletions())
            && copies.len() + deletions.len() > 0
        {
            orders += copies.len() + deletions.len();
            c.sent.clear();
            for (conn, node) in nodes {
                let here = copies.iter().filter(|copy| copy.4 == *node);
                let came = Vec::from_iter(here.map(|copy| (copy.1, copy.2, copy.3)));
                let here = deletions.iter().filter(|deletion| deletion.0 == *conn);
                let gone = Vec::from_iter(here.map(|deletion| deletion.1));
                if came.len() + gone.len() > 0 {
                    c.received(conn, *node, &came, &gone);
                }
            }
        }
    }
    orders
}

#[test]
fn a_new_block_goes_to_several_hosts_and_racks() {
    let sites = [
        ("h1", "r1"),
        ("h1", "r1"),
        ("h2", "r1"),
        ("h2", "r1"),
        ("h3", "r2"),
        ("h3", "r2"),
    ];
    for (replication, wanted) in [(1, (1, 1)), (2, (2, 2)), (3, (3, 2)), (4, (3, 2))] {
        let (mut c, mut a, nodes, sites) = cluster(replication, &sites);
        let blocks = placed(&mut c, &mut a, 48);
        for block in &blocks {
            assert_eq!(block.len() as i64, replication);
            assert_eq!(distinct(&sites, block), wanted, "{block:?}");
        }
        let used: BTreeSet<i64> = blocks.into_iter().flatten().collect();
        assert_eq!(used.len(), nodes.len(), "each gets some");
    }
}

#[test]
#[ignore = "runs in `.ci/long rules`"]
fn a_sample_of_a_large_cluster_places_as_well_as_all_of_it() {
    let name = |n: usize| &*n.to_string().leak();
    // One rack, a second one with a single DataNode, and many.
    for (per_rack, racks) in [(80, 1), (79, 2), (8, 3)] {
        let all =
            Vec::from_iter((0..80).map(|n| (name(n.min(78) / 2 + n / 79), name(n / per_rack))));
        let (mut c, mut a, nodes, sites) = cluster(3, &all);
        let ino = c.attr(&mut a, create_with(1, "f", true, true, 0)).ino;
        let (mut used, mut fewest) = (BTreeSet::new(), usize::MAX);
        for round in 0..5 {
            pass(&mut c, &a, &nodes, 1);
            let add = |n: i64| add_block(ino, (round * 30 + n) * 65_536);
            let mut of_round = BTreeSet::new();
            for added in c.batch(&mut a, &Vec::from_iter((0..30).map(add))) {
                let block = Block::from(added.unwrap().as_slice()).nodes;
                assert_eq!(distinct(&sites, &block), (3, racks), "{block:?}");
                of_round.extend(block);
            }
            fewest = fewest.min(of_round.len());
            used.extend(of_round);
        }
        assert!(fewest < 40, "{fewest} DataNodes are no sample");
        assert!(used.len() > 60, "only {} got blocks", used.len());

        let block = file(&mut c, &mut a, "short", &nodes[..1]);
        execute_orders(&mut c, &a, &nodes, 3);
        assert_eq!(distinct(&sites, &holders_of(&mut c, block)), (3, racks));
    }
}

#[test]
fn host_is_reused_when_no_other_has_free_space() {
    let sites = [("h1", "r"), ("h1", "r"), ("h2", "r"), ("h3", "r")];
    let (mut c, mut a, nodes, sites) = cluster(3, &sites);
    let full = |n: usize| {
        let room = [i(1 << 40), i(100)];
        let (conn, node) = &nodes[n];
        [vec![overlog::Value::addr(conn), i(*node)], room.to_vec()].concat()
    };
    c.feed("heartbeat", full(2));
    for block in placed(&mut c, &mut a, 8) {
        assert_eq!((block.len(), distinct(&sites, &block).0), (3, 2));
    }
}

#[test]
fn single_host_cluster_moves_no_replicas() {
    let (mut c, mut a, nodes, _) = cluster(3, &[("h", "r"); 4]);
    let block = file(&mut c, &mut a, "f", &nodes[..3]);
    assert_eq!(execute_orders(&mut c, &a, &nodes, 5), 0);
    assert_eq!(c.rows("spread").len(), 1);
    assert_eq!(c.rows("spread")[0], [block, 3, 1, 1].map(i));
}

#[test]
fn replicas_that_share_a_host_are_moved_apart_once() {
    let sites = [("h1", "r"), ("h1", "r"), ("h2", "r")];
    let (mut c, mut a, nodes, _) = cluster(2, &sites);
    let block = file(&mut c, &mut a, "f", &nodes[..2]);
    c.sent.clear();
    pass(&mut c, &a, &nodes, 1);
    assert_eq!(
        c.copies().iter().map(|o| o.4).collect::<Vec<_>>(),
        [nodes[2].1]
    );
    assert_eq!(c.deletions(), [], "not before the copy is there");
    c.received("d3", nodes[2].1, &[(block, 1, 100)], &[]);
    assert_eq!(execute_orders(&mut c, &a, &nodes, 2), 1);
    assert_eq!(holders_of(&mut c, block), [nodes[0].1, nodes[2].1]);
    assert_eq!(execute_orders(&mut c, &a, &nodes, 60), 0, "it rests");
}

#[test]
fn replicas_that_are_all_in_one_rack_are_moved_apart_once() {
    let sites = [("h1", "r1"), ("h2", "r1"), ("h3", "r1"), ("h4", "r2")];
    let (mut c, mut a, nodes, sites) = cluster(3, &sites);
    let block = file(&mut c, &mut a, "f", &nodes[..3]);
    assert_eq!(
        execute_orders(&mut c, &a, &nodes, 4),
        2,
        "a copy and a removal"
    );
    let now = holders_of(&mut c, block);
    assert_eq!((now.len(), distinct(&sites, &now)), (3, (3, 2)));
    assert_eq!(execute_orders(&mut c, &a, &nodes, 60), 0, "it rests");
}

#[test]
fn a_file_that_is_being_written_is_not_moved() {
    let sites = [("h1", "r"), ("h1", "r"), ("h2", "r")];
    let (mut c, mut a, nodes, _) = cluster(2, &sites);
    file(&mut c, &mut a, "f", &nodes[..2]);
    let ino = c.rows("block")[0][1].as_int().unwrap();
    c.ok(&mut a, cmd("acquire", ino, "", []));
    assert_eq!(execute_orders(&mut c, &a, &nodes, 5), 0);
    c.ok(&mut a, cmd("release", ino, "", []));
    assert_eq!(execute_orders(&mut c, &a, &nodes, 5), 2);
}

#[test]
#[ignore = "runs in `.ci/long rules`"]
fn placement_scan_visits_all_blocks() {
    let sites = [("h1", "r"), ("h1", "r"), ("h2", "r")];
    let (mut c, mut a, nodes, sites) = cluster(2, &sites);
    let ino = c.attr(&mut a, create_with(1, "f", true, true, 0)).ino;
    let mut told: Vec<ReportedReplica> = vec![];
    for first in 0..3 {
        let add = |n: i64| {
            cmd(
                "add_block",
                ino,
                "",
                [i((first * 200 + n) * 65_536), none()],
            )
        };
        let commands: Vec<Command> = (0..200).map(add).collect();
        for added in c.batch(&mut a, &commands) {
            told.push((Block::from(added.unwrap().as_slice()).block, 1, 0));
        }
    }
    for (conn, node) in &nodes[..2] {
        c.received(conn, *node, &told, &[]);
    }
    c.ok(&mut a, cmd("release", ino, "", []));
    execute_orders(&mut c, &a, &nodes, 6);
    for (block, _, _) in told {
        let now = holders_of(&mut c, block);
        assert_eq!((now.len(), distinct(&sites, &now).0), (2, 2));
    }
    assert_eq!(execute_orders(&mut c, &a, &nodes, 4), 0, "it rests");
}

/// Nodes come and go on hosts of several racks, one of them with nodes that name different racks. Whenever they stay as
/// they are, copying ends, and the replicas are as far apart as can be.
#[test]
fn placement_converges_as_datanodes_join_and_leave() {
    let sites = [
        ("h1", "r1"),
        ("h1", "r1"),
        ("h2", "r1"),
        ("h2", "r2"),
        ("h3", "r2"),
        ("h4", "r3"),
        ("h4", "r3"),
    ];
    let (mut c, mut a, nodes, sites) = cluster(3, &sites);
    let blocks: Vec<i64> = (0..8)
        .map(|n| file(&mut c, &mut a, &format!("f{n}"), &nodes[..3]))
        .collect();
    let mut alive: BTreeSet<usize> = (0..nodes.len()).collect();
    let mut chance: u64 = 7;
    for _ in 0..16 {
        chance = chance
            .wrapping_mul(6_364_136_223_846_793_005)
            .wrapping_add(1);
        let at = (chance >> 33) as usize % nodes.len();
        let (conn, node) = &nodes[at];
        if alive.len() > 3 && alive.remove(&at) {
            // What it had is still on its disk when it comes back.
        } else if alive.insert(at) {
            let had: Vec<ReportedReplica> = blocks.iter().map(|block| (*block, 1, 100)).collect();
            let nonce = at as i64 + 1;
            c.register_from(sites[node], conn, *node, nonce, &format!("{conn}:1"));
            c.report(
                conn,
                *node,
                (true, true),
                &had[..(chance >> 40) as usize % 8],
            );
        }
        let now: Nodes = alive.iter().map(|at| nodes[*at].clone()).collect();
        execute_orders(&mut c, &a, &now, 18);
        assert_eq!(
            execute_orders(&mut c, &a, &now, 4),
            0,
            "it rests with {now:?}"
        );
        let living: Vec<i64> = now.iter().map(|(_, node)| *node).collect();
        let (hosts, racks) = distinct(&sites, &living);
        for block in &blocks {
            let having = holders_of(&mut c, *block);
            let (on, within) = distinct(&sites, &having);
            assert_eq!((having.len(), on), (3, hosts.min(3)), "{having:?}");
            assert!(
                hosts < 3 || within >= racks.min(2),
                "{having:?} of {living:?}"
            );
        }
    }
}

#[test]
fn the_first_block_of_a_new_file_has_the_class_of_its_directory() {
    let (mut c, mut a, nodes, _) = cluster(1, &[("a", "r"), ("b", "r")]);
    let (conn, ssd) = &nodes[1];
    let labels = list([s("ssd"), b(false)]);
    c.feed("reports_labels", vec![Value::addr(conn), i(*ssd), labels]);
    let fast = c.attr(&mut a, mkdir(1, "fast")).ino;
    let policy = "trusted.hdfs.storage_policy";
    c.ok(&mut a, setxattr(fast, policy, Some(s("ALL_SSD")), None));
    let below = c.attr(&mut a, mkdir(fast, "below")).ino;
    for name in ["f", "g", "h"] {
        let creates = [1, fast, below].map(|dir| crate::blocks::create_with_block(dir, name));
        let first_block = |answer: Answer| {
            let block = [&[s("block")], answer.unwrap()[2].as_list().unwrap()].concat();
            Block::from(block.as_slice()).nodes
        };
        let placed = Vec::from_iter(c.batch(&mut a, &creates).into_iter().map(first_block));
        assert_eq!(placed, [[nodes[0].1], [*ssd], [*ssd]]);
    }
}
