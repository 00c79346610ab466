//! The Paxos rules in isolation. Nodes crash and restart, clocks drift, disks lose unsynced data, and the network
//! drops, duplicates and reorders messages.
//!
//! Every step checks that no slot has two values, that at most one leader holds a lease, that this leader has applied
//! all acknowledged slots, and that promises and votes are durable before they are sent.

mod failover;
mod message_batches;
mod mutants;
mod paxos_checks;
mod paxos_mutants;
mod quorums;
mod timed_faults;

use crate::lockstep::{Lockstep, Plans};
use overlog::api::{Change, Message, Options, Output, Time};
use overlog::ir::{RelId, RelKind, TableClass};
use overlog::{CompileOptions, Row, Sources, Value, compile};
use paxos_mutants::Mutant;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

const MS: i64 = 1_000_000;

fn program(count: usize) -> Plans {
    mutated_program(count, None)
}

/// The rules for `count` nodes, optionally with a mutation.
fn mutated_program(count: usize, mutant: Option<&Mutant>) -> Plans {
    let members: Vec<String> = (1..=count).map(|n| n.to_string()).collect();
    let nodes: String = (1..=count)
        .map(|n| format!("namenode({n}, {n}, \"\", @\"n{n}\");\n"))
        .collect();
    let facts = format!(
        "membership(0, [{}]);\nnext_namenode({});\n{nodes}",
        members.join(", "),
        count + 1
    );
    program_with(&facts, mutant)
}

/// The rules with these facts about the members.
fn program_with(facts: &str, mutant: Option<&Mutant>) -> Plans {
    let mut sources = Sources::new();
    let mut found = 0;
    for (name, text) in boomfs_namenode::rules::FILES {
        match mutant {
            Some(m) if text.contains(m.from) => {
                found += 1;
                sources.add(*name, text.replace(m.from, m.to));
            }
            _ => sources.add(*name, *text),
        }
    }
    if let Some(m) = mutant {
        assert_eq!(found, 1, "{}: its text is in {found} files", m.name);
    }
    let glue = concat!(
        include_str!("paxos_glue.olg"),
        include_str!("paxos_invariants.olg")
    );
    sources.add("glue.olg", format!("{glue}\n{facts}"));
    match compile("glue.olg", &sources, &[], CompileOptions::default()) {
        Ok((program, _)) => {
            let plans = Plans::new(Arc::new(program)).unwrap();
            assert_eq!(plans.runs_generated_rules(), mutant.is_none());
            plans
        }
        Err(errors) => panic!("{}", errors.render()),
    }
}

/// Steele, Lea and Flood's SplitMix64 generator.
struct Rng(u64);

impl Rng {
    fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut z = self.0;
        z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    fn below(&mut self, n: usize) -> usize {
        usize::try_from(self.next() % n as u64).unwrap()
    }

    fn one_in(&mut self, n: usize) -> bool {
        self.below(n) == 0
    }

    fn span(&mut self, most: i64) -> i64 {
        i64::try_from(self.below(usize::try_from(most).unwrap())).unwrap()
    }
}

fn addr(at: usize) -> Value {
    Value::addr(format!("n{}", at + 1))
}

fn int(value: &Value) -> i64 {
    value.as_int().unwrap()
}

/// The unsynced changes of a run, and the messages that wait for them.
struct Unsynced {
    changes: Vec<Change>,
    held: Vec<Message>,
    /// The last applied slot at that time.
    applied: i64,
}

