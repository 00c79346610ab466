//! Turns equalities between atoms into join keys.
//!
//! `a(X), b(Y), f(X) == g(Y)` would compare all pairs of rows. It becomes `a(X), K := f(X), index(K, Y)`, with a hidden
//! view `index(g(Y), Y) :- b(Y)`.

use crate::ir::{
    Action, Arg, Atom, BinaryOp, Expr, Head, HeadArg, Program, RelId, Relation, Rule, Term, Type,
    Var, VarId,
};
use crate::prepared::Prepared;
use crate::visit::{Vars, atom_vars, atoms, new_var, operands, vars_of};
use std::borrow::Cow;
use std::collections::BTreeMap;
use std::sync::Arc;

/// The names of the hidden views start with this. Inlining one would undo the rewrite.
pub(crate) const INDEX_PREFIX: &str = "$index";

/// Assignments are followed to this depth to find the atom that a value comes from.
const MAX_SUBSTITUTIONS: usize = 3;

/// Rewrites a query and its helpers for the executor.
pub(crate) fn of_query(query: &Prepared) -> Cow<'_, Prepared> {
    let mut rewriter = Rewriter::new(&query.program, false);
    let own = query.rule.span.source;
    let helpers = rewriter.views(|rule| rule.span.source == own);
    let rule = rewriter.rule(&query.rule);
    if rule.is_none() && helpers.is_empty() {
        return Cow::Borrowed(query);
    }
    let (indexes, mut query) = (rewriter.indexes, query.clone());
    apply(Arc::make_mut(&mut query.program), helpers, indexes);
    query.rule = rule.unwrap_or(query.rule);
    Cow::Owned(query)
}

/// Rewrites the selected rules of views for dataflows, which join atoms in the order in which they are written.
pub fn of_views(program: &mut Program, is_selected: impl Fn(&Rule) -> bool) {
    let mut rewriter = Rewriter::new(program, true);
    let rules = rewriter.views(is_selected);
    let indexes = rewriter.indexes;
    apply(program, rules, indexes);
}

fn apply(program: &mut Program, rules: Vec<(usize, Rule)>, indexes: Vec<(Relation, Rule)>) {
    for (at, rule) in rules {
        if let Some(old) = program.rules.get_mut(at) {
            *old = rule;
        }
    }
    for (relation, rule) in indexes {
        program.relations.push(relation);
        program.rules.push(rule);
    }
}

struct Rewriter<'p> {
    program: &'p Program,
    /// Whether atoms are joined in the written order. Otherwise the planner solves equalities for plain variables.
    keeps_order: bool,
    /// The new views, which follow the program's relations.
    indexes: Vec<(Relation, Rule)>,
}

/// An equality that selects rows of an atom.
struct Key {
    /// The position of the atom.
    at: usize,
    /// The side that is computed from the atom's row.
    own: Expr,
    other: Expr,
}

impl<'p> Rewriter<'p> {
    fn new(program: &'p Program, keeps_order: bool) -> Self {
        Rewriter {
            program,
            keeps_order,
            indexes: Vec::new(),
        }
    }

    /// The changed rules, with their positions.
    fn views(&mut self, is_selected: impl Fn(&Rule) -> bool) -> Vec<(usize, Rule)> {
        let rules = self.program.rules.iter().enumerate();
        rules
            .filter(|(_, rule)| rule.head.action == Action::Derive && is_selected(rule))
            .filter_map(|(at, rule)| Some((at, self.rule(rule)?)))
            .collect()
    }

    fn rule(&mut self, rule: &Rule) -> Option<Rule> {
        let (mut body, mut vars) = (rule.body.clone(), rule.vars.clone());
        let has_changed = self.body(rule, &mut body, &Vars::new(), &mut vars);
        has_changed.then(|| Rule {
            body,
            vars,
            ..rule.clone()
        })
    }

