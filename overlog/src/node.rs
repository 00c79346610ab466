//! A node: runs a checked program. Deterministic and without I/O: the same program, state and inputs
//! give the same outputs.

use crate::Digest;
use crate::api::{Options, RunError};
use crate::compiled::Rules;
use crate::dataflow::tick::{Context, Plan};
use crate::dataflow::{self, Dataflow};
use crate::engine::dataflows::describe_views;
use crate::engine::interpreter::World;
use crate::engine::load::Loader;
use crate::engine::state::{Delta, State};
use crate::ir::{Program, RelId, RuleId};
use crate::packed::Row;
use crate::plan::regions::Regions;
use crate::plan::{Indexes, Schedule, fingerprint, graph};
use crate::query::{Feeds, Garbage, Tree};
use crate::value::Value;
use std::cell::RefMut;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

mod run;
mod streams;

pub use crate::dataflow::trace;
pub use crate::engine::graph::Graph;
pub use crate::engine::snapshot::Snapshot;
pub use crate::engine::statistics::{Clock, DataflowStatistics, OperatorStatistics};
pub use crate::query::Budget;

/// A node that runs a program on differential dataflow. Not `Send`: it lives on one thread.
pub struct Node {
    program: Arc<Program>,
    dataflow: Dataflow,
    /// The events by which tables are replicated.
    log_events: BTreeSet<RelId>,
    limits_replicated_runs: bool,
    state: Rc<State>,
    /// The view of paths that the host has declared.
    tree: Option<Tree>,
    garbage: Garbage,
    feeds: Feeds,
    runs: u64,
    reported: Rc<Reported>,
}

/// The problems of views that have been reported, and are not reported again.
#[derive(Clone, Default)]
struct Reported {
    /// The rows of invariants.
    violations: BTreeMap<RelId, BTreeSet<Row>>,
    /// The views that do not converge.
    diverged: BTreeSet<RelId>,
}

/// A program and its plans, shared by all nodes that run it.
#[derive(Clone)]
pub struct Planned {
    program: Arc<Program>,
    schedule: Arc<Schedule>,
    indexes: Arc<Indexes>,
    rules: Option<&'static dyn Rules>,
    regions: Arc<Regions>,
}

impl Planned {
    /// Plans the rules of a program.
    ///
    /// # Errors
    /// A rule cannot be planned.
    pub fn new(program: Arc<Program>) -> Result<Planned, RunError> {
        let (schedule, indexes) = Schedule::new(&program)?;
        Ok(Planned {
            regions: Arc::new(Regions::new(&program, &schedule)),
            program,
            schedule: Arc::new(schedule),
            indexes: Arc::new(indexes),
            rules: None,
        })
    }

    /// Attaches compiled event rules. If their fingerprint does not match the program, the rules are interpreted.
    #[must_use]
    pub fn compiled(mut self, rules: &'static dyn Rules) -> Planned {
        let same = rules.fingerprint() == fingerprint(&self.program);
        // The interpreter's plans are a third of an empty node's memory, and generated code seldom needs one.
        if same && let Some(schedule) = Arc::get_mut(&mut self.schedule) {
            schedule
                .plans
                .iter_mut()
                .for_each(|plan| plan.drivers = Vec::new());
        }
        Planned {
            rules: same.then_some(rules),
            ..self
        }
    }

    /// Whether its event rules run as compiled code.
    pub fn is_compiled(&self) -> bool {
        self.rules.is_some()
    }

    /// The operators of the program's dataflows: that of its event rules, and those of its kept views.
    ///
    /// # Errors
    /// A dataflow cannot be built.
    pub fn graph(&self) -> Result<Graph, RunError> {
        let node = Node::of(self, Options::new(Value::addr("")))?;
        let mut dataflows = Vec::from_iter(node.dataflow.describe());
        dataflows.extend(describe_views(&self.program, &self.indexes)?);
        Ok(Graph { dataflows })
    }

    /// The program.
    pub fn program(&self) -> &Arc<Program> {
        &self.program
    }
}

impl Node {
    /// A node with empty tables, not started.
    ///
    /// # Errors
    /// A rule cannot be planned.
    pub fn new(program: Arc<Program>, options: Options) -> Result<Node, RunError> {
        Node::of(&Planned::new(program)?, options)
    }

    /// The program that it runs.
    pub fn program(&self) -> &Arc<Program> {
        &self.program
    }

    /// Loads stored rows before [`Node::start`].
    ///
    /// # Errors
    /// The relation is not a table, or a row does not match its schema.
    pub fn restore(&mut self, rel: RelId, rows: Vec<Row>) -> Result<(), RunError> {
        let mut loader = self.loader(rel)?;
        rows.iter().try_for_each(|row| loader.add(row))?;
        self.load(loader);
        Ok(())
    }

    /// The rows of a table or view, sorted.
    ///
    /// # Errors
    /// The view is unavailable or exceeds a limit.
    pub fn rows(&mut self, rel: RelId) -> Result<Vec<Row>, String> {
        self.state.clear_lazy();
        if !self.program.relation(rel).is_table() {
            self.state.catch_up();
        }
        self.state.set_limit(self.dataflow.plan.options.max_rows);
        self.state.rows_of(rel)
    }
}

