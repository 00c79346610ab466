//! Finds the rules that a tick must run, from compact arrays.
//!
//! A command triggers hundreds of rules, and most of them cannot match. Rejecting those without reading their plans saves
//! several cache misses each.

use crate::functions::Function;
use crate::ir::RelId;
use crate::plan::guards::ValueMask;
use crate::plan::{EventRule, Guard, Strata};
use std::collections::BTreeSet;
use std::num::NonZero;

/// The guards of a rule that are kept in a [`Task`].
const GUARDS: usize = 2;

/// The tables of a rule that are kept in a [`Task`].
const TABLES: usize = 3;

/// A rule in the order of execution: by stratum, and then the rules whose effects apply after the tick.
pub struct Task {
    pub plan: usize,
    pub kind: TaskKind,
    /// Some of the conditions that the rule needs in order to match.
    pub(crate) guards: [Option<MaskGuard>; GUARDS],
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

/// Some value of an event's tracked column must have one of these bits.
pub(crate) struct MaskGuard {
    pub(crate) rel: RelId,
    /// An index into the event's tracked columns.
    pub(crate) at: u32,
    pub(crate) mask: NonZero<ValueMask>,
}

impl MaskGuard {
    /// `None` if the mask would reject nothing, or everything, which the exact test then does.
    fn of(guard: &Guard, functions: &[Function]) -> Option<MaskGuard> {
        let mask = Some(guard.mask(functions)).filter(|mask| *mask != ValueMask::MAX)?;
        Some(MaskGuard {
            rel: guard.rel,
            at: u32::try_from(guard.at).ok()?,
            mask: NonZero::new(mask)?,
        })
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
    pub(crate) fn new(
        plans: &[EventRule],
        strata: &Strata,
        of_component: &[Vec<usize>],
        functions: &[Function],
    ) -> Triggers {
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
            let mut guards = plan
                .guards
                .iter()
                .filter_map(|g| MaskGuard::of(g, functions));
            tasks.push(Task {
                plan: at,
                kind,
                guards: std::array::from_fn(|_| guards.next()),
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
    /// The words of `ready` before this one are zero.
    first: usize,
}

impl<'t> Agenda<'t> {
    pub fn new(triggers: &'t Triggers) -> Agenda<'t> {
        Agenda {
            triggers,
            missing: triggers.needed.clone(),
            ready: vec![0; triggers.tasks.len().div_ceil(64)],
            first: 0,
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
                self.first = self.first.min(task / 64);
            }
        }
    }

    /// Removes the first task that is ready.
    pub fn pop(&mut self) -> Option<&'t Task> {
        let mut words = self.ready.iter_mut().enumerate().skip(self.first);
        let (at, word) = words.find(|(_, word)| **word != 0)?;
        self.first = at;
        let bit = word.trailing_zeros() as usize;
        *word &= *word - 1;
        self.triggers.tasks.get(64 * at + bit)
    }
}
