//! Chooses the conditions under which each stage of a region runs.
//!
//! A command is an input of hundreds of rules, and few of them match. Entering a rule only to find that out costs several
//! cache misses, so each stage has a few conditions, and runs only when all of them have been met.

use crate::ir::{Program, RelId, Type};
use crate::plan::stages::Stage;
use crate::plan::{EventRule, Schedule};
use std::collections::{BTreeMap, BTreeSet};

/// The number of conditions on a stage's events. A stage that has fewer repeats them.
const CONDITIONS: usize = 3;

/// For 64 consecutive stages, a bit each, in one word per condition.
pub(crate) type Word = [u64; CONDITIONS];

/// The stages that share a condition, with the position of each word.
type Waiting = Vec<(usize, Word)>;

/// An event must have a row, possibly with one of some packed values in a column.
type Condition = (RelId, Option<(usize, BTreeSet<Vec<u8>>)>);

/// The stages that wait for an event.
#[derive(Clone, Default)]
pub(crate) struct EventConditions {
    pub any_row: Waiting,
    /// By column and packed value.
    pub values: BTreeMap<usize, BTreeMap<Vec<u8>, Waiting>>,
}

/// The conditions of a region's stages.
pub(crate) struct Conditions {
    /// In the order of the region's events.
    pub events: Vec<EventConditions>,
    /// The stages that need each table to have rows.
    pub tables: BTreeMap<RelId, Vec<usize>>,
    /// The number of rules that read each event. One with few readers is likely to be rare.
    pub readers: BTreeMap<RelId, usize>,
}

impl Conditions {
    pub(crate) fn new(
        program: &Program,
        schedule: &Schedule,
        stages: &[Stage],
        events: &[RelId],
    ) -> Conditions {
        let mut all = Conditions {
            events: vec![EventConditions::default(); events.len()],
            tables: BTreeMap::new(),
            readers: BTreeMap::new(),
        };
        let plans = stages.iter().enumerate().flat_map(|(at, stage)| {
            let plans = stage.plans.iter().filter_map(|at| schedule.plans.get(*at));
            plans.map(move |plan| (at, stage.is_recursive, plan))
        });
        for rel in plans.clone().flat_map(|(.., plan)| &plan.events) {
            *all.readers.entry(*rel).or_default() += 1;
        }
        for (stage, is_recursive, plan) in plans {
            let mut own = all.of(program, schedule, plan);
            // A recursive stage runs if the first condition of any of its rules is met.
            own.truncate(if is_recursive { 1 } else { CONDITIONS });
            for (at, (rel, values)) in (0..CONDITIONS).zip(own.iter().cycle()) {
                let event = events.binary_search(rel).ok();
                match (event.and_then(|event| all.events.get_mut(event)), values) {
                    (Some(event), None) => insert(&mut event.any_row, stage, at),
                    (Some(event), Some((column, values))) => {
                        let known = event.values.entry(*column).or_default();
                        for value in values {
                            insert(known.entry(value.clone()).or_default(), stage, at);
                        }
                    }
                    (None, _) => {}
                }
            }
            for table in plan.tables.iter().filter(|_| !is_recursive) {
                all.tables.entry(*table).or_default().push(stage);
            }
        }
        all
    }

    /// A rule's conditions, those that are likely to be rare first: values, and then the events with few readers.
    fn of(&self, program: &Program, schedule: &Schedule, plan: &EventRule) -> Vec<Condition> {
        let (mut all, mut events) = (Vec::new(), BTreeSet::from_iter(plan.events.iter().copied()));
        for guard in &plan.guards {
            if let Some(values) = guard.values(&program.functions)
                && let Some(columns) = schedule.noted.get(&guard.rel)
                && let Some(column) = columns.get(guard.at)
                && let Some(declared) = program.relation(guard.rel).columns.get(*column)
                // Generated code does not keep these packed.
                && !matches!(declared.ty, Type::Int | Type::Bool)
            {
                all.push((guard.rel, Some((*column, values))));
                events.remove(&guard.rel);
            }
        }
        let mut events = Vec::from_iter(events);
        events.sort_by_key(|rel| self.readers.get(rel));
        all.extend(events.into_iter().map(|rel| (rel, None)));
        all
    }

    /// The events of a rule that may be empty although its stage runs.
    pub(crate) fn unchecked(
        &self,
        program: &Program,
        schedule: &Schedule,
        plan: &EventRule,
    ) -> Vec<RelId> {
        let (all, mut events) = (self.of(program, schedule, plan), plan.events.clone());
        events.retain(|event| all.iter().take(CONDITIONS).all(|(rel, _)| event != rel));
        events
    }
}

/// Stages must be inserted in ascending order.
fn insert(waiting: &mut Waiting, stage: usize, condition: usize) {
    if waiting.last().is_none_or(|(at, _)| *at != stage / 64) {
        waiting.push((stage / 64, Word::default()));
    }
    if let Some(bits) = waiting
        .last_mut()
        .and_then(|(_, word)| word.get_mut(condition))
    {
        *bits |= 1 << (stage % 64);
    }
}
