//! Released types that the engine does not use.
#![allow(deprecated)]

use super::answers::{Answers, HeadPlan};
use super::{LazyViews, evaluate};
use crate::engine::agg::ITEM;
use crate::engine::interpreter::{Machine, Stop, UNBOUND, World};
use crate::functions::Function;
use crate::ir::{Program, RelId};
use crate::packed::Row;
use crate::plan::{Body, Operand, Source, Step};
use std::collections::BTreeSet;

/// Accumulates the rows of a head.
#[deprecated(note = "use `Node::select`")]
#[derive(Default)]
pub struct HeadRows {
    /// Complete rows.
    pub rows: BTreeSet<Row>,
    pending: Answers,
}

impl HeadRows {
    /// Adds a binding. Returns the approximate bytes of its row or group, if that is new.
    pub fn add(
        &mut self,
        head: &HeadPlan,
        machine: &Machine,
        functions: &[Function],
    ) -> Result<usize, String> {
        let before = self.rows.len() + self.pending.groups.len();
        self.pending
            .add((head, None), machine, functions)
            .map_err(|error| error.0)?;
        self.rows.extend(self.pending.rows.drain(..));
        let added = self.rows.len() + self.pending.groups.len() - before;
        Ok(added * (self.pending.group.len() + ITEM))
    }

    /// Turns each group into a row.
    pub fn finish(&mut self, head: &HeadPlan) {
        self.pending.finish(head, None);
        self.rows.extend(self.pending.rows.drain(..));
    }
}

/// The goals of a body that depend on no variable, to be evaluated before it.
#[deprecated(note = "use `Node::select`, whose steps are bounded")]
#[derive(Default)]
pub struct Ahead {
    goals: Vec<(RelId, Vec<u8>)>,
}

impl Ahead {
    pub fn of<W: World>(_: &W, _: &Program, _: &LazyViews, body: &Body) -> Result<Ahead, Stop> {
        let goals = body.steps.iter().filter_map(constant_goal).collect();
        Ok(Ahead { goals })
    }

    /// Evaluates one whole goal. Returns true when none is left.
    pub fn step<W: World>(
        &mut self,
        world: &W,
        program: &Program,
        views: &LazyViews,
        _steps: u64,
    ) -> Result<bool, Stop> {
        if let Some((rel, pattern)) = self.goals.pop() {
            evaluate(world, program, views, rel, &pattern)?;
        }
        Ok(self.goals.is_empty())
    }
}

fn constant_goal(step: &Step) -> Option<(RelId, Vec<u8>)> {
    let (Step::Each { source, .. } | Step::None { source, .. }) = step else {
        return None;
    };
    let Source::Lazy { rel, bound } = source else {
        return None;
    };
    let mut pattern = Vec::new();
    for operand in bound {
        match operand {
            None => pattern.push(UNBOUND),
            Some(Operand::Const(value)) => pattern.extend_from_slice(value),
            Some(Operand::Slot(_)) => return None,
        }
    }
    Some((*rel, pattern))
}
