//! The search for data that was coded or copied after a backup. Finishing a restore must not delete any of it.

use crate::datanodes::pass;
use crate::driver::*;
use crate::helpers::*;
use crate::restore::{AGE, finish, lists, restore};
use crate::stripes::{Archive, BUDGET, LENGTH, PART_GENERATION, PART_LENGTH, many, offset_of};
use overlog::Value;

/// A restored archive whose blocks the lost history has coded as 2+1.
struct Restored {
    archive: Archive,
    /// The first ID of the lost history.
    newer: i64,
}

impl Restored {
    fn new(c: Driver, blocks: i64) -> Restored {
        let mut archive = Archive::new(c, 3, blocks);
        let newer = restore(&mut archive.c, AGE);
        archive.c.restart_within(BUDGET, |_, _| ());
        Restored { archive, newer }
    }

    /// The block report of a DataNode that has a part of each of these blocks.
    fn rejoin(&mut self, index: usize, blocks: &[i64]) {
        let first = self.newer + index as i64;
        let part = |block: &i64| (first + block, PART_GENERATION, PART_LENGTH);
        let parts = Vec::from_iter(blocks.iter().map(part));
        self.archive.rejoin(index, &parts);
        lists(&mut self.archive.c, &self.archive.nodes[index], &[]);
    }

    fn send(&mut self, index: usize, event: &str, entries: &[Value]) {
        let (conn, node) = &self.archive.nodes[index];
        let row = vec![Value::addr(conn), i(*node), list(entries.to_vec())];
        self.archive.c.feed(event, row);
    }

    /// The whole answer to the leader's request for positions.
    fn report_stripes(&mut self, index: usize, blocks: &[i64]) {
        let stripe = |block: &i64| list([*block, self.newer + block, 2, 1, 1, LENGTH, 7].map(i));
        let stripes = Vec::from_iter(blocks.iter().map(stripe));
        for some in stripes.chunks(500).chain([&[][..]]) {
            self.send(index, "reports_stripes", some);
        }
    }

    /// All DataNodes rejoin with a part of each block, and are asked for positions.
    fn rejoin_all(&mut self) -> (Client, Vec<i64>) {
        let blocks = self.archive.blocks.clone();
        (0..3).for_each(|index| self.rejoin(index, &blocks));
        let a = self.archive.c.client("a");
        self.pass(&a, 2);
        (a, blocks)
    }

    fn pass(&mut self, a: &Client, seconds: i64) {
        pass(&mut self.archive.c, a, &self.archive.nodes, seconds);
    }

    /// Repeats the command like a client, for so many seconds. Returns its last answer.
    fn finish(&mut self, a: &mut Client, seconds: i64) -> Answer {
        for _ in 0..seconds {
            match self.archive.c.run_one(a, finish(false)) {
                Err(errno) if errno == "EAGAIN" => self.pass(a, 1),
                answer => return answer,
            }
        }
        Err("EAGAIN".into())
    }

    fn stripes(&mut self) -> Vec<i64> {
        self.archive.c.column("stripe", 0)
    }
}

fn refused(errno: &str) -> Answer {
    Err(errno.into())
}

#[test]
fn the_finish_waits_until_every_datanode_has_read_its_labels() {
    let r = &mut Restored::new(without_invariants(), 2);
    let (a, blocks) = &mut r.rejoin_all();
    assert_eq!(r.archive.c.count_sent("d1", "order_report_positions"), 1);
    assert_eq!(r.finish(a, 5), refused("EAGAIN"));
    r.report_stripes(0, &blocks[..1]);
    r.report_stripes(1, &blocks[..1]);
    assert_eq!(r.finish(a, 5), refused("EAGAIN"));
    assert_eq!(r.stripes(), blocks[..1]);
    r.report_stripes(2, blocks);
    assert_eq!(r.finish(a, 5), Ok(vec![]));
    assert_eq!(r.stripes(), *blocks);
}

#[test]
fn a_new_leader_waits_for_the_datanodes_that_had_reported_to_the_old_one() {
    let r = &mut Restored::new(without_invariants(), 2);
    let (_, blocks) = r.rejoin_all();
    r.archive.c.restart();
    r.rejoin(0, &blocks);
    let a = &mut r.archive.c.client("b");
    pass(&mut r.archive.c, a, &r.archive.nodes[..1], 1);
    r.report_stripes(0, &blocks);
    pass(&mut r.archive.c, a, &r.archive.nodes[..1], 60);
    assert_eq!(r.finish(a, 1), refused("EBUSY"));
    (1..3).for_each(|index| r.rejoin(index, &blocks));
    assert_eq!(r.finish(a, 3), refused("EAGAIN"));
    (1..3).for_each(|index| r.report_stripes(index, &blocks));
    assert_eq!(r.finish(a, 5), Ok(vec![]));
    assert_eq!(r.stripes(), blocks);
}