#[doc(hidden)]
impl Node {
    /// Creates a node from a planned program.
    ///
    /// # Errors
    /// A view's dataflow cannot be built.
    pub fn of(planned: &Planned, options: Options) -> Result<Node, RunError> {
        let schedule = Arc::clone(&planned.schedule);
        let state = State::new(
            Arc::clone(&planned.program),
            Arc::clone(&planned.indexes),
            &schedule,
            &options,
        )?;
        let state = Rc::new(state);
        Ok(Node {
            dataflow: Dataflow::new(Plan {
                state: Rc::clone(&state),
                with_edges: schedule.edges.keys().copied().collect(),
                schedule,
                regions: Arc::clone(&planned.regions),
                generated: planned.rules,
                observed: options.observe.iter().copied().collect(),
                options,
            }),
            program: Arc::clone(&planned.program),
            log_events: graph::log_events(&planned.program),
            limits_replicated_runs: false,
            state,
            tree: None,
            garbage: Garbage::default(),
            feeds: Feeds::default(),
            runs: 0,
            reported: Rc::default(),
        })
    }

    fn context(&self) -> RefMut<'_, Context> {
        self.dataflow.context.borrow_mut()
    }

    /// Applies the row limit to log entries too, for logs that were written under it. An entry is then rolled back if
    /// a tick exceeds the limit both in generated code and in the interpreter, which count differently.
    pub fn limit_replicated_runs(&mut self, is_limited: bool) {
        self.limits_replicated_runs = is_limited;
    }

    /// The rules whose generated code has left a tick to the interpreter, with the number of those ticks.
    pub fn given_up(&self) -> BTreeMap<&str, u64> {
        let name = |rule: &RuleId| Some(self.program.rules.get(rule.0 as usize)?.name.as_str());
        let all = &self.context().interpreted;
        all.iter()
            .filter_map(|(rule, n)| Some((name(rule)?, *n)))
            .collect()
    }

    /// Times the steps of dataflows from now on. The clock affects only statistics.
    pub fn set_clock(&mut self, clock: Clock) {
        self.state.flows().set_clock(&clock);
        self.context().clock = Some(clock);
    }

    /// The cost of each installed dataflow.
    pub fn dataflow_statistics(&self) -> Vec<DataflowStatistics> {
        let (mut all, operators) = (self.state.flows().statistics(), self.operator_statistics());
        all.push(DataflowStatistics {
            name: dataflow::NAME.to_owned(),
            kind: dataflow::KIND,
            operators: operators.len(),
            steps: operators.first().map_or(0, |input| input.steps),
            time_ns: operators.iter().map(|operator| operator.time_ns).sum(),
            rows: 0,
            bytes: 0,
        });
        all
    }

    /// The cost of each operator of the event rules' dataflow, in dependency order.
    pub fn operator_statistics(&self) -> Vec<OperatorStatistics> {
        self.dataflow.statistics()
    }

    /// The current digest of all replicated tables. Replicas with the same state have the same digest.
    pub fn digest(&self) -> Digest {
        self.state.flows().digest()
    }

    /// Starts to collect the stored rows of a table for [`Node::load`], with less memory than [`Node::restore`].
    ///
    /// # Errors
    /// The relation is not a table.
    pub fn loader(&self, rel: RelId) -> Result<Loader, RunError> {
        let relation = self.program.relation(rel);
        if !relation.is_table() {
            return Err(RunError::input(relation, "not a table"));
        }
        Ok(self.state.flows().loader(rel))
    }

    /// Loads the rows of one of this node's loaders, before [`Node::start`].
    pub fn load(&mut self, loader: Loader) {
        self.state.flows_mut().load(loader);
        // Restored rows produce no change events.
        self.state.flows_mut().take_view_changes();
    }

    /// Inserts and deletes rows of tables without running rules, as one run. Each must change its table.
    pub fn change(&mut self, deltas: &[Delta]) {
        self.state.flows_mut().change(deltas);
        self.state.flows_mut().take_view_changes();
        self.runs += 1;
    }

    /// Does a bounded step of the merging that frees memory after changes have stopped. No row changes. Returns false if
    /// nothing was left to do.
    pub fn compact(&mut self) -> bool {
        self.state.flows_mut().compact_step()
    }

    /// Evaluates this many more keys of the views that are still waiting for their first reader, so that it need not
    /// wait for all of them. Returns false if nothing is left to do.
    pub fn backfill(&mut self, keys: usize) -> bool {
        self.state.flows_mut().backfill(keys, |_| true)
    }

    /// Starts tracing. `program` includes the node's program first, and then declares more events. The rules that
    /// derive those are the probes. If it declares `event fired(Rule: string)`, that event lists the rules that
    /// produced a row in the tick.
    ///
    /// # Errors
    /// A probe cannot be planned, or reads a relation that the node does not have.
    pub fn trace(&mut self, program: Arc<Program>) -> Result<(), RunError> {
        let tracer = trace::Tracer::new(&self.program, self.state.indexes(), program)?;
        self.context().tracer = Some(Box::new(tracer));
        Ok(())
    }

    /// Returns the ticks traced since the last call, except those of runs that failed.
    pub fn take_trace(&mut self) -> Vec<trace::TracedTick> {
        let Context {
            tracer: Some(tracer),
            tick,
            ..
        } = &mut *self.context()
        else {
            return Vec::new();
        };
        tracer.discard_from(*tick + 1);
        std::mem::take(&mut tracer.ticks)
    }

    /// A snapshot of some tables, which can be read in chunks between runs.
    pub fn snapshot(&self, rels: &[RelId]) -> Snapshot {
        Snapshot::new(&self.state, rels)
    }
}
