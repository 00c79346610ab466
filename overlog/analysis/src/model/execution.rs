//! Executions in synchronous rounds, as sequences of phases that each make a few choices.

use super::{Kind, Model};
use crate::dedalus::TIME;
use crate::error::Result;
use crate::eval::{Batch, Bit, Found, Host, Label, Logic, Rel, Row, RunOutput, Shared, World};
use crate::fault::{Bounds, Fault, Link};
use crate::script::{Input, fact};
use overlog::Value;
use overlog::ir::RelId;
use std::collections::BTreeMap;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Phase {
    /// Chooses when a node crashes. This comes first, because Dedalus rules can read future crashes.
    Crash(usize),
    /// Chooses the nodes that are isolated in a round.
    Partition(u32),
    /// Runs a node for a round. In Dedalus, node 0 stands for all nodes.
    Run(u32, usize),
    /// Transmits a node's messages.
    Send(u32, usize),
}

impl Phase {
    /// The round, if the phase runs a node or transmits messages.
    pub(crate) fn round(self) -> Option<u32> {
        match self {
            Phase::Run(round, _) | Phase::Send(round, _) => Some(round),
            Phase::Crash(_) | Phase::Partition(_) => None,
        }
    }
}

/// Everything that the rest of an execution and its outcome depend on.
#[derive(Clone, Default, Hash)]
pub(crate) struct State {
    pub(super) worlds: Vec<Shared<World>>,
    /// The node, its first round down, and the condition. A node crashes at most once.
    pub(super) crashes: Vec<(usize, u32, Bit)>,
    isolated: Vec<Bit>,
    /// The messages of this round that are yet to be transmitted, by sender and receiver.
    pub(super) outbox: Vec<(usize, usize, Batch)>,
    /// The messages in flight, by round of arrival and receiver.
    pub(super) mail: BTreeMap<(u32, usize), Batch>,
    /// What the specification has read so far.
    pub(super) trace: Batch,
    /// The rows of `sys_violation` so far.
    pub(super) violations: Rel,
}

/// The messages of a link, for a diagram.
#[derive(Clone, Debug)]
pub(crate) struct Sent {
    pub(crate) link: Link,
    pub(crate) rows: Vec<String>,
    /// The rounds in which they arrive; none if they are lost.
    pub(crate) arrivals: Vec<u32>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Violation {
    /// This row is in `pre` but not in `post`.
    Post(Row),
    Fail(Row),
    /// A row of `sys_violation`.
    Invariant(Row),
}

/// What the specification says about an execution.
#[derive(Default)]
pub(crate) struct Outcome {
    pub(crate) pre: Rel,
    pub(crate) post: Rel,
    pub(crate) fail: Rel,
    pub(crate) invariants: Rel,
    /// If it has a row, the execution does not count.
    pub(crate) discard: Rel,
    /// The rows that the specification reads, or all final rows if there are only invariants.
    pub(crate) read: Vec<Rel>,
}

impl Outcome {
    /// The possible violations with their conditions. With `goals`, only those rows of `pre` count.
    pub(crate) fn violations(
        &self,
        goals: Option<&Rel>,
        logic: &mut Logic,
    ) -> Vec<(Violation, Bit)> {
        let mut found = Vec::new();
        for (row, bit) in self
            .pre
            .iter()
            .filter(|(row, _)| goals.is_none_or(|goals| goals.bit(row) != Bit::FALSE))
        {
            found.push((
                Violation::Post(row.clone()),
                logic.unless(*bit, self.post.bit(row)),
            ));
        }
        found.extend(
            self.fail
                .iter()
                .map(|(row, bit)| (Violation::Fail(row.clone()), *bit)),
        );
        found.extend(
            self.invariants
                .iter()
                .map(|(row, bit)| (Violation::Invariant(row.clone()), *bit)),
        );
        let discarded = logic.any(self.discard.iter().map(|(_, bit)| *bit));
        found
            .iter_mut()
            .for_each(|(_, bit)| *bit = logic.unless(*bit, discarded));
        found.retain(|(_, bit)| *bit != Bit::FALSE);
        found
    }
}

pub(crate) struct Execution<'a> {
    pub(crate) model: &'a Model,
    pub(crate) bounds: &'a Bounds,
    pub(crate) candidates: &'a [Input],
    pub(crate) logic: &'a mut Logic,
    /// Decides whether a fault occurs. It is asked at most once for each, and only if the fault can have an effect.
    pub(crate) occurs: &'a mut dyn FnMut(Fault) -> bool,
    /// All messages, if the execution explains itself.
    pub(crate) sent: Vec<Sent>,
}

