//! Top-k pushdown. A ranking by a stored column is evaluated in bands of that column's values, best band first.
//!
//! A band is an ordinary condition, so the planner applies it before joins and paths. Its limits come from a sample.
//! They affect only the speed: bands are read until the ranking is full, and together they cover all values.

use super::clause::{Clause, Vars, atoms, column_of};
use super::context::Context;
use super::groups::rank;
use super::statistics::sample;
use crate::ir::{AggOp, BinaryOp, Expr, HeadArg, Term};
use crate::packed;
use std::rc::Rc;

const SAMPLES: usize = 1_024;

/// Cheaper plans are not worth the sample.
const WORTHWHILE: f64 = 10_000.0;

impl Context {
    /// Splits a clause so that its `count` least or greatest values of `key` are probably in the first part.
    pub(super) fn bands(
        &self,
        clause: &Rc<Clause>,
        mut key: &Expr,
        count: usize,
        greatest: bool,
    ) -> Vec<Rc<Clause>> {
        while let Expr::List(items) = key
            && let Some(first) = items.first()
        {
            key = first;
        }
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
        let stored = atoms(&clause.body)
            .filter_map(|atom| Some((self.existing(atom.rel)?, column_of(atom, *var)?)));
        let (table, column) = stored.min_by_key(|(table, _)| table.len())?;
        if self.plan(clause, &Vars::new(), &[]).estimate.cost < WORTHWHILE {
            return None;
        }
        let mut values = sample(&table, column, SAMPLES);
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
        if let [HeadArg::Agg(agg)] = clause.head.as_slice()
            && let Some((count, greatest)) = rank(agg)
            && let Some(key) = agg
                .args
                .get(usize::from(matches!(agg.op, AggOp::Top | AggOp::Least)))
        {
            return self.bands(clause, key, count, greatest);
        }
        vec![Rc::clone(clause)]
    }
}
