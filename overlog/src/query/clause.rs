//! Rules in the form that the query planner works on, and traversals of their variables.

use crate::engine::agg::aggregates;
use crate::ir::{Aggregate, Arg, Atom, Expr, HeadArg, RelId, Term, VarId};
use crate::prepared::QUERY_RULE;
use crate::visit::{visit_atoms, visit_head, visit_terms};
use std::rc::Rc;

pub(super) use crate::visit::{Vars, atom_vars, atoms, can_run, is_known, is_ready, operands};

/// A rule of a query or a view.
#[derive(Clone)]
pub(super) struct Clause {
    pub head: Vec<HeadArg>,
    pub body: Vec<Term>,
    pub names: Rc<Vec<String>>,
    /// If set, an expression without a value fails the query in the head and in this many leading terms. Elsewhere it
    /// drops the binding, with a warning.
    pub strict: Option<usize>,
    /// The name of its rule, for warnings.
    pub rule: Rc<str>,
    /// It has inlined rules of views (`cases`), with many terms that select almost every row.
    pub is_case: bool,
}

impl Clause {
    /// The clause that copies a relation.
    pub(crate) fn copy_of(rel: RelId, columns: usize) -> Clause {
        let vars = || (0..).map(VarId).take(columns);
        Clause {
            head: vars().map(|v| HeadArg::Expr(Expr::Var(v))).collect(),
            body: vec![atom(rel, vars())],
            names: Rc::new(vec![String::new(); columns]),
            strict: None,
            rule: QUERY_RULE.into(),
            is_case: false,
        }
    }

    /// The head's columns that are not aggregates.
    pub(crate) fn plain(&self) -> impl Iterator<Item = &Expr> {
        self.head.iter().filter_map(|arg| match arg {
            HeadArg::Expr(e) => Some(e),
            _ => None,
        })
    }

    pub(crate) fn aggregates(&self) -> impl Iterator<Item = &Aggregate> {
        aggregates(&self.head)
    }

    /// The plain columns, followed by the arguments of all aggregates.
    pub(crate) fn outputs(&self) -> impl Iterator<Item = &Expr> {
        self.plain()
            .chain(self.aggregates().flat_map(|agg| &agg.args))
    }

    pub(crate) fn is_grouped(&self) -> bool {
        self.aggregates().next().is_some()
    }

    /// The variable in a column of the head, if the column is just that.
    pub(crate) fn head_var(&self, column: usize) -> Option<VarId> {
        match self.head.get(column)? {
            HeadArg::Expr(Expr::Var(v)) => Some(*v),
            _ => None,
        }
    }

    /// Visits every occurrence of a variable.
    pub(crate) fn visit_vars(&mut self, visit: &mut dyn FnMut(&mut VarId)) {
        visit_head(&mut self.head, visit);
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

pub(super) fn column_of(atom: &Atom, var: VarId) -> Option<usize> {
    atom.args
        .iter()
        .position(|arg| matches!(arg, Arg::Var(v) if *v == var))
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

/// Visits the arguments of all atoms, also of negated and nested ones.
pub(super) fn visit_args(terms: &mut [Term], visit: &mut dyn FnMut(&mut Arg)) {
    visit_atoms(terms, &mut |atom| {
        atom.args.iter_mut().for_each(&mut *visit)
    });
}

/// The number of terms, nested ones included.
pub(super) fn size(body: &[Term]) -> usize {
    let nested = |term: &Term| match term {
        Term::Agg { body, .. } => size(body),
        _ => 0,
    };
    body.len() + body.iter().map(nested).sum::<usize>()
}
