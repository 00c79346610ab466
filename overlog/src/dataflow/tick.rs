//! What the operators share: the plan, and the settings, counters and results of the running tick.

use super::ports::Spare;
use super::trace::Tracer;
use crate::api::{Options, Output, RunError, Time};
use crate::compiled::{ReadBuffers, Rules};
use crate::engine::changes::Changes;
use crate::engine::index::Snapshot;
use crate::engine::interpreter::{Stop, World};
use crate::engine::relation_set::RelationSet;
use crate::engine::spine::Tick;
use crate::engine::state::{Delta, State};
use crate::engine::statistics::Clock;
use crate::ir::{Action, Program, RelId, RuleId};
use crate::packed::{self, Row};
use crate::plan::Schedule;
use crate::plan::regions::Regions;
use crate::query::Feeds;
use crate::value::Value;
use bumpalo::Bump;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

/// The parts of a node that no tick replaces.
pub(crate) struct Plan {
    pub state: Rc<State>,
    pub schedule: Arc<Schedule>,
    pub regions: Arc<Regions>,
    pub generated: Option<&'static dyn Rules>,
    pub options: Options,
    /// The events that the host observes, and the relations whose change events are read.
    pub observed: RelationSet,
    pub with_edges: RelationSet,
}

/// Which rules a tick runs, and under which row limit. `node/run.rs` chooses it.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    /// All rules, under the row limit.
    #[default]
    Local,
    /// All rules. Only the rows that a recursion derives are limited.
    Replicated,
    /// The same, with only the rules that replicated tables depend on.
    ReplicatedOnly,
    /// The two counts of [`Node::limit_replicated_runs`](crate::Node::limit_replicated_runs).
    CountGenerated,
    CountInterpreted,
}

/// The totals of an operator.
#[derive(Clone, Default)]
pub(super) struct Meter {
    pub steps: u64,
    pub rows_in: u64,
    pub rows_out: u64,
    pub time_ns: u64,
}

#[derive(Default)]
pub(crate) struct Context {
    pub tick: Tick,
    pub time: Time,
    pub mode: Mode,
    /// The input of the next step.
    pub pending: Vec<(RelId, Row)>,
    /// Once it is set, operators discard their input.
    pub failure: Option<RunError>,
    /// The results of the run so far, and its changes of tables.
    pub output: Output,
    pub changes: Vec<Delta>,
    /// The problems that have not been reported yet.
    pub errors: BTreeSet<(String, String)>,
    pub conflicts: BTreeSet<(String, Row, Row)>,
    pub violations: BTreeSet<(String, Row)>,
    pub tracer: Option<Box<Tracer>>,
    pub feeds: Feeds,
    pub clock: Option<Clock>,
    /// How often each rule was interpreted although it has generated code.
    pub interpreted: BTreeMap<RuleId, u64>,
    /// The events that the tracer, subscriptions and watches need in this tick.
    pub(super) captured: BTreeSet<RelId>,
    pub(super) has_observers: bool,
    /// The rules that have produced rows in this tick, with their number.
    pub(super) firings: Vec<(RuleId, u64)>,
    /// How many more rows generated code may read or derive, and how many more the interpreter may derive.
    pub(super) generated_budget: u64,
    pub(super) interpreted_budget: u64,
    /// The storage of the running region.
    pub(super) arena: Bump,
    pub(super) snapshots: Vec<OnceCell<Snapshot>>,
    pub(super) buffers: ReadBuffers,
    pub(super) writes: Changes<'static>,
    pub(super) passed_on: Vec<(RelId, Action, &'static [u8])>,
    pub(super) senders: u32,
    pub(super) spare: Spare,
    pub(super) meters: Vec<Meter>,
    /// When the previous operator ended.
    measured_ns: u64,
}

impl Context {
    pub(super) fn new(plan: &Plan) -> Context {
        Context {
            snapshots: vec![OnceCell::new(); plan.state.indexes().len()],
            // Input, Effects and Tables are no regions.
            meters: vec![Meter::default(); plan.regions.all.len() + 3],
            ..Context::default()
        }
    }

