//! A node: runs a checked program. Deterministic and without I/O: the same program, state and inputs
//! give the same outputs.

use crate::Digest;
use crate::api::{Options, RunError};
use crate::compiled::Rules;
use crate::engine::dataflows::describe_views;
use crate::engine::heads;
use crate::engine::index;
use crate::engine::interpreter::World;
use crate::engine::load::Loader;
use crate::engine::rules::RuleFlows;
use crate::engine::state::{Delta, State};
use crate::ir::{Program, RelId, RuleId};
use crate::packed::Row;
use crate::plan::{Indexes, Schedule, fingerprint};
use crate::query::{Feeds, Garbage, Subscriptions, Tree};
use crate::value::Value;
use bumpalo::Bump;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

mod output;
mod run;
mod strata;
mod streams;
mod tick;
pub mod trace;

pub use crate::engine::graph::Graph;
pub use crate::engine::snapshot::Snapshot;
pub use crate::engine::statistics::{Clock, DataflowStatistics};
pub use crate::query::{Budget, Progress, Query, Subscription};

/// A node that runs a program on differential dataflow. Not `Send`: it lives on one thread.
pub struct Node {
    program: Arc<Program>,
    options: Options,
    schedule: Arc<Schedule>,
    /// The event rules, if they were compiled.
    rules: Option<&'static dyn Rules>,
    /// Fallbacks from compiled rules to dataflows, counted by the rule that caused them.
    fallbacks: BTreeMap<RuleId, u64>,
    rule_flows: RuleFlows,
    /// Whether dataflows run first even if there are compiled rules.
    prefers_dataflow: bool,
    state: Rc<State>,
    /// The view of paths that the host has declared.
    tree: Option<Tree>,
    garbage: Garbage,
    feeds: Feeds,
    /// The snapshots that compiled rules took in this tick.
    taken: Vec<OnceCell<index::Snapshot>>,
    /// Storage for a tick's values and pending changes.
    arena: Bump,
    /// A reusable buffer for a rule's output.
    found: heads::RuleOutput,
    tracer: Option<trace::Tracer>,
    runs: u64,
    ticks: u64,
    /// The rows of each invariant when it was last checked.
    violated: BTreeMap<RelId, BTreeSet<Row>>,
    /// Non-converging views that were already reported.
    diverged: BTreeSet<RelId>,
    subscriptions: Subscriptions,
}

/// A program and its plans, shared by all nodes that run it.
#[derive(Clone)]
pub struct Planned {
    program: Arc<Program>,
    schedule: Arc<Schedule>,
    indexes: Arc<Indexes>,
    rules: Option<&'static dyn Rules>,
    is_dataflow: bool,
}

impl Planned {
    /// Plans the rules of a program.
    ///
    /// # Errors
    /// A rule cannot be planned.
    pub fn new(program: Arc<Program>) -> Result<Planned, RunError> {
        let (schedule, indexes) = Schedule::new(&program)?;
        Ok(Planned {
            program,
            schedule: Arc::new(schedule),
            indexes: Arc::new(indexes),
            rules: None,
            is_dataflow: false,
        })
    }

    /// Attaches compiled event rules. If their fingerprint does not match the program, dataflows are used instead.
    #[must_use]
    pub fn compiled(self, rules: &'static dyn Rules) -> Planned {
        let same = rules.fingerprint() == fingerprint(&self.program);
        Planned {
            rules: same.then_some(rules),
            ..self
        }
    }

    /// Runs event rules as dataflows even if compiled rules are attached.
    ///
    /// Compiled rules count rows differently, so attach them too if other nodes run them. They then get a second attempt
    /// at a tick that exceeds a limit, and all nodes roll back the same runs.
    #[must_use]
    pub fn dataflow(self) -> Planned {
        Planned {
            is_dataflow: true,
            ..self
        }
    }

    /// Whether its event rules run as compiled code.
    pub fn is_compiled(&self) -> bool {
        self.rules.is_some() && !self.is_dataflow
    }

    /// Whether [`Planned::dataflow`] was called. A program without compiled rules runs as dataflows regardless.
    pub fn is_dataflow(&self) -> bool {
        self.is_dataflow
    }

    /// The operators of the program's dataflows: those of kept views and those of event rules.
    ///
    /// # Errors
    /// A dataflow cannot be built.
    pub fn graph(&self) -> Result<Graph, RunError> {
        let mut dataflows = describe_views(&self.program, &self.indexes)?;
        let node = Node::of(self, Options::new(Value::addr("")))?;
        dataflows.extend(node.rule_flows.describe());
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
        self.state.set_limit(self.options.max_rows);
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
            rule_flows: RuleFlows::new(Rc::clone(&state), Arc::clone(&schedule)),
            prefers_dataflow: planned.is_dataflow,
            program: Arc::clone(&planned.program),
            options,
            schedule,
            rules: planned.rules,
            fallbacks: BTreeMap::new(),
            state,
            tree: None,
            garbage: Garbage::default(),
            feeds: Feeds::new(),
            taken: vec![OnceCell::new(); planned.indexes.len()],
            arena: Bump::new(),
            found: heads::RuleOutput::default(),
            tracer: None,
            runs: 0,
            ticks: 0,
            violated: BTreeMap::new(),
            diverged: BTreeSet::new(),
            subscriptions: Subscriptions::default(),
        })
    }

    /// The number of ticks that fell back to dataflows, by the name of the compiled rule that bailed out.
    pub fn given_up(&self) -> BTreeMap<&str, u64> {
        let name = |rule: &RuleId| Some(self.program.rules.get(rule.0 as usize)?.name.as_str());
        let all = self.fallbacks.iter();
        all.filter_map(|(rule, n)| Some((name(rule)?, *n)))
            .collect()
    }

    /// Times the steps of dataflows from now on. The clock affects only [`Node::dataflow_statistics`].
    pub fn set_clock(&mut self, clock: Clock) {
        self.state.flows().set_clock(&clock);
        self.rule_flows.set_clock(clock);
    }

    /// The cost of each installed dataflow.
    pub fn dataflow_statistics(&self) -> Vec<DataflowStatistics> {
        let mut all = self.state.flows().statistics();
        all.extend(self.rule_flows.statistics());
        all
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
        self.tracer = Some(trace::Tracer::new(
            &self.program,
            self.state.indexes(),
            program,
        )?);
        Ok(())
    }

    /// Returns the ticks traced since the last call, except those of runs that failed.
    pub fn take_trace(&mut self) -> Vec<trace::TracedTick> {
        let Some(tracer) = &mut self.tracer else {
            return Vec::new();
        };
        tracer.discard_from(self.ticks + 1);
        std::mem::take(&mut tracer.ticks)
    }

    /// A snapshot of some tables, which can be read in chunks between runs.
    pub fn snapshot(&self, rels: &[RelId]) -> Snapshot {
        Snapshot::new(&self.state, rels)
    }
}
