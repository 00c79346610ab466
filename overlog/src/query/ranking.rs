//! Top-k pushdown. A ranking by a stored column is evaluated in bands of that column's values, best band first.
//!
//! A band is an ordinary condition, so the planner applies it before joins and paths. Its limits come from a sample.
//! They affect only the speed: bands are read until the ranking is full, and together they cover all values.

use super::clause::{Clause, Vars, atoms, column_of};
use super::context::Context;
use super::plan::{Access, Op, PathKey, Plan};
use super::statistics::sample;
use crate::engine::slots::Values;
use crate::eval::Slots;
use crate::ir::{AggOp, Aggregate, BinaryOp, Expr, HeadArg, Term, VarId};
use crate::packed;
use crate::plan::Col;
use std::rc::Rc;

/// For an aggregate that selects extreme values: how many, and whether the greatest.
pub(super) fn rank(agg: &Aggregate) -> Option<(usize, bool)> {
    match (agg.op, agg.args.first()) {
        (AggOp::Min | AggOp::Any | AggOp::ArgMin, _) => Some((1, false)),
        (AggOp::Max | AggOp::ArgMax, _) => Some((1, true)),
        (AggOp::Top | AggOp::Least, Some(Expr::Const(n))) => {
            Some((n.value().as_int()?.max(1) as usize, agg.op == AggOp::Top))
        }
        _ => None,
    }
}

/// The first band has about `2 * rows / samples` rows. A sample near the square root balances the two costs.
fn sample_size(rows: usize) -> usize {
    (3 * rows.isqrt()).clamp(1_024, 16_384)
}

/// Cheaper plans are not worth the sample.
const WORTHWHILE: f64 = 10_000.0;

/// The part of a value that decides its order first.
fn leading(key: &Expr) -> &Expr {
    match key {
        Expr::List(items) => items.first().map_or(key, leading),
        _ => key,
    }
}

/// For `Var := Condition ? Constant : Other`, the variable `Other`, whose values make a good enough sample.
fn usual_source(body: &[Term], var: VarId) -> VarId {
    let other = body.iter().find_map(|term| match term {
        Term::Assign(own, Expr::Cond(_, first, second)) if *own == var => {
            match (&**first, &**second) {
                (Expr::Const(_), Expr::Var(other)) => Some(*other),
                _ => None,
            }
        }
        _ => None,
    });
    other.unwrap_or(var)
}

/// If the head of a clause is a single ranking aggregate: its key, its number of values, and whether the greatest.
pub(super) fn ranking(clause: &Clause) -> Option<(&Expr, usize, bool)> {
    let [HeadArg::Agg(agg)] = clause.head.as_slice() else {
        return None;
    };
    let (count, greatest) = rank(agg)?;
    Some((
        agg.args
            .get(usize::from(matches!(agg.op, AggOp::Top | AggOp::Least)))?,
        count,
        greatest,
    ))
}

impl Plan {
    /// The slot whose values never decrease from one binding to the next: the outermost loop reads it in order.
    fn ascending(&self) -> Option<usize> {
        let outermost = self.steps.iter().find(|step| match &step.op {
            Op::Read {
                access: Access::Lookup(lookup),
                negated,
            } => !negated && !lookup.unique,
            Op::Read {
                access: Access::Paths(key, _),
                negated,
            } => !negated && !matches!(key, PathKey::Path(_)),
            Op::Unnest(..) => true,
            Op::Test(_) | Op::Assign(..) | Op::Aggregate(..) => false,
        })?;
        let Op::Read {
            access: Access::Lookup(lookup),
            ..
        } = &outermost.op
        else {
            return None;
        };
        match (lookup.route.cols.first()?, &lookup.indexed) {
            (Col::Bind(slot), None) => Some(*slot),
            _ => None,
        }
    }
}

/// Detects where a ranking can stop because its bindings arrive in the order of its key.
pub(super) struct Presorted {
    slot: usize,
    last: Vec<u8>,
}

impl Presorted {
    pub(crate) fn new(plan: &Plan, key: &Expr, greatest: bool) -> Option<Presorted> {
        let slot = plan.ascending().filter(|slot| {
            !greatest && matches!(leading(key), Expr::Var(v) if v.0 as usize == *slot)
        })?;
        Some(Presorted {
            slot,
            last: Vec::new(),
        })
    }

    /// Whether this binding and all later ones rank after all earlier ones.
    pub(crate) fn is_boundary(&mut self, slots: &Values) -> bool {
        let changed = self.last != slots.slot(self.slot);
        slots.slot(self.slot).clone_into(&mut self.last);
        changed
    }
}

impl Context {
    /// Splits a clause so that its `count` least or greatest values of `key` are probably in the first part.
    pub(super) fn bands(
        &self,
        clause: &Rc<Clause>,
        key: &Expr,
        count: usize,
        greatest: bool,
    ) -> Vec<Rc<Clause>> {
        let key = leading(key);
        let (better, not_better) = if greatest {
            (BinaryOp::Gt, BinaryOp::Le)
        } else {
            (BinaryOp::Lt, BinaryOp::Ge)
        };
        let narrowed = |clause: &Clause, op, limit: &Expr| {
            let mut band = clause.clone();
            band.body.push(Term::Test(Expr::Binary(
                op,
                key.clone().into(),
                limit.clone().into(),
            )));
            Rc::new(band)
        };
        let (mut bands, mut rest) = (Vec::new(), Rc::clone(clause));
        for limit in self
            .band_limits(clause, key, count, greatest)
            .unwrap_or_default()
        {
            bands.push(narrowed(&rest, better, &limit));
            rest = narrowed(clause, not_better, &limit);
        }
        bands.push(rest);
        bands
    }

    fn band_limits(
        &self,
        clause: &Rc<Clause>,
        key: &Expr,
        count: usize,
        greatest: bool,
    ) -> Option<Vec<Expr>> {
        let Expr::Var(var) = key else { return None };
        let cases = self.cases(clause);
        let clause = cases.first()?;
        let var = &usual_source(&clause.body, *var);
        let stored = atoms(&clause.body)
            .filter_map(|atom| Some((self.existing(atom.rel)?, column_of(atom, *var)?)));
        let (table, column) = stored.min_by_key(|(table, _)| table.len())?;
        let plan = self.plan(clause, &Vars::new(), &[]);
        if plan.estimate.cost < WORTHWHILE
            || (!greatest && cases.len() == 1 && plan.ascending() == Some(var.0 as usize))
        {
            return None;
        }
        let mut values = sample(&table, column, sample_size(table.len()));
        self.meter.charge(4 * values.len());
        if greatest {
            values.reverse();
        }
        let first = 1 + count.checked_mul(2 * values.len())? / table.len().max(1);
        let mut limits: Vec<_> = [first, first.saturating_mul(32)]
            .iter()
            .filter_map(|at| values.get(*at))
            .collect();
        limits.dedup();
        limits
            .iter()
            .map(|value| Some(Expr::Const(packed::unpack(value, 0)?.0.into())))
            .collect()
    }

    /// The bands of a clause whose head is a single ranking aggregate; otherwise the clause itself.
    pub(super) fn aggregate_bands(&self, clause: &Rc<Clause>) -> Vec<Rc<Clause>> {
        match ranking(clause) {
            Some((key, count, greatest)) => self.bands(clause, key, count, greatest),
            None => vec![Rc::clone(clause)],
        }
    }
}
