//! Finds the rules that a tick must run, from compact arrays.
//!
//! A command triggers hundreds of rules, and most of them cannot match. Rejecting those without reading their plans saves
//! several cache misses each.

use crate::ir::RelId;
use crate::plan::{EventRule, Strata};
use std::collections::BTreeSet;

/// The bytes of a guard's constant that are kept in a [`Task`].
const PREFIX: usize = 19;

/// The tables of a rule that are kept in a [`Task`].
const TABLES: usize = 3;

/// A rule in the order of execution: by stratum, and then the rules whose effects apply after the tick.
pub struct Task {
    pub plan: usize,
    pub kind: TaskKind,
    /// A condition that the rule needs in order to match.
    pub guard: Option<PrefixGuard>,
    /// Some of the tables that must have rows.
    pub tables: [Option<RelId>; TABLES],
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum TaskKind {
    /// Derives an event of this tick.
    Emit,
    /// Belongs to this recursive stratum.
    Recursive(usize),
    /// Changes a table, sends a message or derives a `next` event.
    Effect,
}

/// Some value of an event's tracked column must start with these bytes.
pub struct PrefixGuard {
    pub rel: RelId,
    /// An index into the event's tracked columns.
    pub at: usize,
    length: u8,
    bytes: [u8; PREFIX],
}

impl PrefixGuard {
    fn of(plan: &EventRule) -> Option<PrefixGuard> {
        let (guard, value) = plan.guards.iter().find_map(|g| Some((g, g.constant()?)))?;
        let mut bytes = [0; PREFIX];
        bytes
            .iter_mut()
            .zip(value)
            .for_each(|(to, from)| *to = *from);
        Some(PrefixGuard {
            rel: guard.rel,
            at: guard.at,
            length: value.len().min(PREFIX) as u8,
            bytes,
        })
    }

    pub fn admits(&self, value: &[u8]) -> bool {
        value.starts_with(self.bytes.get(..self.length.into()).unwrap_or_default())
    }
}

/// The tasks of a program, and the events that each needs.
pub struct Triggers {
    pub tasks: Vec<Task>,
    /// For each relation, the tasks that need it.
    readers: Vec<Vec<usize>>,
    /// For each task, the number of events that it needs.
    needed: Vec<u16>,
}

impl Triggers {
    /// `of_component` has the plans of each stratum.
    pub fn new(plans: &[EventRule], strata: &Strata, of_component: &[Vec<usize>]) -> Triggers {
        let kind = |component| match strata.recursive.contains(&component) {
            true => TaskKind::Recursive(component),
            false => TaskKind::Emit,
        };
        let emitting: BTreeSet<usize> = of_component.iter().flatten().copied().collect();
        let by_stratum = of_component.iter().enumerate();
        let by_stratum =
            by_stratum.flat_map(|(c, plans)| plans.iter().map(move |at| (*at, kind(c))));
        let effects = (0..plans.len()).filter(|at| !emitting.contains(at));
        let (mut tasks, mut readers, mut needed) = (Vec::new(), Vec::new(), Vec::new());
        for (at, kind) in by_stratum.chain(effects.map(|at| (at, TaskKind::Effect))) {
            let Some(plan) = plans.get(at) else { continue };
            let events: BTreeSet<usize> = plan.events.iter().map(|rel| rel.0 as usize).collect();
            for rel in &events {
                readers.resize_with(readers.len().max(rel + 1), Vec::new);
                readers
                    .get_mut(*rel)
                    .into_iter()
                    .for_each(|list| list.push(tasks.len()));
            }
            needed.push(u16::try_from(events.len()).unwrap_or(u16::MAX));
            let guard = PrefixGuard::of(plan);
            tasks.push(Task {
                plan: at,
                kind,
                guard,
                tables: std::array::from_fn(|at| plan.tables.get(at).copied()),
            });
        }
        Triggers {
            tasks,
            readers,
            needed,
        }
    }
}

/// The tasks of one tick whose events are all present.
pub struct Agenda<'t> {
    triggers: &'t Triggers,
    /// For each task, the number of its events that have no rows.
    missing: Vec<u16>,
    /// A bit for each task.
    ready: Vec<u64>,
}

impl<'t> Agenda<'t> {
    pub fn new(triggers: &'t Triggers) -> Agenda<'t> {
        Agenda {
            triggers,
            missing: triggers.needed.clone(),
            ready: vec![0; triggers.tasks.len().div_ceil(64)],
        }
    }

    /// Records that an event has got its first rows.
    pub fn wake(&mut self, rel: RelId) {
        for task in self
            .triggers
            .readers
            .get(rel.0 as usize)
            .into_iter()
            .flatten()
        {
            if let (Some(missing), Some(word)) =
                (self.missing.get_mut(*task), self.ready.get_mut(task / 64))
            {
                *missing = missing.saturating_sub(1);
                *word |= u64::from(*missing == 0) << (task % 64);
            }
        }
    }

    /// Removes the first task that is ready.
    pub fn pop(&mut self) -> Option<&'t Task> {
        let (at, word) = self
            .ready
            .iter_mut()
            .enumerate()
            .find(|(_, word)| **word != 0)?;
        let bit = word.trailing_zeros() as usize;
        *word &= *word - 1;
        self.triggers.tasks.get(64 * at + bit)
    }
}
