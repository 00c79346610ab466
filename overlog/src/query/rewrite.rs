//! Rewrites that keep the meaning of a rule and give the planner more choices.

use super::catalog::{Catalog, MAX_TERMS, joined, relations};
use super::clause::{
    Clause, Vars, atom, atoms, column_of, exposed, fresh, operands, size, visit_args,
};
use crate::eval::eval;
use crate::ir::{AggOp, Aggregate, Arg, Atom, BinaryOp, Expr, HeadArg, Term, Type, VarId};
use crate::plan::equalities;
use crate::prepared::QUERY_RULE;
use crate::value::Value;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Constant folding stops after it has produced this many bytes, because it is not interruptible.
const FOLDED_BYTES: usize = 4096;

fn constant(value: Value) -> Expr {
    Expr::Const(value.into())
}

impl Catalog {
    pub(super) fn rewrite(&self, mut clause: Clause) -> Clause {
        let mut remaining = MAX_TERMS.saturating_sub(size(&clause.body));
        self.unfold(
            &mut clause.body,
            Rc::make_mut(&mut clause.names),
            &mut remaining,
        );
        self.propagate_constants(&mut clause.body, &mut { FOLDED_BYTES });
        let mut uses = BTreeMap::<VarId, usize>::new();
        clause.visit_vars(&mut |v| *uses.entry(*v).or_default() += 1);
        visit_args(&mut clause.body, &mut |arg| {
            if matches!(arg, Arg::Var(v) if uses.get(v) == Some(&1)) {
                *arg = Arg::Any;
            }
        });
        self.merge_self_joins(&mut clause.body);
        let group = exposed(clause.plain());
        for arg in &mut clause.head {
            if let HeadArg::Agg(agg) = arg {
                self.simplify_count(agg, &clause.body, group.clone());
            }
        }
        self.rewrite_nested(&mut clause.body, Rc::make_mut(&mut clause.names));
        clause.strict = clause.strict.map(|terms| {
            clause
                .body
                .iter()
                .take(terms)
                .filter(|t| !is_removed(t))
                .count()
        });
        clause.body.retain(|term| !is_removed(term));
        clause
    }

    /// Replaces atoms of views by the views' bodies. New terms go to the end, where they are not strict.
    fn unfold(&self, body: &mut Vec<Term>, names: &mut Vec<String>, remaining: &mut usize) {
        for at in 0..body.len() {
            let Some(mut term) = body
                .get_mut(at)
                .map(|term| std::mem::replace(term, removed()))
            else {
                continue;
            };
            if let Term::Agg { body, .. } = &mut term {
                self.unfold(body, names, remaining);
            }
            if let Term::Atom(atom) = &term
                && let Some(terms) = self.expansion(atom, &joined(body), names, remaining)
            {
                body.extend(terms);
            } else if let Some(place) = body.get_mut(at) {
                *place = term;
            }
        }
    }

    /// The terms that can replace an atom. `others` are the variables of the other atoms.
    fn expansion(
        &self,
        atom: &Atom,
        others: &Vars,
        names: &mut Vec<String>,
        remaining: &mut usize,
    ) -> Option<Vec<Term>> {
        if self.name(atom.rel).starts_with(equalities::INDEX_PREFIX) {
            return None;
        }
        // Otherwise aggregates would count a row of the view more than once.
        let clause = self
            .only_clause(atom.rel)
            .filter(|clause| self.is_distinct(clause))?;
        self.substitution((atom, &clause), others, names, remaining)
    }

