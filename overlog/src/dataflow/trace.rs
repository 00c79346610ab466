//! Tracing: counts rule firings, and runs probes after the event rules of each tick.
//!
//! A probe is an event rule that reads the tick's events and the tables as they were before the tick. Its rows go only
//! to the host. Probes have their own work limit, so they cannot change the outcome of a run.

use crate::api::RunError;
use crate::engine::events::EventRows;
use crate::engine::heads::{RuleOutput, drive, finish_groups};
use crate::engine::index::Snapshot;
use crate::engine::interpreter::{Machine, Stop, World};
use crate::engine::state::State;
use crate::functions::Function;
use crate::ir::{Action, Program, RelId, RuleId};
use crate::packed::Row;
use crate::plan::{EventRule, IndexId, Indexes, Planner, graph, lag};
use crate::value::Value;
use std::cell::{Cell, Ref, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// Rows that the probes of one tick may read directly.
const PROBE_STEPS: u64 = 1_000_000;

/// Rows that the probes of one tick may read through lazy views. Beyond that, the views appear empty.
const VIEW_STEPS: u64 = 50_000;

/// What tracing recorded in one tick.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct TracedTick {
    /// How many rows each event rule produced, duplicates included. A recursive rule may appear several times.
    pub firings: Vec<(RuleId, u64)>,
    /// The rows of the probes, with relation ids of the probe program.
    pub rows: Vec<(RelId, Row)>,
    /// Probes that lost rows, and why.
    pub errors: Vec<String>,
    number: u64,
}

pub(crate) struct Tracer {
    program: Arc<Program>,
    probes: Vec<EventRule>,
    /// For each of the node's events that a probe reads, its id in the probe program.
    inputs: BTreeMap<RelId, RelId>,
    fired: Option<RelId>,
    /// The row of `fired` for each of the node's rules.
    names: Vec<Row>,
    events: BTreeMap<RelId, RefCell<EventRows>>,
    machine: Machine,
    pub(crate) ticks: Vec<TracedTick>,
}

impl Tracer {
    pub(crate) fn new(
        traced: &Program,
        indexes: &Indexes,
        program: Arc<Program>,
    ) -> Result<Tracer, RunError> {
        let own = |rel| traced.find(&program.relation(rel).name);
        let fired = program.find("fired").filter(|rel| own(*rel).is_none());
        let mut event_indexes = BTreeMap::new();
        let mut planner = Planner {
            program: &program,
            indexes,
            event_indexes: &mut event_indexes,
            noted: &mut BTreeMap::new(),
            late: &lag::late_views(traced),
        };
        let (mut probes, mut inputs) = (Vec::new(), BTreeMap::new());
        for (id, rule) in (0..).map(RuleId).zip(&program.rules) {
            if rule.head.action != Action::Emit || own(rule.head.rel).is_some() {
                continue;
            }
            let mut read = BTreeSet::new();
            graph::reads(&rule.body, &mut read);
            for rel in read.into_iter().filter(|rel| Some(*rel) != fired) {
                let relation = program.relation(rel);
                match own(rel) {
                    Some(event) if relation.is_event() => inputs.extend([(event, rel)]),
                    Some(same) if same == rel => {}
                    _ => {
                        let why = format!("{} is not part of the traced program", relation.name);
                        return Err(RunError::plan(&rule.name, why));
                    }
                }
            }
            probes.push(planner.event_rule(id, rule)?);
        }
        let events = inputs.values().chain(&fired).map(|rel| {
            let indexes = event_indexes.remove(rel).unwrap_or_default();
            let columns = program.relation(*rel).columns.len();
            (*rel, RefCell::new(EventRows::new(columns, &indexes, &[])))
        });
        let rules = traced.rules.iter();
        Ok(Tracer {
            events: events.collect(),
            names: rules.map(|r| Row::new(&[Value::str(&r.name)])).collect(),
            program,
            probes,
            inputs,
            fired,
            machine: Machine::default(),
            ticks: Vec::new(),
        })
    }

