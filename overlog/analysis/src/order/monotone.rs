//! Whether a rule uses a growing value only in ways that stay true as it grows.

use super::flow::atoms;
use crate::eval::{arguments, variables};
use overlog::Value;
use overlog::ir::{BinaryOp, Expr, HeadArg, Lattice, Program, Rule, Term, UnaryOp, VarId};
use std::collections::BTreeSet;

/// 1 if a lattice's values rise, and -1 if they fall. False is less than true, and a set is less than its supersets.
fn direction(lattice: Lattice) -> i8 {
    match lattice {
        Lattice::Max | Lattice::Or | Lattice::Set => 1,
        Lattice::Min | Lattice::And => -1,
    }
}

/// A variable that holds a lattice value.
pub(super) struct Growing<'a> {
    pub(super) program: &'a Program,
    pub(super) var: VarId,
    pub(super) lattice: Lattice,
}

impl Growing<'_> {
    fn occurs_in(&self, e: &Expr) -> bool {
        let mut all = BTreeSet::new();
        variables(e, &mut all);
        all.contains(&self.var)
    }

    /// 1 if the expression can only rise over time, -1 if it can only fall, and 0 if it is fixed.
    fn trend(&self, e: &Expr) -> Option<i8> {
        if !self.occurs_in(e) {
            return Some(0);
        }
        let both = |a: Option<i8>, b: Option<i8>| (a? * b? >= 0).then_some((a? + b?).signum());
        let against = |e| self.trend(e).map(|trend| -trend);
        let is_positive =
            |e: &Expr| matches!(e, Expr::Const(c) if matches!(c.value(), Value::Int(1..)));
        let is_set = |e: &Expr| {
            self.lattice == Lattice::Set && matches!(e, Expr::Var(var) if *var == self.var)
        };
        match e {
            Expr::Var(_) if self.lattice != Lattice::Set => Some(direction(self.lattice)),
            Expr::Unary(UnaryOp::Not | UnaryOp::Neg, x) => against(x),
            Expr::Binary(BinaryOp::Add | BinaryOp::And | BinaryOp::Or, a, b) => {
                both(self.trend(a), self.trend(b))
            }
            Expr::Binary(BinaryOp::Sub | BinaryOp::Gt | BinaryOp::Ge, a, b) => {
                both(self.trend(a), against(b))
            }
            Expr::Binary(BinaryOp::Lt | BinaryOp::Le, a, b) => both(against(a), self.trend(b)),
            Expr::Binary(BinaryOp::Mul | BinaryOp::Div, x, factor) if is_positive(factor) => {
                self.trend(x)
            }
            Expr::Binary(BinaryOp::Mul, factor, x) if is_positive(factor) => self.trend(x),
            Expr::Call(id, args) => match (
                &*self.program.functions.get(id.0 as usize)?.name,
                args.as_slice(),
            ) {
                ("size", [set]) if is_set(set) => Some(1),
                ("contains", [set, item]) if is_set(set) && !self.occurs_in(item) => Some(1),
                ("min" | "max", [a, b]) => both(self.trend(a), self.trend(b)),
                _ => None,
            },
            _ => None,
        }
    }

    fn allows(&self, term: &Term) -> bool {
        match term {
            Term::Test(e) => self.trend(e).is_some_and(|trend| trend >= 0),
            Term::Assign(var, e) => *var != self.var && !self.occurs_in(e),
            Term::Unnest {
                pos: None,
                list: Expr::Var(var),
                ..
            } if *var == self.var => self.lattice == Lattice::Set,
            Term::Unnest { item, list, .. } => *item != self.var && !self.occurs_in(list),
            Term::Agg { outer, .. } => !outer.contains(&self.var),
            Term::Atom(_) | Term::Not(_) => true,
        }
    }

    /// Whether the rule only tests thresholds of the value and merges it into lattice columns. `bindings` is the number
    /// of atom arguments that define the variable.
    pub(super) fn is_monotone_in(&self, rule: &Rule, bindings: usize) -> bool {
        let uses = atoms(&rule.body)
            .into_iter()
            .flat_map(|atom| arguments(&atom.args));
        let columns = &self.program.relation(rule.head.rel).columns;
        let merges = |(arg, column): (&HeadArg, &overlog::ir::Column)| match (arg, column.lattice) {
            (HeadArg::Expr(Expr::Var(var)), Some(Lattice::Set)) if *var == self.var => {
                self.lattice == Lattice::Set
            }
            (HeadArg::Expr(e), Some(lattice)) => self
                .trend(e)
                .is_some_and(|trend| trend * direction(lattice) >= 0),
            (HeadArg::Expr(e) | HeadArg::Add(e), _) => !self.occurs_in(e),
            (HeadArg::Agg(agg), _) => !agg.args.iter().any(|e| self.occurs_in(e)),
            (HeadArg::Any, _) => true,
        };
        uses.filter(|var| *var == self.var).count() == bindings
            && rule.body.iter().all(|term| self.allows(term))
            && rule.head.args.iter().zip(columns).all(merges)
    }
}
