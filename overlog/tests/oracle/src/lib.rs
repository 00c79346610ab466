//! A naive reference evaluator for testing the engine. It uses nested loops, recomputes views from scratch and shares
//! no planning code with the engine. It suits only small states.
#![doc(hidden)]

mod body;
mod change;
mod eval;
mod head;
mod rel;
mod tick;
mod views;

use body::Solver;
use change::Conflicts;
use head::{Errors, tuples};
use overlog::api::{Change, Message, Options, Output, RunError, Time, check_input};
use overlog::check::CompiledQuery;
use overlog::functions::Function;
use overlog::ir::{Action, Program, RelId, RelKind, Rule, TableClass};
use overlog::packed::Row;
use overlog::plan::graph;
use overlog::value::Value;
use rel::{Rel, Tuple, World, put, rel};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use views::{Limits, ViewStatus, Views, cycle, ids};

use overlog::semantics::{Component, components, reads};

type Events = BTreeMap<RelId, BTreeSet<Tuple>>;

#[derive(Default)]
struct TickOutput {
    is_unlimited: bool,
    next: Events,
    messages: BTreeSet<Message>,
    observed: BTreeSet<(RelId, Tuple)>,
    errors: Errors,
    conflicts: Conflicts,
    violations: BTreeSet<(String, Vec<Value>)>,
    /// The names of the rules that produced rows.
    fired: BTreeSet<String>,
    rows: u64,
}

/// A node that runs a program naively. The same interface as the engine's.
pub struct Node {
    program: Arc<Program>,
    options: Options,
    views: Views,
    events: Vec<Component>,
    /// Relations that some rule reads.
    read: BTreeSet<RelId>,
    /// The change events that rules read: the event, its table or view, and whether it reports insertions.
    edges: Vec<(RelId, RelId, bool)>,
    sys_violation: Option<RelId>,
    state: State,
}

/// Everything that a run changes.
#[derive(Clone)]
struct State {
    world: World,
    /// The world at the end of the last tick.
    before: World,
    known: ViewStatus,
    /// Errors of views that were reported.
    reported: BTreeMap<usize, Errors>,
    /// The rows of each invariant when it was last checked.
    violated: BTreeMap<RelId, BTreeSet<Tuple>>,
    runs: u64,
    ticks: u64,
    /// All inputs of the run are events by which tables are replicated.
    is_log_entry: bool,
}

impl Node {
    /// A node with empty tables, not started.
    ///
    /// # Errors
    /// A rule is in a cycle through negation or aggregation.
    pub fn new(program: Arc<Program>, options: Options) -> Result<Node, RunError> {
        let views = Views::new(&program)?;
        let event_ids = ids(&program)
            .filter(|id| program.relation(*id).is_event())
            .collect();
        let events =
            components(&program, Action::Emit, &event_ids).map_err(|rule| cycle(&program, rule))?;
        let read: BTreeSet<RelId> = program
            .rules
            .iter()
            .flat_map(|r| reads(&r.body))
            .map(|(rel, _)| rel)
            .collect();
        let edges = ids(&program)
            .filter_map(|id| match program.relation(id).kind {
                RelKind::Edge { of, insert } if read.contains(&id) => Some((id, of, insert)),
                _ => None,
            })
            .collect();
        let world: World = program
            .relations
            .iter()
            .map(|_| Rel::new(BTreeSet::new()))
            .collect();
        let state = State {
            before: world.clone(),
            world,
            known: ViewStatus::default(),
            reported: BTreeMap::new(),
            violated: BTreeMap::new(),
            runs: 0,
            ticks: 0,
            is_log_entry: false,
        };
        let sys_violation = program.find("sys_violation");
        Ok(Node {
            program,
            options,
            views,
            events,
            read,
            edges,
            sys_violation,
            state,
        })
    }

    /// Loads stored rows before [`Node::start`].
    ///
    /// # Errors
    /// The relation is not a table, or a row does not match its schema.
    pub fn restore(&mut self, id: RelId, rows: Vec<Row>) -> Result<(), RunError> {
        let relation = self.program.relation(id);
        if !relation.is_table() {
            return Err(RunError::input(relation, "not a table"));
        }
        let mut all = rel(&self.state.world, id).rows.clone();
        for row in rows {
            check_input(&self.program, id, &row)?;
            all.insert(Tuple::from(row.values()));
        }
        put(&mut self.state.world, id, all);
        Ok(())
    }

