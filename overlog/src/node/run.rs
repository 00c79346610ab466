//! A run: the ticks that an input causes, which are committed or rolled back together.
//!
//! Replicas must agree on whether a log entry takes effect. The rows that rules read depend on plans and on local
//! tables, so they are not limited in a run whose inputs are all log events. Such a run can still fail in a recursion,
//! through its ticks or on an unavailable view. The cause may be local, so it is then repeated without the local rules.

use super::{Node, Reported};
use crate::api::{Change, Output, RunError, Time, check_input};
use crate::dataflow::tick::{Context, Mode, Plan};
use crate::engine::changes::Changes;
use crate::engine::state::Delta;
use crate::engine::tables::key_of;
use crate::ir::{Action, Program, RelId, RelKind, Rule, TableClass};
use crate::packed::Row;
use crate::value::Value;
use bumpalo::Bump;
use std::collections::BTreeSet;
use std::rc::Rc;

fn check_rows(
    program: &Program,
    changes: &[Delta],
    output: &Output,
    max: usize,
) -> Result<(), RunError> {
    let stored = changes
        .iter()
        .filter(|(.., inserted)| *inserted)
        .map(|(rel, row, _)| (rel, row));
    let sent = output
        .messages
        .iter()
        .map(|message| (&message.rel, &message.row));
    let observed = output.observed.iter().map(|(rel, row)| (rel, row));
    let rows = stored.chain(sent).chain(observed);
    let rows = rows.map(|(rel, row)| (&program.relation(*rel).name, row));
    let mut rows = rows.chain(output.violations.iter().map(|(name, row)| (name, row)));
    rows.try_for_each(|(name, row)| {
        let checked = match row.as_bytes().len() {
            bytes if bytes > max => Err(format!("it has {bytes} bytes, and the limit is {max}")),
            _ => row.check_depth(),
        };
        checked.map_err(|reason| RunError::Row {
            relation: name.clone(),
            reason,
        })
    })
}

impl Node {
    /// Performs the first run. If the store is `new`, also inserts the facts of durable tables.
    ///
    /// # Errors
    /// A limit was exceeded or an unavailable view was read. The run is rolled back.
    pub fn start(&mut self, new: bool, time: Time) -> Result<Output, RunError> {
        self.state.flows_mut().hold_from_nothing();
        let (arena, mut changes, mut first) = (Bump::new(), Changes::default(), Vec::new());
        for fact in &self.program.facts {
            let relation = self.program.relation(fact.rel);
            let row = Row::new(&fact.row);
            match relation.kind {
                RelKind::Table(class) if new || class == TableClass::Volatile => {
                    let order = &self.state.primary(fact.rel).order;
                    let key = key_of(&row, order, relation.keys.len());
                    let kept = |row: Row| arena.alloc_slice_copy(row.as_bytes());
                    changes.insert(fact.rel, kept(key), kept(row));
                }
                RelKind::Event { .. } => first.push((fact.rel, row)),
                _ => {}
            }
        }
        if !changes.is_empty() {
            // Only the errors and conflicts of facts reach the first tick.
            let (plan, mut context) = (&self.dataflow.plan, self.context());
            let deltas = context.resolve(plan, &changes);
            context.change_tables(plan, deltas);
            context.output.watch.clear();
        }
        let row = Row::new(&[Value::Int(time.wall_ns), Value::Bool(new)]);
        first.extend(self.program.find("sys_start").map(|rel| (rel, row)));
        self.attempt(first, time, Mode::Local)
    }

    /// Performs a run: one tick with these events, and all ticks that it causes.
    ///
    /// # Errors
    /// An input is invalid, a limit was exceeded or an unavailable view was read. The run is rolled back.
    pub fn run(&mut self, inputs: Vec<(RelId, Row)>, time: Time) -> Result<Output, RunError> {
        for (rel, row) in &inputs {
            let relation = self.program.relation(*rel);
            if !matches!(relation.kind, RelKind::Event { .. }) {
                return Err(RunError::input(relation, "not an event"));
            }
            check_input(&self.program, *rel, row)?;
        }
        if inputs.is_empty() || !inputs.iter().all(|(rel, _)| self.log_events.contains(rel)) {
            return self.attempt(inputs, time, Mode::Local);
        } else if self.limits_replicated_runs {
            return self.attempt(inputs, time, Mode::CountGenerated);
        }
        self.attempt(inputs.clone(), time, Mode::Replicated)
            .or_else(|error| {
                let mut output = self.attempt(inputs, time, Mode::ReplicatedOnly)?;
                output.errors.push(error.into_local_failure());
                Ok(output)
            })
    }

    /// Runs ticks until no events remain, or rolls all of them back.
    fn attempt(
        &mut self,
        inputs: Vec<(RelId, Row)>,
        time: Time,
        mode: Mode,
    ) -> Result<Output, RunError> {
        let mut context = self.dataflow.context.borrow_mut();
        (context.pending, context.time, context.output.run) = (inputs, time, self.runs + 1);
        std::mem::swap(&mut context.feeds, &mut self.feeds);
        let (tick, reported) = (context.tick, Rc::clone(&self.reported));
        drop(context);
        let outcome = self.tick_until_idle(mode);
        let context = &mut *self.dataflow.context.borrow_mut();
        std::mem::swap(&mut context.feeds, &mut self.feeds);
        let (mut output, changes) = (
            std::mem::take(&mut context.output),
            std::mem::take(&mut context.changes),
        );
        let checked = |()| match self.dataflow.plan.options.max_row_bytes {
            Some(max) => check_rows(&self.program, &changes, &output, max),
            None => Ok(()),
        };
        if let Err(error) = outcome.and_then(checked) {
            let back = changes
                .into_iter()
                .rev()
                .map(|(rel, row, inserted)| (rel, row, !inserted));
            self.state.flows_mut().change(&Vec::from_iter(back));
            self.feeds.roll_back(&self.state, output.run);
            self.state.flows_mut().take_view_changes();
            (context.tick, self.reported) = (tick, reported);
            (context.errors, context.conflicts, context.violations) = Default::default();
            return Err(error);
        }
        // Edges from the last tick have no later tick to occur in.
        self.feeds.tick(&self.state, &[], output.run);
        self.runs += 1;
        output.changes = net(&self.dataflow.plan, changes);
        Ok(output)
    }