    fn relation(&self, rel: RelId) -> Option<&Relation> {
        let added = self.indexes.iter().map(|(relation, _)| relation);
        let mut all = self.program.relations.iter().chain(added);
        all.nth(rel.0 as usize)
    }

    /// Returns whether it changed the body.
    fn body(
        &mut self,
        rule: &Rule,
        body: &mut Vec<Term>,
        outer: &Vars,
        vars: &mut Vec<Var>,
    ) -> bool {
        let mut has_changed = split_conjunctions(body);
        for term in body.iter_mut() {
            if let Term::Agg { body, outer, .. } = term {
                has_changed |= self.body(rule, body, &outer.iter().copied().collect(), vars);
            }
        }
        for (left, right) in equalities(body, outer) {
            let keys = [(&left, &right), (&right, &left)]
                .map(|(own, other)| self.key(body, outer, own, other));
            let Some(key) = keys.into_iter().flatten().max_by_key(|key| key.at) else {
                continue;
            };
            match (&key.own, &key.other) {
                (Expr::Var(var), _) if self.keeps_order => body.push(Term::Assign(*var, key.other)),
                (Expr::Var(_), _) => continue,
                (_, Expr::Var(var)) if !self.keeps_order && !outer.contains(var) => continue,
                _ => self.index(rule, body, key, vars),
            }
            has_changed = true;
        }
        has_changed
    }

    /// The atom that binds the variables of `own`, if `other` comes from elsewhere and may match many of its rows.
    fn key(&self, body: &[Term], outer: &Vars, own: &Expr, other: &Expr) -> Option<Key> {
        let (own_vars, other_vars) = (vars_of(own), vars_of(other));
        let (at, atom) = body.iter().enumerate().find_map(|(at, term)| match term {
            Term::Atom(atom) if own_vars.is_subset(&atom_vars(atom).collect()) => Some((at, atom)),
            _ => None,
        })?;
        let (relation, bound) = (self.relation(atom.rel)?, Vars::from_iter(atom_vars(atom)));
        let others = || atoms(body).filter(|other| !std::ptr::eq(*other, atom));
        let elsewhere: Vars = others().flat_map(atom_vars).chain(outer.clone()).collect();
        let mut partners = others().filter(|a| atom_vars(a).any(|v| other_vars.contains(&v)));
        let is_filter = other_vars.is_subset(&bound)
            || own_vars.is_subset(outer)
            || self.has_one_row(atom, &elsewhere)
            || other_vars.is_disjoint(outer) && partners.all(|a| self.has_one_row(a, &bound));
        let is_stored = (relation.is_table() || relation.is_view()) && !relation.has_lattice();
        let is_key = !own_vars.is_empty() && other_vars.is_subset(&elsewhere);
        (is_key && is_stored && !is_filter).then(|| Key {
            at,
            own: own.clone(),
            other: other.clone(),
        })
    }

    fn has_one_row(&self, atom: &Atom, known: &Vars) -> bool {
        let is_known = |column: &usize| match atom.args.get(*column) {
            Some(Arg::Var(var)) => known.contains(var),
            other => matches!(other, Some(Arg::Const(_))),
        };
        self.relation(atom.rel)
            .is_some_and(|relation| relation.keys.iter().all(is_known))
    }

