//! What a rule's variables allow a dataflow to leave out: values that nothing reads, and the removal of duplicates.

use super::pattern::Pattern;
use crate::engine::agg::{aggregates, group_key};
use crate::ir::{Arg, Atom, Expr, HeadArg, Program, Rule, Term, Type, VarId};
use crate::plan::order::expr_vars;
use crate::plan::unchecked;

pub(super) use crate::visit::{Vars, term_vars};

/// An additional variable, which carries an error message through the rest of a body.
pub(super) fn error_var(rule: &Rule) -> VarId {
    VarId(u32::try_from(rule.vars.len()).unwrap_or(u32::MAX))
}

/// The number of variables, including [`error_var`].
pub(super) fn width(rule: &Rule) -> usize {
    rule.vars.len() + 1
}

pub(super) fn head_vars(rule: &Rule) -> Vars {
    let mut vars = Vars::new();
    let head = &rule.head.args;
    let arguments = aggregates(head).flat_map(|agg| &agg.args);
    for e in group_key(head).chain(arguments) {
        expr_vars(e, &mut vars);
    }
    vars
}

pub(super) fn plain_vars<'e>(exprs: impl IntoIterator<Item = &'e Expr>) -> Vars {
    let var = |e: &Expr| match e {
        Expr::Var(v) => Some(*v),
        _ => None,
    };
    exprs.into_iter().filter_map(var).collect()
}

/// Whether at most one row matches an atom for any values of the given variables.
pub(super) fn has_one_row(program: &Program, atom: &Atom, given: &Vars) -> bool {
    let relation = program.relation(atom.rel);
    // The keys of a view are an invariant, and may be violated.
    let is_key = |c: usize| relation.is_view() || relation.keys.contains(&c);
    atom.args.iter().enumerate().all(|(c, arg)| match arg {
        Arg::Const(_) => true,
        Arg::Var(v) => given.contains(v) || !is_key(c),
        Arg::Any => !is_key(c),
    })
}

/// Whether a body has at most one match for any values of the given variables.
pub(super) fn has_one_match(program: &Program, body: &[Term], given: &Vars) -> bool {
    body.iter().all(|term| match term {
        Term::Atom(atom) => has_one_row(program, atom, given),
        Term::Unnest { .. } => false,
        Term::Not(_) | Term::Test(_) | Term::Assign(..) | Term::Agg { .. } => true,
    })
}

pub(super) fn derives_once(program: &Program, rule: &Rule) -> bool {
    let given = plain_vars(group_key(&rule.head.args));
    rule.head.is_grouped() || has_one_match(program, &rule.body, &given)
}

/// The head as a pattern, if it only copies constants and values that have the types of its columns.
pub(super) fn copied_columns(program: &Program, rule: &Rule) -> Option<Pattern> {
    let types = program.relation(rule.head.rel).columns.iter().map(|c| c.ty);
    let args = rule
        .head
        .args
        .iter()
        .zip(types)
        .zip(unchecked(program, rule));
    let args = args.map(|((arg, ty), has_type)| match arg {
        HeadArg::Expr(Expr::Var(v)) if has_type || ty == Type::Any => Some(Arg::Var(*v)),
        HeadArg::Expr(Expr::Const(c)) if ty.admits(c.value()) => {
            Some(Arg::Const(c.value().clone()))
        }
        _ => None,
    });
    Some(Pattern::of_args(&args.collect::<Option<Vec<_>>>()?))
}