    /// The terms that match the rows of an atom that one clause of its view derives.
    pub(super) fn substitution(
        &self,
        (atom, clause): (&Atom, &Clause),
        others: &Vars,
        names: &mut Vec<String>,
        remaining: &mut usize,
    ) -> Option<Vec<Term>> {
        let stored = joined(&clause.body);
        let mut renamed = BTreeMap::new();
        for (column, arg) in atom.args.iter().enumerate() {
            match (arg, clause.head_var(column).filter(|v| stored.contains(v))) {
                (Arg::Var(outer), Some(inner)) => _ = renamed.entry(inner).or_insert(*outer),
                // A join on a computed column needs an index on the view's rows.
                (Arg::Var(outer), None) if others.contains(outer) => return None,
                _ => {}
            }
        }
        *remaining = remaining.checked_sub(size(&clause.body) + 2 * atom.args.len())?;
        let mut copy = clause.clone();
        copy.visit_vars(&mut |v| {
            let name = clause.names.get(v.0 as usize).map_or("", String::as_str);
            *v = *renamed.entry(*v).or_insert_with(|| fresh(names, name));
        });
        let mut terms = Vec::new();
        for ((e, arg), ty) in copy
            .plain()
            .zip(&atom.args)
            .zip(&self.view(atom.rel)?.types)
        {
            if !self.has_type(e, *ty, &copy.body) {
                terms.extend(self.type_test(*ty, e.clone()));
            }
            terms.extend(match (arg, e) {
                (Arg::Var(outer), Expr::Var(inner)) if outer == inner => None,
                (Arg::Var(outer), _) => Some(Term::Assign(*outer, e.clone())),
                (Arg::Const(value), _) => Some(Term::Test(Expr::Binary(
                    BinaryOp::Eq,
                    e.clone().into(),
                    constant(value.clone()).into(),
                ))),
                (Arg::Any, Expr::Var(_)) => None,
                // The row exists only if the expression has a value.
                (Arg::Any, _) => Some(Term::Assign(fresh(names, "_"), e.clone())),
            });
        }
        terms.extend(copy.body);
        Some(terms)
    }

    fn has_type(&self, e: &Expr, ty: Type, body: &[Term]) -> bool {
        let declared = |atom: &Atom, var| {
            let relation = self.program.relations.get(atom.rel.0 as usize)?;
            Some(relation.columns.get(column_of(atom, var)?)?.ty)
        };
        matches!(e, Expr::Var(v) if atoms(body).any(|atom| declared(atom, *v) == Some(ty)))
    }

    /// Moves constants into atoms and comparisons, where the planner can count the rows that match them.
    fn propagate_constants(&self, body: &mut [Term], remaining: &mut usize) {
        let mut values = BTreeMap::new();
        for term in body.iter_mut() {
            match term {
                Term::Test(e) | Term::Assign(_, e) => self.fold(e, &values, remaining),
                Term::Agg { body, .. } => self.propagate_constants(body, remaining),
                _ => {}
            }
            if let Term::Test(Expr::Binary(BinaryOp::Eq, a, b)) = term
                && let (Expr::Var(v), c @ Expr::Const(_)) | (c @ Expr::Const(_), Expr::Var(v)) =
                    (&**a, &**b)
            {
                *term = Term::Assign(*v, c.clone());
            }
            if let Term::Assign(v, Expr::Const(c)) = term {
                values.insert(*v, c.value().clone());
            }
        }
        visit_args(body, &mut |arg| {
            if let Arg::Var(v) = arg
                && let Some(value) = values.get(v)
            {
                *arg = Arg::Const(value.clone());
            }
        });
    }

    fn fold(&self, e: &mut Expr, values: &BTreeMap<VarId, Value>, remaining: &mut usize) {
        operands(e)
            .into_iter()
            .for_each(|e| self.fold(e, values, remaining));
        let closed = operands(e).iter().all(|e| matches!(e, Expr::Const(_)));
        let value = match &*e {
            _ if *remaining == 0 || !closed => None,
            Expr::Const(_) => None,
            Expr::Var(v) => values.get(v).cloned(),
            _ => eval(e, &Vec::<Vec<u8>>::new(), &self.functions)
                .and_then(|v| v.value())
                .ok(),
        };
        if let Some(value) = value.map(crate::ir::Constant::from) {
            *remaining = remaining.saturating_sub(value.packed().len());
            if *remaining > 0 {
                *e = Expr::Const(value);
            }
        }
    }

    /// Two atoms with the same key match the same row, so one lookup serves both.
    fn merge_self_joins(&self, mut body: &mut [Term]) {
        while let [first, rest @ ..] = body {
            for term in rest.iter_mut() {
                if let (Term::Atom(a), Term::Atom(b)) = (&mut *first, &*term)
                    && a.rel == b.rel
                    && let Some(args) = merged(&a.args, &b.args, &self.key(a.rel, a.args.len()))
                {
                    a.args = args;
                    *term = removed();
                }
            }
            body = rest;
        }
    }

