//! Interprets a stage on the events in the node's state.

use super::tick::Plan;
use crate::compiled::Effects;
use crate::engine::changes::Set;
use crate::engine::heads::{self, RuleOutput, in_order};
use crate::engine::interpreter::{Machine, Stop, World};
use crate::engine::state::State;
use crate::engine::tables::key_of;
use crate::ir::{Action, Rule, RuleId};
use crate::packed::Row;
use crate::plan::stages::Stage;
use crate::plan::{Driven, EventRule, Guard, Planner};
use std::collections::BTreeMap;
use std::rc::Rc;

/// A rule that could not finish, and why.
pub(super) type Stopped = (RuleId, Stop);

#[derive(Default)]
pub(super) struct Interpreter {
    machine: Machine,
    found: RuleOutput,
    restored: BTreeMap<RuleId, Rc<[Driven]>>,
    /// How many more rows it may derive.
    pub budget: u64,
    /// Rules and messages.
    pub errors: Vec<(String, String)>,
}

impl Interpreter {
    /// A recursive stage is evaluated semi-naively: each iteration starts only from the previous one's new rows.
    pub(crate) fn run(
        &mut self,
        plan: &Plan,
        stage: &Stage,
        out: &mut Effects<'_>,
    ) -> Result<(), Stopped> {
        let state = &*plan.state;
        let members = stage.derives.iter().filter(|_| stage.is_recursive);
        let mut new = Vec::from_iter(members.map(|rel| (*rel, (0, state.event_count(*rel)))));
        let (mut is_first, mut derived) = (true, 0);
        loop {
            for rule in stage
                .plans
                .iter()
                .filter_map(|at| plan.schedule.rule(&state.program, *at))
            {
                let restored = self.restore_drivers(plan, rule)?;
                let drivers = restored.as_deref().unwrap_or(&rule.0.drivers);
                let (drivers, mut is_recursive) = (drivers.iter(), false);
                let mut fire = |driven, rows| {
                    self.fire(state, rule, driven, rows, out)
                        .map_err(|stop| (rule.0.rule, stop))
                };
                for driven in drivers.clone() {
                    if let Some((_, rows)) = new.iter().find(|(rel, _)| *rel == driven.rel) {
                        is_recursive = true;
                        fire(driven, *rows)?;
                    }
                }
                let size = |driven: &&Driven| state.event_count(driven.rel);
                if let Some(smallest) = drivers
                    .min_by_key(size)
                    .filter(|_| is_first && !is_recursive)
                {
                    fire(smallest, (0, size(&smallest)))?;
                }
            }
            let before = derived;
            for (rel, rows) in &mut new {
                *rows = (rows.1, state.event_count(*rel));
                derived += rows.1 - rows.0;
            }
            if derived == before {
                return Ok(());
            } else if derived as u64 > state.max_recursive_rows() {
                return Err((stage.rule, Stop::Limit));
            }
            is_first = false;
        }
    }

    /// Plans a rule again if its drivers were dropped in favor of generated code.
    fn restore_drivers(
        &mut self,
        Plan {
            state, schedule, ..
        }: &Plan,
        (plan, rule): (&EventRule, &Rule),
    ) -> Result<Option<Rc<[Driven]>>, Stopped> {
        if plan.drivers.is_empty() && !self.restored.contains_key(&plan.rule) {
            // The rule has been planned before, so it finds all its indexes.
            let mut planner = Planner {
                program: &state.program,
                indexes: state.indexes(),
                event_indexes: &mut schedule.event_indexes.clone(),
                noted: &mut BTreeMap::new(),
                late: &BTreeMap::new(),
            };
            let again = planner.event_rule(plan.rule, rule);
            let again = again.map_err(|e| (plan.rule, Stop::View(e.to_string())))?;
            self.restored.insert(plan.rule, again.drivers.into());
        }
        Ok(self.restored.get(&plan.rule).cloned())
    }

    /// Runs a rule for some rows of one of its events.
    fn fire(
        &mut self,
        state: &State,
        (plan, rule): (&EventRule, &Rule),
        driven: &Driven,
        rows: (usize, usize),
        out: &mut Effects<'_>,
    ) -> Result<(), Stop> {
        if rows.0 == rows.1 || !prepare(state, plan, rule)? {
            return Ok(());
        }
        let (program, found) = (&state.program, &mut self.found);
        found.clear();
        heads::drive(
            state,
            &mut self.machine,
            program,
            plan,
            rule,
            driven,
            rows,
            found,
        )?;
        if plan.grouped {
            heads::finish_groups(program, rule, found);
        }
        self.errors.extend(
            found
                .errors
                .iter()
                .map(|error| (rule.name.clone(), error.clone())),
        );
        self.budget = self.budget.checked_sub(found.count).ok_or(Stop::Limit)?;
        out.fired(
            plan.rule.0,
            (found.rows.len() + found.keys.len() + found.sets.len()) as u64,
        );
        let (rel, arena) = (rule.head.rel, out.arena);
        match rule.head.action {
            Action::Emit => state.add_events(rel, found.columns()),
            action @ (Action::Next | Action::Send) => {
                let rows = found.rows.iter().map(|row| &*arena.alloc_slice_copy(row));
                out.passed_on.extend(rows.map(|row| (rel, action, row)));
            }
            _ => write(state, plan.rule, rule, found, out),
        }
        Ok(())
    }
}

/// Whether a rule can match in this tick. If so, brings the views that it reads up to date.
fn prepare(state: &State, plan: &EventRule, rule: &Rule) -> Result<bool, Stop> {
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

/// Queues a rule's insertions, deletions or updates.
fn write(
    state: &State,
    rule: RuleId,
    Rule { head, .. }: &Rule,
    found: &mut RuleOutput,
    out: &mut Effects<'_>,
) {
    let (rel, arena) = (head.rel, out.arena);
    let (keys, order) = (&state.program.relation(rel).keys, &state.primary(rel).order);
    let kept = |bytes: &[u8]| &*arena.alloc_slice_copy(bytes);
    for key in found.keys.drain(..) {
        out.changes
            .delete(rel, kept(in_order(key, keys, order).as_bytes()));
    }
    for row in found.rows.iter() {
        let key = kept(key_of(&Row::from_bytes(row.to_vec()), order, keys.len()).as_bytes());
        match head.action {
            Action::Insert => out.changes.insert(rel, key, kept(row)),
            _ => out.changes.delete(rel, key),
        }
    }
    for (key, values) in found.sets.drain(..) {
        let key = kept(in_order(key, keys, order).as_bytes());
        for new in values {
            let (column, add, value) = (new.column, new.add, kept(&new.value));
            out.changes.set(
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
