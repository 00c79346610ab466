//! Restricts recursive views to the values that their readers ask for, in the manner of magic sets.
//!
//! For `path(1, To)`, a copy of `path` starts only from node 1. This is possible for a column that the recursion passes
//! on unchanged. The reader supplies a constant, a list of constants, or an atom that involves no recursion.

use crate::ir::{Arg, Atom, BinaryOp, Expr, Fact, HeadArg, Program, RelId, Rule, Term, VarId};
use crate::plan::graph::{Strata, read_by, rules_by_view, view_strata};
use crate::visit::{atom_vars, atoms, vars_of, visit_atoms, visit_terms};
use std::collections::{BTreeMap, BTreeSet};

/// The placeholder for the restricted column in a guard.
const COLUMN: VarId = VarId(0);

/// Whether a rule of a view takes a column from an atom, and from the same column of the view's own rows.
pub(crate) fn passes_on(view: RelId, head: &[HeadArg], body: &[Term], column: usize) -> bool {
    let Some(HeadArg::Expr(Expr::Var(var))) = head.get(column) else {
        return false;
    };
    let mut own = atoms(body).filter(|atom| atom.rel == view);
    atoms(body).flat_map(atom_vars).any(|v| v == *var)
        && own.all(|atom| matches!(atom.args.get(column), Some(Arg::Var(v)) if v == var))
}

/// The columns that every rule of a view passes on.
pub(crate) fn unchanged_columns(program: &Program, rules: &[&Rule]) -> impl Iterator<Item = usize> {
    let columns = rules
        .first()
        .map(|rule| &program.relation(rule.head.rel).columns);
    let keeps = |rule: &Rule, at| passes_on(rule.head.rel, &rule.head.args, &rule.body, at);
    let all = columns.into_iter().flatten().enumerate();
    all.filter(move |(at, c)| c.lattice.is_none() && rules.iter().all(|rule| keeps(rule, *at)))
        .map(|(at, _)| at)
}

/// Lets the rules that `outputs` depend on read restricted copies of views where they can.
pub(crate) fn restrict(program: &mut Program, outputs: &[RelId]) {
    let original = program.clone();
    let (strata, rules) = (view_strata(&original), rules_by_view(&original));
    let mut pass = Pass {
        costly: costly_views(&strata, &rules),
        original: &original,
        strata,
        rules,
        program,
        copies: BTreeMap::new(),
        reached: BTreeSet::new(),
        todo: Vec::new(),
    };
    outputs.iter().for_each(|view| pass.reach(*view));
    let mut done = Vec::new();
    while let Some((view, mut rule)) = pass.todo.pop() {
        pass.body(view, &mut rule.body);
        done.push(rule);
    }
    // A view that is needed in full serves all its readers.
    let spare = pass
        .copies
        .iter()
        .filter(|((view, _), _)| pass.reached.contains(view));
    let spare: BTreeMap<RelId, RelId> = spare.map(|((view, _), copy)| (*copy, *view)).collect();
    for rule in &mut done {
        visit_atoms(&mut rule.body, &mut |atom| {
            atom.rel = spare.get(&atom.rel).copied().unwrap_or(atom.rel);
        });
    }
    program.rules = done;
}

/// The views that are recursive or depend on a recursive view.
fn costly_views(strata: &Strata, rules: &BTreeMap<RelId, Vec<&Rule>>) -> BTreeSet<RelId> {
    let mut costly = BTreeSet::new();
    for (at, members) in strata.components.iter().enumerate() {
        let own = members.iter().filter_map(|view| rules.get(view));
        let read = read_by(own.flatten().copied());
        if strata.recursive.contains(&at) || !read.is_disjoint(&costly) {
            costly.extend(members);
        }
    }
    costly
}

struct Pass<'a> {
    original: &'a Program,
    strata: Strata,
    rules: BTreeMap<RelId, Vec<&'a Rule>>,
    costly: BTreeSet<RelId>,
    program: &'a mut Program,
    /// The copy of each view for a description of its guards.
    copies: BTreeMap<(RelId, String), RelId>,
    /// The views that are needed in full.
    reached: BTreeSet<RelId>,
    /// Rules to visit, each with the view that it belongs to or was copied from.
    todo: Vec<(RelId, Rule)>,
}