    /// A count of values that cannot repeat within a group needs no set of values.
    fn simplify_count(&self, agg: &mut Aggregate, body: &[Term], mut group: Vars) {
        if let (AggOp::Count, [Expr::Var(counted)]) = (agg.op, agg.args.as_slice()) {
            group.insert(*counted);
            if self.determines(body, group) {
                (agg.op, agg.args) = (AggOp::CountAll, Vec::new());
            }
        }
    }

    fn rewrite_nested(&self, terms: &mut Vec<Term>, names: &mut Vec<String>) {
        let mut added = Vec::new();
        for term in terms.iter_mut() {
            if let Term::Agg {
                agg, body, outer, ..
            } = term
            {
                self.merge_self_joins(body);
                self.simplify_count(agg, body, outer.iter().copied().collect());
                self.rewrite_nested(body, names);
                body.retain(|term| !is_removed(term));
            }
            if self.incremental {
                added.extend(self.decorrelate(term, names));
            }
        }
        terms.extend(added);
    }

    /// Moves a nested aggregate into a view grouped by the outer variables, so that a change updates a stored total.
    /// Returns a term to add, if one is needed.
    fn decorrelate(&self, term: &mut Term, names: &mut Vec<String>) -> Option<Term> {
        let Term::Agg {
            var,
            agg,
            body,
            outer,
        } = term
        else {
            return None;
        };
        let mut clause = Clause {
            head: vec![HeadArg::Agg(agg.clone())],
            body: body.clone(),
            names: Rc::new(names.clone()),
            strict: None,
            rule: QUERY_RULE.into(),
            is_case: false,
        };
        let mut group = Vars::new();
        clause.visit_vars(&mut |v| group.extend(outer.contains(v).then_some(*v)));
        let is_done = relations(body)
            .iter()
            .all(|rel| rel.0 as usize >= self.program.relations.len());
        let may_fail =
            matches!(agg.op, AggOp::Top | AggOp::Least) && super::ranking::rank(agg).is_none();
        if is_done || may_fail || !group.is_subset(&joined(body)) {
            return None;
        }
        clause
            .head
            .splice(0..0, group.iter().map(|v| HeadArg::Expr(Expr::Var(*v))));
        let view = self.define(Rc::new(clause), agg.op == AggOp::Sum);
        let value = fresh(names, "_");
        *body = vec![atom(view, group.into_iter().chain([value]))];
        agg.args = vec![Expr::Var(value)];
        // The body now has at most one row. The new aggregate supplies the result for an empty group.
        agg.op = match agg.op {
            AggOp::CountAll | AggOp::Count | AggOp::Sum => AggOp::Sum,
            AggOp::List | AggOp::Set | AggOp::Top | AggOp::Least => AggOp::List,
            AggOp::Avg
            | AggOp::Min
            | AggOp::Max
            | AggOp::Any
            | AggOp::ArgMin
            | AggOp::ArgMax
            | AggOp::Percentile => AggOp::Any,
        };
        (agg.op == AggOp::List).then(|| {
            let result = std::mem::replace(var, fresh(names, "_"));
            let or_empty = constant(Value::list([Value::list([])]));
            let both = Expr::Binary(BinaryOp::Add, Expr::Var(*var).into(), or_empty.into());
            Term::Assign(
                result,
                Expr::Index(both.into(), constant(Value::Int(0)).into()),
            )
        })
    }
}

/// A placeholder that keeps the positions of the other terms.
pub(super) fn removed() -> Term {
    Term::Test(constant(Value::Bool(true)))
}

fn is_removed(term: &Term) -> bool {
    matches!(term, Term::Test(Expr::Const(c)) if *c.value() == Value::Bool(true))
}

fn merged(a: &[Arg], b: &[Arg], key: &[usize]) -> Option<Vec<Arg>> {
    let merge = |(column, pair): (usize, (&Arg, &Arg))| match pair {
        (Arg::Var(x), Arg::Var(y)) if x == y => Some(pair.0.clone()),
        (Arg::Const(x), Arg::Const(y)) if x == y => Some(pair.0.clone()),
        (Arg::Any, arg) | (arg, Arg::Any) if !key.contains(&column) => Some(arg.clone()),
        _ => None,
    };
    a.iter().zip(b).enumerate().map(merge).collect()
}