impl Model {
    pub(crate) fn phases(&self, bounds: &Bounds) -> Vec<Phase> {
        let nodes = 0..self.nodes.len();
        let mut phases = Vec::from_iter(
            nodes
                .clone()
                .map(Phase::Crash)
                .filter(|_| bounds.crashes > 0),
        );
        for round in 1..=bounds.eot {
            phases.extend(
                (bounds.partitions > 0 && round <= bounds.eff).then_some(Phase::Partition(round)),
            );
            for node in nodes.clone() {
                if node == 0 || matches!(self.kind, Kind::Overlog(_)) {
                    phases.push(Phase::Run(round, node));
                }
                phases.extend((round < bounds.eot).then_some(Phase::Send(round, node)));
            }
        }
        phases
    }
}

impl Execution<'_> {
    /// Runs all phases, and returns the last state.
    pub(crate) fn complete(&mut self) -> Result<State> {
        let mut state = State::default();
        for phase in self.model.phases(self.bounds) {
            if !self.logic.proceeds() {
                break;
            }
            self.advance(&mut state, phase)?;
        }
        Ok(state)
    }

    /// Whether `possible` holds and the fault occurs.
    pub(super) fn choose(&mut self, fault: Fault, possible: Bit) -> Bit {
        if possible == Bit::FALSE || !self.bounds.allows(fault) {
            return Bit::FALSE;
        }
        let occurs = self.logic.fault(fault, (self.occurs)(fault));
        self.logic.and(possible, occurs)
    }

    pub(super) fn is_up(&mut self, state: &State, node: usize, round: u32) -> Bit {
        let crashes = state
            .crashes
            .iter()
            .filter(|crash| crash.0 == node && crash.1 <= round);
        !self.logic.any(crashes.map(|crash| crash.2))
    }

    pub(crate) fn advance(&mut self, state: &mut State, phase: Phase) -> Result<()> {
        match (phase, &self.model.kind) {
            (Phase::Crash(node), _) => {
                let mut up = Bit::TRUE;
                for round in 1..=self.bounds.eot {
                    let crashes = self.choose(Fault::Crash(node, round), up);
                    up = self.logic.unless(up, crashes);
                    state
                        .crashes
                        .extend((crashes != Bit::FALSE).then_some((node, round, crashes)));
                }
            }
            (Phase::Partition(round), _) if round >= self.bounds.eff => state.isolated.clear(),
            (Phase::Partition(round), _) => {
                state.isolated.resize(self.model.nodes.len(), Bit::FALSE);
                for (node, isolated) in state.isolated.iter_mut().enumerate() {
                    let leaves = self.choose(Fault::Isolate(node, round), !*isolated);
                    let returns = self.choose(Fault::Rejoin(node, round), *isolated);
                    let stays = self.logic.unless(*isolated, returns);
                    *isolated = self.logic.or(leaves, stays);
                }
            }
            (Phase::Run(round, _), Kind::Dedalus(facts)) => {
                self.run_dedalus(state, round, facts.get(&round))?
            }
            (Phase::Run(round, node), Kind::Overlog(system)) => {
                self.run_node(system, state, round, node)?
            }
            (Phase::Send(round, from), _) => {
                let own: Vec<_> = state
                    .outbox
                    .extract_if(.., |entry| entry.0 == from)
                    .collect();
                for (from, to, batch) in own {
                    self.transmit(state, Link { round, from, to }, &batch);
                }
            }
        }
        Ok(())
    }

    fn run_dedalus(&mut self, state: &mut State, round: u32, facts: Option<&Batch>) -> Result<()> {
        let (model, rules) = (self.model, &self.model.rules);
        let nodes: Vec<Value> = (0..model.nodes.len())
            .map(|node| model.address(node))
            .collect();
        let mut given = Found::new();
        let mut add =
            |name, row: Row, bit| given.extend(rules.program.find(name).map(|id| (id, row, bit)));
        add(TIME, Row::from([Value::Int(round.into())]), Bit::TRUE);
        for (node, at, bit) in &state.crashes {
            for observer in &nodes {
                add(
                    "crash",
                    Row::from([
                        observer.clone(),
                        model.address(*node),
                        Value::Int((*at).into()),
                    ]),
                    *bit,
                );
            }
        }
        let mut events = state.mail.remove(&(round, 0)).unwrap_or_default();
        events.merge(&Batch::new(given, self.logic), Bit::TRUE, self.logic);
        facts
            .into_iter()
            .for_each(|facts| events.merge(facts, Bit::TRUE, self.logic));
        if self.logic.explains() {
            self.logic.place = format!(" in round {round}");
        }
        let host = Host {
            me: &Value::Bool(false),
            facts: &Batch::default(),
            now_ns: 0,
        };
        let (mut world, mut ran) = (
            World::new(rules.program.relations.len()),
            RunOutput::default(),
        );
        let mut next = rules.tick(&host, &mut world, &events, &mut ran, self.logic)?;
        if round == self.bounds.eot {
            state.trace = Batch::new(ran.seen, self.logic);
            return Ok(());
        }
        let mut links: BTreeMap<(usize, usize), Found> = BTreeMap::new();
        for (id, row, bit) in ran.sent {
            let node = |value: Option<&Value>| nodes.iter().position(|node| Some(node) == value);
            if let (Some(from), Some(to), Some((_, row))) =
                (node(row.last()), node(row.first()), row.split_last())
            {
                links
                    .entry((from, to))
                    .or_default()
                    .push((id, Row::from(row), bit));
            }
        }
        for ((from, to), found) in links {
            let batch = Batch::new(found, self.logic);
            match from == to {
                true => next.merge(&batch, Bit::TRUE, self.logic),
                false => state.outbox.push((from, to, batch)),
            }
        }
        self.deliver(state, (round + 1, 0), &next, Bit::TRUE);
        Ok(())
    }

    /// Adds messages for a round and a node to those in flight.
    pub(super) fn deliver(
        &mut self,
        state: &mut State,
        key: (u32, usize),
        batch: &Batch,
        when: Bit,
    ) {
        if when != Bit::FALSE && key.0 <= self.bounds.eot && !batch.is_empty() {
            state
                .mail
                .entry(key)
                .or_default()
                .merge(batch, when, self.logic);
        }
    }

    fn transmit(&mut self, state: &mut State, link: Link, batch: &Batch) {
        let Link { round, from, to } = link;
        let sends = self.is_up(state, from, round);
        let (place, mut open) = match self.model.kind {
            Kind::Dedalus(_) => (0, sends),
            Kind::Overlog(_) => {
                let receives = self.is_up(state, to, round + 1);
                (to, self.logic.and(sends, receives))
            }
        };
        for isolated in [from, to]
            .iter()
            .filter_map(|node| state.isolated.get(*node))
        {
            open = self.logic.unless(open, *isolated);
        }
        let lost = self.choose(Fault::Lose(link), open);
        let open = self.logic.unless(open, lost);
        let (mut punctual, mut arrivals) = (open, Vec::new());
        for by in 1..=self.bounds.max_delay.min(self.bounds.eot) {
            let delayed = self.choose(Fault::Delay(link, by), punctual);
            punctual = self.logic.unless(punctual, delayed);
            let repeated = self.choose(Fault::Duplicate(link, by), open);
            arrivals.push((round + 1 + by, self.logic.or(delayed, repeated)));
        }
        arrivals.insert(0, (round + 1, punctual));
        arrivals.retain(|(_, when)| *when != Bit::FALSE);
        let mut batch = batch.clone();
        if self.logic.explains() && sends == Bit::TRUE {
            batch = self.record(link, &batch, arrivals.iter().map(|(at, _)| *at).collect());
        }
        for (at, when) in arrivals {
            self.deliver(state, (at, place), &batch, when);
        }
    }

    /// Notes messages for the diagram, and adds their transmission to their derivations.
    fn record(&mut self, link: Link, batch: &Batch, arrivals: Vec<u32>) -> Batch {
        let name = |node: usize| self.model.nodes.get(node).map_or("", String::as_str);
        let text = format!(
            "message from {} to {} in round {}",
            name(link.from),
            name(link.to),
            link.round
        );
        let show = |(id, row, _): (RelId, &Row, Bit)| {
            fact(&self.model.rules.program.relation(id).name, row)
        };
        self.sent.push(Sent {
            link,
            rows: batch.rows().map(show).collect(),
            arrivals,
        });
        let label = |_: &str| Label {
            text: text.clone(),
            link: Some(link),
        };
        let rows = batch
            .rows()
            .map(|(id, row, bit)| (id, row.clone(), self.logic.step(bit, label)))
            .collect();
        Batch::new(rows, self.logic)
    }

    /// Evaluates the specification on the last state.
    pub(crate) fn judge(&mut self, state: &State) -> Result<Outcome> {
        if let Kind::Overlog(system) = &self.model.kind {
            return self.judge_nodes(system, state);
        }
        let rows = |name| {
            self.model
                .rules
                .program
                .find(name)
                .map(|id| state.trace.get(id))
                .unwrap_or_default()
        };
        Ok(Outcome {
            pre: rows("pre"),
            post: rows("post"),
            read: vec![rows("pre"), rows("post")],
            ..Outcome::default()
        })
    }
}

impl State {
    /// The observed rows of the last round of a Dedalus program.
    pub(crate) fn observed(&self) -> &Batch {
        &self.trace
    }
}
