//! Decides which kept views may lag behind their tables until they are read.
//!
//! A dataflow's cost depends mostly on how often it is stepped, so batching many ticks is cheaper. A view may lag if no
//! change event, invariant or `watch` observes it. It must also be nonrecursive and infallible, because
//! errors must be reported in the tick that causes them.

use crate::ir::{
    AggOp, Aggregate, BinaryOp, Expr, HeadArg, Program, RelId, RelKind, Rule, Term, Type, UnaryOp,
};
use crate::plan::graph::{Strata, read_by, reads, reads_through, rules_by_view, view_strata};
use crate::visit::is_bound_as;
use std::collections::{BTreeMap, BTreeSet};

pub use crate::ir::compares;

/// A sum of values below this overflows only with over two billion matches, so like a count it is considered infallible.
const SMALL: u128 = 1 << 32;

/// The views that may lag. The result can include on-demand views.
pub(crate) fn may_lag(program: &Program, strata: &Strata) -> BTreeSet<RelId> {
    let rules = rules_by_view(program);
    let rules_of = |view: &RelId| rules.get(view).into_iter().flatten();
    let (mut lagging, mut prompt) = (BTreeSet::new(), observed_relations(program));
    // Reverse dependency order visits a view's readers first.
    for (at, members) in strata.components.iter().enumerate().rev() {
        let calm = |view: &RelId| {
            !prompt.contains(view) && rules_of(view).all(|rule| cannot_fail(program, rule))
        };
        if !strata.recursive.contains(&at) && members.iter().all(calm) {
            lagging.extend(members.iter().copied());
            continue;
        }
        let kept = members
            .iter()
            .filter(|view| program.relation(**view).is_kept());
        kept.flat_map(rules_of)
            .for_each(|rule| reads(&rule.body, &mut prompt));
    }
    lagging
}

/// The kept views that may lag, each with its base tables.
pub type Late = BTreeMap<RelId, BTreeSet<RelId>>;

/// All kept views of a program that may lag.
pub fn late_views(program: &Program) -> Late {
    let (strata, rules) = (view_strata(program), rules_by_view(program));
    let mut tables = Late::new();
    for members in &strata.components {
        let own = members.iter().filter_map(|view| rules.get(view));
        let read = read_by(own.flatten().copied());
        let indirect = read.iter().filter_map(|rel| tables.get(rel)).flatten();
        let direct = read.iter().filter(|rel| program.relation(**rel).is_table());
        let all: BTreeSet<RelId> = direct.chain(indirect).copied().collect();
        tables.extend(members.iter().map(|view| (*view, all.clone())));
    }
    let lagging = may_lag(program, &strata);
    tables.retain(|view, _| lagging.contains(view) && program.relation(*view).is_kept());
    tables
}

/// The sorted base tables of the lagging views that a body reads.
pub(crate) fn must_be_seen(program: &Program, late: &Late, body: &[Term]) -> Vec<RelId> {
    if late.is_empty() {
        return Vec::new();
    }
    let read = reads_through(program, body);
    let tables: BTreeSet<RelId> = read
        .iter()
        .filter_map(|r| late.get(r))
        .flatten()
        .copied()
        .collect();
    tables.into_iter().collect()
}

/// The relations whose changes are observed immediately.
fn observed_relations(program: &Program) -> BTreeSet<RelId> {
    let mut all: BTreeSet<RelId> = program.watches.iter().map(|w| w.rel).collect();
    for (rel, relation) in program.all_relations() {
        match relation.kind {
            RelKind::Edge { of, .. } => {
                all.insert(of);
            }
            RelKind::View {
                invariant: true, ..
            } => {
                all.insert(rel);
            }
            _ => {}
        }
    }
    all
}

/// True if no binding of a derived rule can fail.
fn cannot_fail(program: &Program, rule: &Rule) -> bool {
    let relation = program.relation(rule.head.rel);
    let fits = |arg: &HeadArg, ty: Type| match arg {
        HeadArg::Any => true,
        HeadArg::Add(_) => false,
        HeadArg::Expr(e) => is_infallible(e) && (ty == Type::Any || type_of(rule, e) == Some(ty)),
        HeadArg::Agg(agg) if agg.op == AggOp::Sum => {
            let is_small = |e| magnitude(program, rule, &rule.body, e).is_some_and(|m| m < SMALL);
            matches!(ty, Type::Any | Type::Int) && agg.args.iter().all(is_small)
        }
        HeadArg::Agg(agg) => {
            is_infallible_aggregate(agg)
                && (ty == Type::Any
                    || matches!(agg.op, AggOp::Count | AggOp::CountAll)
                    || agg.args.last().and_then(|e| type_of(rule, e)) == Some(ty))
        }
    };
    let mut columns = rule.head.args.iter().zip(&relation.columns);
    columns.all(|(arg, column)| fits(arg, column.ty))
        && (rule.body.iter()).all(|term| term_cannot_fail(program, rule, term))
}

