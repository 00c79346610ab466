//! Splits a planned event rule into the operators of its dataflow.
//!
//! An operator starts at each join that can multiply the bindings, except the first. Other terms yield at most one binding
//! each: lookups by key, negations, aggregates and expressions. They are fused with the operator before them, which saves
//! a channel and a copy of the bindings.

use crate::ir::{Action, Expr, HeadArg, Program, Rule, expr_vars};
use crate::plan::{Col, Driven, EventRule, Indexes, Operand, Source, Step};
use std::collections::BTreeSet;
use std::ops::Range;

/// The part of a rule's body that one operator evaluates.
pub(crate) struct Stage {
    pub(crate) steps: Range<usize>,
    /// The variables of an incoming binding. The first stage receives event rows instead.
    pub(crate) inputs: Vec<usize>,
    /// The variables that later stages need. `None` for the last stage, which evaluates the head.
    pub(crate) outputs: Option<Vec<usize>>,
}

/// The stages of a rule for one driving event.
pub(crate) fn stages(rule: &Rule, driven: &Driven) -> Vec<Stage> {
    let steps = driven.body.steps.as_slice();
    let joins = (0..).zip(steps).filter(|(_, step)| can_multiply(step));
    let cuts = joins.skip(1).map(|(at, _)| at);
    let mut stages = Vec::new();
    let (mut start, mut inputs) = (0, Vec::new());
    for cut in cuts {
        let outputs = live(rule, driven, cut);
        stages.push(Stage {
            steps: start..cut,
            inputs: std::mem::replace(&mut inputs, outputs.clone()),
            outputs: Some(outputs),
        });
        start = cut;
    }
    stages.push(Stage {
        steps: start..steps.len(),
        inputs,
        outputs: None,
    });
    stages
}

impl Stage {
    /// The operator's name: what it reads, and what it does with the head.
    pub(crate) fn name(
        &self,
        program: &Program,
        indexes: &Indexes,
        plan: &EventRule,
        rule: &Rule,
        driven: &Driven,
    ) -> String {
        let steps = driven
            .body
            .steps
            .get(self.steps.clone())
            .unwrap_or_default();
        let read = |source: &Source| match source {
            Source::Index { index, .. } => program.relation(indexes.get(*index).rel).name.as_str(),
            Source::Event { rel, .. } | Source::Lazy { rel, .. } => &program.relation(*rel).name,
            Source::Tick => "sys_tick",
        };
        let name = |step: &Step| match step {
            Step::Each {
                source: Source::Tick,
                ..
            } => None,
            Step::Each { source, .. } => Some(format!("HalfJoin {}", read(source))),
            Step::None { source, .. } => Some(format!("AntiJoin {}", read(source))),
            Step::Agg { .. } => Some("NestedAggregate".to_owned()),
            Step::Test(_) | Step::Assign { .. } | Step::Unnest { .. } => None,
        };
        let mut names: Vec<String> = steps.iter().filter_map(name).collect();
        if self.outputs.is_none() && plan.grouped {
            names.push("Reduce".to_owned());
        }
        let name = match names.is_empty() {
            true => "FlatMap".to_owned(),
            false => names.join(", "),
        };
        if self.outputs.is_some() {
            return name;
        }
        let action = match rule.head.action {
            Action::Derive | Action::Emit => "emit",
            Action::Insert => "insert",
            Action::Delete => "delete",
            Action::Update => "update",
            Action::Next => "next",
            Action::Send => "send",
        };
        format!("{name}, {action} {}", program.relation(rule.head.rel).name)
    }
}

fn can_multiply(step: &Step) -> bool {
    match step {
        Step::Each { source, .. } => {
            !matches!(source, Source::Tick | Source::Index { is_point: true, .. })
        }
        _ => false,
    }
}

/// The variables that are bound before a step, and read by it, a later step or the head.
fn live(rule: &Rule, driven: &Driven, cut: usize) -> Vec<usize> {
    let (mut before, mut after) = (Variables::default(), Variables::default());
    before.columns(&driven.cols);
    for (at, step) in driven.body.steps.iter().enumerate() {
        if at < cut { &mut before } else { &mut after }.step(step);
    }
    for arg in &rule.head.args {
        match arg {
            HeadArg::Expr(e) | HeadArg::Add(e) => after.expr(e),
            HeadArg::Agg(agg) => agg.args.iter().for_each(|e| after.expr(e)),
            HeadArg::Any => {}
        }
    }
    before.bound.intersection(&after.read).copied().collect()
}

/// The variables that some steps bind and read.
#[derive(Default)]
struct Variables {
    bound: BTreeSet<usize>,
    read: BTreeSet<usize>,
}

impl Variables {
    fn step(&mut self, step: &Step) {
        match step {
            Step::Each { source, cols } | Step::None { source, cols } => {
                self.source(source);
                self.columns(cols);
            }
            Step::Test(e) => self.expr(e),
            Step::Assign { slot, expr, check } => {
                self.expr(expr);
                match check {
                    true => self.read.insert(*slot),
                    false => self.bound.insert(*slot),
                };
            }
            Step::Unnest { list, pos, item } => {
                self.expr(list);
                self.columns([pos, item]);
            }
            Step::Agg {
                result,
                agg,
                body,
                outer,
                ..
            } => {
                let mut nested = Variables::default();
                body.steps.iter().for_each(|step| nested.step(step));
                agg.args.iter().for_each(|e| nested.expr(e));
                self.read.extend(nested.read.iter().chain(outer));
                self.columns([result]);
            }
        }
    }

    fn source(&mut self, source: &Source) {
        match source {
            Source::Index { prefix, range, .. } => {
                let bounds = range.low.iter().chain(&range.high).map(|(bound, _)| bound);
                self.operands(prefix.iter().chain(bounds));
            }
            Source::Event { by, .. } => self.operands(by.iter().flat_map(|(_, key)| key)),
            Source::Lazy { bound, .. } => self.operands(bound.iter().flatten()),
            Source::Tick => {}
        }
    }

    fn columns<'c>(&mut self, cols: impl IntoIterator<Item = &'c Col>) {
        for col in cols {
            match col {
                Col::Skip => {}
                Col::Bind(slot) => self.bound.extend([slot]),
                Col::Check(operand) => self.operands([operand]),
            }
        }
    }

    fn operands<'o>(&mut self, operands: impl IntoIterator<Item = &'o Operand>) {
        for operand in operands {
            if let Operand::Slot(slot) = operand {
                self.read.insert(*slot);
            }
        }
    }

    fn expr(&mut self, e: &Expr) {
        let mut vars = BTreeSet::new();
        expr_vars(e, &mut vars);
        self.read.extend(vars.iter().map(|var| var.0 as usize));
    }
}
