//! A node: runs a checked program. Deterministic and without I/O: the same program, state and inputs
//! give the same outputs.

use crate::Digest;
use crate::api::{Change, Message, Options, Output, RunError, Time, check_input};
use crate::compiled::{Inputs, Rules};
use crate::engine::changes::Changes;
use crate::engine::index;
use crate::engine::load::Loader;
use crate::engine::machine::Machine;
use crate::engine::state::State;
use crate::engine::tables::key_of;
use crate::functions::Function;
use crate::ir::{Program, RelId, RelKind, Rule, RuleId, TableClass};
use crate::packed::Row;
use crate::plan::{EventRule, Indexes, Schedule, fingerprint};
use crate::query::{Feeds, Garbage, Tree};
use crate::value::Value;
use bumpalo::Bump;
use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

mod heads;
mod tick;
pub mod trace;

pub use crate::engine::query::{Budget, Progress, Query, Snapshot};

/// A node that runs a program on differential dataflow. Not `Send`: it lives on one thread.
pub struct Node {
    program: Arc<Program>,
    options: Options,
    schedule: Arc<Schedule>,
    /// The event rules, if they were compiled.
    rules: Option<&'static dyn Rules>,
    /// Fallbacks to the interpreter, counted by the rule that caused them.
    given_up: BTreeMap<RuleId, u64>,
    pub(crate) state: State,
    /// The view of paths that the host has declared.
    pub(crate) tree: Option<Tree>,
    pub(crate) garbage: Garbage,
    /// The snapshots that compiled rules took in this tick.
    taken: Vec<OnceCell<index::Snapshot>>,
    machine: Machine,
    /// Storage for a tick's values and pending changes.
    arena: Bump,
    /// A reusable buffer for a rule's output.
    found: heads::Found,
    tracer: Option<trace::Tracer>,
    pub(crate) runs: u64,
    ticks: u64,
    /// The rows of each invariant when it was last checked.
    violated: BTreeMap<RelId, BTreeSet<Row>>,
    /// Non-converging views that were already reported.
    restless: BTreeSet<RelId>,
    /// Undelivered changes of subscriptions.
    watched: BTreeMap<RelId, BTreeMap<Row, bool>>,
}

/// A program and its plans, shared by all nodes that run it.
#[derive(Clone)]
pub struct Planned {
    program: Arc<Program>,
    schedule: Arc<Schedule>,
    indexes: Arc<Indexes>,
    rules: Option<&'static dyn Rules>,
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
        })
    }

    /// Attaches compiled event rules. If their fingerprint does not match the program, the interpreter is used instead.
    #[must_use]
    pub fn compiled(self, rules: &'static dyn Rules) -> Planned {
        let same = rules.fingerprint() == fingerprint(&self.program);
        Planned {
            rules: same.then_some(rules),
            ..self
        }
    }

    /// Whether its event rules are compiled.
    pub fn is_compiled(&self) -> bool {
        self.rules.is_some()
    }

    /// The program.
    pub fn program(&self) -> &Arc<Program> {
        &self.program
    }
}

/// A query whose answer is kept up to date.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subscription(RelId);

/// The input events of the next tick.
type Pending = Inputs;

/// The outputs of a tick.
#[derive(Default)]
struct Done {
    next: Pending,
    messages: BTreeSet<Message>,
    observed: Vec<(RelId, Row)>,
    errors: BTreeSet<(String, String)>,
    conflicts: BTreeSet<(String, Row, Row)>,
    violations: BTreeSet<(String, Row)>,
    watch: Vec<String>,
    fired: BTreeSet<RuleId>,
    capture: tick::Capture,
    rows: u64,
}

