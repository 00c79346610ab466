//! Replaces a query's atoms of `entry` by the terms of its rule that the query needs.
//!
//! A query then costs the same as one that was written with the underlying relations, in every kind of plan.

use super::library;
use overlog::ir::{
    AggOp, Aggregate, Arg, Atom, BinaryOp, Expr, HeadArg, Program, RelId, Rule, Term, Type, Var,
    VarId,
};
use overlog::visit::{Vars, atom_vars, new_var, visit_atoms, visit_head, visit_terms};
use overlog::{Prepared, Value};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Rewrites the query and its helpers.
pub(crate) fn expand_entries(query: &mut Prepared) {
    let Some(definitions) = Definitions::find(&query.program) else {
        return;
    };
    let own = query.rule.span.source;
    let rules = &mut Arc::make_mut(&mut query.program).rules;
    let helpers = rules.iter_mut().filter(|rule| rule.span.source == own);
    for rule in helpers.chain([&mut query.rule]) {
        let mut uses = count_uses(&mut rule.body);
        visit_head(&mut rule.head.args, &mut |var| {
            *uses.entry(*var).or_default() += 1;
        });
        let single = uses.into_iter().filter(|(_, count)| *count == 1);
        let ignored = single.map(|(var, _)| var).collect();
        let written = Vars::from_iter(rule.body.iter().filter_map(defined_var));
        definitions.expand_body(&mut rule.body, &mut rule.vars, &ignored);
        move_values_to_head(rule, &written);
    }
}

struct Definitions {
    entry: RelId,
    by_path: Rule,
    by_parent: Rule,
    /// The positions of the columns Path, Kind and Parent.
    columns: [usize; 3],
}

impl Definitions {
    fn find(program: &Program) -> Option<Definitions> {
        let rule = |name: &str| {
            let mut rules = program.rules.iter();
            rules.find(|rule| {
                library::contains(program, &rule.span)
                    && program.relation(rule.head.rel).name == name
            })
        };
        let by_path = rule("entry")?.clone();
        let column = |name| program.find_column(by_path.head.rel, name);
        Some(Definitions {
            entry: by_path.head.rel,
            by_parent: rule("entry_by_parent")?.clone(),
            columns: [column("Path")?, column("Kind")?, column("Parent")?],
            by_path,
        })
    }

    /// `ignored` are the variables that occur only once in the rule.
    fn expand_body(&self, body: &mut Vec<Term>, vars: &mut Vec<Var>, ignored: &Vars) {
        for mut term in std::mem::take(body) {
            match &mut term {
                Term::Atom(atom) if atom.rel == self.entry => {
                    for arg in &mut atom.args {
                        if matches!(arg, Arg::Var(var) if ignored.contains(var)) {
                            *arg = Arg::Any;
                        }
                    }
                    body.extend(self.terms(atom, vars));
                }
                Term::Not(atom) if atom.rel == self.entry => {
                    let count = new_var(vars, Type::Int);
                    body.push(Term::Agg {
                        var: count,
                        agg: Aggregate {
                            op: AggOp::CountAll,
                            args: Vec::new(),
                        },
                        body: self.terms(atom, vars),
                        outer: Vars::from_iter(atom_vars(atom)).into_iter().collect(),
                    });
                    body.push(equals(count, &Value::Int(0)));
                }
                Term::Agg { body: nested, .. } => {
                    self.expand_body(nested, vars, ignored);
                    body.push(term);
                }
                _ => body.push(term),
            }
        }
    }

    /// The rule by parent is cheaper unless it has to compute paths, but it lacks the root directory.
    fn rule_for(&self, atom: &Atom) -> &Rule {
        match self.columns.map(|at| atom.args.get(at)) {
            [_, _, Some(Arg::Const(parent))] if *parent != Value::str("") => &self.by_parent,
            [Some(Arg::Any), Some(Arg::Const(kind)), _] if *kind != Value::str("dir") => {
                &self.by_parent
            }
            _ => &self.by_path,
        }
    }