/// A node and its disk.
struct Peer {
    node: Option<Lockstep>,
    /// Rows of local tables.
    stored: BTreeMap<RelId, BTreeSet<Row>>,
    /// Rows of replicated tables, as of a checkpoint.
    checkpoint: BTreeMap<RelId, BTreeSet<Row>>,
    /// Slots up to here are known to be chosen.
    mark: i64,
    unsynced: VecDeque<Unsynced>,
    /// Clock speed in thousandths of true time.
    rate: i64,
    offset: i64,
    beaten: i64,
    governs: bool,
    leased_until: i64,
    confirmed_at: i64,
    /// The columns of `timing_configured`.
    timing: [i64; 2],
    /// The terms of the heartbeats that were sent to it, by ballot and send time.
    terms: BTreeMap<Vec<Value>, Row>,
    /// The node is starting from another node's checkpoint.
    takes_over: bool,
    /// The promised ballot, which may not be durable yet.
    promised: Vec<i64>,
    /// In true time.
    paused_until: i64,
}

/// A message on its way.
#[derive(Clone)]
struct InFlight {
    from: usize,
    to: usize,
    rel: RelId,
    row: Row,
    /// The delivery time in timed schedules.
    due: i64,
}

/// What is wrong with a link.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Link {
    /// Messages take some fifty milliseconds, and some take much longer.
    Slow,
    /// All messages are lost.
    Cut,
    /// Half of the messages are lost.
    Lossy,
    /// Messages are delayed until the link heals.
    Held,
}

struct Net {
    planned: Plans,
    peers: Vec<Peer>,
    flying: Vec<InFlight>,
    /// Faulty links, by sender and receiver.
    links: BTreeMap<(usize, usize), Link>,
    /// True time, ns.
    now: i64,
    /// Every value that some node knew to be chosen, by slot.
    decided: BTreeMap<i64, Value>,
    /// The last slot that an active leader has applied, and so acknowledged to clients.
    acknowledged: i64,
    proposed: i64,
    /// Draws how long messages take.
    delays: Rng,
}

impl Net {
    fn new(planned: &Plans, count: usize, rng: &mut Rng) -> Net {
        let peers = (0..count).map(|_| Peer {
            node: None,
            stored: BTreeMap::new(),
            checkpoint: BTreeMap::new(),
            mark: 0,
            unsynced: VecDeque::new(),
            rate: 950 + rng.span(101),
            offset: rng.span(10_000 * MS),
            beaten: 0,
            governs: false,
            leased_until: 0,
            confirmed_at: 0,
            timing: [250 * MS, [0, 0, 60 * MS, 200 * MS][rng.below(4)]],
            terms: BTreeMap::new(),
            takes_over: false,
            promised: Vec::new(),
            paused_until: 0,
        });
        let mut net = Net {
            planned: planned.clone(),
            peers: peers.collect(),
            flying: Vec::new(),
            links: BTreeMap::new(),
            now: 1_000 * MS,
            decided: BTreeMap::new(),
            acknowledged: 0,
            proposed: 0,
            delays: Rng(rng.next()),
        };
        (0..count).for_each(|at| net.start(at));
        net
    }

    fn rel(&self, name: &str) -> RelId {
        self.planned.program().find(name).unwrap()
    }

    fn clock(&self, at: usize) -> i64 {
        self.peers[at].offset + self.now / 1_000 * self.peers[at].rate
    }

