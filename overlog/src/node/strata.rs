//! Runs a tick's event rules stratum by stratum, as dataflows.
//!
//! Only the rules whose events are present run, each from its event with the fewest rows. A `least<N, ..>` stops after
//! `N` rows if an index supplies them in order and no term in its braces can fail. Pages of a directory depend on this.

use super::Node;
use super::output::{Pending, TickOutput, rule_names};
use crate::api::RunError;
use crate::engine::changes::{Changes, Set};
use crate::engine::events::Columns;
use crate::engine::firing::{self, Firing};
use crate::engine::heads::in_order;
use crate::engine::interpreter::Stop;
use crate::engine::rules::DeltaRule;
use crate::engine::tables::key_of;
use crate::ir::{Action, RelId};
use crate::packed::Row;
use crate::plan::EventRule;
use crate::plan::triggers::{Agenda, MaskGuard, Task, TaskKind};
use bumpalo::Bump;
use std::sync::Arc;

impl Node {
    /// Runs the event rules of a tick and returns the changes of tables.
    pub(super) fn run_strata<'a>(
        &mut self,
        events: &Pending,
        arena: &'a Bump,
        done: &mut TickOutput,
    ) -> Result<Changes<'a>, RunError> {
        self.state.set_limit(self.options.max_rows);
        let schedule = Arc::clone(&self.schedule);
        let mut agenda = Agenda::new(&schedule.triggers);
        for (rel, rows) in events {
            let rows = rows.iter().map(Row::as_bytes);
            rows.clone()
                .for_each(|row| self.watch(*rel, 'r', row, done));
            self.add_events(*rel, rows.map(|row| Columns::new(row, &[])), &mut agenda);
        }
        let outcome = self.run_agenda(agenda, arena, done);
        if outcome.is_ok() {
            self.observe(done);
            self.watch_derived(done);
        }
        self.state.clear_events();
        outcome
    }

    fn run_agenda<'a>(
        &mut self,
        mut agenda: Agenda<'_>,
        arena: &'a Bump,
        done: &mut TickOutput,
    ) -> Result<Changes<'a>, RunError> {
        let mut changes = Changes::default();
        let mut finished = None;
        while let Some(task) = agenda.pop() {
            match task.kind {
                TaskKind::Recursive(component) if finished == Some(component) => {}
                TaskKind::Recursive(component) => {
                    self.recursive(component, &mut agenda, done)?;
                    finished = Some(component);
                }
                _ if self.cannot_match(task) => {}
                TaskKind::Emit => self.emit(task.plan, &mut agenda, done)?,
                TaskKind::Effect => self.effect(task.plan, arena, &mut changes, done)?,
            }
        }
        Ok(changes)
    }

    /// Whether a rule can be skipped because of a guard. One that reads an unavailable view must fail regardless.
    fn cannot_match(&self, task: &Task) -> bool {
        let fails = |guard: &MaskGuard| {
            let rows = self.state.event(guard.rel);
            rows.is_none_or(|rows| rows.mask(guard.at as usize) & guard.mask.get() == 0)
        };
        let flows = self.state.flows();
        (task.guards.iter().flatten().any(fails)
            || flows.any_is_empty(task.tables.iter().flatten()))
            && !flows.has_off()
    }

    fn add_events<'r>(
        &self,
        rel: RelId,
        rows: impl Iterator<Item = Columns<'r>>,
        agenda: &mut Agenda<'_>,
    ) {
        let was_empty = self.state.event_count(rel) == 0;
        self.state.add_events(rel, rows);
        if was_empty && self.state.event_count(rel) > 0 {
            agenda.wake(rel);
        }
    }

    /// Runs a recursive stratum: first its rules that read only lower strata, then the others to a fixpoint.
    fn recursive(
        &mut self,
        component: usize,
        agenda: &mut Agenda<'_>,
        done: &mut TickOutput,
    ) -> Result<(), RunError> {
        let schedule = Arc::clone(&self.schedule);
        let members = schedule.members(component);
        let plans = schedule.plans_of(component).iter();
        let plans = plans.filter_map(|at| Some((*at, schedule.plans.get(*at)?)));
        let is_recursive = |plan: &EventRule| plan.events.iter().any(|rel| members.contains(rel));
        for (at, _) in plans.clone().filter(|(_, plan)| !is_recursive(plan)) {
            self.emit(at, agenda, done)?;
        }
        let may_fire = |plan: &EventRule| {
            let rule = self.program.rules.get(plan.rule.0 as usize);
            rule.is_some_and(|rule| firing::prepare(&self.state, plan, rule) != Ok(false))
        };
        if !plans
            .map(|(_, plan)| plan)
            .any(|plan| is_recursive(plan) && may_fire(plan))
        {
            return Ok(());
        }
        let is_empty = |rel: &&RelId| self.state.event_count(**rel) == 0;
        let empty: Vec<&RelId> = members.iter().filter(is_empty).collect();
        let rows_left = self.options.max_rows - done.rows;
        let fixpoint = self.rule_flows.run_stratum(component, rows_left);
        for (at, firing) in fixpoint.firings {
            self.account(at, firing, Ok(()), done)?;
        }
        if let Some((at, stop)) = fixpoint.stop {
            self.account(at, Firing::default(), Err(stop), done)?;
        }
        let filled = empty
            .into_iter()
            .filter(|rel| self.state.event_count(**rel) > 0);
        filled.for_each(|rel| agenda.wake(*rel));
        Ok(())
    }

    /// Runs a rule that derives an event of this tick.
    fn emit(
        &mut self,
        at: usize,
        agenda: &mut Agenda<'_>,
        done: &mut TickOutput,
    ) -> Result<(), RunError> {
        if let Some(rel) = self.fire(at, done)? {
            self.add_events(rel, self.found.columns(), agenda);
        }
        Ok(())
    }

    /// Runs a rule, starting from its event with the fewest rows. If the rule has produced anything, returns the head's
    /// relation and leaves its rows in `self.found`.
    fn fire(&mut self, at: usize, done: &mut TickOutput) -> Result<Option<RelId>, RunError> {
        let Some(plan) = self.schedule.plans.get(at) else {
            return Ok(None);
        };
        let Some(rule) = self.program.rules.get(plan.rule.0 as usize) else {
            return Ok(None);
        };
        let (state, found) = (&*self.state, &mut self.found);
        match firing::prepare(state, plan, rule) {
            Ok(true) => {}
            Ok(false) => return Ok(None),
            Err(stop) => return Err(self.failure(at, stop, done)),
        }
        let Some((driver, rows)) = firing::smallest_driver(state, plan) else {
            return Ok(None);
        };
        found.clear();
        let delta = DeltaRule { plan: at, driver };
        let outcome = self.rule_flows.run_rule(delta, 0..rows, found);
        if found.count == 0 && found.errors.is_empty() && outcome.is_ok() {
            return Ok(None);
        }
        let mut firing = Firing::default();
        firing.add(found);
        self.account(at, firing, outcome, done)?;
        Ok(Some(rule.head.rel))
    }

    /// Records a rule's errors and rows, and enforces the row limit.
    fn account(
        &self,
        at: usize,
        firing: Firing,
        outcome: Result<(), Stop>,
        done: &mut TickOutput,
    ) -> Result<(), RunError> {
        let Some(id) = self.schedule.plans.get(at).map(|plan| plan.rule) else {
            return Ok(());
        };
        if let Some(rule) = self.program.rules.get(id.0 as usize) {
            let errors = firing.errors.into_iter();
            done.errors.extend(errors.map(|e| (rule.name.clone(), e)));
        }
        if firing.count > 0 {
            done.fired.insert(id);
        }
        if let Some(firings) = &mut done.capture.firings {
            firings.extend((firing.rows > 0).then_some((id, firing.rows)));
        }
        done.rows += firing.count;
        match done.rows > self.options.max_rows {
            true => Err(Stop::Limit),
            false => outcome,
        }
        .map_err(|stop| self.failure(at, stop, done))
    }

    /// The error for a rule that could not finish.
    fn failure(&self, at: usize, stop: Stop, done: &mut TickOutput) -> RunError {
        let rule = self.schedule.plans.get(at).map(|plan| plan.rule);
        match stop {
            Stop::Limit => {
                done.fired.extend(rule);
                RunError::Limit {
                    limit: format!("{} rows in a tick", self.options.max_rows),
                    rules: rule_names(&self.program, &done.fired),
                }
            }
            Stop::View(reason) => RunError::View {
                rule: rule_names(&self.program, &rule.into_iter().collect()),
                reason,
            },
        }
    }

    /// Runs a rule that changes a table, sends a message or derives a `next` event.
    fn effect<'a>(
        &mut self,
        at: usize,
        arena: &'a Bump,
        changes: &mut Changes<'a>,
        done: &mut TickOutput,
    ) -> Result<(), RunError> {
        let Some(rel) = self.fire(at, done)? else {
            return Ok(());
        };
        let Some(plan) = self.schedule.plans.get(at) else {
            return Ok(());
        };
        let Some(rule) = self.program.rules.get(plan.rule.0 as usize) else {
            return Ok(());
        };
        let kept = |bytes: &[u8]| -> &'a [u8] { arena.alloc_slice_copy(bytes) };
        let keys = &self.program.relation(rel).keys;
        match rule.head.action {
            Action::Insert | Action::Delete => {
                let order = &self.state.primary(rel).order;
                for key in self.found.keys.drain(..) {
                    changes.delete(rel, kept(in_order(key, keys, order).as_bytes()));
                }
                for bytes in self.found.rows.iter() {
                    let row = Row::from_bytes(bytes.to_vec());
                    let key = kept(key_of(&row, order, keys.len()).as_bytes());
                    match rule.head.action {
                        Action::Insert => changes.insert(rel, key, kept(bytes)),
                        _ => changes.delete(rel, key),
                    }
                }
            }
            Action::Update => {
                let order = &self.state.primary(rel).order;
                for (key, values) in self.found.sets.drain(..) {
                    let key = kept(in_order(key, keys, order).as_bytes());
                    for new in values {
                        let (column, add, value) = (new.column, new.add, kept(&new.value));
                        let rule = plan.rule;
                        changes.set(
                            rel,
                            key,
                            Set {
                                column,
                                add,
                                value,
                                rule,
                            },
                        );
                    }
                }
            }
            Action::Next | Action::Send => {
                for row in self.found.rows.iter() {
                    self.pass_on(rel, rule.head.action, row, done);
                }
            }
            Action::Derive | Action::Emit => {}
        }
        Ok(())
    }
}