    /// The terms that have one match for each row that the atom matches.
    fn terms(&self, atom: &Atom, vars: &mut Vec<Var>) -> Vec<Term> {
        let rule = self.rule_for(atom);
        let first_new = VarId(vars.len() as u32);
        let mut names = Vec::from_iter(rule.vars.iter().map(|var| new_var(vars, var.ty)));
        let mut constants = BTreeMap::new();
        for (column, arg) in rule.head.args.iter().zip(&atom.args) {
            if let HeadArg::Expr(Expr::Var(var)) = column
                && let Some(name) = names.get_mut(var.0 as usize)
            {
                match arg {
                    Arg::Var(outer) => *name = *outer,
                    Arg::Const(value) => _ = constants.insert(*name, value),
                    Arg::Any => {}
                }
            }
        }
        let mut terms = rule.body.clone();
        visit_terms(&mut terms, &mut |var| {
            *var = names.get(var.0 as usize).copied().unwrap_or(*var);
        });
        for term in &mut terms {
            if let Term::Agg { outer, .. } = term {
                outer.sort_unstable();
                outer.dedup();
            }
        }
        for (var, value) in constants {
            bind(&mut terms, var, value);
        }
        remove_unused(&mut terms, first_new);
        terms
    }
}

fn equals(var: VarId, value: &Value) -> Term {
    let value = Expr::Const(value.clone().into());
    Term::Test(Expr::Binary(
        BinaryOp::Eq,
        Expr::Var(var).into(),
        value.into(),
    ))
}

fn defined_var(term: &Term) -> Option<VarId> {
    match term {
        Term::Assign(var, _) | Term::Agg { var, .. } => Some(*var),
        _ => None,
    }
}

fn count_uses(terms: &mut [Term]) -> BTreeMap<VarId, usize> {
    let mut uses = BTreeMap::new();
    visit_terms(terms, &mut |var| *uses.entry(*var).or_default() += 1);
    uses
}

/// Gives a variable a constant value. The atoms get the value itself, because planners select rows by it.
fn bind(terms: &mut Vec<Term>, var: VarId, value: &Value) {
    if terms.iter().any(|term| defined_var(term) == Some(var)) {
        return terms.push(equals(var, value));
    }
    for term in terms.iter_mut() {
        if let Term::Atom(atom) = term {
            let is_own = |arg: &&mut Arg| matches!(arg, Arg::Var(own) if *own == var);
            for arg in atom.args.iter_mut().filter(is_own) {
                *arg = Arg::Const(value.clone());
            }
        }
    }
    terms.push(Term::Assign(var, Expr::Const(value.clone().into())));
}

/// Removes the variables from `first_new` on that nothing reads, with the terms that compute them.
fn remove_unused(terms: &mut Vec<Term>, first_new: VarId) {
    loop {
        let (uses, before) = (count_uses(terms), terms.len());
        let is_unused = |var: VarId| var >= first_new && uses.get(&var) == Some(&1);
        terms.retain(|term| !defined_var(term).is_some_and(is_unused));
        if terms.len() == before {
            return visit_atoms(terms, &mut |atom| {
                for arg in &mut atom.args {
                    if matches!(arg, Arg::Var(var) if is_unused(*var)) {
                        *arg = Arg::Any;
                    }
                }
            });
        }
    }
}

/// Computes the columns that are only output in the head. Partitions can then group by ID, and leave the names of
/// users to the client. `written` are the variables that the query's own terms define.
fn move_values_to_head(rule: &mut Rule, written: &Vars) {
    let uses = count_uses(&mut rule.body);
    let mut in_head = BTreeMap::<VarId, usize>::new();
    visit_head(&mut rule.head.args, &mut |var| {
        *in_head.entry(*var).or_default() += 1;
    });
    let is_only_output = |var: &VarId| {
        !written.contains(var) && uses.get(var) == Some(&1) && in_head.get(var) == Some(&1)
    };
    for column in &mut rule.head.args {
        if let HeadArg::Expr(Expr::Var(var)) = *column
            && is_only_output(&var)
            && let Some(at) = (rule.body.iter())
                .position(|term| matches!(term, Term::Assign(own, _) if *own == var))
            && let Term::Assign(_, value) = rule.body.remove(at)
        {
            *column = HeadArg::Expr(value);
        }
    }
}
