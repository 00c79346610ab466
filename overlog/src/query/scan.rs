//! Filters and aggregates the rows of an arrangement in place, without copying their values into the runner's slots.
//!
//! A scan consumes the rows that its conditions reject and, at the end of a plan, those that go into groups. It stops
//! at any other row, including one for which an expression fails, and the runner processes that row as usual.

use super::clause::Vars;
use super::context::Context;
use super::groups::Groups;
use super::plan::{Op, Plan};
use super::table::{Next, Reader, after};
use crate::engine::slots::Values;
use crate::eval::{Slots, take_handled, test};
use crate::ir::{Expr, VarId};
use crate::packed;
use crate::plan::order::expr_vars;
use crate::plan::{Col, Operand};

/// A lookup, fused with the conditions that directly follow it.
pub(super) struct Scan {
    /// The columns after the lookup's prefix, up to the last one that the scan uses.
    cols: Vec<Col>,
    tests: Vec<Expr>,
    ends_plan: bool,
    variables: usize,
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
    pub fn new(plan: &Plan, at: usize, cols: &[Col]) -> Scan {
        let following = plan.steps.iter().skip(at + 1);
        let tests: Vec<_> = following
            .map_while(|step| match &step.op {
                Op::Test(e) => Some(e.clone()),
                _ => None,
            })
            .collect();
        let ends_plan = at + 1 + tests.len() == plan.steps.len();
        let mut used = Vars::new();
        for e in tests
            .iter()
            .chain(plan.clause.outputs().filter(|_| ends_plan))
        {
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
            tests,
            ends_plan,
            variables: plan.clause.names.len(),
        }
    }

    /// Advances a reader to the next row that the runner must process. Returns [`Next::Skip`] at the end of a slice.
    pub fn run(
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
        loop {
            let Some(exists) = cursor.advance_once(snapshot) else {
                return Next::End;
            };
            if exists {
                let (key, val) = cursor.row(snapshot);
                if !self.bind(after((key, val), prefix), &mut slots) {
                    consumed.mismatched += 1;
                } else if !self.consume(context, &slots, groups.as_deref_mut()) {
                    return Next::Row;
                }
                context.meter.charge((key.len() + val.len()) / 256);
            }
            consumed.rows += 1;
            context.meter.charge(1 + take_handled() / 16);
            if context.meter.is_due() {
                return Next::Skip;
            }
        }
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
    fn consume(&self, context: &Context, slots: &impl Slots, groups: Option<&mut Groups>) -> bool {
        for e in &self.tests {
            context.meter.charge(1);
            match test(e, slots, context.functions()) {
                Ok(true) => {}
                outcome => return outcome.is_ok(),
            }
        }
        groups.is_some_and(|groups| groups.add_binding(context, slots).is_ok())
    }
}
