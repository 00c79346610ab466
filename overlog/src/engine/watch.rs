//! Adds a query to a program as a kept view. Released API that the engine does not use.

use crate::functions::Function;
use crate::ir::{Program, RelId, RelKind, Relation, Rule};
use crate::plan::graph::{self, reads_through};
use crate::visit::visit_atoms;
use std::collections::BTreeMap;

/// Copies the program and adds the query as a kept view, along with kept copies of the on-demand views it reads.
/// Returns the new relations, with the query's last.
#[deprecated(note = "use `Node::follow`")]
pub fn extend(program: &Program, rule: &Rule, functions: &[Function]) -> (Program, Vec<RelId>) {
    let mut extended = program.clone();
    extended.functions = functions.to_vec();
    let lazy: Vec<RelId> = reads_through(program, &rule.body)
        .into_iter()
        .filter(|r| program.relation(*r).is_lazy())
        .collect();
    let mut renamed = BTreeMap::new();
    let mut made = Vec::new();
    for rel in &lazy {
        let mut copy = program.relation(*rel).clone();
        copy.name = format!("${}_{}", copy.name, extended.relations.len());
        copy.kind = RelKind::view(true);
        let id = extended.add_relation(copy);
        renamed.insert(*rel, id);
        made.push(id);
    }
    for rule in program.view_rules().filter(|r| lazy.contains(&r.head.rel)) {
        extended.rules.push(rename(rule, &renamed));
    }
    for mut fact in program.facts.iter().cloned() {
        if let Some(id) = renamed.get(&fact.rel) {
            fact.rel = *id;
            extended.facts.push(fact);
        }
    }
    let name = format!("$watch_{}", extended.relations.len());
    let answer = Relation::untyped_view(name, rule.head.args.len(), true, &rule.span);
    let id = extended.add_relation(answer);
    let mut own = rename(rule, &renamed);
    own.head.rel = id;
    extended.rules.push(own);
    made.push(id);
    (extended, made)
}

/// The components of the new views in dependency order, each with whether it is recursive.
#[deprecated(note = "use `Node::follow`")]
pub fn components(program: &Program, made: &[RelId]) -> Vec<(Vec<RelId>, bool)> {
    let strata = graph::view_strata(program);
    strata
        .components
        .iter()
        .enumerate()
        .filter(|(_, members)| members.iter().any(|m| made.contains(m)))
        .map(|(i, members)| (members.clone(), strata.recursive.contains(&i)))
        .collect()
}

fn rename(rule: &Rule, renamed: &BTreeMap<RelId, RelId>) -> Rule {
    let mut rule = rule.clone();
    let replace = |rel: &mut RelId| *rel = renamed.get(rel).copied().unwrap_or(*rel);
    replace(&mut rule.head.rel);
    visit_atoms(&mut rule.body, &mut |atom| replace(&mut atom.rel));
    rule
}
