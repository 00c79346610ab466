//! One tick: evaluates the event rules stratum by stratum against unchanged tables, then applies the changes.

use super::Node;
use super::heads::{RuleOutput, drive, finish_groups, in_order};
use crate::api::{Message, RunError, Time};
use crate::compiled::{Effects, Inputs, Rules, Tables};
use crate::engine::changes::{Changes, Set};
use crate::engine::interpreter::Stop;
use crate::engine::state::Delta;
use crate::engine::tables::{columns_of, end_of, key_of};
use crate::ir::{Action, Program, RelId, Rule, RuleId};
use crate::packed::{self, Row};
use crate::plan::{Driven, EventRule, Guard, Schedule};
use crate::value::Value;
use bumpalo::Bump;
use std::cell::OnceCell;
use std::collections::BTreeSet;

/// The input events of the next tick.
pub(super) type Pending = Inputs;

#[derive(Default)]
pub(super) struct TickOutput {
    pub(super) next: Pending,
    pub(super) messages: BTreeSet<Message>,
    pub(super) observed: Vec<(RelId, Row)>,
    pub(super) errors: BTreeSet<(String, String)>,
    pub(super) conflicts: BTreeSet<(String, Row, Row)>,
    pub(super) violations: BTreeSet<(String, Row)>,
    pub(super) watch: Vec<String>,
    pub(super) fired: BTreeSet<RuleId>,
    capture: Capture,
    rows: u64,
}

fn plan(schedule: &Schedule, at: usize) -> Option<&EventRule> {
    schedule.plans.get(at)
}

/// The pending strata, and the pending rules whose effects apply after the tick.
#[derive(Default)]
struct Agenda {
    components: BTreeSet<usize>,
    last: BTreeSet<usize>,
}

/// What a tick collects for observers other than the host's fixed list of events.
#[derive(Default)]
pub(super) struct Capture {
    events: BTreeSet<RelId>,
    rows: Vec<(RelId, Row)>,
    /// `None` unless the node is traced.
    firings: Option<Vec<(RuleId, u64)>>,
}

impl Node {
    /// Runs one tick and logs its changes in `undo`. `last` means that the run has reached its tick limit.
    pub(super) fn tick(
        &mut self,
        events: Pending,
        time: Time,
        last: bool,
        undo: &mut Vec<Delta>,
    ) -> Result<TickOutput, RunError> {
        let mut done = TickOutput::default();
        self.ticks += 1;
        let number = i64::try_from(self.ticks).unwrap_or(i64::MAX);
        self.state.set_tick(&Row::new(
            &[number, time.wall_ns, time.mono_ns].map(Value::Int),
        ));
        self.state.set_limit(self.options.max_rows);
        let arena = std::mem::take(&mut self.arena);
        let outcome = self.tick_in(
            &arena,
            events,
            [number, time.wall_ns, time.mono_ns],
            last,
            &mut done,
            undo,
        );
        self.arena = arena;
        self.arena.reset();
        outcome.map(|()| done)
    }

    /// The part of a tick that borrows the arena.
    fn tick_in(
        &mut self,
        arena: &Bump,
        events: Pending,
        tick: [i64; 3],
        last: bool,
        done: &mut TickOutput,
        undo: &mut Vec<Delta>,
    ) -> Result<(), RunError> {
        done.capture.events.extend(self.feeds.wanted());
        if let Some(tracer) = &self.tracer {
            done.capture.events.extend(tracer.events());
            done.capture.firings = Some(Vec::new());
        }
        // The last permitted tick is interpreted, so that the limit error can name the active rules.
        let compiled = self
            .rules
            .filter(|_| !last && self.program.watches.is_empty());
        let outcome =
            compiled.and_then(|rules| self.run_compiled(rules, &events, arena, tick, done));
        let changes = match outcome {
            Some(changes) => changes,
            None => {
                let mut changes = Changes::default();
                self.interpret(events, arena, &mut changes, done)?;
                changes
            }
        };
        let Capture { rows, firings, .. } = std::mem::take(&mut done.capture);
        if let (Some(tracer), Some(firings)) = (&mut self.tracer, firings) {
            tracer.tick(&mut self.state, self.ticks, &rows, firings);
        }
        self.feeds.tick(&self.state, &rows, self.runs + 1);
        self.change_tables(changes, done, undo)?;
        self.report_divergence(done);
        Ok(())
    }

