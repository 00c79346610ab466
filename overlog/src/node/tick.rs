//! One tick: evaluates the event rules stratum by stratum against unchanged tables, then applies the changes.
//!
//! A run that exceeds the row limit has no effect, so replicas must agree on it. The dataflow engine's count is
//! independent of the order of rows, provided that no rule joins two events of its own stratum, which a test checks for
//! the NameNode. Compiled rules count differently, so the dataflow engine gives them a second attempt at a tick that
//! exceeds the limit. Under either engine, a tick thus fails only if both counts exceed it.

use super::Node;
use super::output::{Capture, Pending, TickOutput};
use crate::api::{RunError, Time};
use crate::compiled::{Effects, Rules, Tables};
use crate::engine::changes::Changes;
use crate::engine::state::Delta;
use crate::ir::{Action, RelId, Rule, RuleId};
use crate::packed::Row;
use crate::value::Value;
use bumpalo::Bump;
use std::cell::OnceCell;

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
        let arena = std::mem::take(&mut self.arena);
        let outcome = self.tick_in(
            &arena,
            &events,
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
        events: &Pending,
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
        // The last permitted tick is not compiled, so that the limit error can name the active rules.
        let compiled = self
            .rules
            .filter(|_| !last && self.program.watches.is_empty());
        let run_compiled = |node: &mut Node, done: &mut TickOutput| {
            compiled.and_then(|rules| node.run_compiled(rules, events, arena, tick, done))
        };
        // These are from reads between runs.
        drop(self.state.take_lazy_errors());
        // Under both engines, a tick fails only if it fails both in compiled code and in dataflows.
        let changes = match self.prefers_dataflow {
            false => {
                run_compiled(self, done).map_or_else(|| self.run_strata(events, arena, done), Ok)?
            }
            true => self.run_strata(events, arena, done).or_else(|error| {
                done.discard();
                run_compiled(self, done).ok_or(error)
            })?,
        };
        done.errors.extend(self.state.take_lazy_errors());
        let Capture { rows, firings, .. } = std::mem::take(&mut done.capture);
        if let (Some(tracer), Some(firings)) = (&mut self.tracer, firings) {
            tracer.tick(&self.state, self.ticks, &rows, firings);
        }
        self.feeds.tick(&self.state, &rows, self.runs + 1);
        self.change_tables(changes, done, undo)?;
        self.report_divergence(done);
        Ok(())
    }

    /// Runs the compiled event rules. `None` means that they bailed out and had no effect.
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
        self.state.set_limit(self.options.max_rows);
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

    /// A change event causes no tick while each rule that reads it lacks the rows of a table.
    fn has_reader(&self, edge: RelId) -> bool {
        let flows = self.state.flows();
        let mut readers = self.schedule.edge_tables.get(&edge).into_iter().flatten();
        readers.any(|tables| !flows.any_is_empty(tables))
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
                if insert == inserted && self.has_reader(*edge) {
                    done.next.entry(*edge).or_default().insert(row.clone());
                }
            }
        }
        undo.extend(applied.deltas);
        Ok(())
    }
}
