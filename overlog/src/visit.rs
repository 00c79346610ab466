//! Traversals of the variables and atoms of rules, for code that analyzes or rewrites them.

use crate::ir::{Arg, Atom, Expr, HeadArg, Program, Term, Type, Var, VarId, expr_vars};
use std::collections::BTreeSet;

/// A set of a rule's variables.
pub type Vars = BTreeSet<VarId>;

/// Adds a variable to those of a rule.
pub fn new_var(vars: &mut Vec<Var>, ty: Type) -> VarId {
    let var = VarId(u32::try_from(vars.len()).unwrap_or(u32::MAX));
    let name = format!("_{}", var.0);
    vars.push(Var { name, ty });
    var
}

/// The variables of an expression.
pub fn vars_of(e: &Expr) -> Vars {
    let mut vars = Vars::new();
    expr_vars(e, &mut vars);
    vars
}

/// The variables among an atom's arguments, in order and with repetitions.
pub fn atom_vars(atom: &Atom) -> impl Iterator<Item = VarId> {
    atom.args.iter().filter_map(|arg| match arg {
        Arg::Var(v) => Some(*v),
        _ => None,
    })
}

/// The positive atoms of a body, without those of nested bodies.
pub fn atoms(body: &[Term]) -> impl Iterator<Item = &Atom> {
    body.iter().filter_map(|term| match term {
        Term::Atom(atom) => Some(atom),
        _ => None,
    })
}

/// Adds the variables that a term reads or binds. For an aggregate, these are its result and its outer variables.
pub(crate) fn term_vars(term: &Term, vars: &mut Vars) {
    match term {
        Term::Atom(atom) | Term::Not(atom) => vars.extend(atom_vars(atom)),
        Term::Test(e) => expr_vars(e, vars),
        Term::Assign(var, e) => {
            vars.insert(*var);
            expr_vars(e, vars);
        }
        Term::Unnest { pos, item, list } => {
            vars.extend(pos.iter().chain([item]));
            expr_vars(list, vars);
        }
        Term::Agg { var, outer, .. } => vars.extend(outer.iter().chain([var])),
    }
}

/// Whether an argument has a value once these variables are bound.
pub(crate) fn is_known(arg: &Arg, bound: &Vars) -> bool {
    match arg {
        Arg::Var(v) => bound.contains(v),
        Arg::Const(_) => true,
        Arg::Any => false,
    }
}

/// Whether an expression can be evaluated once these variables are bound.
pub(crate) fn is_ready(e: &Expr, bound: &Vars) -> bool {
    vars_of(e).is_subset(bound)
}

/// Whether a term can be evaluated once these variables are bound.
pub(crate) fn can_run(term: &Term, bound: &Vars) -> bool {
    match term {
        Term::Atom(_) => true,
        Term::Not(atom) => atom_vars(atom).all(|v| bound.contains(&v)),
        Term::Test(e) | Term::Assign(_, e) | Term::Unnest { list: e, .. } => is_ready(e, bound),
        Term::Agg { outer, .. } => outer.iter().all(|v| bound.contains(v)),
    }
}

/// Whether a positive atom of a body binds a variable from a column of this type.
pub(crate) fn is_bound_as(program: &Program, body: &[Term], var: VarId, ty: Type) -> bool {
    let columns = |atom: &Atom| &program.relation(atom.rel).columns;
    let mut pairs = atoms(body).flat_map(|atom| atom.args.iter().zip(columns(atom)));
    pairs.any(|(arg, column)| matches!(arg, Arg::Var(v) if *v == var) && column.ty == ty)
}

/// The direct subexpressions.
pub fn operands(e: &mut Expr) -> Vec<&mut Expr> {
    match e {
        Expr::Const(_) | Expr::Var(_) => Vec::new(),
        Expr::Unary(_, a) => vec![a],
        Expr::Binary(_, a, b) | Expr::Index(a, b) => vec![a, b],
        Expr::Cond(a, b, c) => vec![a, b, c],
        Expr::List(items) | Expr::Call(_, items) => items.iter_mut().collect(),
    }
}

/// Replaces the variables for which `value` returns an expression.
#[cfg(feature = "engine")]
pub(crate) fn substitute(e: &mut Expr, value: &dyn Fn(VarId) -> Option<Expr>) {
    match e {
        Expr::Var(var) => *e = value(*var).unwrap_or(Expr::Var(*var)),
        _ => operands(e).into_iter().for_each(|e| substitute(e, value)),
    }
}

fn visit_expr(e: &mut Expr, visit: &mut dyn FnMut(&mut VarId)) {
    match e {
        Expr::Var(v) => visit(v),
        other => operands(other)
            .into_iter()
            .for_each(|e| visit_expr(e, visit)),
    }
}

/// Visits every occurrence of a variable in a head.
pub fn visit_head(head: &mut [HeadArg], visit: &mut dyn FnMut(&mut VarId)) {
    for arg in head {
        match arg {
            HeadArg::Expr(e) | HeadArg::Add(e) => visit_expr(e, visit),
            HeadArg::Agg(agg) => agg.args.iter_mut().for_each(|e| visit_expr(e, visit)),
            HeadArg::Any => {}
        }
    }
}

/// Visits every occurrence of a variable in a body and its nested bodies.
pub fn visit_terms(terms: &mut [Term], visit: &mut dyn FnMut(&mut VarId)) {
    for term in terms {
        match term {
            Term::Atom(atom) | Term::Not(atom) => {
                for arg in &mut atom.args {
                    if let Arg::Var(v) = arg {
                        visit(v);
                    }
                }
            }
            Term::Test(e) => visit_expr(e, visit),
            Term::Assign(v, e) => {
                visit(v);
                visit_expr(e, visit);
            }
            Term::Unnest { pos, item, list } => {
                pos.iter_mut().chain([item]).for_each(&mut *visit);
                visit_expr(list, visit);
            }
            Term::Agg {
                var,
                agg,
                body,
                outer,
            } => {
                outer.iter_mut().chain([var]).for_each(&mut *visit);
                agg.args.iter_mut().for_each(|e| visit_expr(e, visit));
                visit_terms(body, visit);
            }
        }
    }
}

/// Visits all atoms, also negated and nested ones.
pub fn visit_atoms(terms: &mut [Term], visit: &mut dyn FnMut(&mut Atom)) {
    for term in terms {
        match term {
            Term::Atom(atom) | Term::Not(atom) => visit(atom),
            Term::Agg { body, .. } => visit_atoms(body, visit),
            _ => {}
        }
    }
}
