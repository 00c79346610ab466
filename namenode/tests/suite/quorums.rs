//! The quorum views of one node during a membership change, compared with a recount of the messages that it was given.

use super::paxos_mutants::Mutant;
use super::{MS, Rng, addr, int, program_with, seed};
use crate::lockstep::{Lockstep, Plans};
use overlog::api::{Options, Time};
use overlog::{Row, Value};
use std::collections::{BTreeMap, BTreeSet};
use std::panic::{AssertUnwindSafe, catch_unwind};

/// The members of slots 1 and 2, and those from slot 3 on. Node 6 is in neither set.
const OLD: &[i64] = &[1, 2, 3];
const NEW: &[i64] = &[1, 3, 4, 5];
const FACTS: &str = r#"
    membership(0, [1, 2, 3]); membership(3, [1, 3, 4, 5]); next_namenode(7);
    namenode(1, 1, "", @"n1"); namenode(2, 2, "", @"n2"); namenode(3, 3, "", @"n3");
    namenode(4, 4, "", @"n4"); namenode(5, 5, "", @"n5");
    table published(Until: int) keys() volatile;
    published(Until) :- lease_expiry(_, Until);"#;

/// Node 1. Its messages are lost.
struct Probe {
    planned: Plans,
    node: Lockstep,
    now: i64,
}

impl Probe {
    fn start(planned: &Plans, bootstrap: bool) -> Probe {
        let mut probe = Probe {
            planned: planned.clone(),
            node: Lockstep::of(planned, Options::new(addr(0))).unwrap(),
            now: 1_000 * MS,
        };
        probe.node.start(true, probe.time()).unwrap();
        probe.tell("timing_configured", &[250 * MS, 200 * MS].map(Value::Int));
        probe.tell("node_identity", &[addr(0), Value::Bool(bootstrap)]);
        probe
    }

    fn time(&self) -> Time {
        Time {
            wall_ns: self.now,
            mono_ns: self.now,
        }
    }

    fn tell(&mut self, event: &str, row: &[Value]) {
        let rel = self.planned.program().find(event).unwrap();
        let input = vec![(rel, Row::new(row))];
        let out = self.node.run(input, self.time()).unwrap();
        assert_eq!((out.errors, out.conflicts), Default::default());
    }

    /// Delivers a peer's reply for a ballot of node 1.
    fn reply(&mut self, event: &str, from: i64, round: i64, rest: &[Value]) {
        let ballot = Value::list(vec![Value::Int(round), Value::Int(1)]);
        self.tell(
            event,
            &[&[addr(0), Value::Int(from), ballot], rest].concat(),
        );
    }

    /// The first column of a relation.
    fn column(&mut self, relation: &str) -> Vec<Value> {
        let rel = self.planned.program().find(relation).unwrap();
        let rows = self.node.rows(rel).unwrap();
        rows.iter().map(|row| row.values()[0].clone()).collect()
    }
}

fn noop() -> Value {
    Value::list(vec![Value::Int(0), Value::list(vec![])])
}

fn is_majority(nodes: &BTreeSet<i64>, members: &[i64]) -> bool {
    let (present, absent): (Vec<i64>, Vec<i64>) = members.iter().partition(|n| nodes.contains(n));
    present.len() > absent.len()
}

/// A sender, and the round of its ballot. Round 2 is current.
fn draw(rng: &mut Rng) -> (i64, i64) {
    (1 + rng.span(6), if rng.one_in(4) { 1 } else { 2 })
}

fn check_promises(probe: &mut Probe, rng: &mut Rng) {
    let none = Value::list(vec![]);
    let promise = [Value::Int(0), none.clone()];
    // The first campaign gets promises that must not count for the second.
    probe.tell("start_election", std::slice::from_ref(&none));
    probe.reply("promise", 2, 1, &promise);
    probe.reply("promise", 3, 1, &promise);
    probe.tell("start_election", &[none]);
    let mut promised = BTreeSet::new();
    while !(is_majority(&promised, OLD) && is_majority(&promised, NEW)) {
        assert_eq!(probe.column("leading"), [], "{promised:?}");
        let (from, round) = draw(rng);
        probe.reply("promise", from, round, &promise);
        promised.extend((round == 2).then_some(from));
    }
    assert_eq!(probe.column("leading").len(), 1, "{promised:?}");
}

