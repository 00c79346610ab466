//! Rules in the form that the query planner works on, and traversals of their variables.

use crate::ir::{Aggregate, Arg, Atom, Expr, HeadArg, RelId, Term, VarId};
use crate::plan::order::expr_vars;
use std::collections::BTreeSet;
use std::rc::Rc;

pub(super) type Vars = BTreeSet<VarId>;

/// A rule of a query or a view.
#[derive(Clone)]
pub(super) struct Clause {
    pub head: Vec<HeadArg>,
    pub body: Vec<Term>,
    pub names: Rc<Vec<String>>,
    /// If set, an expression without a value fails the query in the head and in this many leading terms. Elsewhere it
    /// drops the binding.
    pub strict: Option<usize>,
}

impl Clause {
    /// The clause that copies a relation.
    pub fn copy_of(rel: RelId, columns: usize) -> Clause {
        let vars = || (0..).map(VarId).take(columns);
        Clause {
            head: vars().map(|v| HeadArg::Expr(Expr::Var(v))).collect(),
            body: vec![atom(rel, vars())],
            names: Rc::new(vec![String::new(); columns]),
            strict: None,
        }
    }

    /// The head's columns that are not aggregates.
    pub fn plain(&self) -> impl Iterator<Item = &Expr> {
        self.head.iter().filter_map(|arg| match arg {
            HeadArg::Expr(e) => Some(e),
            _ => None,
        })
    }

    pub fn aggregates(&self) -> impl Iterator<Item = &Aggregate> {
        self.head.iter().filter_map(|arg| match arg {
            HeadArg::Agg(agg) => Some(agg),
            _ => None,
        })
    }

    /// The plain columns, followed by the arguments of all aggregates.
    pub fn outputs(&self) -> impl Iterator<Item = &Expr> {
        self.plain()
            .chain(self.aggregates().flat_map(|agg| &agg.args))
    }

    pub fn is_grouped(&self) -> bool {
        self.aggregates().next().is_some()
    }

    /// The variable in a column of the head, if the column is just that.
    pub fn head_var(&self, column: usize) -> Option<VarId> {
        match self.head.get(column)? {
            HeadArg::Expr(Expr::Var(v)) => Some(*v),
            _ => None,
        }
    }

    /// Visits every occurrence of a variable.
    pub fn visit_vars(&mut self, visit: &mut dyn FnMut(&mut VarId)) {
        for arg in &mut self.head {
            match arg {
                HeadArg::Expr(e) | HeadArg::Add(e) => visit_expr(e, visit),
                HeadArg::Agg(agg) => agg.args.iter_mut().for_each(|e| visit_expr(e, visit)),
                HeadArg::Any => {}
            }
        }
        visit_terms(&mut self.body, visit);
    }
}

pub(super) fn atom(rel: RelId, vars: impl Iterator<Item = VarId>) -> Term {
    Term::Atom(Atom {
        rel,
        args: vars.map(Arg::Var).collect(),
        span: Default::default(),
    })
}

pub(super) fn fresh(names: &mut Vec<String>, name: &str) -> VarId {
    let var = VarId(names.len() as u32);
    names.push(name.to_owned());
    var
}

/// The positive atoms of a body.
pub(super) fn atoms(body: &[Term]) -> impl Iterator<Item = &Atom> {
    body.iter().filter_map(|term| match term {
        Term::Atom(atom) => Some(atom),
        _ => None,
    })
}

pub(super) fn atom_vars(atom: &Atom) -> impl Iterator<Item = VarId> {
    atom.args.iter().filter_map(|arg| match arg {
        Arg::Var(v) => Some(*v),
        _ => None,
    })
}

pub(super) fn column_of(atom: &Atom, var: VarId) -> Option<usize> {
    atom.args
        .iter()
        .position(|arg| matches!(arg, Arg::Var(v) if *v == var))
}

pub(super) fn is_known(arg: &Arg, bound: &Vars) -> bool {
    match arg {
        Arg::Var(v) => bound.contains(v),
        Arg::Const(_) => true,
        Arg::Any => false,
    }
}

pub(super) fn is_ready(e: &Expr, bound: &Vars) -> bool {
    let mut vars = Vars::new();
    expr_vars(e, &mut vars);
    vars.is_subset(bound)
}

/// Whether a term can be evaluated once these variables are bound.
pub(super) fn can_run(term: &Term, bound: &Vars) -> bool {
    match term {
        Term::Atom(_) => true,
        Term::Not(atom) => atom_vars(atom).all(|v| bound.contains(&v)),
        Term::Test(e) | Term::Assign(_, e) | Term::Unnest { list: e, .. } => is_ready(e, bound),
        Term::Agg { outer, .. } => outer.iter().all(|v| bound.contains(v)),
    }
}

/// The variables whose values can be read off the values of some expressions.
pub(super) fn exposed<'e>(exprs: impl Iterator<Item = &'e Expr>) -> Vars {
    let (mut left, mut vars): (Vec<_>, _) = (exprs.collect(), Vars::new());
    while let Some(e) = left.pop() {
        match e {
            Expr::Var(v) => vars.extend([v]),
            Expr::List(items) => left.extend(items),
            _ => {}
        }
    }
    vars
}

pub(super) fn operands(e: &mut Expr) -> Vec<&mut Expr> {
    match e {
        Expr::Const(_) | Expr::Var(_) => Vec::new(),
        Expr::Unary(_, a) => vec![a],
        Expr::Binary(_, a, b) | Expr::Index(a, b) => vec![a, b],
        Expr::Cond(a, b, c) => vec![a, b, c],
        Expr::List(items) | Expr::Call(_, items) => items.iter_mut().collect(),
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

fn visit_terms(terms: &mut [Term], visit: &mut dyn FnMut(&mut VarId)) {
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

/// Visits the arguments of all atoms, also of negated and nested ones.
pub(super) fn visit_args(terms: &mut [Term], visit: &mut dyn FnMut(&mut Arg)) {
    for term in terms {
        match term {
            Term::Atom(atom) | Term::Not(atom) => atom.args.iter_mut().for_each(&mut *visit),
            Term::Agg { body, .. } => visit_args(body, visit),
            _ => {}
        }
    }
}

/// The number of terms, nested ones included.
pub(super) fn size(body: &[Term]) -> usize {
    let nested = |term: &Term| match term {
        Term::Agg { body, .. } => size(body),
        _ => 0,
    };
    body.len() + body.iter().map(nested).sum::<usize>()
}