    /// Performs the first run. If the store is `new`, also inserts the facts of durable tables.
    ///
    /// # Errors
    /// A limit was exceeded or an unavailable view was read. The run is rolled back.
    pub fn start(&mut self, new: bool, time: Time) -> Result<Output, RunError> {
        // Views of restored rows survive a rollback of the first run, and produce no change events.
        self.views.refresh_all(
            &self.program,
            &mut self.state.world,
            &mut self.state.known,
            limits(&self.options),
        );
        self.state.before = self.state.world.clone();
        let mut state = self.state.clone();
        let mut done = TickOutput::default();
        self.change_tables(&mut state.world, &self.facts(new), &mut done);
        self.views.refresh_all(
            &self.program,
            &mut state.world,
            &mut state.known,
            limits(&self.options),
        );
        state.before = state.world.clone();
        let mut events = Events::new();
        for fact in &self.program.facts {
            if self.program.relation(fact.rel).is_event() {
                events
                    .entry(fact.rel)
                    .or_default()
                    .insert(fact.row.as_slice().into());
            }
        }
        if let Some(id) = self.program.find("sys_start") {
            let row = [Value::Int(time.wall_ns), Value::Bool(new)];
            events.entry(id).or_default().insert(Tuple::from(row));
        }
        self.run_to_completion(state, events, done, time)
    }

    /// Performs a run: one tick with these events, and all ticks that it causes.
    ///
    /// # Errors
    /// An input is invalid, a limit was exceeded or an unavailable view was read. The run is rolled back.
    pub fn run(&mut self, inputs: Vec<(RelId, Row)>, time: Time) -> Result<Output, RunError> {
        let mut events = Events::new();
        for (id, row) in inputs {
            let relation = self.program.relation(id);
            if !matches!(relation.kind, RelKind::Event { .. }) {
                return Err(RunError::input(relation, "not an event"));
            }
            check_input(&self.program, id, &row)?;
            events
                .entry(id)
                .or_default()
                .insert(Tuple::from(row.values()));
        }
        let (log, mut state) = (graph::log_events(&self.program), self.state.clone());
        state.is_log_entry = !events.is_empty() && events.keys().all(|id| log.contains(id));
        let error = match self.run_to_completion(
            state.clone(),
            events.clone(),
            TickOutput::default(),
            time,
        ) {
            Err(error) if state.is_log_entry => error,
            outcome => return outcome,
        };
        let (needed, mut program) = (
            graph::replicated(&self.program),
            Program::clone(&self.program),
        );
        program.rules.retain(|rule| {
            self.program.relation(rule.head.rel).is_view() || needed.contains(&rule.head.rel)
        });
        let mut replica = Node::new(Arc::new(program), self.options.clone())?;
        replica.state = state.clone();
        let mut output = replica.run_to_completion(state, events, TickOutput::default(), time)?;
        output.errors.push(error.into_local_failure());
        self.state = replica.state;
        Ok(output)
    }

    /// The rows of a table or view, sorted.
    ///
    /// # Errors
    /// The view is unavailable or exceeds a limit.
    pub fn rows(&self, id: RelId) -> Result<Vec<Row>, String> {
        let mut world = self.state.world.clone();
        self.demand(&mut world, BTreeSet::from([id]))?;
        let rows = rel(&world, id).rows.iter();
        Ok(rows.map(|row| Row::new(row)).collect())
    }

    fn demand(&self, world: &mut World, needed: BTreeSet<RelId>) -> Result<(), String> {
        let (known, limits) = (&self.state.known, limits(&self.options));
        self.views
            .demand(&self.program, world, needed, known, limits)
    }

    /// The program that it runs.
    pub fn program(&self) -> &Arc<Program> {
        &self.program
    }

    /// The answer to a query, sorted.
    ///
    /// # Errors
    /// A view that it reads is over the limit.
    pub fn query(&self, query: &CompiledQuery) -> Result<Vec<Row>, String> {
        self.query_rule(&query.rule, &query.functions)
    }

