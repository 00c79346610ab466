//! Orders the terms of a body: cheap filters first, then the most selective lookups.

use crate::ir::{Arg, Atom, BinaryOp, Expr, Program, RelKind, Term, VarId};
use crate::plan::Indexes;
use crate::plan::operands::{Operand, Range, bound_columns, operand};
use crate::visit::{atom_vars, can_run, is_ready};
use std::collections::BTreeSet;

pub(crate) use crate::ir::expr_vars;

/// The cost of a loop over a list.
const UNNEST: u32 = 40;

/// A body's positive event atoms and their positions. `sys_tick` is not an event.
pub(crate) fn positive_events<'a>(program: &Program, body: &'a [Term]) -> Vec<(usize, &'a Atom)> {
    body.iter()
        .enumerate()
        .filter_map(|(i, t)| match t {
            Term::Atom(a) if program.relation(a.rel).is_event() => Some((i, a)),
            _ => None,
        })
        .collect()
}

/// The terms of a body without the one at a position.
pub(super) fn other_terms(body: &[Term], at: usize) -> Vec<&Term> {
    body.iter()
        .take(at)
        .chain(body.iter().skip(at + 1))
        .collect()
}

/// Orders terms greedily by cost. Fails if a term's inputs can never be bound.
pub(crate) fn order_terms<'a>(
    program: &Program,
    indexes: &Indexes,
    terms: &[&'a Term],
    bound: &BTreeSet<VarId>,
) -> Result<Vec<&'a Term>, String> {
    order_by(terms, bound, |term, bound| {
        let cost = cost(program, indexes, term, bound)?;
        Some(match term {
            // Otherwise the rule would scan the table, and search the list for every row.
            Term::Atom(atom) if gets_key_from_list(program, atom, terms, bound) => {
                cost.max(UNNEST + 1)
            }
            _ => cost,
        })
    })
}

/// Whether a table's key is incomplete, and the elements of a known list would complete it.
fn gets_key_from_list(
    program: &Program,
    atom: &Atom,
    terms: &[&Term],
    bound: &BTreeSet<VarId>,
) -> bool {
    let relation = program.relation(atom.rel);
    let has_key = |bound: &BTreeSet<VarId>| {
        let known = bound_columns(atom, bound);
        relation.keys.iter().all(|key| known.contains(key))
    };
    let completes_key = |unnest: &&Term| match unnest {
        Term::Unnest { list, item, .. } if is_ready(list, bound) && !bound.contains(item) => {
            let mut bound = bound.clone();
            binds(unnest, &mut bound);
            // A pattern assigns the parts of the element.
            for term in terms {
                if matches!(term, Term::Assign(_, e) if is_ready(e, &bound)) {
                    binds(term, &mut bound);
                }
            }
            has_key(&bound)
        }
        _ => false,
    };
    relation.is_table() && !has_key(bound) && terms.iter().any(completes_key)
}

/// Orders the terms of a kept view. A dataflow is built before any relation has rows, so only the author knows which
/// joins are small. Terms therefore keep their written order, except that conditions go first and cross products last.
pub(crate) fn order_for_dataflow<'a>(
    program: &Program,
    terms: &[&'a Term],
    bound: &BTreeSet<VarId>,
) -> Result<Vec<&'a Term>, String> {
    order_by(terms, bound, |term, bound| match term {
        Term::Atom(atom) => {
            let is_bound = |arg: &Arg| matches!(arg, Arg::Var(v) if bound.contains(v));
            let is_product = !bound.is_empty() && !atom.args.iter().any(is_bound);
            Some(2 + u32::from(is_product))
        }
        _ => cost(program, &Indexes::default(), term, bound).map(|cost| cost.min(2)),
    })
}

fn order_by<'a>(
    terms: &[&'a Term],
    bound: &BTreeSet<VarId>,
    cost: impl Fn(&Term, &BTreeSet<VarId>) -> Option<u32>,
) -> Result<Vec<&'a Term>, String> {
    let mut bound = bound.clone();
    let mut left: Vec<&'a Term> = terms.to_vec();
    let mut ordered = Vec::new();
    while !left.is_empty() {
        let best = left
            .iter()
            .enumerate()
            .filter_map(|(i, t)| Some((cost(t, &bound)?, i)))
            .min();
        let Some((_, at)) = best else {
            return Err(
                "a variable is never bound, so its terms have no valid evaluation order"
                    .to_string(),
            );
        };
        let term = left.remove(at);
        binds(term, &mut bound);
        ordered.push(term);
    }
    Ok(ordered)
}