    /// Replaces an atom by a view that has the key as its first column.
    fn index(&mut self, rule: &Rule, body: &mut Vec<Term>, key: Key, vars: &mut Vec<Var>) {
        let Some(Term::Atom(mut atom)) = body.get(key.at).cloned() else {
            return;
        };
        let named = Vars::from_iter(atom_vars(&atom));
        // Aggregates count rows that differ only in a wildcard.
        let keys = self.relation(atom.rel).map(|r| r.keys.clone());
        for column in keys.unwrap_or_default() {
            if let Some(arg @ Arg::Any) = atom.args.get_mut(column) {
                *arg = Arg::Var(new_var(vars, Type::Any));
            }
        }
        let columns = Vars::from_iter(atom_vars(&atom));
        let rel = RelId((self.program.relations.len() + self.indexes.len()) as u32);
        let value = new_var(vars, Type::Any);
        let args = [value].into_iter().chain(columns.iter().copied());
        let reader = Atom {
            rel,
            args: args.map(Arg::Var).collect(),
            span: atom.span.clone(),
        };
        // Conditions on the atom make the view smaller, and may guard the key's expression.
        let is_own = |term: &&Term| matches!(term, Term::Test(e) if vars_of(e).is_subset(&named));
        let tests = body.iter().filter(is_own).cloned();
        let args = [key.own]
            .into_iter()
            .chain(columns.into_iter().map(Expr::Var));
        let definition = Rule {
            name: rule.name.clone(),
            head: Head::new(rel, Action::Derive, args.map(HeadArg::Expr).collect()),
            body: [Term::Atom(atom)].into_iter().chain(tests).collect(),
            vars: vars.clone(),
            span: rule.span.clone(),
        };
        let kept = self.relation(rule.head.rel).is_some_and(Relation::is_kept);
        let name = format!("{INDEX_PREFIX}_{}", rel.0);
        let relation = Relation::untyped_view(name, reader.args.len(), kept, &rule.span);
        self.indexes.push((relation, definition));
        body.splice(key.at..=key.at, [Term::Atom(reader)]);
        body.push(Term::Assign(value, key.other));
    }
}

/// Makes a separate condition of each equality that is joined by `&&`.
fn split_conjunctions(body: &mut Vec<Term>) -> bool {
    fn conjuncts(e: &Expr, all: &mut Vec<Expr>) {
        match e {
            Expr::Binary(BinaryOp::And, a, b) => [a, b].iter().for_each(|e| conjuncts(e, all)),
            other => all.push(other.clone()),
        }
    }
    let (before, mut added) = (body.len(), Vec::new());
    body.retain(|term| {
        let mut parts = Vec::new();
        if let Term::Test(e @ Expr::Binary(BinaryOp::And, ..)) = term {
            conjuncts(e, &mut parts);
        }
        let is_split = parts
            .iter()
            .any(|e| matches!(e, Expr::Binary(BinaryOp::Eq, ..)));
        added.extend(parts.into_iter().filter(|_| is_split).map(Term::Test));
        !is_split
    });
    body.extend(added);
    body.len() != before
}

/// Both sides of each equality, in terms of the variables that atoms bind.
fn equalities(body: &[Term], outer: &Vars) -> Vec<(Expr, Expr)> {
    let bound: Vars = atoms(body)
        .flat_map(atom_vars)
        .chain(outer.clone())
        .collect();
    let (mut definitions, mut pairs) = (BTreeMap::new(), Vec::new());
    for term in body {
        match term {
            Term::Test(Expr::Binary(BinaryOp::Eq, a, b)) => {
                pairs.push((Expr::clone(a), Expr::clone(b)));
            }
            Term::Assign(var, e) if bound.contains(var) || definitions.contains_key(var) => {
                pairs.push((Expr::Var(*var), e.clone()));
            }
            Term::Assign(var, e) => _ = definitions.insert(*var, e),
            _ => {}
        }
    }
    for (a, b) in &mut pairs {
        substitute(a, &definitions, MAX_SUBSTITUTIONS);
        substitute(b, &definitions, MAX_SUBSTITUTIONS);
    }
    pairs
}

fn substitute(e: &mut Expr, definitions: &BTreeMap<VarId, &Expr>, depth: usize) {
    if let Expr::Var(var) = e
        && let Some(definition) = definitions.get(var).filter(|_| depth > 0)
    {
        *e = Expr::clone(definition);
        return substitute(e, definitions, depth - 1);
    }
    for operand in operands(e) {
        substitute(operand, definitions, depth);
    }
}
