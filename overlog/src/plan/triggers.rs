//! The order in which event rules run.

use crate::ir::RelId;
use crate::plan::{EventRule, Strata};
use std::collections::BTreeSet;

/// The tables of a rule that are kept in a [`Task`].
const TABLES: usize = 3;

/// A rule in the order of execution: by stratum, and then the rules whose effects apply after the tick.
pub struct Task {
    pub plan: usize,
    pub kind: TaskKind,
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

/// The tasks of a program.
#[non_exhaustive]
pub struct Triggers {
    pub tasks: Vec<Task>,
}

impl Triggers {
    /// `of_component` has the plans of each stratum.
    pub(crate) fn new(
        plans: &[EventRule],
        strata: &Strata,
        of_component: &[Vec<usize>],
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
        let task = |(plan, kind): (usize, TaskKind)| {
            let needed = &plans.get(plan)?.tables;
            let tables = std::array::from_fn(|at| needed.get(at).copied());
            Some(Task { plan, kind, tables })
        };
        let all = by_stratum.chain(effects.map(|at| (at, TaskKind::Effect)));
        Triggers {
            tasks: all.filter_map(task).collect(),
        }
    }
}
