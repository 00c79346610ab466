//! Filters and aggregates the rows of an arrangement in place, without copying their values into the runner's slots.
//!
//! A scan consumes the rows that its conditions reject and, at the end of a plan, those that go into groups. It stops
//! at any other row, including one for which an expression fails, and the runner processes that row as usual.

use super::clause::Vars;
use super::context::Context;
use super::groups::Groups;
use super::plan::{Access, Op, Plan};
use super::table::{Next, Reader, Table, Version, after};
use crate::engine::slots::Values;
use crate::eval::{Slots, take_handled, test};
use crate::ir::{BinaryOp, Constant, Expr, VarId};
use crate::packed;
use crate::plan::order::expr_vars;
use crate::plan::{Col, Operand};
use std::rc::Rc;

/// The rows between two charges of the meter.
const BATCH: usize = 32;

/// A lookup, fused with the conditions, choices and anti-joins that directly follow it.
pub(super) struct Scan {
    /// The columns after the lookup's prefix, up to the last one that the scan uses.
    cols: Vec<Col>,
    steps: Vec<Fused>,
    ends_plan: bool,
    /// A row takes the evaluation of an expression.
    evaluates: bool,
    variables: usize,
    /// The number of complete tables when the steps were fused.
    tables: usize,
}

enum Fused {
    Test(Expr),
    /// `notin View(Slot)`, for a view that has been evaluated completely.
    Absent(Rc<Table>, usize),
    Choice(Choice),
}

/// `Target := Tested == Expected ? Equal : Other`, whose value needs no memory of its own.
struct Choice {
    target: usize,
    tested: usize,
    expected: Constant,
    equal: Constant,
    other: usize,
}

impl Choice {
    #[inline]
    fn value<'r>(&'r self, slot: impl Fn(usize) -> &'r [u8]) -> &'r [u8] {
        match slot(self.tested) == self.expected.packed() {
            true => self.equal.packed(),
            false => slot(self.other),
        }
    }
}

impl Fused {
    /// The fused form of a step if it has one. Adds the variables that it reads.
    fn of(context: &Context, op: &Op, used: &mut Vars) -> Option<Fused> {
        let (fused, e) = match op {
            Op::Read {
                access: Access::Lookup(lookup),
                negated: true,
            } if !context.catalog.incremental
                && lookup.route.is_whole_row()
                && let [Operand::Slot(slot)] = lookup.route.prefix[..] =>
            {
                let table = context.existing(lookup.rel)?;
                used.insert(VarId(slot as u32));
                return (table.arrangements.is_empty()).then(|| Fused::Absent(table, slot));
            }
            Op::Test(e) => (Fused::Test(e.clone()), e),
            Op::Assign(Col::Bind(target), e @ Expr::Cond(condition, equal, other))
                if let Expr::Binary(BinaryOp::Eq, tested, expected) = &**condition
                    && let (Expr::Var(tested), Expr::Const(expected)) =
                        (&**tested, &**expected)
                    && let (Expr::Const(equal), Expr::Var(other)) = (&**equal, &**other) =>
            {
                let choice = Choice {
                    target: *target,
                    tested: tested.0 as usize,
                    expected: expected.clone(),
                    equal: equal.clone(),
                    other: other.0 as usize,
                };
                (Fused::Choice(choice), e)
            }
            _ => return None,
        };
        expr_vars(e, used);
        Some(fused)
    }
}

/// The rows that one call of [`Scan::run`] consumed.
#[derive(Default)]
pub(super) struct Consumed {
    pub rows: usize,
    /// Those that did not match the atom itself.
    pub mismatched: usize,
}

impl Scan {
    /// The scan for step `at` of a plan, which reads `cols`.
    pub(crate) fn new(context: &Context, plan: &Plan, at: usize, cols: &[Col]) -> Scan {
        let following = plan.steps.iter().skip(at + 1);
        let mut used = Vars::new();
        let steps =
            Vec::from_iter(following.map_while(|step| Fused::of(context, &step.op, &mut used)));
        let ends_plan = at + 1 + steps.len() == plan.steps.len();
        for e in plan.clause.outputs().filter(|_| ends_plan) {
            expr_vars(e, &mut used);
        }
        let needed = cols.iter().rposition(|col| match col {
            Col::Skip => false,
            Col::Bind(slot) => used.contains(&VarId(*slot as u32)),
            Col::Check(_) => true,
        });
        Scan {
            cols: cols
                .iter()
                .take(needed.map_or(0, |last| last + 1))
                .cloned()
                .collect(),
            evaluates: steps.iter().any(|step| matches!(step, Fused::Test(_)))
                || ends_plan && plan.clause.outputs().any(|e| !matches!(e, Expr::Var(_))),
            steps,
            ends_plan,
            variables: plan.clause.names.len(),
            tables: context.tables.borrow().len(),
        }
    }

