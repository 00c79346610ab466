//! The choice among the replicas of a fenced block.

use crate::datanodes::{Nodes, file, pass, with_datanodes};
use crate::driver::*;
use overlog::Value;

/// A file of one block, whose DataNodes were asked for their checksums with generation 2.
struct Fenced {
    c: Driver,
    a: Client,
    nodes: Nodes,
    ino: i64,
    block: i64,
    level: i64,
}

impl Fenced {
    fn start() -> Fenced {
        Fenced::at_level(4)
    }

    fn at_level(level: i64) -> Fenced {
        let (mut c, mut a, nodes) = with_datanodes(Driver::at_level(level), 3);
        let block = file(&mut c, &mut a, "f", &nodes);
        let ino = c.lookup(1, "f", false).unwrap().ino;
        assert_eq!(c.err(&mut a, cmd("request_fence", ino, "", [])), "EIO");
        c.attr(&mut a, cmd("acquire", ino, "", []));
        c.ok(&mut a, cmd("request_fence", ino, "", []));
        c.ok(&mut a, cmd("release", ino, "", []));
        let mut fenced = Fenced {
            c,
            a,
            nodes,
            ino,
            block,
            level,
        };
        fenced.pass(2);
        assert_eq!(fenced.order(), fenced.fence(2, none(), false));
        fenced
    }

    fn pass(&mut self, seconds: i64) {
        self.c.taken();
        pass(&mut self.c, &self.a, &self.nodes, seconds);
    }

    fn fence(&self, generation: i64, checksum: Value, verify: bool) -> Value {
        let columns = [self.block, generation, 1, 100].map(i);
        list([list(columns.into_iter().chain([checksum, b(verify)]))])
    }

    /// The last order.
    fn order(&mut self) -> Value {
        let mut sent = self.c.taken().into_iter();
        let order = match self.level {
            3 => "order_conditional_fence",
            _ => "order_hash_fence",
        };
        let (_, row) = sent.rfind(|(event, _)| event == order).unwrap();
        row[1].clone()
    }

    fn answer(&mut self, node: usize, generation: i64, checksum: i64) {
        let (conn, node) = &self.nodes[node];
        let (event, report) = match self.level {
            3 => ("reports_checksum", vec![self.block, generation, checksum]),
            _ => ("reports_hash", vec![self.block, generation, 100, checksum]),
        };
        let report = list(report.into_iter().map(i));
        (self.c).feed(event, vec![Value::addr(conn), i(*node), report]);
    }

    fn adopt(&mut self, node: usize, generation: i64) {
        let (conn, node) = &self.nodes[node];
        (self.c).received(conn, *node, &[(self.block, generation, 100)], &[]);
    }

    fn generation(&mut self) -> Value {
        self.c.rows("block")[0][2].clone()
    }

    fn has_ended(&mut self) -> bool {
        let tables = [
            "unfenced_file",
            "block_fence",
            "fence_checksum",
            "replica_checksum",
            "due_fence",
        ];
        tables.iter().all(|table| self.c.rows(table).is_empty())
    }
}

#[test]
fn the_most_common_checksum_is_chosen_and_verified() {
    choose_and_verify(Fenced::at_level(3));
}

#[test]
fn the_most_common_hash_is_chosen_and_verified() {
    choose_and_verify(Fenced::start());
}

fn choose_and_verify(mut f: Fenced) {
    for (node, checksum) in [70, 90, 70].into_iter().enumerate() {
        f.answer(node, 2, checksum);
    }
    f.pass(1);
    assert_eq!(f.order(), f.fence(3, some(70), true));
    f.adopt(0, 3);
    f.answer(1, 3, 90);
    f.pass(1);
    assert_eq!(f.generation(), i(1), "a DataNode has yet to answer");
    f.adopt(2, 3);
    f.pass(4);
    assert_eq!(f.generation(), i(3));
    assert!(f.has_ended());
}

#[test]
fn the_choice_is_repeated_if_late_data_changes_every_replica() {
    let mut f = Fenced::start();
    (0..3).for_each(|node| f.answer(node, 2, 70));
    f.pass(1);
    assert_eq!(f.order(), f.fence(3, some(70), false));
    // Answers to the first order do not count for the second.
    (0..3).for_each(|node| f.answer(node, 2, 70));
    f.pass(5);
    assert_eq!(f.order(), f.fence(3, some(70), false));
    (0..3).for_each(|node| f.answer(node, 3, 80));
    f.pass(1);
    assert_eq!(f.order(), f.fence(4, some(80), false));
    assert_eq!(f.generation(), i(1));
}

#[test]
fn a_silent_datanode_delays_the_fence_and_is_then_left_out() {
    let mut f = Fenced::start();
    (0..2).for_each(|node| f.answer(node, 2, 70));
    f.pass(2);
    assert_eq!(f.order(), f.fence(2, none(), false));
    f.pass(1);
    (0..2).for_each(|node| f.adopt(node, 3));
    f.pass(9);
    assert_eq!(f.generation(), i(1));
    f.pass(1);
    assert_eq!(f.generation(), i(3));
}

/// The timers of a server drift apart, so the one that repeats orders usually fires alone.
#[test]
fn a_lost_order_is_repeated() {
    let mut f = Fenced::start();
    f.c.feed("every_second", vec![i(f.c.wall)]);
    assert_eq!(f.order(), f.fence(2, none(), false));
}

#[test]
fn a_finish_from_before_the_last_choice_has_no_effect() {
    let mut f = Fenced::start();
    let proposed = f.c.rows("counter")[0][0].clone();
    (0..3).for_each(|node| f.answer(node, 2, 70));
    f.pass(1);
    let files = list([list([i(f.ino), proposed])]);
    f.c.feed("job_step", vec![s("finish_fence"), i(0), files]);
    assert_eq!(f.generation(), i(1));
    let files = list([list([i(f.ino), f.c.rows("counter")[0][0].clone()])]);
    f.c.feed("job_step", vec![s("finish_fence"), i(0), files]);
    assert_eq!(f.generation(), i(3));
}
