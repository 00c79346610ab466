//! Recognizes rollups: kept views that count and sum over every subtree of a forest.
//!
//! ```text
//! view below(Top: int, Node: int) lazy;
//! below(N, N) :- node(N, _);
//! below(Top, N) :- below(Top, Parent), node(N, Parent);
//! total(Top, sum<Size>) :- below(Top, N), item(_, N, Size);
//! ```
//!
//! These rules have their ordinary meaning. Only the dataflow differs: it adds each node's totals to its parent's, and
//! never computes the closure `below`, which is quadratic in the depth.

use crate::ir::{
    AggOp, Arg, Atom, BinaryOp, Expr, HeadArg, Program, RelId, Rule, Term, Type, VarId,
};
use crate::plan::graph::reads;
use crate::plan::lag::{is_infallible_term, magnitude};
use crate::plan::order::other_terms;
use crate::visit::{term_vars, vars_of};
use std::collections::BTreeSet;

/// A table that gives each node one parent.
#[derive(Clone, Copy)]
pub(crate) struct ParentTable {
    pub rel: RelId,
    /// The column of the node, which is the key.
    pub node: usize,
    /// The column of its parent.
    pub parent: usize,
}

/// The parts of a rollup's rule.
pub(crate) struct Rollup<'a> {
    pub rule: &'a Rule,
    /// The on-demand view that pairs each node with itself and its descendants.
    pub closure: RelId,
    pub parents: ParentTable,
    /// The body without the closure.
    pub terms: Vec<&'a Term>,
    /// The variable of the node to which a match of `terms` belongs.
    pub node: VarId,
}

impl<'a> Rollup<'a> {
    /// The rollup that defines a view, if it is one.
    pub(crate) fn of(program: &'a Program, view: RelId) -> Option<Rollup<'a>> {
        let [rule] = definition(program, view)?[..] else {
            return None;
        };
        let (at, atom, parents) = rule.body.iter().enumerate().find_map(|(at, term)| {
            let atom = positive(term)?;
            Some((at, atom, closure_of(program, atom.rel)?))
        })?;
        let [Arg::Var(top), Arg::Var(node)] = atom.args[..] else {
            return None;
        };
        let mut rest = rule.body.clone();
        rest.remove(at);
        let mut read = BTreeSet::new();
        reads(&rest, &mut read);
        let is_valid = !read.contains(&atom.rel)
            && (rest.iter()).all(|term| is_infallible_term(rule, term) && !mentions(term, top))
            && (rest.iter()).any(|term| positive(term).is_some() && mentions(term, node))
            && sums_by(program, rule, &rest, top);
        is_valid.then(|| Rollup {
            rule,
            closure: atom.rel,
            parents,
            terms: other_terms(&rule.body, at),
            node,
        })
    }
}

/// The rules of a view that has neither facts nor lattice columns.
fn definition(program: &Program, view: RelId) -> Option<Vec<&Rule>> {
    let is_plain =
        !program.relation(view).has_lattice() && program.facts.iter().all(|f| f.rel != view);
    is_plain.then(|| program.rules_of(view).collect())
}

/// Whether a head has `top` once, and otherwise only `count<*>` and sums of ints from `terms`.
fn sums_by(program: &Program, rule: &Rule, terms: &[Term], top: VarId) -> bool {
    let is_total = |arg: &&HeadArg| match arg {
        HeadArg::Agg(agg) => match (agg.op, agg.args.as_slice()) {
            (AggOp::CountAll, _) => true,
            (AggOp::Sum, [e]) => {
                !vars_of(e).contains(&top) && magnitude(program, rule, terms, e).is_some()
            }
            _ => false,
        },
        _ => false,
    };
    let (totals, groups): (Vec<_>, Vec<_>) = rule.head.args.iter().partition(is_total);
    let columns = &program.relation(rule.head.rel).columns;
    !totals.is_empty()
        && matches!(groups[..], [HeadArg::Expr(Expr::Var(v))] if *v == top)
        && columns.iter().all(|column| column.ty == Type::Int)
}

/// The table of which an on-demand view is the reflexive and transitive closure.
fn closure_of(program: &Program, view: RelId) -> Option<ParentTable> {
    if !program.relation(view).is_lazy() {
        return None;
    }
    let [a, b] = definition(program, view)?[..] else {
        return None;
    };
    [(a, b), (b, a)].into_iter().find_map(|(base, step)| {
        let parents = steps_down(program, step)?;
        let [Term::Atom(atom)] = base.body.as_slice() else {
            return None;
        };
        let (top, node) = head_pair(base)?;
        (top == node && atom.rel == parents.rel && columns(atom, [node])? == [parents.node])
            .then_some(parents)
    })
}

/// Matches `below(Top, N) :- below(Top, Parent), node(N, Parent)`, with or without `N != Parent`.
fn steps_down(program: &Program, rule: &Rule) -> Option<ParentTable> {
    let (top, child) = head_pair(rule)?;
    let atoms: Vec<&Atom> = rule.body.iter().filter_map(positive).collect();
    let (recursive, edge) = match atoms[..] {
        [a, b] if a.rel == rule.head.rel => (a, b),
        [a, b] if b.rel == rule.head.rel => (b, a),
        _ => return None,
    };
    let [Arg::Var(first), Arg::Var(above)] = recursive.args[..] else {
        return None;
    };
    let is_neutral = |term: &Term| match term {
        Term::Test(Expr::Binary(BinaryOp::Ne, a, b)) => {
            matches!((&**a, &**b), (Expr::Var(a), Expr::Var(b))
                if [(child, above), (above, child)].contains(&(*a, *b)))
        }
        term => positive(term).is_some(),
    };
    let [node, parent] = columns(edge, [child, above])?;
    let table = program.relation(edge.rel);
    let is_int = |at: usize| table.columns.get(at).is_some_and(|c| c.ty == Type::Int);
    let is_valid = first == top
        && BTreeSet::from([top, child, above]).len() == 3
        && rule.body.iter().all(is_neutral)
        && table.is_table()
        && table.keys == [node]
        && is_int(node)
        && is_int(parent);
    let rel = edge.rel;
    is_valid.then_some(ParentTable { rel, node, parent })
}

fn head_pair(rule: &Rule) -> Option<(VarId, VarId)> {
    match rule.head.args[..] {
        [HeadArg::Expr(Expr::Var(a)), HeadArg::Expr(Expr::Var(b))] => Some((a, b)),
        _ => None,
    }
}

/// The column of each variable, if all other arguments are wildcards.
fn columns<const N: usize>(atom: &Atom, vars: [VarId; N]) -> Option<[usize; N]> {
    let given = atom.args.iter().filter(|arg| !matches!(arg, Arg::Any));
    let position = |var: &VarId| atom.args.iter().position(|arg| is_var(arg, *var));
    let found: Vec<usize> = vars.iter().filter_map(position).collect();
    found.try_into().ok().filter(|_| given.count() == N)
}

fn positive(term: &Term) -> Option<&Atom> {
    match term {
        Term::Atom(atom) => Some(atom),
        _ => None,
    }
}

fn is_var(arg: &Arg, var: VarId) -> bool {
    matches!(arg, Arg::Var(v) if *v == var)
}

fn mentions(term: &Term, wanted: VarId) -> bool {
    let mut vars = BTreeSet::new();
    term_vars(term, &mut vars);
    vars.contains(&wanted)
}