    fn tick_until_idle(&mut self, mode: Mode) -> Result<(), RunError> {
        loop {
            self.tick(mode);
            let (plan, context) = (
                &*self.dataflow.plan,
                &mut *self.dataflow.context.borrow_mut(),
            );
            context.failure.take().map_or(Ok(()), Err)?;
            check_convergence(&mut self.reported, plan, context);
            report(plan, context);
            if context.pending.is_empty() {
                check_invariants(&mut self.reported, plan, context);
                report(plan, context);
            }
            if context.pending.is_empty() {
                return Ok(());
            } else if context.output.ticks >= plan.options.max_ticks {
                let limit = format!("{} ticks in a run", plan.options.max_ticks);
                return Err(context.limit_error(&self.program, limit));
            }
        }
    }

    fn tick(&mut self, mode: Mode) {
        let mut context = self.context();
        (context.mode, context.tick) = (mode, context.tick + 1);
        context.output.ticks += 1;
        let copy = (mode == Mode::CountGenerated).then(|| context.pending.clone());
        drop(context);
        self.dataflow.step();
        if let Some(events) = copy.filter(|_| self.context().failure.take().is_some()) {
            self.context().pending = events;
            self.context().mode = Mode::CountInterpreted;
            self.dataflow.step();
        }
    }
}

/// Notes an error for each rule of a view that has just stopped converging.
fn check_convergence(
    reported: &mut Rc<Reported>,
    Plan { state, .. }: &Plan,
    context: &mut Context,
) {
    let flows = state.flows();
    if !flows.has_off() && reported.diverged.is_empty() {
        return;
    }
    let new = &flows.restless() - &reported.diverged;
    let is_new = |rule: &&Rule| rule.head.action == Action::Derive && new.contains(&rule.head.rel);
    let why = |rule: &Rule| Some((rule.name.clone(), flows.off().get(&rule.head.rel)?.clone()));
    context
        .errors
        .extend(state.program.rules.iter().filter(is_new).filter_map(why));
    Rc::make_mut(reported).diverged = flows.restless();
}

/// Notes the new rows of the invariants that are views.
fn check_invariants(
    reported: &mut Rc<Reported>,
    Plan {
        state, schedule, ..
    }: &Plan,
    context: &mut Context,
) {
    for (rel, name) in &schedule.invariants {
        // An unavailable invariant is checked once it converges again.
        if !state.flows().off().contains_key(rel) && state.flows_mut().take_touched(*rel) {
            let now = BTreeSet::from_iter(state.rows_of(*rel).unwrap_or_default());
            let old = Rc::make_mut(reported).violations.entry(*rel).or_default();
            context
                .violations
                .extend(now.difference(old).map(|row| (name.clone(), row.clone())));
            *old = now;
        }
    }
}

/// Moves errors, conflicts and violations to the output. They are also events of the next tick, if a rule reads them.
fn report(Plan { schedule, .. }: &Plan, context: &mut Context) {
    let Context {
        errors,
        conflicts,
        violations,
        output,
        pending,
        mode,
        ..
    } = context;
    let list = |row: &Row| Value::list(row.values());
    let mut add = |rel: Option<RelId>, row: &[Value]| {
        let rel = rel.filter(|_| *mode != Mode::ReplicatedOnly);
        pending.extend(rel.map(|rel| (rel, Row::new(row))));
    };
    if errors.is_empty() && conflicts.is_empty() && violations.is_empty() {
        return;
    }
    for (rule, message) in std::mem::take(errors) {
        add(
            schedule.sys_error,
            &[Value::str(&rule), Value::str(&message)],
        );
        output.errors.push((rule, message));
    }
    for (table, winner, loser) in std::mem::take(conflicts) {
        add(
            schedule.sys_conflict,
            &[Value::str(&table), list(&winner), list(&loser)],
        );
        output.conflicts.push((table, winner, loser));
    }
    for (name, row) in std::mem::take(violations) {
        add(schedule.sys_violation, &[Value::str(&name), list(&row)]);
        output.violations.push((name, row));
    }
}

/// The net change of durable tables.
fn net(plan: &Plan, mut deltas: Vec<Delta>) -> Vec<Change> {
    deltas.retain(|(rel, ..)| match plan.state.program.relation(*rel).kind {
        RelKind::Table(TableClass::Replicated { .. }) => plan.options.replicated_changes,
        ref kind => *kind == RelKind::Table(TableClass::Local),
    });
    deltas.sort_unstable();
    let mut changes: Vec<Change> = Vec::with_capacity(deltas.len());
    for (rel, row, insert) in deltas {
        if changes
            .pop_if(|last| last.insert != insert && last.rel == rel && last.row == row)
            .is_none()
        {
            changes.push(Change { rel, row, insert });
        }
    }
    changes
}