/// Like [`is_infallible_term`], but also accepts an assignment of an int that cannot overflow.
pub(crate) fn term_cannot_fail(program: &Program, rule: &Rule, term: &Term) -> bool {
    is_infallible_term(rule, term)
        || matches!(term, Term::Assign(_, e) if magnitude(program, rule, &rule.body, e).is_some())
}

/// An upper bound of an expression's absolute value, if it is an int and cannot fail for any match of `terms`.
pub(crate) fn magnitude(program: &Program, rule: &Rule, terms: &[Term], e: &Expr) -> Option<u128> {
    let of = |e: &Expr| magnitude(program, rule, terms, e);
    let fits = |m: &u128| i64::try_from(*m).is_ok();
    let divisor = |e: &Expr| match e {
        Expr::Const(c) => u128::try_from(c.value().as_int()?).ok().filter(|d| *d > 0),
        _ => None,
    };
    match e {
        Expr::Const(c) => Some(c.value().as_int()?.unsigned_abs().into()),
        Expr::Var(var) => is_bound_as(program, terms, *var, Type::Int).then_some(1 << 63),
        Expr::Cond(test, a, b) if is_infallible_test(rule, test) => Some(of(a)?.max(of(b)?)),
        Expr::Binary(BinaryOp::Add | BinaryOp::Sub, a, b) => Some(of(a)? + of(b)?).filter(fits),
        Expr::Binary(BinaryOp::Mul, a, b) => Some(of(a)? * of(b)?).filter(fits),
        Expr::Binary(BinaryOp::Div, a, b) => Some(of(a)? / divisor(b)?),
        Expr::Binary(BinaryOp::Rem, a, b) => Some(of(a)?.min(divisor(b)? - 1)),
        _ => None,
    }
}

fn type_of(rule: &Rule, e: &Expr) -> Option<Type> {
    match e {
        Expr::Var(v) => rule.vars.get(v.0 as usize).map(|v| v.ty),
        Expr::Const(c) => crate::packed::type_of(c.packed()),
        Expr::List(_) => Some(Type::List),
        _ => is_infallible_test(rule, e).then_some(Type::Bool),
    }
}

pub(crate) fn is_infallible_term(rule: &Rule, term: &Term) -> bool {
    match term {
        Term::Atom(_) | Term::Not(_) => true,
        Term::Test(e) => is_infallible_test(rule, e),
        Term::Assign(_, e) => is_infallible(e),
        Term::Unnest { .. } => false,
        Term::Agg { agg, body, .. } => {
            is_infallible_aggregate(agg) && body.iter().all(|t| is_infallible_term(rule, t))
        }
    }
}

fn is_infallible_aggregate(agg: &Aggregate) -> bool {
    let whole = matches!(
        agg.op,
        AggOp::CountAll
            | AggOp::Count
            | AggOp::Min
            | AggOp::Max
            | AggOp::Any
            | AggOp::List
            | AggOp::Set
    );
    whole && agg.args.iter().all(is_infallible)
}

/// Whether an expression cannot fail once its variables are bound.
fn is_infallible(e: &Expr) -> bool {
    match e {
        Expr::Const(_) | Expr::Var(_) => true,
        Expr::List(items) => items.iter().all(is_infallible),
        Expr::Binary(op, a, b) => compares(*op) && is_infallible(a) && is_infallible(b),
        Expr::Cond(test, a, b) => {
            matches!(**test, Expr::Binary(..)) && [test, a, b].iter().all(|e| is_infallible(e))
        }
        _ => false,
    }
}

/// Whether a condition cannot fail once its variables are bound.
pub(crate) fn is_infallible_test(rule: &Rule, e: &Expr) -> bool {
    match e {
        Expr::Binary(BinaryOp::And | BinaryOp::Or, a, b) => {
            is_infallible_test(rule, a) && is_infallible_test(rule, b)
        }
        Expr::Binary(op, a, b) => compares(*op) && is_infallible(a) && is_infallible(b),
        Expr::Unary(UnaryOp::Not, a) => is_infallible_test(rule, a),
        Expr::Const(_) | Expr::Var(_) => type_of(rule, e) == Some(Type::Bool),
        _ => false,
    }
}
