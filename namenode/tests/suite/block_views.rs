//! The views of unhealthy blocks, and the order and pace of re-replication.

use crate::datanodes::{cluster, file, pass};
use crate::driver::*;
use crate::helpers::Random;
use std::collections::{BTreeMap, BTreeSet};

fn int_rows(c: &mut Driver, relation: &str) -> BTreeSet<Vec<i64>> {
    let ints = |row: &Vec<overlog::Value>| row.iter().map(|v| v.as_int().unwrap()).collect();
    c.rows(relation).iter().map(ints).collect()
}

#[test]
fn block_views_agree_with_a_count_of_the_reported_replicas() {
    let (mut c, mut a, nodes) = cluster(2, 4);
    let blocks = ["f", "g", "h"].map(|name| file(&mut c, &mut a, name, &[]));
    let mut rng = Random(7);
    let mut seen = BTreeSet::new();
    for _ in 0..150 {
        let ((conn, node), block) = (&nodes[rng.below(4)], blocks[rng.below(3)]);
        let stored = int_rows(&mut c, "block");
        let ino = stored.iter().find(|row| row[0] == block).unwrap()[1];
        match rng.below(8) {
            0 | 1 => c.received(conn, *node, &[], &[block]),
            2 if c.column("lease", 0).contains(&ino) => {
                c.ok(&mut a, cmd("release", ino, "", []));
            }
            2 => drop(c.ok(&mut a, cmd("acquire", ino, "", []))),
            kind => {
                let (generation, length) =
                    [(0, 0), (1, 50), (1, 100), (2, 100), (1, 200)][kind - 3];
                c.received(conn, *node, &[(block, generation, length)], &[]);
            }
        }
        let (replicas, open) = (int_rows(&mut c, "replica"), c.column("lease", 0));
        let (mut counts, mut short, mut spare) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        for row in &stored {
            let own = replicas.iter().filter(|replica| replica[0] == row[0]);
            let is_valid = |r: &&Vec<i64>| r[2] >= 1 && (r[3] >= 100 || open.contains(&row[1]));
            let (reported, have) = (own.clone().count(), own.filter(is_valid).count() as i64);
            let count = vec![row[0], have, 2];
            short.extend((have < 2).then(|| count.clone()));
            spare.extend((have >= 2 && reported > 2).then(|| count.clone()));
            counts.insert(count);
            seen.insert(have);
        }
        assert_eq!(int_rows(&mut c, "replicas"), counts);
        assert_eq!(int_rows(&mut c, "under_replicated"), short);
        assert_eq!(int_rows(&mut c, "has_spare_replica"), spare);
    }
    assert!(seen.is_superset(&BTreeSet::from([0, 1, 2, 3])), "{seen:?}");
}

#[test]
fn a_new_block_is_missing_only_when_its_report_is_overdue() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let open = c.attr(&mut a, create_with(1, "open", true, true, 0)).ino;
    c.add_block(&mut a, open, 0);
    let [late, lost, absent] = ["f", "g", "h"].map(|name| file(&mut c, &mut a, name, &[]));
    assert_eq!(c.column("missing", 0), [0; 0]);
    let (conn, node) = &nodes[0];
    c.received(conn, *node, &[(late, 1, 100), (lost, 1, 100)], &[]);
    c.received(conn, *node, &[], &[lost]);
    assert_eq!(c.column("missing", 0), [lost]);
    pass(&mut c, &a, &nodes, 3);
    assert_eq!(c.column("missing", 0), [lost, absent]);
    assert!(c.rows("awaited_block").is_empty());
}

#[test]
fn last_replicas_are_copied_first_and_each_finished_copy_starts_the_next() {
    let (mut c, mut a, nodes) = cluster(3, 3);
    // Only one of these fits into the bytes that may be in flight.
    let size = 200 << 20;
    let mut large = |name: &str, holders: &[(String, i64)]| {
        let mut create = create_with(1, name, true, true, 0);
        create.args[5] = i(256 << 20);
        let ino = c.attr(&mut a, create).ino;
        let block = c.add_block(&mut a, ino, 0).block;
        for (conn, node) in holders {
            c.received(conn, *node, &[(block, 1, size)], &[]);
        }
        c.attr(&mut a, commit(ino, size, &[(block, 1, size)]));
        c.ok(&mut a, cmd("release", ino, "", []));
        block
    };
    let (safer, last) = (large("f", &nodes[..2]), large("g", &nodes[..1]));
    c.sent.clear();
    pass(&mut c, &a, &nodes, 1);
    let mut order = Vec::new();
    while let [(_, block, _, _, target)] = c.copies()[..] {
        order.push(block);
        c.sent.clear();
        let (conn, _) = nodes.iter().find(|(_, node)| *node == target).unwrap();
        c.received(conn, target, &[(block, 1, size)], &[]);
    }
    assert_eq!(order, [last, safer, last]);
}

#[test]
fn a_datanode_may_raise_its_format_after_its_block_report() {
    let (mut c, _, nodes) = cluster(1, 1);
    c.sent.clear();
    c.report("d1", nodes[0].1, (true, false), &[]);
    assert_eq!(c.count_sent("d1", "allow_datanode_format"), 0);
    c.report("d1", nodes[0].1, (false, true), &[]);
    assert_eq!(c.count_sent("d1", "allow_datanode_format"), 1);
    c.restart_with(|table, rows| {
        if table == "rule_level" {
            *rows = vec![overlog::packed::Row::new(&[i(1)])];
        }
    });
    let node = c.datanode("d1", 1);
    c.report("d1", node, (true, true), &[]);
    assert_eq!(c.rows("reported").len(), 1);
    assert_eq!(c.count_sent("d1", "allow_datanode_format"), 0);
}

#[test]
fn repeated_block_reports_leave_exactly_the_reported_replicas() {
    let (mut c, mut a, nodes) = cluster(1, 1);
    let (conn, node) = &nodes[0];
    let blocks = Vec::from_iter((0..8).map(|n| file(&mut c, &mut a, &format!("f{n}"), &[])));
    let (mut rng, mut stored) = (Random(3), BTreeMap::new());
    for _ in 0..60 {
        let block = blocks[rng.below(8)];
        match rng.below(4) {
            0 => drop(stored.remove(&block)),
            1 => {}
            _ => drop(stored.insert(
                block,
                (block, 1 + rng.below(2) as i64, 99 + rng.below(2) as i64),
            )),
        }
        let all = Vec::from_iter(stored.values().copied());
        let (first, last) = all.split_at(rng.below(all.len() + 1));
        c.report(conn, *node, (true, false), first);
        c.report(conn, *node, (false, true), last);
        let rows = all
            .iter()
            .map(|(b, g, length)| vec![*b, *node, *g, *length]);
        assert_eq!(int_rows(&mut c, "replica"), rows.collect());
    }
}

#[test]
fn safe_mode_waits_for_the_backfill_which_waits_for_the_reports() {
    for (is_down, seconds) in [(false, 2), (true, 11)] {
        let (mut c, _, _) = cluster(1, 1);
        c.restart();
        c.feed("backfill_state", vec![b(true)]);
        let has_started = |second: &i64| {
            c.pass(1);
            if *second == 1 && !is_down {
                c.datanode("d1", 1);
            }
            c.count_sent("server", "start_backfill") > 0
        };
        assert_eq!((1..20).find(has_started), Some(seconds));
        c.pass(31);
        assert_eq!(c.rows("safe_mode_ended").len(), 0);
        c.feed("backfill_state", vec![b(false)]);
        c.pass(1);
        assert_eq!(c.rows("safe_mode_ended").len(), 1);
    }
}
