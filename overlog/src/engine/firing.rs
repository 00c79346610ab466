//! The conditions under which an event rule runs, and what a run is charged.

use crate::engine::heads::RuleOutput;
use crate::engine::interpreter::Stop;
use crate::engine::state::State;
use crate::ir::Rule;
use crate::plan::{EventRule, Guard};
use std::collections::BTreeSet;

/// Whether a rule can match in this tick. If so, brings the views that it reads up to date.
///
/// # Errors
/// The rule reads an unavailable view.
pub(crate) fn prepare(state: &State, plan: &EventRule, rule: &Rule) -> Result<bool, Stop> {
    if plan.events.iter().any(|rel| state.event_count(*rel) == 0) {
        return Ok(false);
    }
    if let Some(why) = state.flows().why_unknown(&rule.body) {
        return Err(Stop::View(why.clone()));
    }
    let passes = |guard: &Guard| {
        let admits = |value: &[u8]| guard.admits(value, &state.program.functions);
        let rows = state.event(guard.rel);
        rows.is_some_and(|rows| rows.may_have(guard.at, admits))
    };
    if state.flows().any_is_empty(&plan.tables) || !plan.guards.iter().all(passes) {
        return Ok(false);
    }
    state.catch_up_with(&plan.tables_behind_views);
    Ok(true)
}

/// The driver whose event has the fewest rows, and their number.
pub(crate) fn smallest_driver(state: &State, plan: &EventRule) -> Option<(usize, usize)> {
    let sizes = plan.drivers.iter().map(|d| state.event_count(d.rel));
    sizes.enumerate().min_by_key(|(_, size)| *size)
}

/// The totals of one or more runs of a rule.
#[derive(Default)]
pub(crate) struct Firing {
    /// The bindings and groups that count toward the row limit.
    pub(crate) count: u64,
    /// The rows that the head produced.
    pub(crate) rows: u64,
    pub(crate) errors: BTreeSet<String>,
}

impl Firing {
    /// Adds a run, and takes its errors.
    pub(crate) fn add(&mut self, found: &mut RuleOutput) {
        self.count += found.count;
        self.rows += (found.rows.len() + found.keys.len() + found.sets.len()) as u64;
        if !found.errors.is_empty() {
            self.errors.append(&mut found.errors);
        }
    }
}