    /// The node's events that probes read.
    pub(crate) fn events(&self) -> impl Iterator<Item = RelId> {
        self.inputs.keys().copied()
    }

    /// A failed run gives its tick numbers back, which identifies its records.
    pub(crate) fn discard_from(&mut self, number: u64) {
        let valid = self.ticks.partition_point(|tick| tick.number < number);
        self.ticks.truncate(valid);
    }

    /// Records a tick whose event rules have finished and whose changes are not yet applied.
    pub(crate) fn tick(
        &mut self,
        state: &State,
        number: u64,
        events: &[(RelId, Row)],
        firings: Vec<(RuleId, u64)>,
    ) {
        self.discard_from(number);
        let events = events
            .iter()
            .filter_map(|(rel, row)| Some((*self.inputs.get(rel)?, row)));
        let fired = firings
            .iter()
            .filter_map(|(rule, _)| self.fired.zip(self.names.get(rule.0 as usize)));
        for (rel, row) in events.chain(fired) {
            if let Some(rows) = self.events.get_mut(&rel) {
                rows.get_mut().insert(row.as_bytes());
            }
        }
        let mut tick = TracedTick {
            firings,
            number,
            ..TracedTick::default()
        };
        let (limit, steps) = (state.limit(), state.steps().get());
        state.set_limit(VIEW_STEPS);
        self.run_probes(state, &mut tick);
        state.clear_lazy();
        state.set_limit(limit);
        state.steps().set(steps);
        self.events
            .values_mut()
            .for_each(|rows| rows.get_mut().clear());
        self.ticks.push(tick);
    }

    fn run_probes(&mut self, state: &State, tick: &mut TracedTick) {
        let program = &*self.program;
        let world = ProbeWorld {
            state,
            functions: &program.functions,
            events: &self.events,
            steps: Cell::new(0),
        };
        for plan in &self.probes {
            let size = |rel| world.events(rel).map_or(0, |events| events.rows().len());
            let driver = plan.drivers.iter().min_by_key(|driver| size(driver.rel));
            let driver = driver.filter(|driver| size(driver.rel) > 0);
            let Some((driver, rule)) = driver.zip(program.rules.get(plan.rule.0 as usize)) else {
                continue;
            };
            state.catch_up_with(&plan.tables_behind_views);
            let (machine, mut found) = (&mut self.machine, RuleOutput::default());
            let all = (0, size(driver.rel));
            if drive(
                &world, machine, program, plan, rule, driver, all, &mut found,
            )
            .is_err()
            {
                found
                    .errors
                    .insert(format!("more than {PROBE_STEPS} rows read"));
            }
            finish_groups(program, rule, &mut found);
            for row in found.rows.iter() {
                tick.rows
                    .push((rule.head.rel, Row::from_bytes(row.to_vec())));
            }
            for error in found.errors {
                tick.errors.push(format!("{}: {error}", rule.name));
            }
        }
        tick.rows.sort_unstable();
        tick.rows.dedup();
    }
}

/// The node's tables with the tracer's copy of the events.
struct ProbeWorld<'a> {
    state: &'a State,
    functions: &'a [Function],
    events: &'a BTreeMap<RelId, RefCell<EventRows>>,
    steps: Cell<u64>,
}

impl World for ProbeWorld<'_> {
    fn snapshot(&self, index: IndexId) -> Snapshot {
        self.state.snapshot(index)
    }

    fn indexes(&self) -> &Indexes {
        self.state.indexes()
    }

    fn events(&self, rel: RelId) -> Option<Ref<'_, EventRows>> {
        self.events.get(&rel).map(RefCell::borrow)
    }

    fn tick(&self) -> Ref<'_, [u8]> {
        self.state.tick()
    }

    fn functions(&self) -> &[Function] {
        self.functions
    }

    fn lazy(&self, rel: RelId, pattern: &[u8]) -> Result<Rc<Vec<Row>>, Stop> {
        Ok(self.state.lazy(rel, pattern).unwrap_or_default())
    }

    fn steps(&self) -> &Cell<u64> {
        &self.steps
    }

    fn limit(&self) -> u64 {
        PROBE_STEPS
    }
}