    /// Whether a view has been completed since, so that more steps may be fused.
    pub(crate) fn is_outdated(&self, context: &Context) -> bool {
        self.tables != context.tables.borrow().len()
    }

    /// Advances a reader to the next row that the runner must process. Returns [`Next::Skip`] at the end of a slice.
    pub(crate) fn run(
        &self,
        context: &Context,
        reader: &mut Reader,
        outer: &Values,
        groups: Option<&mut Groups>,
        consumed: &mut Consumed,
    ) -> Next {
        let Some((cursor, snapshot)) = reader.arranged() else {
            return reader.advance();
        };
        let prefix = cursor.seek_mut().prefix.len();
        let mut groups = groups.filter(|_| self.ends_plan);
        let mut slots: Vec<_> = (0..self.variables).map(|at| outer.slot(at)).collect();
        let (mut rows, mut mismatched, mut next) = (0, 0, None);
        // Returns whether to go on. The meter is read once for each batch of rows.
        let mut take = |key, val| {
            if !self.bind(after((key, val), prefix), &mut slots) {
                mismatched += 1;
            } else if !self.consume(context, &mut slots, groups.as_deref_mut()) {
                return Some(Next::Row);
            }
            rows += 1;
            // An expression may be costly.
            let is_long = key.len() + val.len() >= 256;
            if rows % BATCH == 0 || is_long || self.evaluates {
                let steps = if rows % BATCH == 0 { BATCH } else { 0 };
                context
                    .meter
                    .charge(steps + (key.len() + val.len()) / 256 + take_handled() / 16);
                return context.meter.is_due().then_some(Next::Skip);
            }
            None
        };
        let next = loop {
            cursor.take_run(snapshot, |key, val| {
                next = take(key, val);
                next.is_none()
            });
            if let Some(next) = next {
                break next;
            }
            match cursor.advance_once(snapshot) {
                None => break Next::End,
                Some(true) => {
                    let (key, val) = cursor.row(snapshot);
                    next = take(key, val);
                }
                Some(false) => {
                    consumed.rows += 1;
                    context.meter.charge(1);
                    next = context.meter.is_due().then_some(Next::Skip);
                }
            }
            if let Some(next) = next {
                break next;
            }
        };
        context.meter.charge(rows % BATCH);
        consumed.rows += rows;
        consumed.mismatched += mismatched;
        next
    }

    #[inline]
    fn bind<'r>(
        &self,
        (mut rest, mut val): (&'r [u8], &'r [u8]),
        slots: &mut Vec<&'r [u8]>,
    ) -> bool {
        for col in &self.cols {
            if rest.is_empty() {
                rest = std::mem::take(&mut val);
            }
            let value;
            (value, rest) = packed::split_first(rest);
            let expected: &[u8] = match col {
                Col::Skip => continue,
                Col::Bind(slot) => {
                    if let Some(slot) = slots.get_mut(*slot) {
                        *slot = value;
                    }
                    continue;
                }
                Col::Check(Operand::Slot(slot)) => slots.slot(*slot),
                Col::Check(Operand::Const(bytes)) => bytes,
            };
            if !expected.is_empty() && expected != value {
                return false;
            }
        }
        true
    }

    /// Returns whether the binding was rejected or aggregated.
    #[inline]
    fn consume<'r>(
        &'r self,
        context: &Context,
        slots: &mut Vec<&'r [u8]>,
        groups: Option<&mut Groups>,
    ) -> bool {
        for step in &self.steps {
            match step {
                Fused::Test(e) => {
                    context.meter.charge(1);
                    match test(e, &*slots, context.functions()) {
                        Ok(true) => {}
                        outcome => return outcome.is_ok(),
                    }
                }
                Fused::Absent(table, slot) => {
                    if table.contains(slots.slot(*slot), Version::New) {
                        return true;
                    }
                }
                Fused::Choice(choice) => {
                    let chosen = choice.value(|at| slots.get(at).copied().unwrap_or_default());
                    if let Some(slot) = slots.get_mut(choice.target) {
                        *slot = chosen;
                    }
                }
            }
        }
        groups.is_some_and(|groups| groups.add_binding(context, &*slots).is_ok())
    }
}