    fn start(&mut self, at: usize) {
        let mut options = Options::new(addr(at));
        options.observe = [
            "chosen",
            "lease_expiry",
            "leadership_confirmed",
            "checkpoint_needed",
            "becomes_leader",
            "steps_down",
        ]
        .iter()
        .map(|name| self.rel(name))
        .collect();
        let mut node = Lockstep::of(&self.planned, options).unwrap();
        let peer = &mut self.peers[at];
        // Without a checkpoint the facts are the state that the log starts from.
        let fresh = peer.checkpoint.is_empty();
        for (rel, rows) in peer.stored.iter().chain(&peer.checkpoint) {
            node.restore(*rel, rows.iter().cloned().collect()).unwrap();
        }
        peer.node = Some(node);
        (peer.governs, peer.leased_until) = (false, 0);
        peer.promised.clear();
        // After a state transfer, older votes must be dropped before their slots are marked as chosen.
        let taken_over = self.applied(at) > self.peers[at].mark;
        self.peers[at].takes_over = taken_over;
        let time = Time {
            wall_ns: self.clock(at),
            mono_ns: self.clock(at),
        };
        let out = self.peers[at]
            .node
            .as_mut()
            .unwrap()
            .start(fresh, time)
            .unwrap();
        self.take(at, out);
        // Replay the slots that were known to be chosen.
        let accepted = self.rel("accepted");
        let votes: BTreeMap<i64, Value> = self.peers[at]
            .stored
            .get(&accepted)
            .into_iter()
            .flatten()
            .map(|row| (int(&row.values()[0]), row.values()[1].clone()))
            .collect();
        let from = self.applied(at);
        if taken_over {
            self.tell(at, "truncate_log", &[Value::Int(from)]);
            self.peers[at].takes_over = false;
        }
        for slot in from + 1..=self.peers[at].mark {
            let value = votes[&slot].as_list().unwrap()[1].clone();
            self.apply(at, slot, value);
        }
        let timing = self.peers[at].timing.map(Value::Int);
        self.tell(at, "timing_configured", &timing);
        self.tell(at, "node_identity", &[addr(at), Value::Bool(false)]);
    }

    /// Crashes a node. A random prefix of its unsynced runs survives.
    fn stop(&mut self, at: usize, rng: &mut Rng) {
        let kept = rng.below(self.peers[at].unsynced.len() + 1);
        self.sync(at, kept, false);
        let peer = &mut self.peers[at];
        peer.unsynced.clear();
        peer.node = None;
        peer.governs = false;
    }

    fn tell(&mut self, at: usize, event: &str, row: &[Value]) {
        self.give(at, vec![(self.rel(event), Row::new(row))]);
    }

    fn give(&mut self, at: usize, mut rows: Vec<(RelId, Row)>) {
        rows.extend(self.terms_of(at, &rows));
        self.now += MS / 10;
        let mono_ns = self.clock(at);
        let Some(node) = &mut self.peers[at].node else {
            return;
        };
        let time = Time {
            wall_ns: mono_ns,
            mono_ns,
        };
        let out = node.run(rows, time).unwrap();
        self.take(at, out);
        self.check(at);
    }

    /// As in the server, the terms arrive together with their heartbeat.
    fn terms_of(&self, at: usize, rows: &[(RelId, Row)]) -> Vec<(RelId, Row)> {
        let heartbeats = rows
            .iter()
            .filter(|(rel, _)| *rel == self.rel("leader_heartbeat"));
        let terms = heartbeats.filter_map(|(_, row)| self.peers[at].terms.get(&row.values()[2..4]));
        terms
            .map(|row| (self.rel("lease_terms"), row.clone()))
            .collect()
    }

    fn apply(&mut self, at: usize, slot: i64, value: Value) {
        let known = self.decided.entry(slot).or_insert_with(|| value.clone());
        assert_eq!(*known, value, "two values for slot {slot}");
        assert_eq!(slot, self.applied(at) + 1, "slots are chosen in order");
        self.tell(at, "decided", &[Value::Int(slot), value]);
        let node = self.peers[at].node.as_ref();
        if let Some(digest) = node.filter(|_| slot % 16 == 0).map(|node| node.digest()) {
            let digest = Value::Int(digest.sum.cast_signed());
            self.tell(at, "state_digest", &[Value::Int(slot), digest]);
        }
    }

