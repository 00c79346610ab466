//! Helpers for building and inspecting the terms of rules.

use overlog::Value;
use overlog::ir::{Arg, Atom, Expr, HeadArg, Program, RelId, Span, Term, Type, Var, VarId};
use overlog::visit::{Vars, atom_vars, atoms, new_var, vars_of, visit_head};

pub(crate) fn atom(rel: RelId, args: impl IntoIterator<Item = Arg>, span: &Span) -> Atom {
    let (args, span) = (args.into_iter().collect(), span.clone());
    Atom { rel, args, span }
}

pub(crate) fn column(var: VarId) -> HeadArg {
    HeadArg::Expr(Expr::Var(var))
}

pub(crate) fn number(number: usize) -> HeadArg {
    HeadArg::Expr(Expr::Const(Value::Int(number as i64).into()))
}

pub(crate) fn head_vars(head: &[HeadArg]) -> Vars {
    let mut vars = Vars::new();
    visit_head(&mut head.to_vec(), &mut |var| _ = vars.insert(*var));
    vars
}

/// The variables that must be bound before a term is evaluated.
pub(crate) fn inputs(term: &Term) -> Vars {
    match term {
        Term::Atom(_) => Vars::new(),
        Term::Not(atom) => atom_vars(atom).collect(),
        Term::Test(e) | Term::Assign(_, e) | Term::Unnest { list: e, .. } => vars_of(e),
        Term::Agg { outer, .. } => outer.iter().copied().collect(),
    }
}

/// The variables that a term binds.
pub(crate) fn outputs(term: &Term) -> Vars {
    match term {
        Term::Atom(atom) => atom_vars(atom).collect(),
        Term::Not(_) | Term::Test(_) => Vars::new(),
        Term::Assign(var, _) | Term::Agg { var, .. } => [*var].into(),
        Term::Unnest { pos, item, .. } => pos.iter().chain([item]).copied().collect(),
    }
}

pub(crate) fn all_vars(term: &Term) -> Vars {
    &inputs(term) | &outputs(term)
}

/// Gives a name to everything that tells two matches of a body apart, and returns those variables.
pub(crate) fn identify_matches(program: &Program, body: &mut [Term], vars: &mut Vec<Var>) -> Vars {
    let others = body
        .iter()
        .filter(|term| !matches!(term, Term::Unnest { .. }));
    let bound: Vars = others.flat_map(outputs).collect();
    let mut found = Vars::new();
    for term in body.iter_mut() {
        match term {
            Term::Atom(atom) => {
                let relation = program.relation(atom.rel);
                for (at, (arg, column)) in atom.args.iter_mut().zip(&relation.columns).enumerate() {
                    if matches!(arg, Arg::Any) && relation.keys.contains(&at) {
                        *arg = Arg::Var(new_var(vars, column.ty));
                    }
                }
            }
            Term::Unnest { pos, item, .. } if pos.is_some() || !bound.contains(item) => {
                found.insert(*pos.get_or_insert_with(|| new_var(vars, Type::Int)));
            }
            _ => {}
        }
    }
    found.extend(atoms(body).flat_map(atom_vars));
    found
}
