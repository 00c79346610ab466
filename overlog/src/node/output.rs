//! The output of a tick: messages, events for the next tick, observed rows and `watch` lines.

use super::Node;
use crate::api::Message;
use crate::compiled::Inputs;
use crate::engine::tables::{columns_of, end_of};
use crate::ir::{Action, Program, RelId, RuleId};
use crate::packed::{self, Row};
use crate::value::Value;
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
    pub(super) capture: Capture,
    /// The derived rows that count toward the limit.
    pub(super) rows: u64,
}

/// What a tick collects for observers other than the host's fixed list of events.
#[derive(Default)]
pub(super) struct Capture {
    pub(super) events: BTreeSet<RelId>,
    pub(super) rows: Vec<(RelId, Row)>,
    /// `None` unless the node is traced.
    pub(super) firings: Option<Vec<(RuleId, u64)>>,
}

impl TickOutput {
    /// Discards the results of a failed attempt at the tick.
    pub(super) fn discard(&mut self) {
        let failed = std::mem::take(self);
        self.capture.events = failed.capture.events;
        self.capture.firings = failed.capture.firings.map(|_| Vec::new());
    }
}

impl Node {
    /// Routes a `next` event, a message or an invariant violation.
    pub(super) fn pass_on(&self, rel: RelId, action: Action, row: &[u8], done: &mut TickOutput) {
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
    pub(super) fn watch(&self, rel: RelId, what: char, row: &[u8], done: &mut TickOutput) {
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
    pub(super) fn watch_derived(&self, done: &mut TickOutput) {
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
            let events = self.state.event(rel);
            let now = events.iter().flat_map(|e| e.rows().iter());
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

    pub(super) fn observe(&self, done: &mut TickOutput) {
        for rel in &done.capture.events {
            let events = self.state.event(*rel);
            for row in events.iter().flat_map(|events| events.rows().iter()) {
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