    fn take(&mut self, at: usize, out: Output) {
        assert_eq!(
            (out.errors, out.violations, out.conflicts),
            Default::default()
        );
        self.check_ballots(at, &out.messages);
        let (eager, held): (Vec<_>, Vec<_>) = out
            .messages
            .into_iter()
            .partition(|m| self.planned.program().relation(m.rel).eager);
        let local = |change: &Change| {
            matches!(
                self.planned.program().relation(change.rel).kind,
                RelKind::Table(TableClass::Local)
            )
        };
        let changes: Vec<Change> = out.changes.into_iter().filter(local).collect();
        let applied = match self.peers[at].takes_over {
            true => self.peers[at].mark,
            false => self.applied(at),
        };
        self.peers[at].unsynced.push_back(Unsynced {
            changes,
            held,
            applied,
        });
        self.send(at, eager);
        let (mut chosen, mut behind) = (Vec::new(), None);
        for (rel, row) in out.observed {
            let values = row.values();
            match self.planned.program().relation(rel).name.as_str() {
                "chosen" => chosen.push((int(&values[0]), values[1].clone())),
                "becomes_leader" => self.peers[at].governs = true,
                "steps_down" => self.peers[at].governs = false,
                "lease_expiry" => self.peers[at].leased_until = int(&values[1]),
                "leadership_confirmed" => self.peers[at].confirmed_at = int(&values[1]),
                _ => behind = Some(values[0].clone()),
            }
        }
        chosen.sort();
        for (slot, value) in chosen {
            self.apply(at, slot, value);
        }
        if let Some(from) = behind {
            self.catch_up(at, &from);
        }
    }

    fn send(&mut self, at: usize, messages: Vec<Message>) {
        for message in messages {
            let to = (0..self.peers.len()).find(|n| addr(*n) == message.to);
            assert!(to.is_some() || message.to == Value::addr("disk"));
            let to = to.unwrap_or(at);
            self.check_durable(at, &message);
            let link = self.links.get(&(at, to)).copied();
            if message.rel == self.rel("lease_terms") {
                // A heartbeat without terms is that of an earlier release.
                if link != Some(Link::Lossy) || self.delays.one_in(2) {
                    let heartbeat = message.row.values()[1..3].to_vec();
                    self.peers[to].terms.insert(heartbeat, message.row);
                }
                continue;
            }
            let Some(delay) = timed_faults::delay(link, &mut self.delays) else {
                continue;
            };
            self.flying.push(InFlight {
                from: at,
                to,
                rel: message.rel,
                row: message.row,
                due: self.now.saturating_add(delay),
            });
        }
    }

    /// Syncs the oldest `runs` runs and, if the node is `alive`, sends the messages that waited for them.
    fn sync(&mut self, at: usize, runs: usize, alive: bool) {
        for _ in 0..runs {
            let Some(run) = self.peers[at].unsynced.pop_front() else {
                return;
            };
            let peer = &mut self.peers[at];
            for Change { rel, row, insert } in run.changes {
                let rows = peer.stored.entry(rel).or_default();
                if insert {
                    rows.insert(row);
                } else {
                    rows.remove(&row);
                }
            }
            peer.mark = peer.mark.max(run.applied);
            if !alive {
                continue;
            }
            // Sync notifications to the node itself are never lost.
            let (own, others): (Vec<_>, Vec<_>) = run
                .held
                .into_iter()
                .partition(|m| m.to == Value::addr("disk"));
            self.send(at, others);
            let rows: Vec<_> = own.into_iter().map(|m| (m.rel, m.row)).collect();
            if !rows.is_empty() {
                self.give(at, rows);
            }
        }
    }

    /// Takes a checkpoint and drops the votes that the previous checkpoint covers.
    fn checkpoint(&mut self, at: usize) {
        if self.peers[at].node.is_none() {
            return;
        }
        let before = self.peers[at].checkpoint.clone();
        self.sync(at, usize::MAX, true);
        self.peers[at].checkpoint = self.replicated(at);
        let clock = self.rel("clock");
        if let Some(row) = before.get(&clock).and_then(BTreeSet::first) {
            self.tell(at, "truncate_log", &[row.values()[0].clone()]);
        }
    }

    fn replicated(&mut self, at: usize) -> BTreeMap<RelId, BTreeSet<Row>> {
        let node = self.peers[at].node.as_mut().unwrap();
        let all = ["clock", "membership", "namenode", "next_namenode"]
            .map(|name| self.planned.program().find(name).unwrap());
        all.into_iter()
            .map(|rel| (rel, node.rows(rel).unwrap().into_iter().collect()))
            .collect()
    }

