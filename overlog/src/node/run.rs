//! A run: the ticks that an input causes, which are committed or rolled back together.

use super::Node;
use super::output::{Pending, TickOutput, rule_names};
use crate::api::{Change, Output, RunError, Time, check_input};
use crate::engine::changes::Changes;
use crate::engine::tables::key_of;
use crate::ir::{Program, RelId, RelKind, TableClass};
use crate::packed::Row;
use crate::value::Value;
use bumpalo::Bump;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

impl Node {
    /// Performs the first run. If the store is `new`, also inserts the facts of durable tables.
    ///
    /// # Errors
    /// A limit was exceeded or an unavailable view was read. The run is rolled back.
    pub fn start(&mut self, new: bool, time: Time) -> Result<Output, RunError> {
        self.state.flows_mut().hold_from_nothing();
        let mut earlier = TickOutput::default();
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
        self.run_to_completion(first, earlier, undo, time)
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
                return Err(RunError::input(relation, "not an event"));
            }
            check_input(&self.program, rel, &row)?;
            first.entry(rel).or_default().insert(row);
        }
        self.run_to_completion(first, TickOutput::default(), Vec::new(), time)
    }

    /// Runs ticks until no events remain. The errors and conflicts in `earlier` are reported with the first tick.
    fn run_to_completion(
        &mut self,
        first: Pending,
        earlier: TickOutput,
        mut undo: Vec<(RelId, Row, bool)>,
        time: Time,
    ) -> Result<Output, RunError> {
        let (ticks, diverged) = (self.ticks, self.diverged.clone());
        let mut output = Output {
            run: self.runs + 1,
            ..Output::default()
        };
        let mut violated = BTreeMap::new();
        let outcome =
            self.tick_until_idle(first, earlier, &mut undo, &mut violated, time, &mut output);
        if let Err(error) = outcome {
            self.state.clear_events();
            self.violated.extend(violated);
            let back: Vec<_> = undo
                .into_iter()
                .rev()
                .map(|(rel, row, inserted)| (rel, row, !inserted))
                .collect();
            self.state.flows_mut().change(&back);
            self.feeds.roll_back(&self.state, output.run);
            self.state.flows_mut().take_view_changes();
            self.ticks = ticks;
            self.diverged = diverged;
            return Err(error);
        }
        // Edges from the last tick have no later tick to occur in.
        self.feeds.tick(&self.state, &[], output.run);
        self.runs += 1;
        output.changes = net(&self.program, undo, self.options.replicated_changes);
        Ok(output)
    }

    fn tick_until_idle(
        &mut self,
        first: Pending,
        earlier: TickOutput,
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
                let mut rest = self.check_invariants(violated);
                self.report(&mut rest);
                events = collect(rest, output);
            }
            if events.is_empty() {
                return Ok(());
            }
            if output.ticks >= self.options.max_ticks {
                return Err(RunError::Limit {
                    limit: format!("{} ticks in a run", self.options.max_ticks),
                    rules: rule_names(&self.program, &fired),
                });
            }
        }
    }

    /// Checks the invariants that are views. Saves their previous rows in `before`, for rollback.
    fn check_invariants(&mut self, before: &mut BTreeMap<RelId, BTreeSet<Row>>) -> TickOutput {
        let mut done = TickOutput::default();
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
    fn report(&self, done: &mut TickOutput) {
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
}

/// Appends a tick to the output and returns the next tick's events.
fn collect(done: TickOutput, output: &mut Output) -> Pending {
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
    for (rel, row, inserted) in deltas {
        let wanted = match program.relation(rel).kind {
            RelKind::Table(TableClass::Local) => true,
            RelKind::Table(TableClass::Replicated { .. }) => replicated,
            _ => false,
        };
        if wanted {
            *sums.entry((rel, row)).or_default() += if inserted { 1 } else { -1 };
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
