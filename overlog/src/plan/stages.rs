//! The stages of a tick. A stage is one event rule, or the rules of a recursive stratum.

use crate::ir::{Program, RelId, RuleId};
use crate::plan::triggers::{Task, TaskKind};
use crate::plan::{Schedule, graph};
use std::collections::BTreeSet;

#[derive(Clone)]
pub(crate) struct Stage {
    /// Its first rule.
    pub rule: RuleId,
    /// Positions in [`Schedule::plans`].
    pub plans: Vec<usize>,
    pub is_recursive: bool,
    /// The events that it reads, also under negation and in aggregates.
    pub reads: Vec<RelId>,
    /// The events that it derives in the same tick.
    pub derives: Vec<RelId>,
}

/// All stages, in the order of execution.
pub(crate) fn stages(program: &Program, schedule: &Schedule) -> Vec<Stage> {
    let is_recursive = |task: &Task| matches!(task.kind, TaskKind::Recursive(_));
    let stage = |tasks: &[Task]| {
        let (first, mut reads, mut derives) = (tasks.first()?, BTreeSet::new(), BTreeSet::new());
        for task in tasks {
            let (_, rule) = schedule.rule(program, task.plan)?;
            graph::reads(&rule.body, &mut reads);
            derives.extend((task.kind != TaskKind::Effect).then_some(rule.head.rel));
        }
        reads.retain(|rel| program.relation(*rel).is_event());
        Some(Stage {
            rule: schedule.plans.get(first.plan)?.rule,
            plans: tasks.iter().map(|task| task.plan).collect(),
            is_recursive: is_recursive(first),
            reads: Vec::from_iter(reads),
            derives: Vec::from_iter(derives),
        })
    };
    let tasks = &schedule.triggers.tasks;
    tasks
        .chunk_by(|a, b| is_recursive(a) && a.kind == b.kind)
        .filter_map(stage)
        .collect()
}