    /// Returns whether an observer needs the tick even if it has no effects.
    pub(super) fn begin_tick(&mut self, Plan { state, options, .. }: &Plan) -> bool {
        self.measured_ns = self.clock.as_ref().map_or(0, |clock| clock());
        let limit = options.max_rows;
        (self.generated_budget, self.interpreted_budget) = match self.mode {
            // The interpreter counts reads and derivations separately, and generated code together.
            Mode::Local => (limit.saturating_mul(2), limit),
            Mode::Replicated | Mode::ReplicatedOnly => (u64::MAX, u64::MAX),
            Mode::CountGenerated | Mode::CountInterpreted => (limit, limit),
        };
        state.begin_tick(self.sys_tick(), self.interpreted_budget);
        self.firings.clear();
        self.senders = 0;
        let program = &state.program;
        if self.has_observers {
            self.captured.clear();
        }
        self.has_observers = self.tracer.is_some()
            || !program.watches.is_empty()
            || self.feeds.active().next().is_some();
        if self.has_observers {
            self.captured.extend(self.feeds.wanted());
            self.captured
                .extend(self.tracer.iter().flat_map(|tracer| tracer.events()));
            self.captured
                .extend(program.watches.iter().map(|watch| watch.rel));
        }
        if !program.watches.is_empty() {
            for (rel, row) in distinct(self.pending.clone()) {
                self.watch(program, rel, 'r', &row);
            }
        }
        self.has_observers
    }

    pub(super) fn sys_tick(&self) -> [i64; 3] {
        [
            self.tick.cast_signed(),
            self.time.wall_ns,
            self.time.mono_ns,
        ]
    }

    /// Ends a step of an operator. Its time includes that of scheduling it.
    pub(super) fn measure(&mut self, operator: usize, rows_in: u64, rows_out: u64) {
        let now = self.clock.as_ref().map_or(0, |clock| clock());
        if let Some(meter) = self.meters.get_mut(operator) {
            meter.steps += u64::from(rows_in > 0);
            meter.rows_in += rows_in;
            meter.rows_out += rows_out;
            meter.time_ns += now.saturating_sub(std::mem::replace(&mut self.measured_ns, now));
        }
    }

    /// Adds a line for a watched relation: `tick letter relation(values)`.
    pub(super) fn watch(&mut self, program: &Program, rel: RelId, what: char, row: &Row) {
        for watch in program.watches.iter().filter(|w| w.rel == rel) {
            if watch.flags.is_empty() || watch.flags.contains(what) {
                let values = Vec::from_iter(
                    packed::unpack_all(row.as_bytes())
                        .iter()
                        .map(Value::to_string),
                );
                let (name, values) = (&program.relation(rel).name, values.join(", "));
                self.output
                    .watch
                    .push(format!("{} {what} {name}({values})", self.tick));
            }
        }
    }

    /// The error for a limit, which names the rules that have fired in this tick.
    pub(crate) fn limit_error(&self, program: &Program, limit: String) -> RunError {
        let names = BTreeSet::from_iter(
            self.firings
                .iter()
                .map(|(rule, _)| rule_name(program, *rule)),
        );
        RunError::Limit {
            limit,
            rules: Vec::from_iter(names).join(", "),
        }
    }

    /// The error for a rule that could not finish.
    pub(super) fn stop_error(&mut self, plan: &Plan, (rule, stop): (RuleId, Stop)) -> RunError {
        let program = &plan.state.program;
        self.firings.push((rule, 0));
        match stop {
            Stop::Limit => {
                self.limit_error(program, format!("{} rows in a tick", plan.options.max_rows))
            }
            Stop::View(reason) => RunError::View {
                rule: rule_name(program, rule),
                reason,
            },
        }
    }
}

pub(super) fn rule_name(program: &Program, rule: RuleId) -> String {
    program
        .rules
        .get(rule.0 as usize)
        .map(|rule| rule.name.clone())
        .unwrap_or_default()
}

/// Sorted and without duplicates.
pub(super) fn distinct<T: Ord>(mut all: Vec<T>) -> Vec<T> {
    all.sort_unstable();
    all.dedup();
    all
}

/// Appends items, without copying them if they are the first.
pub(super) fn append<T>(all: &mut Vec<T>, mut more: Vec<T>) {
    match all.is_empty() {
        true => *all = more,
        false => all.append(&mut more),
    }
}
