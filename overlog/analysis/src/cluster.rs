//! Engine nodes that run in synchronous rounds under a given schedule.

use crate::deployment::{Deployment, Limits, Route};
use crate::error::{Error, Result};
use crate::fault::{Fault, Link, Schedule};
use crate::script::Input;
use overlog::api::{Options, Output, RunError, Time};
use overlog::ir::{RelId, RelKind, TableClass};
use overlog::node::{Clock, Node, Planned};
use overlog::{Row, Value};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Instant;

type Rows = Vec<(RelId, Row)>;

#[expect(
    clippy::disallowed_methods,
    reason = "only sys_dataflow shows this time, and no rule can read it"
)]
fn real_clock() -> Clock {
    let start = Instant::now();
    Rc::new(move || u64::try_from(start.elapsed().as_nanos()).unwrap_or(u64::MAX))
}

struct Peer {
    planned: Planned,
    options: Options,
    node: Node,
    /// The output of the first run, which counts toward round 1.
    started: Option<Output>,
    isolated: bool,
}

/// Something that a node did in a round.
pub(crate) enum Effect {
    /// An observed event occurred.
    Event(RelId, Row),
    /// A message went to an address outside the simulation.
    Reply(RelId, Row),
    /// A message went to a node. It arrives in the given round, or is lost.
    Sent(usize, Option<u32>, RelId, Row),
    Watch(String),
    Error(String),
    Violation(String, Row),
}

pub(crate) struct Cluster {
    pub(crate) deployment: Rc<Deployment>,
    pub(crate) faults: Schedule,
    pub(crate) inputs: Vec<Input>,
    /// The last completed round.
    pub(crate) round: u32,
    /// Whether the last round changed a durable table.
    pub(crate) changed: bool,
    /// The messages in flight, by round of arrival and receiver.
    pub(crate) mail: BTreeMap<(u32, usize), Rows>,
    peers: Vec<Peer>,
}

impl Cluster {
    /// Starts the nodes. `observe` lists the events to report.
    pub(crate) fn new(deployment: Rc<Deployment>, observe: &[RelId]) -> Result<Cluster> {
        let mut peers = Vec::new();
        for (at, me) in deployment.addresses.iter().enumerate() {
            let program = deployment.program_of(at);
            let mut options = Options::new(me.clone());
            options.observe = observe.to_vec();
            if let Some(Limits { views, max_ticks }) = &deployment.limits {
                (options.max_rounds, options.max_rows) = (views.max_iterations, views.max_rows);
                options.max_ticks = *max_ticks;
            }
            let start = || {
                let planned = (deployment.generated_code)(Planned::new(Arc::new(program))?);
                let mut node = Node::of(&planned, options.clone())?;
                node.set_clock(real_clock());
                let started = Some(node.start(true, time(&deployment, 1))?);
                Ok(Peer {
                    planned,
                    options,
                    node,
                    started,
                    isolated: false,
                })
            };
            peers.push(start().map_err(|why| failed(&deployment, at, 1, &why))?);
        }
        Ok(Cluster {
            deployment,
            faults: Schedule::new(),
            inputs: Vec::new(),
            round: 0,
            changed: false,
            mail: BTreeMap::new(),
            peers,
        })
    }

    pub(crate) fn nodes(&mut self) -> impl Iterator<Item = &mut Node> {
        self.peers.iter_mut().map(|peer| &mut peer.node)
    }

    /// Runs the next round, and returns its effects with their nodes.
    pub(crate) fn step(&mut self) -> Result<Vec<(usize, Effect)>> {
        self.round += 1;
        self.changed = false;
        let round = self.round;
        for (at, peer) in self.peers.iter_mut().enumerate() {
            let toggle = if peer.isolated {
                Fault::Rejoin
            } else {
                Fault::Isolate
            };
            peer.isolated ^= self.faults.contains(&toggle(at, round));
        }
        let mut effects = Vec::new();
        for at in 0..self.peers.len() {
            let outputs = self
                .run(at)
                .map_err(|why| failed(&self.deployment, at, round, &why))?;
            for output in outputs {
                effects.extend(self.take(at, output).into_iter().map(|effect| (at, effect)));
            }
        }
        Ok(effects)
    }