    /// Runs the compiled event rules. `None` means that they had no effect and the interpreter must run the tick.
    fn run_compiled<'a>(
        &mut self,
        rules: &dyn Rules,
        events: &Pending,
        arena: &'a Bump,
        tick: [i64; 3],
        done: &mut TickOutput,
    ) -> Option<Changes<'a>> {
        if self.state.flows().has_off() {
            return None;
        }
        let (observe, capture) = (&self.options.observe, &mut done.capture);
        let wanted = if capture.events.is_empty() {
            arena.alloc_slice_copy(observe)
        } else {
            let more = capture.events.iter().filter(|rel| !observe.contains(rel));
            arena.alloc_slice_copy(&observe.iter().chain(more).copied().collect::<Vec<_>>())
        };
        let mut effects = Effects::new(arena, wanted);
        effects.firings.clone_from(&capture.firings);
        let tables = Tables::new(&self.state, arena, tick, &self.taken, self.options.max_rows);
        let outcome = rules.tick(&tables, events, &mut effects);
        if let Some(rule) = tables.gave_up() {
            *self.fallbacks.entry(rule).or_default() += 1;
        }
        for seen in tables.seen() {
            self.taken.get_mut(seen).map(OnceCell::take);
        }
        self.state.clear_lazy();
        // A view may have failed to converge while it caught up.
        outcome.filter(|()| !self.state.flows().has_off())?;
        capture.firings = effects.firings;
        if !capture.events.is_empty() {
            for (rel, row) in std::mem::take(&mut effects.observed) {
                if observe.contains(&rel) {
                    effects.observed.push((rel, row.clone()));
                }
                if capture.events.contains(&rel) {
                    capture.rows.push((rel, row));
                }
            }
        }
        effects.observed.sort_unstable();
        done.observed = effects.observed;
        for (rel, action, row) in effects.passed_on {
            self.pass_on(rel, action, row, done);
        }
        Some(effects.changes)
    }

    fn interpret<'a>(
        &mut self,
        events: Pending,
        arena: &'a Bump,
        changes: &mut Changes<'a>,
        done: &mut TickOutput,
    ) -> Result<(), RunError> {
        let mut agenda = Agenda::default();
        for (rel, rows) in events {
            for row in rows {
                self.watch(rel, 'r', row.as_bytes(), done);
                self.add_event(rel, row.as_bytes(), &mut agenda);
            }
        }
        self.strata(&mut agenda, done)?;
        for at in std::mem::take(&mut agenda.last) {
            self.effect(at, arena, changes, done)?;
        }
        self.observe(done);
        self.watch_derived(done);
        self.state.clear_events();
        Ok(())
    }

    /// Reports an error for each rule of a view that has just stopped converging.
    fn report_divergence(&mut self, done: &mut TickOutput) {
        let diverged = self.state.flows().restless();
        if diverged == self.diverged {
            return;
        }
        let made = self.program.rules.iter().filter(|rule| {
            rule.head.action == Action::Derive
                && diverged.contains(&rule.head.rel)
                && !self.diverged.contains(&rule.head.rel)
        });
        let flows = self.state.flows();
        let off = flows.off();
        let why = |rule: &Rule| Some((rule.name.clone(), off.get(&rule.head.rel)?.clone()));
        done.errors.extend(made.filter_map(why));
        self.diverged = diverged;
    }

    /// Adds an event row. A relation's first row schedules the rules whose events are now all present.
    fn add_event(&mut self, rel: RelId, row: &[u8], agenda: &mut Agenda) -> bool {
        let first = self.state.event(rel).is_some_and(|e| e.rows().is_empty());
        if !self.state.add_event(rel, row) {
            return false;
        }
        if first {
            for at in self
                .schedule
                .triggers
                .get(rel.0 as usize)
                .into_iter()
                .flatten()
            {
                let Some(plan) = plan(&self.schedule, *at) else {
                    continue;
                };
                if !plan
                    .events
                    .iter()
                    .all(|e| self.state.event(*e).is_some_and(|r| !r.rows().is_empty()))
                {
                    continue;
                }
                let rule = self.program.rules.get(plan.rule.0 as usize);
                match rule.filter(|r| r.head.action == Action::Emit) {
                    Some(rule) => agenda
                        .components
                        .extend(self.schedule.strata.of.get(&rule.head.rel)),
                    None => {
                        agenda.last.insert(*at);
                    }
                }
            }
        }
        true
    }

    fn strata(&mut self, agenda: &mut Agenda, done: &mut TickOutput) -> Result<(), RunError> {
        while let Some(component) = agenda.components.pop_first() {
            if self.schedule.strata.recursive.contains(&component) {
                self.recursive(component, agenda, done)?;
                continue;
            }
            let plans = |s: &Schedule, i: usize| s.of_component.get(component)?.get(i).copied();
            let mut next = 0;
            while let Some(at) = plans(&self.schedule, next) {
                next += 1;
                if let Some((rel, found)) = self.fire(at, None, done)? {
                    self.emit(rel, found, agenda);
                }
            }
        }
        Ok(())
    }

    /// Semi-naive evaluation: each iteration joins only the previous iteration's new rows, once per recursive atom.
    fn recursive(
        &mut self,
        component: usize,
        agenda: &mut Agenda,
        done: &mut TickOutput,
    ) -> Result<(), RunError> {
        let members = self
            .schedule
            .strata
            .components
            .get(component)
            .cloned()
            .unwrap_or_default();
        let plans = self
            .schedule
            .of_component
            .get(component)
            .cloned()
            .unwrap_or_default();
        let size = |node: &Node, rel: RelId| node.state.event(rel).map_or(0, |e| e.rows().len());
        let mut seen: Vec<usize> = vec![0; members.len()];
        let mut first = true;
        loop {
            let sizes: Vec<usize> = members.iter().map(|m| size(self, *m)).collect();
            for at in &plans {
                let Some(rule) = plan(&self.schedule, *at) else {
                    continue;
                };
                let drivers: Vec<(usize, usize)> = rule
                    .drivers
                    .iter()
                    .enumerate()
                    .filter_map(|(d, driven)| {
                        Some((d, members.iter().position(|m| *m == driven.rel)?))
                    })
                    .collect();
                if drivers.is_empty() {
                    if first && let Some((rel, found)) = self.fire(*at, None, done)? {
                        self.emit(rel, found, agenda);
                    }
                    continue;
                }
                for (driver, member) in drivers {
                    let from = seen.get(member).copied().unwrap_or_default();
                    let to = sizes.get(member).copied().unwrap_or_default();
                    if from < to
                        && let Some((rel, found)) =
                            self.fire(*at, Some((driver, from, to)), done)?
                    {
                        self.emit(rel, found, agenda);
                    }
                }
            }
            first = false;
            seen = sizes;
            if members.iter().zip(&seen).all(|(m, s)| size(self, *m) == *s) {
                agenda.components.remove(&component);
                return Ok(());
            }
        }
    }

    fn emit(&mut self, rel: RelId, found: RuleOutput, agenda: &mut Agenda) {
        for row in found.rows.iter() {
            self.add_event(rel, row, agenda);
        }
        self.found = found;
    }

    /// Runs a rule on the rows of one of its events: the given one, or the one with the fewest rows.
    fn fire(
        &mut self,
        at: usize,
        part: Option<(usize, usize, usize)>,
        done: &mut TickOutput,
    ) -> Result<Option<(RelId, RuleOutput)>, RunError> {
        let Some(plan) = self.schedule.plans.get(at) else {
            return Ok(None);
        };
        let Some(rule) = self.program.rules.get(plan.rule.0 as usize) else {
            return Ok(None);
        };
        let idle = |rel: &RelId| self.state.event(*rel).is_none_or(|r| r.rows().is_empty());
        let barred = |guard: &Guard| {
            !self
                .state
                .event(guard.rel)
                .is_some_and(|e| e.may_have(guard.at, |v| guard.admits(v, &self.program.functions)))
        };
        if plan.events.iter().any(idle) {
            return Ok(None);
        }
        let unknown = |reason: String| RunError::View {
            rule: rule.name.clone(),
            reason,
        };
        if let Some(why) = self.state.flows().why_unknown(&rule.body) {
            return Err(unknown(why.clone()));
        }
        if plan.guards.iter().any(barred) {
            return Ok(None);
        }
        self.state.catch_up_with(&plan.tables_behind_views);
        let size = |d: &Driven| self.state.event(d.rel).map_or(0, |e| e.rows().len());
        let chosen = match part {
            Some((driver, from, to)) => plan.drivers.get(driver).map(|d| (d, from, to)),
            None => plan
                .drivers
                .iter()
                .min_by_key(|d| size(d))
                .map(|d| (d, 0, size(d))),
        };
        let Some((driven, from, to)) = chosen else {
            return Ok(None);
        };
        let mut found = std::mem::take(&mut self.found);
        found.clear();
        let outcome = drive(
            &self.state,
            &mut self.machine,
            &self.program,
            plan,
            rule,
            driven,
            (from, to),
            &mut found,
        );
        finish_groups(&self.program, rule, &mut found);
        done.errors.extend(
            std::mem::take(&mut found.errors)
                .into_iter()
                .map(|m| (rule.name.clone(), m)),
        );
        if found.count > 0 {
            done.fired.insert(plan.rule);
        }
        if let Some(firings) = &mut done.capture.firings {
            let rows = found.rows.len() + found.keys.len() + found.sets.len();
            firings.extend((rows > 0).then_some((plan.rule, rows as u64)));
        }
        done.rows += found.count;
        if outcome == Err(Stop::Limit) || done.rows > self.options.max_rows {
            done.fired.insert(plan.rule);
            return Err(RunError::Limit {
                limit: format!("{} rows in a tick", self.options.max_rows),
                rules: rule_names(&self.program, &done.fired),
            });
        }
        if let Err(Stop::View(why)) = outcome {
            return Err(unknown(why));
        }
        Ok(Some((rule.head.rel, found)))
    }

    /// Runs a rule that changes a table, sends a message or derives a `next` event.
    fn effect<'a>(
        &mut self,
        at: usize,
        arena: &'a Bump,
        changes: &mut Changes<'a>,
        done: &mut TickOutput,
    ) -> Result<(), RunError> {
        let Some((rel, mut found)) = self.fire(at, None, done)? else {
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
                for key in found.keys.drain(..) {
                    changes.delete(rel, kept(in_order(key, keys, order).as_bytes()));
                }
                for bytes in found.rows.iter() {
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
                for (key, values) in found.sets.drain(..) {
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
                for row in found.rows.iter() {
                    self.pass_on(rel, rule.head.action, row, done);
                }
            }
            Action::Derive | Action::Emit => {}
        }
        self.found = found;
        Ok(())
    }

    /// Routes a `next` event, a message or an invariant violation.
    fn pass_on(&self, rel: RelId, action: Action, row: &[u8], done: &mut TickOutput) {
        if Some(rel) == self.schedule.violation_event {
            if let [name, columns] = columns_of(row).as_slice() {
                let name = packed::unpack(name, 0).map(|(v, _)| v);
                let name = name.as_ref().and_then(Value::as_bytes).unwrap_or_default();
                let columns: Vec<&[u8]> = packed::list_items(columns).collect();
                let row = Row::from_bytes(columns.concat());
                let name = String::from_utf8_lossy(name).into_owned();
                done.violations.insert((name, row));
            }
            return;
        }
        let location = self.program.relation(rel).location;
        let to = location
            .filter(|_| action == Action::Send)
            .and_then(|c| packed::unpack(row.get(end_of(row, c)..)?, 0));
        let row = Row::from_bytes(row.to_vec());
        match to {
            Some((to, _)) if to != self.options.me => {
                done.messages.insert(Message { to, rel, row });
            }
            _ => {
                done.next.entry(rel).or_default().insert(row);
            }
        }
    }

    /// A line for a watched relation: `tick letter relation(values)`.
    fn watch(&self, rel: RelId, what: char, row: &[u8], done: &mut TickOutput) {
        for watch in self.program.watches.iter().filter(|w| w.rel == rel) {
            if watch.flags.is_empty() || watch.flags.contains(what) {
                let values: Vec<String> = packed::unpack_all(row)
                    .iter()
                    .map(Value::to_string)
                    .collect();
                let name = &self.program.relation(rel).name;
                done.watch.push(format!(
                    "{} {what} {name}({})",
                    self.ticks,
                    values.join(", ")
                ));
            }
        }
    }

    /// Writes `watch` output for events and messages.
    fn watch_derived(&self, done: &mut TickOutput) {
        if self.program.watches.is_empty() {
            return;
        }
        for rel in self
            .program
            .watches
            .iter()
            .map(|w| w.rel)
            .collect::<BTreeSet<_>>()
        {
            let now = self
                .state
                .event(rel)
                .into_iter()
                .flat_map(|e| e.rows().iter());
            let mut rows: Vec<Row> = now.map(|r| Row::from_bytes(r.to_vec())).collect();
            rows.extend(done.next.get(&rel).into_iter().flatten().cloned());
            rows.sort_unstable();
            rows.iter()
                .for_each(|row| self.watch(rel, 'i', row.as_bytes(), done));
            let sent: Vec<Row> = done
                .messages
                .iter()
                .filter(|m| m.rel == rel)
                .map(|m| m.row.clone())
                .collect();
            sent.iter()
                .for_each(|row| self.watch(rel, 's', row.as_bytes(), done));
        }
    }

    fn observe(&self, done: &mut TickOutput) {
        for rel in &done.capture.events {
            let events = self.state.event(*rel).into_iter();
            for row in events.flat_map(|events| events.rows().iter()) {
                let row = Row::from_bytes(row.to_vec());
                done.capture.rows.push((*rel, row));
            }
        }
        let mut wanted = self.options.observe.clone();
        wanted.sort_unstable();
        for rel in wanted {
            let Some(events) = self.state.event(rel) else {
                continue;
            };
            let mut rows: Vec<Row> = events
                .rows()
                .iter()
                .map(|r| Row::from_bytes(r.to_vec()))
                .collect();
            rows.sort_unstable();
            done.observed.extend(rows.into_iter().map(|row| (rel, row)));
        }
    }

    /// Applies a tick's table changes and derives the next tick's change events.
    pub(super) fn change_tables(
        &mut self,
        changes: Changes<'_>,
        done: &mut TickOutput,
        undo: &mut Vec<Delta>,
    ) -> Result<(), RunError> {
        if changes.is_empty() {
            return Ok(());
        }
        let applied = changes.apply(
            |rel| self.program.relation(rel),
            |rel, key| self.state.stored(rel, key),
        );
        let name = |rel: RelId| self.program.relation(rel).name.clone();
        done.conflicts.extend(
            applied
                .conflicts
                .into_iter()
                .map(|(rel, w, l)| (name(rel), w, l)),
        );
        let rule_name = |rule: RuleId| {
            self.program
                .rules
                .get(rule.0 as usize)
                .map(|r| r.name.clone())
                .unwrap_or_default()
        };
        done.errors.extend(
            applied
                .errors
                .into_iter()
                .map(|(rule, m)| (rule_name(rule), m)),
        );
        self.state.flows_mut().change(&applied.deltas);
        let (views, errors) = self.state.flows_mut().take_view_changes();
        done.errors.extend(errors);
        for (rel, row, inserted) in applied.deltas.iter().chain(&views) {
            self.watch(
                *rel,
                if *inserted { 'a' } else { 'd' },
                row.as_bytes(),
                done,
            );
            for (edge, insert) in self.schedule.edges.get(rel).into_iter().flatten() {
                if insert == inserted {
                    done.next.entry(*edge).or_default().insert(row.clone());
                }
            }
        }
        undo.extend(applied.deltas);
        Ok(())
    }
}

/// The names of rules, sorted, each once.
pub(super) fn rule_names(program: &Program, rules: &BTreeSet<RuleId>) -> String {
    let names: BTreeSet<&str> = rules
        .iter()
        .filter_map(|id| program.rules.get(id.0 as usize))
        .map(|rule| rule.name.as_str())
        .collect();
    names.into_iter().collect::<Vec<_>>().join(", ")
}