impl Node {
    /// A node with empty tables, not started.
    ///
    /// # Errors
    /// A rule cannot be planned.
    pub fn new(program: Arc<Program>, options: Options) -> Result<Node, RunError> {
        Node::of(&Planned::new(program)?, options)
    }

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
        Ok(Node {
            program: Arc::clone(&planned.program),
            options,
            schedule,
            rules: planned.rules,
            given_up: BTreeMap::new(),
            state,
            tree: None,
            garbage: Garbage::default(),
            taken: vec![OnceCell::new(); planned.indexes.len()],
            machine: Machine::default(),
            arena: Bump::new(),
            found: heads::Found::default(),
            tracer: None,
            runs: 0,
            ticks: 0,
            violated: BTreeMap::new(),
            restless: BTreeSet::new(),
            watched: BTreeMap::new(),
        })
    }

    /// The number of ticks that fell back to the interpreter, by the name of the compiled rule that bailed out.
    pub fn given_up(&self) -> BTreeMap<&str, u64> {
        let name = |rule: &RuleId| Some(self.program.rules.get(rule.0 as usize)?.name.as_str());
        let all = self.given_up.iter();
        all.filter_map(|(rule, n)| Some((name(rule)?, *n)))
            .collect()
    }

    /// The current digest of all replicated tables. Replicas with the same state have the same digest.
    pub fn digest(&self) -> Digest {
        self.state.flows().digest()
    }

    /// The program that it runs.
    pub fn program(&self) -> &Arc<Program> {
        &self.program
    }

    /// Loads stored rows before [`Node::start`]. [`Node::loader`] needs less memory for a large table.
    ///
    /// # Errors
    /// The relation is not a table, or a row does not match its schema.
    pub fn restore(&mut self, rel: RelId, rows: Vec<Row>) -> Result<(), RunError> {
        let mut loader = self.loader(rel)?;
        rows.iter().try_for_each(|row| loader.add(row))?;
        self.load(loader);
        Ok(())
    }

    /// Starts to collect the stored rows of a table for [`Node::load`].
    ///
    /// # Errors
    /// The relation is not a table.
    pub fn loader(&self, rel: RelId) -> Result<Loader, RunError> {
        let relation = self.program.relation(rel);
        if !relation.is_table() {
            return Err(RunError::Input {
                event: relation.name.clone(),
                reason: "not a table".to_string(),
            });
        }
        Ok(self.state.flows().loader(rel))
    }

    /// Loads the rows of one of this node's loaders, before [`Node::start`].
    pub fn load(&mut self, loader: Loader) {
        self.state.flows_mut().load(loader);
        // Restored rows produce no change events.
        self.state.flows_mut().take_view_changes();
    }

    /// Does a bounded step of the merging that frees memory after changes have stopped. No row changes. Returns false if
    /// nothing was left to do.
    pub fn compact(&mut self) -> bool {
        self.state.flows_mut().compact_step()
    }

    /// Performs the first run. If the store is `new`, also inserts the facts of durable tables.
    ///
    /// # Errors
    /// A limit was exceeded or an unavailable view was read. The run is rolled back.
    pub fn start(&mut self, new: bool, time: Time) -> Result<Output, RunError> {
        self.state.flows_mut().hold_from_nothing();
        let mut earlier = Done::default();
        let mut first = Pending::new();
        let (arena, mut changes) = (Bump::new(), Changes::default());
        let program = Arc::clone(&self.program);
        for fact in &program.facts {
            let relation = program.relation(fact.rel);
            let row = Row::new(&fact.row);
            match relation.kind {
                RelKind::Table(class) if new || class == TableClass::Volatile => {
                    let order = &self.state.primary(fact.rel).order;
                    let key = key_of(&row, order, relation.keys.len());
                    let kept = |row: Row| arena.alloc_slice_copy(row.as_bytes());
                    changes.insert(fact.rel, kept(key), kept(row));
                }
                RelKind::Event { .. } => {
                    first.entry(fact.rel).or_default().insert(row);
                }
                _ => {}
            }
        }
        let mut undo = Vec::new();
        self.change_tables(changes, &mut earlier, &mut undo)?;
        if let Some(rel) = program.find("sys_start") {
            first
                .entry(rel)
                .or_default()
                .insert(Row::new(&[Value::Int(time.wall_ns), Value::Bool(new)]));
        }
        self.settle(first, earlier, undo, time)
    }

    /// Performs a run: one tick with these events, and all ticks that it causes.
    ///
    /// # Errors
    /// An input is invalid, a limit was exceeded or an unavailable view was read. The run is rolled back.
    pub fn run(&mut self, inputs: Vec<(RelId, Row)>, time: Time) -> Result<Output, RunError> {
        let mut first = Pending::new();
        for (rel, row) in inputs {
            let relation = self.program.relation(rel);
            if !matches!(relation.kind, RelKind::Event { .. }) {
                return Err(RunError::Input {
                    event: relation.name.clone(),
                    reason: "not an event".to_string(),
                });
            }
            check_input(&self.program, rel, &row)?;
            first.entry(rel).or_default().insert(row);
        }
        self.settle(first, Done::default(), Vec::new(), time)
    }

    /// Runs ticks until no events remain. The errors and conflicts in `earlier` are reported with the first tick.
    fn settle(
        &mut self,
        first: Pending,
        earlier: Done,
        mut undo: Vec<(RelId, Row, bool)>,
        time: Time,
    ) -> Result<Output, RunError> {
        let (ticks, restless) = (self.ticks, self.restless.clone());
        let mut output = Output {
            run: self.runs + 1,
            ..Output::default()
        };
        let mut violated = BTreeMap::new();
        let outcome =
            self.tick_until_rest(first, earlier, &mut undo, &mut violated, time, &mut output);
        if let Err(error) = outcome {
            self.state.clear_events();
            self.violated.extend(violated);
            let back: Vec<_> = undo
                .into_iter()
                .rev()
                .map(|(rel, row, came)| (rel, row, !came))
                .collect();
            self.state.flows_mut().change(&back);
            Feeds::roll_back(&self.state, output.run);
            self.take_watched();
            self.ticks = ticks;
            self.restless = restless;
            return Err(error);
        }
        // Edges from the last tick have no later tick to occur in.
        Feeds::tick(&self.state, &[], output.run);
        self.runs += 1;
        output.changes = net(&self.program, undo, self.options.replicated_changes);
        Ok(output)
    }

    fn tick_until_rest(
        &mut self,
        first: Pending,
        earlier: Done,
        undo: &mut Vec<(RelId, Row, bool)>,
        violated: &mut BTreeMap<RelId, BTreeSet<Row>>,
        time: Time,
        output: &mut Output,
    ) -> Result<(), RunError> {
        let mut events = first;
        let mut earlier = Some(earlier);
        loop {
            output.ticks += 1;
            let last = output.ticks >= self.options.max_ticks;
            let mut done = self.tick(events, time, last, undo)?;
            if let Some(earlier) = earlier.take() {
                done.errors.extend(earlier.errors);
                done.conflicts.extend(earlier.conflicts);
            }
            self.report(&mut done);
            let fired = std::mem::take(&mut done.fired);
            events = collect(done, output);
            if events.is_empty() {
                let mut rest = self.at_rest(violated);
                self.report(&mut rest);
                events = collect(rest, output);
            }
            if events.is_empty() {
                return Ok(());
            }
            if output.ticks >= self.options.max_ticks {
                return Err(RunError::Limit {
                    limit: format!("{} ticks in a run", self.options.max_ticks),
                    rules: tick::rule_names(&self.program, &fired),
                });
            }
        }
    }

    /// Checks the invariants that are views. Saves their previous rows in `before`, for rollback.
    fn at_rest(&mut self, before: &mut BTreeMap<RelId, BTreeSet<Row>>) -> Done {
        let mut done = Done::default();
        for (rel, name) in &self.schedule.invariants {
            // An unavailable invariant is checked once it converges again.
            if self.state.flows().off().contains_key(rel)
                || !self.state.flows_mut().take_touched(*rel)
            {
                continue;
            }
            let now = self.state.rows_of(*rel).unwrap_or_default();
            let now: BTreeSet<Row> = now.into_iter().collect();
            let old = self.violated.insert(*rel, now.clone()).unwrap_or_default();
            done.violations
                .extend(now.difference(&old).map(|row| (name.clone(), row.clone())));
            before.entry(*rel).or_insert(old);
        }
        done
    }

    /// Errors, conflicts and violations are events of the next tick, if a rule reads them.
    fn report(&self, done: &mut Done) {
        let list = |row: &Row| Value::list(row.values());
        let mut add = |rel: Option<RelId>, row: Vec<Value>| {
            if let Some(rel) = rel {
                done.next.entry(rel).or_default().insert(Row::new(&row));
            }
        };
        for (rule, message) in &done.errors {
            add(
                self.schedule.sys_error,
                vec![Value::str(rule), Value::str(message)],
            );
        }
        for (table, winner, loser) in &done.conflicts {
            add(
                self.schedule.sys_conflict,
                vec![Value::str(table), list(winner), list(loser)],
            );
        }
        for (name, row) in &done.violations {
            add(
                self.schedule.sys_violation,
                vec![Value::str(name), list(row)],
            );
        }
    }

    /// The rows of a table or view, sorted.
    ///
    /// # Errors
    /// The view is unavailable or exceeds a limit.
    pub fn rows(&mut self, rel: RelId) -> Result<Vec<Row>, String> {
        self.state.clear_lazy();
        self.state.catch_up();
        self.state.set_limit(self.options.max_rows);
        self.state.rows_of(rel)
    }

    /// Plans a query on a snapshot of the current state. Calls of [`Query::step`] can be interleaved with runs.
    ///
    /// # Errors
    /// The query reads an event or an unavailable view, or cannot be planned.
    pub fn query(
        &mut self,
        rule: &Rule,
        functions: &[Function],
        budget: Budget,
    ) -> Result<Query, String> {
        self.state.catch_up();
        Query::new(&self.state, rule, functions, budget)
    }

    /// Maintains a query's result. [`Node::changes`] returns the initial rows, and then the net changes.
    ///
    /// # Errors
    /// The query reads an event or an unavailable view, or cannot be planned.
    pub fn subscribe(
        &mut self,
        rule: &Rule,
        functions: &[Function],
    ) -> Result<Subscription, String> {
        Query::new(&self.state, rule, functions, Budget::default())?;
        self.take_watched();
        let rel = self.state.watch(rule, functions)?;
        self.watched.insert(rel, BTreeMap::new());
        self.take_watched();
        Ok(Subscription(rel))
    }

    /// Ends a subscription.
    pub fn unsubscribe(&mut self, subscription: Subscription) {
        self.watched.remove(&subscription.0);
        self.state.unwatch(subscription.0);
    }

    /// The rows added and the rows removed since the last call, both sorted.
    ///
    /// # Errors
    /// The query reads an unavailable view. Changes are retained until the view is available again.
    pub fn changes(&mut self, subscription: Subscription) -> Result<(Vec<Row>, Vec<Row>), String> {
        if let Some(why) = self.state.flows().off().get(&subscription.0) {
            return Err(why.clone());
        }
        let Some(changed) = self.watched.get_mut(&subscription.0) else {
            return Ok(Default::default());
        };
        let (added, removed): (Vec<_>, Vec<_>) = std::mem::take(changed)
            .into_iter()
            .partition(|(_, came)| *came);
        let rows = |list: Vec<(Row, bool)>| list.into_iter().map(|(row, _)| row).collect();
        Ok((rows(added), rows(removed)))
    }

    fn take_watched(&mut self) {
        let (deltas, _) = self.state.flows_mut().take_view_changes();
        self.note_watched(&deltas);
    }

    /// Queues changes for [`Node::changes`]. An insertion and a deletion of one row cancel out.
    fn note_watched(&mut self, deltas: &[(RelId, Row, bool)]) {
        if self.watched.is_empty() {
            return;
        }
        for (rel, row, came) in deltas {
            if let Some(waiting) = self.watched.get_mut(rel)
                && waiting
                    .insert(row.clone(), *came)
                    .is_some_and(|before| before != *came)
            {
                waiting.remove(row);
            }
        }
    }

    /// A snapshot of some tables, which can be read in chunks between runs.
    pub fn snapshot(&self, rels: &[RelId]) -> Snapshot {
        Snapshot::new(&self.state, rels)
    }
}

/// Appends a tick to the output and returns the next tick's events.
fn collect(done: Done, output: &mut Output) -> Pending {
    output.messages.extend(done.messages);
    output.observed.extend(done.observed);
    output.errors.extend(done.errors);
    output.conflicts.extend(done.conflicts);
    output.violations.extend(done.violations);
    output.watch.extend(done.watch);
    done.next
}

/// The net change of durable tables.
fn net(program: &Program, deltas: Vec<(RelId, Row, bool)>, replicated: bool) -> Vec<Change> {
    let mut sums: BTreeMap<(RelId, Row), i64> = BTreeMap::new();
    for (rel, row, came) in deltas {
        let wanted = match program.relation(rel).kind {
            RelKind::Table(TableClass::Local) => true,
            RelKind::Table(TableClass::Replicated { .. }) => replicated,
            _ => false,
        };
        if wanted {
            *sums.entry((rel, row)).or_default() += if came { 1 } else { -1 };
        }
    }
    sums.into_iter()
        .filter(|(_, n)| *n != 0)
        .map(|((rel, row), n)| Change {
            rel,
            row,
            insert: n > 0,
        })
        .collect()
}

fn plan(schedule: &Schedule, at: usize) -> Option<&EventRule> {
    schedule.plans.get(at)
}