#[test]
fn a_backup_from_before_the_upgrade_needs_the_new_level_to_finish() {
    let mut c = without_invariants();
    c.restart_with(|table, rows| match table {
        "rule_level" => *rows = vec![overlog::Row::new(&[i(2)])],
        "last_block" => rows.clear(),
        _ => {}
    });
    let r = &mut Restored::new(c, 2);
    let (a, blocks) = &mut r.rejoin_all();
    (0..3).for_each(|index| r.report_stripes(index, blocks));
    r.pass(a, 3);
    assert_eq!((r.finish(a, 1), r.stripes()), (refused("EBUSY"), vec![]));
    let c = &mut r.archive.c;
    let namenodes = list(c.column("namenode", 0).into_iter().map(i));
    crate::restore::by_leader(c, "set_level", 0, list([i(3), namenodes]));
    assert_eq!(r.finish(a, 5), Ok(vec![]));
    assert_eq!(r.stripes(), *blocks);
}

#[test]
fn a_restore_tracks_more_unknown_parts_and_refuses_to_finish_beyond_that() {
    let lowered = || with_limit_unchecked("MAX_UNKNOWN", 50);
    let r = &mut Restored::new(lowered(), 800);
    let (a, blocks) = &mut r.rejoin_all();
    (0..3).for_each(|index| r.report_stripes(index, blocks));
    assert_eq!(r.finish(a, 10), Ok(vec![]));
    assert_eq!(r.stripes(), *blocks);

    let r = &mut Restored::new(lowered(), 1_500);
    let (a, _) = &mut r.rejoin_all();
    (0..3).for_each(|index| r.report_stripes(index, &[]));
    assert_eq!(r.finish(a, 10), refused("EBUSY"));
}

#[test]
fn many_stripes_are_adopted_in_small_steps_behind_many_incomplete_ones() {
    let r = &mut Restored::new(without_invariants(), many());
    let blocks = r.archive.blocks.clone();
    let complete = &blocks[blocks.len() * 9 / 10..];
    let held = [&blocks, complete, complete];
    (0..3).for_each(|index| r.rejoin(index, held[index]));
    let a = &mut r.archive.c.client("a");
    r.pass(a, 2);
    (0..3).for_each(|index| r.report_stripes(index, held[index]));
    assert_eq!(r.finish(a, many() / 50), Ok(vec![]));
    assert_eq!(r.stripes(), complete);
}

#[test]
fn many_copies_are_adopted_in_small_steps_behind_many_unneeded_ones() {
    let r = &mut Restored::new(without_invariants(), many());
    let (file, newer, blocks) = (r.archive.file, r.newer, r.archive.blocks.clone());
    let (kept, gone) = blocks.split_at(blocks.len() * 9 / 10);
    let copies = Vec::from_iter(blocks.iter().map(|block| newer + block));
    for (index, stored) in [kept, &copies, &[]].into_iter().enumerate() {
        let replicas = Vec::from_iter(stored.iter().map(|block| (*block, 1, LENGTH)));
        r.archive.rejoin(index, &replicas);
        lists(&mut r.archive.c, &r.archive.nodes[index], &[]);
    }
    let a = &mut r.archive.c.client("a");
    r.pass(a, 2);
    let position = |block: &i64| list([newer + block, file, offset_of(*block)].map(i));
    for some in Vec::from_iter(blocks.iter().map(position)).chunks(500) {
        r.send(1, "reports_block_positions", some);
    }
    (0..3).for_each(|index| r.report_stripes(index, &[]));
    assert_eq!(r.finish(a, many() / 50), Ok(vec![]));
    let adopted = gone.iter().map(|block| newer + block);
    let expected = Vec::from_iter(kept.iter().copied().chain(adopted));
    assert_eq!(r.archive.c.column("fileblock", 2), expected);
}

#[test]
fn the_finish_waits_for_copies_after_the_removal_of_a_silent_datanode() {
    let r = &mut Restored::new(without_invariants(), 1);
    let (file, copy) = (r.archive.file, r.newer + 1);
    let (live, silent) = (r.archive.nodes[..2].to_vec(), r.archive.nodes[2].1);
    for (index, node) in live.iter().enumerate() {
        r.archive.rejoin(index, &[(copy, 1, LENGTH)]);
        lists(&mut r.archive.c, node, &[]);
    }
    let a = &mut r.archive.c.client("a");
    pass(&mut r.archive.c, a, &live, 2);
    let position = list([copy, file, 0].map(i));
    r.send(0, "reports_block_positions", &[position]);
    (0..2).for_each(|index| r.report_stripes(index, &[]));
    pass(&mut r.archive.c, a, &live, 60);
    let remove = cmd("remove_datanode", 0, "", [i(silent), b(true)]);
    r.archive.c.ok(a, remove);
    r.archive.nodes = live;
    assert_eq!(r.finish(a, 5), Ok(vec![]));
    assert_eq!(r.archive.c.column("fileblock", 2), [copy]);
}
