//! Prepares on-demand views and queries for evaluation as dataflows.

use crate::ir::{Arg, Program, RelId, Relation, Rule, Term};
use crate::plan::graph::view_strata;
use crate::plan::{demand, equalities};
use crate::prepared::QUERY_PART;
use std::sync::Arc;

/// The part of a program that queries need: all relations, and the rules and facts of its on-demand views.
pub fn on_demand_part(program: &Program) -> Program {
    let is_on_demand = |rel| program.relation(rel).is_lazy();
    let rules = program.view_rules();
    Program {
        relations: program.relations.clone(),
        rules: rules
            .filter(|rule| is_on_demand(rule.head.rel))
            .cloned()
            .collect(),
        facts: program
            .facts
            .iter()
            .filter(|fact| is_on_demand(fact.rel))
            .cloned()
            .collect(),
        watches: Vec::new(),
        functions: program.functions.clone(),
        sources: program.sources.clone(),
        definitions: Arc::clone(&program.definitions),
        aliases: program.aliases.clone(),
        indexes: program.indexes.clone(),
    }
}

/// Adds a view for the rule of a query.
pub(crate) fn add_result(program: &mut Program, rule: &Rule) -> RelId {
    let (mut rule, name) = (rule.clone(), QUERY_PART.to_owned());
    let result = Relation::untyped_view(name.clone(), rule.head.args.len(), false, &rule.span);
    let result = program.add_relation(result);
    (rule.name, rule.head.rel) = (name, result);
    program.rules.push(rule);
    result
}

/// The rules that the outputs need, rewritten for dataflows.
pub(crate) fn rewrite(program: &Program, outputs: &[RelId]) -> Program {
    let mut program = on_demand_part(program);
    demand::restrict(&mut program, outputs);
    let strata = view_strata(&program);
    for rule in &mut program.rules {
        // A rule starts from its new rows, or else from an atom with a constant, and looks up the other atoms.
        let own = strata.of.get(&rule.head.rel);
        let rank = |term: &Term| match term {
            Term::Atom(atom) if strata.of.get(&atom.rel) == own => 0,
            Term::Atom(atom) if atom.args.iter().any(|arg| matches!(arg, Arg::Const(_))) => 1,
            _ => 2,
        };
        let first = rule
            .body
            .iter()
            .enumerate()
            .min_by_key(|(_, term)| rank(term));
        if let Some(moved) = first
            .map(|(at, _)| at)
            .and_then(|at| rule.body.get_mut(..=at))
        {
            moved.rotate_right(1);
        }
    }
    equalities::of_views(&mut program, |_| true);
    program
}
