//! The rounds of the nodes of an Overlog program.

use super::{Execution, Outcome, Output, State, System};
use crate::deployment::Route;
use crate::error::Result;
use crate::eval::{Batch, Bit, Found, Host, Mode, Rel, Row, RunOutput, Shared, World, digest};
use crate::fault::Fault;
use crate::script::Input;
use overlog::Value;
use std::collections::BTreeMap;
use std::rc::Rc;

/// The maximum number of remembered runs.
const MEMO_RUNS: usize = 50_000;

/// What starts a run.
#[derive(Hash)]
enum Cause<'a> {
    /// A start with the durable tables of this state, or with a new store.
    Start(Option<&'a Shared<World>>),
    Events(&'a Shared<World>, Batch),
}

impl Execution<'_> {
    pub(super) fn run_node(
        &mut self,
        system: &System,
        state: &mut State,
        round: u32,
        node: usize,
    ) -> Result<()> {
        if self.logic.explains() {
            let name = self.model.nodes.get(node).map_or("", String::as_str);
            self.logic.place = format!(" at {name} in round {round}");
        }
        let at = (round, node);
        // Each run with the conditions that it happens and that its changes are stored.
        let mut runs = Vec::new();
        let up = self.is_up(state, node, round);
        let restarts = self.choose(Fault::Restart(node, round), up);
        if round == 1 {
            let started = self.perform(system, at, &Cause::Start(None))?;
            state.worlds.push(started.world.clone());
            runs.push((started, Bit::TRUE, !restarts));
        }
        let before = state.worlds.get(node).cloned().unwrap_or_default();
        let mut world = before.clone();
        let events = self.events(system, state, at, up);
        if !events.is_empty() {
            let ran = self.perform(system, at, &Cause::Events(&before, events))?;
            world = ran.world.clone();
            runs.push((ran, Bit::TRUE, !restarts));
        }
        if restarts != Bit::FALSE {
            let started = self.perform(system, at, &Cause::Start(Some(&before)))?;
            world = match restarts {
                Bit::TRUE => started.world.clone(),
                _ => Shared::new(world.or_else(restarts, &started.world, self.logic)),
            };
            runs.push((started, restarts, restarts));
        }
        let (mut seen, mut sent) = (Batch::default(), BTreeMap::<usize, Batch>::new());
        for (output, happens, stored) in runs {
            let leaves = |waits: bool| if waits { stored } else { happens };
            seen.merge(&output.seen, happens, self.logic);
            for (waits, batch) in &output.replies {
                let when = self.logic.and(leaves(*waits), up);
                seen.merge(batch, when, self.logic);
            }
            for ((to, waits), batch) in &output.sent {
                sent.entry(*to)
                    .or_default()
                    .merge(batch, leaves(*waits), self.logic);
            }
        }
        for (to, batch) in sent
            .into_iter()
            .filter(|(_, batch)| !batch.is_empty() && round < self.bounds.eot)
        {
            match to == node {
                true => self.deliver(state, (round + 1, node), &batch, up),
                false => state.outbox.push((node, to, batch)),
            }
        }
        self.observe(system, state, at, &world, &seen);
        if let Some(slot) = state.worlds.get_mut(node) {
            *slot = world;
        }
        Ok(())
    }

    /// A node's messages, inputs and timers.
    fn events(&mut self, system: &System, state: &mut State, at: (u32, usize), up: Bit) -> Batch {
        let program = &system.deployment.program;
        let timers = system.deployment.timers(at.0);
        let mut found: Found = timers.map(|(id, row)| (id, Row::from(row), up)).collect();
        let is_due = |input: &Input| (input.round, input.node) == at;
        let mut add = |input: &Input, bit| {
            found.extend(
                program
                    .find(&input.event)
                    .map(|id| (id, Row::from(&*input.row), bit)),
            )
        };
        system
            .scripted
            .iter()
            .filter(|input| is_due(input))
            .for_each(|input| add(input, up));
        for (index, input) in self
            .candidates
            .iter()
            .enumerate()
            .filter(|(_, input)| is_due(input))
        {
            add(input, self.choose(Fault::Input(index), up));
        }
        let mut events = Batch::new(found, self.logic);
        events.merge(&state.mail.remove(&at).unwrap_or_default(), up, self.logic);
        events
    }

    /// Adds to the trace what the specification reads of a round.
    fn observe(
        &mut self,
        system: &System,
        state: &mut State,
        (round, node): (u32, usize),
        world: &World,
        seen: &Batch,
    ) {
        if let Some(id) = self.model.rules.violation {
            state.violations = state.violations.union(&seen.get(id), self.logic);
        }
        for import in &system.spec.imports {
            let rows = match system.deployment.program.relation(import.from).is_event() {
                true => seen.get(import.from),
                false if import.timed => world.get(import.from),
                false => continue,
            };
            if !rows.is_empty() {
                let me = self.model.address(node);
                let rows = rows
                    .iter()
                    .map(|(row, bit)| (import.row(round, &me, row), *bit));
                state
                    .trace
                    .add(import.to, &Rel::new(rows.collect(), self.logic), self.logic);
            }
        }
    }

    /// Performs a run, or recalls an equal one.
    fn perform(
        &mut self,
        system: &System,
        (round, node): (u32, usize),
        cause: &Cause<'_>,
    ) -> Result<Rc<Output>> {
        if self.logic.mode != Mode::Plain {
            return self.compute(system, (round, node), cause).map(Rc::new);
        }
        let is_timed = self.model.rules.clock.is_some() || matches!(cause, Cause::Start(_));
        let key = digest(&(node, is_timed.then_some(round), cause));
        if let Some(known) = system.memo.borrow().get(&key) {
            return Ok(Rc::clone(known));
        }
        let output = Rc::new(self.compute(system, (round, node), cause)?);
        let mut memo = system.memo.borrow_mut();
        if memo.len() >= MEMO_RUNS {
            memo.clear();
        }
        if !self.logic.is_abandoned() {
            memo.insert(key, Rc::clone(&output));
        }
        Ok(output)
    }

    fn compute(
        &mut self,
        system: &System,
        (round, node): (u32, usize),
        cause: &Cause<'_>,
    ) -> Result<Output> {
        let (rules, deployment) = (&self.model.rules, &system.deployment);
        let none = Batch::default();
        let host = Host {
            me: &self.model.address(node),
            facts: system.facts.get(node).unwrap_or(&none),
            now_ns: deployment.now_ns(round),
        };
        let (mut world, events) = match cause {
            Cause::Events(world, events) => (World::clone(world), events.clone()),
            Cause::Start(disk) => {
                let row = Row::from([Value::Int(host.now_ns), Value::Bool(disk.is_none())]);
                let facts = host
                    .facts
                    .rows()
                    .filter(|(id, ..)| rules.program.relation(*id).is_event());
                let mut found: Found = facts.map(|(id, row, bit)| (id, row.clone(), bit)).collect();
                found.extend(
                    rules
                        .program
                        .find("sys_start")
                        .map(|id| (id, row, Bit::TRUE)),
                );
                (
                    rules.boot(disk.map(|disk| &**disk), host.facts, self.logic)?,
                    Batch::new(found, self.logic),
                )
            }
        };
        let mut ran = RunOutput::default();
        rules.run(&host, &mut world, events, &mut ran, self.logic)?;
        let (mut sent, mut replies) = (BTreeMap::<_, Found>::new(), BTreeMap::<_, Found>::new());
        for (id, row, bit) in ran.sent {
            let relation = rules.program.relation(id);
            let list = match relation
                .location
                .and_then(|at| row.get(at))
                .map(|to| deployment.route(to))
            {
                Some(Route::Node(to)) => sent.entry((to, !relation.eager)).or_default(),
                Some(Route::Disk) => sent.entry((node, true)).or_default(),
                Some(Route::Outside) | None => replies.entry(!relation.eager).or_default(),
            };
            list.push((id, row, bit));
        }
        Ok(Output {
            world: Shared::new(world),
            sent: sent
                .into_iter()
                .map(|(key, found)| (key, Batch::new(found, self.logic)))
                .collect(),
            replies: replies
                .into_iter()
                .map(|(key, found)| (key, Batch::new(found, self.logic)))
                .collect(),
            seen: Batch::new(ran.seen, self.logic),
        })
    }

    pub(super) fn judge_nodes(&mut self, system: &System, state: &State) -> Result<Outcome> {
        let (spec, nodes) = (&system.spec, &system.deployment.addresses);
        let mut trace = spec.facts(nodes, self.bounds.eot, &state.crashes);
        trace.extend(
            state
                .trace
                .rows()
                .map(|(id, row, bit)| (id, row.clone(), bit)),
        );
        for import in spec.imports.iter().filter(|import| !import.timed) {
            for (me, world) in nodes.iter().zip(&state.worlds) {
                let rows = world.rows(import.from).iter();
                trace.extend(rows.map(|(row, bit)| (import.to, import.row(0, me, row), *bit)));
            }
        }
        let read = match spec.imports.is_empty() {
            true => Vec::from_iter(state.worlds.iter().flat_map(|world| world.relations())),
            false => Vec::from_iter(spec.imports.iter().flat_map(|import| {
                let finals = state.worlds.iter().filter(|_| !import.timed);
                let finals = finals.map(|world| world.get(import.from));
                finals.chain([state.trace.get(import.to)])
            })),
        };
        self.logic.place.clear();
        let (world, mut ran) = (spec.evaluate(trace, self.logic)?, RunOutput::default());
        spec.rules.check(&world, &mut ran);
        let own = Rel::new(
            ran.seen
                .into_iter()
                .map(|(_, row, bit)| (row, bit))
                .collect(),
            self.logic,
        );
        let rows = |name| {
            spec.rules
                .program
                .find(name)
                .map(|id| world.get(id))
                .unwrap_or_default()
        };
        Ok(Outcome {
            pre: rows("pre"),
            post: rows("post"),
            fail: rows("fail"),
            discard: rows("discard"),
            read,
            invariants: state.violations.union(&own, self.logic),
        })
    }
}