/// Adds the variables that a term binds.
pub fn binds(term: &Term, bound: &mut BTreeSet<VarId>) {
    match term {
        Term::Atom(a) => bound.extend(atom_vars(a)),
        Term::Assign(v, _) => {
            bound.insert(*v);
        }
        Term::Unnest { pos, item, .. } => {
            bound.extend(pos.iter());
            bound.insert(*item);
        }
        Term::Agg { var, .. } => {
            bound.insert(*var);
        }
        Term::Not(_) | Term::Test(_) => {}
    }
}

/// A term's cost, or `None` if its inputs are not bound yet.
fn cost(program: &Program, indexes: &Indexes, term: &Term, bound: &BTreeSet<VarId>) -> Option<u32> {
    can_run(term, bound).then(|| match term {
        Term::Test(_) => 0,
        Term::Assign(..) => 1,
        Term::Not(a) if program.relation(a.rel).is_event() => 2,
        Term::Not(_) => 6,
        Term::Unnest { .. } => UNNEST,
        Term::Agg { .. } => 60,
        Term::Atom(a) => atom_cost(program, indexes, a, bound),
    })
}

fn atom_cost(program: &Program, indexes: &Indexes, atom: &Atom, bound: &BTreeSet<VarId>) -> u32 {
    let relation = program.relation(atom.rel);
    let known = bound_columns(atom, bound);
    let free = u32::try_from(atom.args.len().saturating_sub(known.len()))
        .unwrap_or(u32::MAX)
        .min(15);
    match relation.kind {
        RelKind::Tick => 1,
        RelKind::Event { .. } | RelKind::Edge { .. } => {
            if known.is_empty() {
                45
            } else {
                3
            }
        }
        RelKind::View { kept: false, .. } => {
            if known.is_empty() {
                200
            } else {
                50 + free
            }
        }
        RelKind::Table(_) | RelKind::View { .. } => {
            let keyed = relation.keys.iter().all(|k| known.contains(k));
            if keyed {
                return 5;
            }
            let (_, width) = indexes.best_for(atom, &known, None);
            let is_constant = |c: &usize| matches!(atom.args.get(*c), Some(Arg::Const(_)));
            if width == 0 && known.is_empty() {
                // Nothing tells which relation is smaller, so the first one written is scanned.
                100
            } else if known.iter().all(is_constant) {
                // A constant can match most of a table, so the elements of a list go first.
                UNNEST + 1
            } else {
                // More bound columns usually mean fewer rows.
                10 + free
            }
        }
    }
}

/// An unbound column of the atom that is compared with a bound value.
pub(crate) fn ranged_column(atom: &Atom, bound: &BTreeSet<VarId>, all: &[&Term]) -> Option<usize> {
    atom.args.iter().position(|a| {
        let range = range_of(a, bound, all);
        range.low.is_some() || range.high.is_some()
    })
}

/// The range that comparisons of the body put on an argument that is not bound yet.
pub(crate) fn range_of(arg: &Arg, bound: &BTreeSet<VarId>, all: &[&Term]) -> Range {
    let mut range = Range::default();
    let Arg::Var(var) = arg else { return range };
    if bound.contains(var) {
        return range;
    }
    for term in all {
        let Term::Test(Expr::Binary(op, a, b)) = term else {
            continue;
        };
        let (op, other) = match (a.as_ref(), b.as_ref()) {
            (Expr::Var(v), other) if v == var => (*op, other),
            (other, Expr::Var(v)) if v == var => (flip(*op), other),
            _ => continue,
        };
        let value = match other {
            Expr::Var(v) if bound.contains(v) => operand(&Arg::Var(*v)),
            Expr::Const(c) => Some(Operand::Const(c.packed().to_vec())),
            _ => None,
        };
        let Some(value) = value else { continue };
        match op {
            BinaryOp::Gt => range.low = Some((value, true)),
            BinaryOp::Ge => range.low = Some((value, false)),
            BinaryOp::Lt => range.high = Some((value, true)),
            BinaryOp::Le => range.high = Some((value, false)),
            _ => {}
        }
    }
    range
}

fn flip(op: BinaryOp) -> BinaryOp {
    match op {
        BinaryOp::Lt => BinaryOp::Gt,
        BinaryOp::Le => BinaryOp::Ge,
        BinaryOp::Gt => BinaryOp::Lt,
        BinaryOp::Ge => BinaryOp::Le,
        other => other,
    }
}