fn check_votes(probe: &mut Probe, rng: &mut Rng) {
    probe.reply("vote", 1, 2, &[Value::Int(1)]);
    probe.reply("vote", 2, 2, &[Value::Int(1)]);
    probe.tell("decided", &[Value::Int(1), noop()]);
    probe.tell("propose", &[noop()]);
    probe.tell("propose", &[noop()]);
    let mut slots = [(2, OLD, BTreeSet::new()), (3, NEW, BTreeSet::new())];
    for _ in 0..40 {
        let (from, round) = draw(rng);
        let (slot, _, voted) = &mut slots[rng.below(2)];
        probe.reply("vote", from, round, &[Value::Int(*slot)]);
        voted.extend((round == 2).then_some(from));
        let open = slots.iter().filter(|s| !is_majority(&s.2, s.1));
        let open: Vec<Value> = open.map(|s| Value::Int(s.0)).collect();
        assert_eq!(probe.column("open"), open, "{slots:?}");
        let waiting = (open == [Value::Int(2)]).then_some(Value::Int(3));
        assert_eq!(probe.column("agreed"), waiting.as_slice(), "{slots:?}");
    }
}

fn check_acks(probe: &mut Probe, rng: &mut Rng) {
    let elected = probe.now;
    let mut acked = BTreeMap::from([(1, i64::MAX)]);
    for _ in 0..30 {
        probe.now += 10 * MS;
        let ((from, round), sent) = (draw(rng), elected + rng.span(probe.now - elected));
        let ack = [Value::Int(sent), Value::Int(0), Value::Bool(false)];
        probe.reply("heartbeat_ack", from, round, &ack);
        if round == 2 {
            let latest = acked.entry(from).or_insert(sent);
            *latest = sent.max(*latest);
        }
        let has_quorums = |time: &i64| {
            let since = acked.iter().filter(|(_, sent)| *sent >= time);
            let nodes = since.map(|(node, _)| *node).collect();
            is_majority(&nodes, OLD) && is_majority(&nodes, NEW)
        };
        let newest = acked.values().copied().filter(has_quorums).max();
        let expected = newest.map_or(elected, |sent| sent + 200 * MS);
        assert_eq!(int(&probe.column("leased")[0]), expected, "{acked:?}");
        let published = int(&probe.column("published")[0]);
        assert_eq!(published, newest.map_or(0, |_| expected), "{acked:?}");
    }
    // No follower of the new member set has acknowledged a heartbeat.
    probe.tell("decided", &[Value::Int(2), noop()]);
    let membership = probe.planned.program().find("membership").unwrap();
    let members = Value::list(vec![Value::Int(1), Value::Int(7)]);
    probe
        .node
        .insert(membership, Row::new(&[Value::Int(70), members]));
    probe.tell("heartbeat_timer", &[Value::Int(probe.now)]);
    assert_eq!(probe.column("published"), [Value::Int(0)]);
}

fn check_quorums(planned: &Plans) {
    for case in 0..12 {
        let mut rng = Rng(seed().wrapping_mul(3_000_017) + case);
        let mut probe = Probe::start(planned, false);
        check_promises(&mut probe, &mut rng);
        check_votes(&mut probe, &mut rng);
        check_acks(&mut probe, &mut rng);
    }
}

#[test]
fn quorums_count_each_member_once_per_ballot() {
    check_quorums(&program_with(FACTS, None));
}

#[test]
fn miscounted_member_sets_are_detected() {
    for (name, from, to) in [
        (
            "votes of non-members count",
            "slot_members(Slot, Members), contains(Members, Node);",
            "slot_members(Slot, _);",
        ),
        (
            "promises count for every member set",
            "promised_by(Node), voter(From, Node);",
            "promised_by(Node), membership(From);",
        ),
        (
            "one member set grants a lease",
            "lease_computed(min<Until>)",
            "lease_computed(max<Until>)",
        ),
    ] {
        let planned = program_with(FACTS, Some(&Mutant { name, from, to }));
        let checked = catch_unwind(AssertUnwindSafe(|| check_quorums(&planned)));
        assert!(checked.is_err(), "{name}");
    }
}

#[test]
fn bootstrap_node_is_node_1_only_until_the_log_lists_a_namenode() {
    let new = program_with("membership(0, [1]);", None);
    assert_eq!(Probe::start(&new, true).column("me"), [Value::Int(1)]);
    assert_eq!(Probe::start(&new, false).column("me"), []);
    let removed = r#"membership(70, [2]); namenode(2, 2, "", @"n2");"#;
    let mut probe = Probe::start(&program_with(removed, None), true);
    assert_eq!(probe.column("me"), []);
    assert_eq!(probe.column("member_address"), [Value::Int(2)]);
}