    /// State transfer: restarts a lagging node from the state of `from`.
    fn catch_up(&mut self, at: usize, from: &Value) {
        let from = (0..self.peers.len()).find(|n| addr(*n) == *from).unwrap();
        if self.peers[from].node.is_none() || self.applied(from) <= self.applied(at) {
            return;
        }
        self.peers[at].checkpoint = self.replicated(from);
        self.sync(at, usize::MAX, false);
        self.peers[at].unsynced.clear();
        self.start(at);
    }

    fn applied(&mut self, at: usize) -> i64 {
        let clock = self.rel("clock");
        let node = self.peers[at].node.as_mut().unwrap();
        node.rows(clock)
            .unwrap()
            .first()
            .map_or(0, |row| int(&row.values()[0]))
    }

    /// Checks the lease invariants.
    fn check(&mut self, at: usize) {
        if self.peers[at].node.is_none() || !self.peers[at].governs {
            return;
        }
        if self.peers[at].leased_until > self.clock(at) {
            self.check_lease(at);
            let applied = self.applied(at);
            assert!(applied >= self.acknowledged, "{at} would read what is old");
            for other in (0..self.peers.len()).filter(|other| *other != at) {
                let peer = &self.peers[other];
                assert!(
                    peer.node.is_none() || !peer.governs || peer.leased_until <= self.clock(other),
                    "{at} and {other} both govern"
                );
            }
        }
        self.acknowledged = self.acknowledged.max(self.applied(at));
    }

    fn beat(&mut self, at: usize) {
        self.peers[at].beaten = self.now;
        let now = Value::Int(self.clock(at));
        self.tell(at, "heartbeat_timer", &[now]);
    }

    fn propose(&mut self, at: usize) {
        self.proposed += 1;
        let batch = Value::list(vec![Value::Int(self.proposed), Value::list(vec![])]);
        self.tell(at, "propose", &[batch]);
    }

    /// Performs one random event, weighted by `chances`.
    fn step(&mut self, rng: &mut Rng, chances: &[usize]) {
        let at = rng.below(self.peers.len());
        let mut left = rng.below(chances.iter().sum());
        let what = chances.iter().position(|chance| {
            let here = left < *chance;
            left = left.saturating_sub(*chance);
            here
        });
        match what.unwrap() {
            0 => self.now += rng.span(100 * MS),
            1 => self.propose(at),
            2 => self.beat(at),
            3 if self.peers[at].node.is_some() => self.stop(at, rng),
            4 if self.peers[at].node.is_none() => self.start(at),
            5 if self.peers[at].node.is_some() => self.sync(at, 1 + rng.below(3), true),
            6 => self.checkpoint(at),
            11 => self.change_link(rng),
            12 => {
                let span = rng.span(600 * MS);
                timed_faults::FaultRates::any(rng).pass(self, rng, span);
            }
            _ if self.flying.is_empty() => {}
            7 => {
                self.pick(rng, None);
            }
            8 => {
                // Deliver a duplicate.
                let at = rng.below(self.flying.len());
                let InFlight { to, rel, row, .. } = self.flying[at].clone();
                self.give(to, vec![(rel, row)]);
            }
            9 => {
                let InFlight { to, rel, row, .. } = self.pick(rng, None).unwrap();
                let mut rows = vec![(rel, row)];
                for _ in 0..rng.below(4) {
                    rows.extend(self.pick(rng, Some(to)).map(|m| (m.rel, m.row)));
                }
                self.give(to, rows);
            }
            _ => {
                let InFlight { to, rel, row, .. } = self.pick(rng, None).unwrap();
                self.give(to, vec![(rel, row)]);
            }
        }
    }

    /// Takes any message from the network, or any to this node.
    fn pick(&mut self, rng: &mut Rng, to: Option<usize>) -> Option<InFlight> {
        let fits =
            |(at, message): (usize, &InFlight)| to.is_none_or(|to| to == message.to).then_some(at);
        let all: Vec<usize> = self.flying.iter().enumerate().filter_map(fits).collect();
        if all.is_empty() {
            return None;
        }
        Some(self.flying.swap_remove(all[rng.below(all.len())]))
    }