    fn run(&mut self, at: usize) -> std::result::Result<Vec<Output>, RunError> {
        let (round, program) = (self.round, &self.deployment.program);
        let mut events = self.mail.remove(&(round, at)).unwrap_or_default();
        let Some(peer) = self.peers.get_mut(at) else {
            return Ok(Vec::new());
        };
        let mut outputs = Vec::from_iter(peer.started.take());
        if self
            .faults
            .range(Fault::Crash(at, 0)..=Fault::Crash(at, round))
            .next()
            .is_some()
        {
            outputs
                .iter_mut()
                .for_each(|output| output.messages.clear());
            return Ok(outputs);
        }
        let inputs = self
            .inputs
            .iter()
            .filter(|input| (input.round, input.node) == (round, at));
        events.extend(
            inputs.filter_map(|input| Some((program.find(&input.event)?, Row::new(&input.row)))),
        );
        events.extend(
            self.deployment
                .timers(round)
                .map(|(id, row)| (id, Row::new(&row))),
        );
        let mut successor = None;
        if self.faults.contains(&Fault::Restart(at, round)) {
            let mut node = Node::of(&peer.planned, peer.options.clone())?;
            node.set_clock(real_clock());
            for (id, relation) in (0..).map(RelId).zip(&program.relations) {
                if matches!(relation.kind, RelKind::Table(class) if class != TableClass::Volatile) {
                    node.restore(id, peer.node.rows(id).unwrap_or_default())?;
                }
            }
            successor = Some(node);
        }
        let time = time(&self.deployment, round);
        if !events.is_empty() {
            outputs.push(peer.node.run(events, time)?);
        }
        if let Some(node) = successor {
            for output in &mut outputs {
                let to_disk = |to| self.deployment.route(to) == Route::Disk;
                let left = output
                    .messages
                    .iter()
                    .filter(|m| program.relation(m.rel).eager && !to_disk(&m.to));
                output.messages = left.cloned().collect();
            }
            peer.node = node;
            outputs.push(peer.node.start(false, time)?);
        }
        Ok(outputs)
    }

    fn take(&mut self, from: usize, output: Output) -> Vec<Effect> {
        self.changed |= !output.changes.is_empty();
        let mut effects = Vec::from_iter(output.watch.into_iter().map(Effect::Watch));
        effects.extend(
            output
                .observed
                .into_iter()
                .map(|(id, row)| Effect::Event(id, row)),
        );
        let error = |(rule, why)| Effect::Error(format!("rule {rule} failed: {why}"));
        effects.extend(output.errors.into_iter().map(error));
        effects.extend(
            output
                .violations
                .into_iter()
                .map(|(name, row)| Effect::Violation(name, row)),
        );
        for message in output.messages {
            let (to, arrivals) = match self.deployment.route(&message.to) {
                Route::Node(to) => (
                    to,
                    self.arrivals(Link {
                        round: self.round,
                        from,
                        to,
                    }),
                ),
                Route::Disk => (from, vec![self.round + 1]),
                Route::Outside => {
                    effects.push(Effect::Reply(message.rel, message.row));
                    continue;
                }
            };
            for round in &arrivals {
                self.mail
                    .entry((*round, to))
                    .or_default()
                    .push((message.rel, message.row.clone()));
            }
            effects.push(Effect::Sent(
                to,
                arrivals.first().copied(),
                message.rel,
                message.row,
            ));
        }
        effects
    }

    /// The rounds in which the messages of a link arrive.
    fn arrivals(&self, link: Link) -> Vec<u32> {
        let is_isolated = |at: usize| self.peers.get(at).is_some_and(|peer| peer.isolated);
        if self.faults.contains(&Fault::Lose(link))
            || is_isolated(link.from)
            || is_isolated(link.to)
        {
            return Vec::new();
        }
        let (mut delay, mut copies) = (None, Vec::new());
        for fault in &self.faults {
            match *fault {
                Fault::Delay(on, by) if on == link => delay = delay.or(Some(by)),
                Fault::Duplicate(on, by) if on == link => copies.push(by),
                _ => {}
            }
        }
        let late = std::iter::once(delay.unwrap_or(0)).chain(copies);
        late.map(|by| link.round + 1 + by).collect()
    }
}

fn time(deployment: &Deployment, round: u32) -> Time {
    let now = deployment.now_ns(round);
    Time {
        wall_ns: now,
        mono_ns: now,
    }
}

fn failed(deployment: &Deployment, node: usize, round: u32, why: &RunError) -> Error {
    let node = deployment.nodes.get(node).map_or("", String::as_str);
    Error::Invalid(format!("node {node}, round {round}: {why}"))
}

pub(crate) fn rows(node: &mut Node, id: RelId) -> Result<Vec<Vec<Value>>> {
    Ok(node
        .rows(id)
        .map_err(Error::Invalid)?
        .iter()
        .map(Row::values)
        .collect())
}