impl Pass<'_> {
    fn reach(&mut self, view: RelId) {
        if self.reached.insert(view) {
            let rules = self.rules.get(&view).into_iter().flatten();
            self.todo
                .extend(rules.map(|rule| (view, Rule::clone(rule))));
        }
    }

    fn body(&mut self, view: RelId, body: &mut [Term]) {
        let context = body.to_vec();
        for term in body {
            match term {
                Term::Agg { body, .. } => self.body(view, body),
                Term::Atom(atom) | Term::Not(atom) => match self.guards(view, atom, &context) {
                    guards if guards.is_empty() => self.reach(atom.rel),
                    guards => atom.rel = self.copy(atom.rel, &guards),
                },
                _ => {}
            }
        }
    }

    /// For columns of an atom in a rule of `reader`, terms that bind [`COLUMN`] to all values that the atom needs.
    fn guards(&self, reader: RelId, atom: &Atom, body: &[Term]) -> Vec<(usize, Term)> {
        let component = self.strata.of.get(&atom.rel);
        let members = component.and_then(|at| self.strata.components.get(*at));
        let is_separate = component != self.strata.of.get(&reader)
            && members.is_some_and(|members| members.len() == 1);
        let rules = self.rules.get(&atom.rel).filter(|rules| {
            is_separate
                && self.costly.contains(&atom.rel)
                && !rules.iter().any(|r| r.head.is_grouped())
        });
        let columns = unchanged_columns(self.original, rules.map_or(&[], Vec::as_slice));
        let guard = |column: usize| match atom.args.get(column)? {
            Arg::Const(value) => Some(Term::Assign(COLUMN, Expr::Const(value.clone().into()))),
            Arg::Var(var) => body.iter().find_map(|term| self.guard(*var, term)),
            Arg::Any => None,
        };
        columns
            .filter_map(|column| Some((column, guard(column)?)))
            .collect()
    }

    fn guard(&self, var: VarId, term: &Term) -> Option<Term> {
        let is_var = |e: &Expr| matches!(e, Expr::Var(v) if *v == var);
        match term {
            Term::Assign(v, e @ Expr::Const(_)) if *v == var => {
                Some(Term::Assign(COLUMN, e.clone()))
            }
            Term::Test(Expr::Binary(BinaryOp::Eq, a, b)) => [(a, b), (b, a)]
                .into_iter()
                .find(|(side, value)| is_var(side) && matches!(***value, Expr::Const(_)))
                .map(|(_, value)| Term::Assign(COLUMN, Expr::clone(value))),
            Term::Unnest { item, list, .. } if *item == var && vars_of(list).is_empty() => {
                let (pos, item, list) = (None, COLUMN, list.clone());
                Some(Term::Unnest { pos, item, list })
            }
            // Copies have ids beyond the original's, and are recursive or depend on recursion.
            Term::Atom(atom)
                if atom_vars(atom).any(|v| v == var)
                    && !self.costly.contains(&atom.rel)
                    && (atom.rel.0 as usize) < self.original.relations.len() =>
            {
                let args = atom.args.iter().map(|arg| match arg {
                    Arg::Var(v) if *v == var => Arg::Var(COLUMN),
                    Arg::Var(_) => Arg::Any,
                    other => other.clone(),
                });
                let (rel, args, span) = (atom.rel, args.collect(), Default::default());
                Some(Term::Atom(Atom { rel, args, span }))
            }
            _ => None,
        }
    }

    /// A view with at least those rows of `view` that satisfy the guards.
    fn copy(&mut self, view: RelId, guards: &[(usize, Term)]) -> RelId {
        let key = (view, format!("{guards:?}"));
        if let Some(copy) = self.copies.get(&key) {
            return *copy;
        }
        let rel = self
            .program
            .add_relation(self.original.relation(view).clone());
        self.copies.insert(key, rel);
        let facts = self.original.facts.iter().filter(|fact| fact.rel == view);
        self.program.facts.extend(facts.map(|fact| Fact {
            rel,
            ..fact.clone()
        }));
        for rule in self.rules.get(&view).into_iter().flatten() {
            let (mut rule, mut is_recursive) = (Rule::clone(rule), false);
            rule.head.rel = rel;
            visit_atoms(&mut rule.body, &mut |atom| {
                if atom.rel == view {
                    (atom.rel, is_recursive) = (rel, true);
                }
            });
            for (column, guard) in guards.iter().filter(|_| !is_recursive) {
                if let Some(HeadArg::Expr(Expr::Var(var))) = rule.head.args.get(*column) {
                    let mut guard = [guard.clone()];
                    visit_terms(&mut guard, &mut |placeholder| *placeholder = *var);
                    rule.body.splice(..0, guard);
                }
            }
            self.todo.push((view, rule));
        }
        rel
    }
}