    /// Advances time without faults.
    fn calm(&mut self, span: i64) {
        let end = self.now + span;
        while self.now < end {
            self.now += MS;
            for at in 0..self.peers.len() {
                if self.now - self.peers[at].beaten >= 50 * MS {
                    self.beat(at);
                }
                self.sync(at, usize::MAX, true);
            }
            for InFlight { to, rel, row, .. } in std::mem::take(&mut self.flying) {
                self.give(to, vec![(rel, row)]);
            }
        }
    }

    /// Dumps the Paxos tables for a failure message.
    fn show(&mut self) -> String {
        let tables = [
            "clock",
            "commit_index",
            "promised",
            "tried",
            "kept_from",
            "granted",
            "leading",
            "campaign",
            "active_leader",
            "promised_by",
            "recovering",
            "next_slot",
            "open",
            "election_deadline",
            "election_timeout",
            "last_leader",
            "leased",
            "read_lease",
            "grant_floor",
            "pre_voted",
            "accepted",
        ];
        let mut text = String::new();
        for at in 0..self.peers.len() {
            let clock = self.clock(at);
            text += &format!("node {at} at {clock}:\n");
            for table in tables {
                let rel = self.rel(table);
                if let Some(node) = &mut self.peers[at].node {
                    text += &format!("  {table}: {:?}\n", node.rows(rel).unwrap());
                }
            }
        }
        text
    }

    fn leader(&self) -> Option<usize> {
        let leads = |at: &usize| {
            self.peers[*at].governs && self.peers[*at].confirmed_at + 200 * MS > self.clock(*at)
        };
        (0..self.peers.len()).find(leads)
    }
}

#[test]
fn elected_leader_decides_proposals_in_order() {
    let mut rng = Rng(3);
    let mut net = Net::new(&program(3), 3, &mut rng);
    net.calm(2_000 * MS);
    let leader = net.leader().expect("a leader after two seconds");
    let before = net.applied(leader);
    for _ in 0..5 {
        net.propose(leader);
    }
    net.calm(100 * MS);
    let values: Vec<i64> = (before + 1..=before + 5)
        .map(|slot| int(&net.decided[&slot].as_list().unwrap()[0]))
        .collect();
    assert_eq!(values, [1, 2, 3, 4, 5]);
    for at in 0..3 {
        assert_eq!(net.applied(at), before + 5);
    }
}

#[test]
fn a_duplicate_reply_does_not_start_a_second_catch_up() {
    let mut rng = Rng(3);
    let mut net = Net::new(&program(3), 3, &mut rng);
    net.calm(2_000 * MS);
    let leader = net.leader().expect("a leader after two seconds");
    let behind = (leader + 1) % 3;
    net.stop(behind, &mut rng);
    for _ in 0..30 {
        net.propose(leader);
        net.calm(5 * MS);
    }
    net.start(behind);
    let (catch_up, fetch) = (net.rel("catch_up"), net.rel("fetch"));
    let reply = (0..1_000).find_map(|_| {
        net.calm(MS);
        let reply = net.flying.iter().find(|message| message.rel == catch_up);
        reply.map(|message| message.row.clone())
    });
    let reply = reply.expect("a reply within a second");
    net.flying.clear();
    for _ in 0..2 {
        net.give(behind, vec![(catch_up, reply.clone())]);
    }
    let requests = net.flying.iter().filter(|message| message.rel == fetch);
    assert_eq!(requests.count(), 1);
    net.calm(200 * MS);
    assert_eq!(net.applied(behind), net.applied(leader));
}