    /// The rows that a query's rule gives, sorted.
    ///
    /// # Errors
    /// A view that it reads is over the limit.
    pub fn query_rule(&self, rule: &Rule, functions: &[Function]) -> Result<Vec<Row>, String> {
        let mut world = self.state.world.clone();
        let needed = reads(&rule.body).into_iter().map(|(rel, _)| rel).collect();
        self.demand(&mut world, needed)?;
        let solver = Solver {
            world: &world,
            functions,
        };
        let found = tuples(&self.program, rule, &solver, &mut Errors::new());
        Ok(found.iter().map(|row| Row::new(row)).collect())
    }

    /// Runs ticks until no events remain. The errors and conflicts in `earlier` are reported with the first tick.
    fn run_to_completion(
        &mut self,
        mut state: State,
        first: Events,
        earlier: TickOutput,
        time: Time,
    ) -> Result<Output, RunError> {
        state.runs += 1;
        let mut output = Output {
            run: state.runs,
            ..Output::default()
        };
        let mut events = first;
        let mut earlier = Some(earlier);
        loop {
            output.ticks += 1;
            let mut done = self.tick(&mut state, events, time)?;
            if let Some(earlier) = earlier.take() {
                done.errors.extend(earlier.errors);
                done.conflicts.extend(earlier.conflicts);
                self.report(&mut done);
            }
            let fired = done.fired.clone();
            events = collect(done, &mut output);
            if events.is_empty() {
                events = collect(self.check_invariants(&mut state), &mut output);
            }
            if events.is_empty() {
                break;
            }
            if output.ticks >= self.options.max_ticks {
                let rules = fired.into_iter().collect::<Vec<_>>().join(", ");
                return Err(RunError::Limit {
                    limit: format!("{} ticks in a run", self.options.max_ticks),
                    rules,
                });
            }
        }
        output.changes = self.changes(&state);
        self.state = state;
        Ok(output)
    }

    /// Checks the invariants that are views.
    fn check_invariants(&self, state: &mut State) -> TickOutput {
        let mut done = TickOutput::default();
        for id in ids(&self.program) {
            let relation = self.program.relation(id);
            if !matches!(
                relation.kind,
                RelKind::View {
                    invariant: true,
                    ..
                }
            ) {
                continue;
            }
            let now = &rel(&state.world, id).rows;
            let old = state.violated.insert(id, now.clone()).unwrap_or_default();
            done.violations.extend(
                now.difference(&old)
                    .map(|row| (relation.name.clone(), row.to_vec())),
            );
        }
        self.report(&mut done);
        done
    }

    /// The net change of durable tables since the last run.
    fn changes(&self, state: &State) -> Vec<Change> {
        let mut out = Vec::new();
        for id in ids(&self.program) {
            let RelKind::Table(class) = &self.program.relation(id).kind else {
                continue;
            };
            if *class == TableClass::Volatile {
                continue;
            }
            let (old, new) = (
                &rel(&self.state.world, id).rows,
                &rel(&state.world, id).rows,
            );
            let change = |row: &Tuple, insert| Change {
                rel: id,
                row: Row::new(row),
                insert,
            };
            out.extend(old.difference(new).map(|row| change(row, false)));
            out.extend(new.difference(old).map(|row| change(row, true)));
        }
        out.sort();
        out
    }
}

fn limits(options: &Options) -> Limits {
    Limits {
        rounds: options.max_rounds,
        rows: options.max_rows,
    }
}

/// Appends a tick to the output and returns the next tick's events.
fn collect(done: TickOutput, output: &mut Output) -> Events {
    output.messages.extend(done.messages);
    output.observed.extend(
        done.observed
            .into_iter()
            .map(|(id, row)| (id, Row::new(&row))),
    );
    output.errors.extend(done.errors);
    output.conflicts.extend(
        done.conflicts
            .into_iter()
            .map(|(t, w, l)| (t, Row::new(&w), Row::new(&l))),
    );
    output.violations.extend(
        done.violations
            .into_iter()
            .map(|(name, row)| (name, Row::new(&row))),
    );
    done.next
}
