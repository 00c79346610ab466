//! The operator Effects, which runs after all regions and before any table changes. It hands messages and events to
//! the host, and resolves the writes to each key into changed rows.

use super::ports::{EffectBatch, Events};
use super::tick::{Context, Plan, append, distinct, rule_name};
use crate::api::Message;
use crate::engine::changes::Changes;
use crate::engine::state::Delta;
use crate::engine::tables::end_of;
use crate::ir::{Action, Program};
use crate::packed::{self, Row};
use std::collections::BTreeSet;

impl Context {
    pub(super) fn take_effects(&mut self, plan: &Plan, batches: &mut [EffectBatch]) -> Vec<Delta> {
        let (program, mut events, mut messages) = (&plan.state.program, Vec::new(), Vec::new());
        for (rel, action, row) in batches.iter_mut().flat_map(|batch| batch.rows.drain(..)) {
            let address = || {
                let start = end_of(row.as_bytes(), program.relation(rel).location?);
                Some(packed::unpack(row.as_bytes().get(start..)?, 0)?.0)
            };
            match (action == Action::Send).then(address).flatten() {
                Some(to) if to != plan.options.me => messages.push(Message { to, rel, row }),
                _ if action == Action::Emit => events.push((rel, row)),
                _ if Some(rel) == plan.schedule.violation_event => {
                    self.violations.extend(violation(&row))
                }
                _ => self.pending.push((rel, row)),
            }
        }
        let (mut events, messages) = (distinct(events), distinct(messages));
        if self.has_observers {
            self.watch_events(program, &events, &messages);
            if let Some(tracer) = &mut self.tracer {
                tracer.tick(&plan.state, self.tick, &events, self.firings.clone());
            }
            self.feeds.tick(&plan.state, &events, self.output.run);
            events.retain(|(rel, _)| plan.observed.contains(rel));
        }
        append(&mut self.output.observed, events);
        append(&mut self.output.messages, messages);
        let mut changes = std::mem::take(&mut self.writes);
        batches
            .iter()
            .for_each(|batch| batch.writes.add_to(&mut changes));
        let deltas = self.resolve(plan, &changes);
        self.writes = changes.recycle();
        deltas
    }

    /// Turns writes into changed rows, and notes their conflicts and errors.
    pub(crate) fn resolve(
        &mut self,
        Plan { state, .. }: &Plan,
        changes: &Changes<'_>,
    ) -> Vec<Delta> {
        if changes.is_empty() {
            return Vec::new();
        }
        let program = &state.program;
        let applied = changes.apply_in(
            &self.arena,
            |rel| program.relation(rel),
            |rel, key| state.stored(rel, key),
        );
        self.arena.reset();
        for (rel, winner, loser) in applied.conflicts {
            self.conflicts
                .insert((program.relation(rel).name.clone(), winner, loser));
        }
        for (rule, message) in applied.errors {
            self.errors.insert((rule_name(program, rule), message));
        }
        applied.deltas
    }

    fn watch_events(&mut self, program: &Program, events: &Events, messages: &[Message]) {
        for rel in BTreeSet::from_iter(program.watches.iter().map(|watch| watch.rel)) {
            let rows =
                |all: &Events| Vec::from_iter(all.iter().filter(|(of, _)| *of == rel).cloned());
            let mut derived = [rows(events), distinct(rows(&self.pending))].concat();
            derived.sort_unstable();
            derived
                .iter()
                .for_each(|(_, row)| self.watch(program, rel, 'i', row));
            for message in messages.iter().filter(|message| message.rel == rel) {
                self.watch(program, rel, 's', &message.row);
            }
        }
    }
}

/// The invariant and the violating row in a row of `sys_violation`.
#[cold]
fn violation(row: &Row) -> Option<(String, Row)> {
    let [name, columns] = <[_; 2]>::try_from(row.values()).ok()?;
    Some((
        String::from_utf8_lossy(name.as_bytes()?).into_owned(),
        Row::new(columns.as_list()?),
    ))
}