#[test]
fn new_leader_is_elected_within_a_second() {
    let mut rng = Rng(4);
    let mut net = Net::new(&program(3), 3, &mut rng);
    net.calm(2_000 * MS);
    for _ in 0..10 {
        let leader = net.leader().expect("a leader");
        net.stop(leader, &mut rng);
        net.calm(1_000 * MS);
        let next = net.leader();
        assert!(next.is_some_and(|next| next != leader), "{}", net.show());
        net.start(leader);
        net.calm(1_000 * MS);
    }
}

#[test]
fn resigning_leader_transfers_leadership_at_once() {
    let mut rng = Rng(6);
    let mut net = Net::new(&program(3), 3, &mut rng);
    net.calm(2_000 * MS);
    for _ in 0..10 {
        let leader = net.leader().expect("a leader");
        net.tell(leader, "shutting_down", &[addr(leader)]);
        net.sync(leader, usize::MAX, true);
        net.stop(leader, &mut rng);
        net.calm(60 * MS);
        let next = net.leader();
        assert!(next.is_some_and(|next| next != leader), "{}", net.show());
        net.start(leader);
        net.calm(1_000 * MS);
    }
}

#[test]
fn idle_cluster_keeps_its_leader_and_writes_nothing() {
    let mut rng = Rng(5);
    let mut net = Net::new(&program(3), 3, &mut rng);
    net.calm(2_000 * MS);
    let leader = net.leader();
    let stored: Vec<_> = net.peers.iter().map(|peer| peer.stored.clone()).collect();
    for _ in 0..60 {
        net.calm(1_000 * MS);
        assert_eq!(net.leader(), leader);
    }
    let after: Vec<_> = net.peers.iter().map(|peer| peer.stored.clone()).collect();
    assert_eq!(stored, after);
}

/// A random schedule of deliveries, losses, duplicates, crashes, restarts, syncs and clock steps, then recovery.
fn any_schedule(programs: &[Plans; 2], seed: u64, case: u32) {
    let mut rng = Rng(seed.wrapping_mul(1_000_003) + u64::from(case));
    let (program, count) = of_case(programs, case);
    let mut net = Net::new(program, count, &mut rng);
    if rng.below(2) == 0 {
        net.calm(2_000 * MS);
    }
    // Each case draws its own weights, so that every kind of event is frequent in some case.
    let chances = [20, 12, 30, 3, 6, 40, 3, 12, 6, 20, 60, 6, 6].map(|most| rng.below(most) + 1);
    for _ in 0..300 {
        net.step(&mut rng, &chances);
    }
    converges(&mut net, &format!("case {case}"));
}

/// Once faults end, a leader must emerge, decide a new value and bring all nodes up to date.
fn converges(net: &mut Net, case: &str) {
    let count = net.peers.len();
    net.heal();
    for at in 0..count {
        net.peers[at].paused_until = 0;
        if net.peers[at].node.is_none() {
            net.start(at);
        }
    }
    net.calm(10_000 * MS);
    let leader = net
        .leader()
        .unwrap_or_else(|| panic!("{case}: nobody leads\n{}", net.show()));
    let before = net.decided.len();
    net.propose(leader);
    net.calm(200 * MS);
    let last = *net.decided.keys().last().unwrap();
    assert!(
        net.decided.len() > before,
        "{case}: nothing more is decided"
    );
    for at in 0..count {
        let applied = net.applied(at);
        assert_eq!(applied, last, "{case}: node {at}\n{}", net.show());
    }
}

/// The program of a case, and how many nodes run it.
fn of_case(programs: &[Plans; 2], case: u32) -> (&Plans, usize) {
    let few = case % 4 != 3;
    (&programs[usize::from(!few)], if few { 3 } else { 5 })
}

fn seed() -> u64 {
    std::env::var("BOOMFS_SEED").map_or(1, |s| s.parse().unwrap())
}

#[test]
fn agreement_holds_under_random_schedules() {
    let programs = [program(3), program(5)];
    // Every fourth case has five nodes.
    for case in 0..(crate::driver::cases() / 4).max(4) {
        any_schedule(&programs, seed(), case);
    }
}
