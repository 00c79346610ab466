//! Views, computed from scratch whenever something that they read has changed.

use crate::body::Solver;
use crate::change::merge_rows;
use crate::head::{Errors, tuples};
use crate::rel::{Tuple, World, put, rel};
use overlog::api::RunError;
use overlog::ir::{Action, Program, RelId, RelKind, Rule, RuleId, Term};
use overlog::plan::graph::restless;
use overlog::semantics::{Component, components, reads};
use std::collections::{BTreeMap, BTreeSet};

/// All views of a program, each component after those it reads.
pub(crate) struct Views {
    components: Vec<Component>,
    /// Which components are computed in every tick; the others on demand.
    live: Vec<bool>,
}

#[derive(Clone, Default)]
pub(crate) struct ViewStatus {
    pub(crate) errors: BTreeMap<usize, Errors>,
    /// Unavailable views, with the reason: they or their inputs did not converge. They retain their last valid rows.
    pub(crate) off: BTreeMap<RelId, String>,
}

#[derive(Clone, Copy)]
pub(crate) struct Limits {
    /// The iteration limit for kept views.
    pub(crate) rounds: u64,
    /// The row and iteration limit for on-demand views.
    pub(crate) rows: u64,
}

impl Views {
    pub(crate) fn new(program: &Program) -> Result<Views, RunError> {
        let all: BTreeSet<RelId> = ids(program)
            .filter(|id| program.relation(*id).is_view())
            .collect();
        let components =
            components(program, Action::Derive, &all).map_err(|rule| cycle(program, rule))?;
        let mut needed: BTreeSet<RelId> = BTreeSet::new();
        for rule in program
            .rules
            .iter()
            .filter(|r| r.head.action != Action::Derive)
        {
            needed.extend(reads(&rule.body).into_iter().map(|(rel, _)| rel));
        }
        for id in &all {
            if matches!(program.relation(*id).kind, RelKind::View { kept: true, .. }) {
                needed.insert(*id);
            }
        }
        let live = reached(&components, &mut needed);
        Ok(Views { components, live })
    }

    /// Recomputes the live views that depend on `changed`, and adds those whose rows change to it.
    pub(crate) fn refresh(
        &self,
        program: &Program,
        world: &mut World,
        changed: &mut BTreeSet<RelId>,
        known: &mut ViewStatus,
        limits: Limits,
    ) {
        for (i, component) in self.components.iter().enumerate() {
            if self.live.get(i) == Some(&true) && !component.reads.is_disjoint(changed) {
                renew(program, (i, component), world, changed, known, limits);
            }
        }
    }

    pub(crate) fn refresh_all(
        &self,
        program: &Program,
        world: &mut World,
        known: &mut ViewStatus,
        limits: Limits,
    ) {
        for (i, component) in self.components.iter().enumerate() {
            if self.live.get(i) == Some(&true) {
                renew(
                    program,
                    (i, component),
                    world,
                    &mut BTreeSet::new(),
                    known,
                    limits,
                );
            }
        }
    }

    /// Computes the on-demand views that these relations need.
    ///
    /// # Errors
    /// One of the views is unavailable.
    pub(crate) fn demand(
        &self,
        program: &Program,
        world: &mut World,
        mut needed: BTreeSet<RelId>,
        known: &ViewStatus,
        limits: Limits,
    ) -> Result<(), String> {
        let wanted = reached(&self.components, &mut needed);
        if let Some(why) = needed.iter().find_map(|rel| known.off.get(rel)) {
            return Err(why.clone());
        }
        for (i, component) in self.components.iter().enumerate() {
            if wanted.get(i) == Some(&true) && self.live.get(i) == Some(&false) {
                compute(program, component, world, &mut BTreeSet::new(), limits)?;
            }
        }
        Ok(())
    }

    /// The reason, if a body depends on an unavailable view.
    pub(crate) fn why_unknown(&self, body: &[Term], known: &ViewStatus) -> Option<String> {
        if known.off.is_empty() {
            return None;
        }
        let mut needed = reads(body).into_iter().map(|(rel, _)| rel).collect();
        reached(&self.components, &mut needed);
        needed.iter().find_map(|rel| known.off.get(rel)).cloned()
    }
}

/// Recomputes a component if its inputs are available.
fn renew(
    program: &Program,
    (i, component): (usize, &Component),
    world: &mut World,
    changed: &mut BTreeSet<RelId>,
    known: &mut ViewStatus,
    limits: Limits,
) {
    let heads = || component.heads.iter().copied();
    let was_off = heads().any(|h| known.off.remove(&h).is_some());
    let why = component
        .reads
        .iter()
        .find_map(|r| known.off.get(r).cloned());
    let outcome = match why {
        Some(why) => Err((Errors::new(), why)),
        None => compute(program, component, world, changed, limits).map_err(|why| {
            let rules = component
                .rules
                .iter()
                .filter_map(|id| rule_of(program, *id));
            (rules.map(|r| (r.name.clone(), why.clone())).collect(), why)
        }),
    };
    let is_off = outcome.is_err();
    let errors = outcome.unwrap_or_else(|(errors, why)| {
        known.off.extend(heads().map(|h| (h, why.clone())));
        errors
    });
    known.errors.insert(i, errors);
    if was_off != is_off {
        changed.extend(heads());
    }
}

pub(crate) fn ids(program: &Program) -> impl Iterator<Item = RelId> {
    (0..).map(RelId).zip(&program.relations).map(|(id, _)| id)
}

pub(crate) fn cycle(program: &Program, rule: RuleId) -> RunError {
    let name = rule_of(program, rule).map_or_else(String::new, |r| r.name.clone());
    RunError::plan(&name, "it is recursive through negation or aggregation")
}

pub(crate) fn rule_of(program: &Program, id: RuleId) -> Option<&Rule> {
    program.rules.get(id.0 as usize)
}

/// Which components are needed for these relations.
fn reached(components: &[Component], needed: &mut BTreeSet<RelId>) -> Vec<bool> {
    let mut out: Vec<bool> = components
        .iter()
        .rev()
        .map(|component| {
            let wanted = !component.heads.is_disjoint(needed);
            if wanted {
                needed.extend(component.reads.iter().copied());
            }
            wanted
        })
        .collect();
    out.reverse();
    out
}

/// Computes a component's least fixpoint. If it does not converge, restores the previous rows.
fn compute(
    program: &Program,
    component: &Component,
    world: &mut World,
    changed: &mut BTreeSet<RelId>,
    limits: Limits,
) -> Result<Errors, String> {
    let before: Vec<(RelId, BTreeSet<Tuple>)> = component
        .heads
        .iter()
        .map(|h| (*h, rel(world, *h).rows.clone()))
        .collect();
    component
        .heads
        .iter()
        .for_each(|h| put(world, *h, BTreeSet::new()));
    let is_kept = |h: &RelId| matches!(program.relation(*h).kind, RelKind::View { kept: true, .. });
    let (max_rounds, max_rows) = match component.heads.iter().all(is_kept) {
        true => (limits.rounds, u64::MAX),
        false => (limits.rows, limits.rows),
    };
    let mut rounds = 0_u64;
    let errors = loop {
        let mut errors = Errors::new();
        let derived = round(program, component, world, &mut errors);
        let mut moved = false;
        let mut rows = 0_u64;
        for (head, new) in derived {
            rows += new.len() as u64;
            if rel(world, head).rows != new {
                moved = true;
                put(world, head, new);
            }
        }
        rounds += 1;
        if !moved || !component.recursive() {
            break errors;
        }
        if rows > max_rows || rounds > max_rounds {
            before.into_iter().for_each(|(h, rows)| put(world, h, rows));
            return Err(restless(program, &component.heads, max_rounds));
        }
    };
    changed.extend(
        before
            .into_iter()
            .filter(|(h, old)| rel(world, *h).rows != *old)
            .map(|(h, _)| h),
    );
    Ok(errors)
}

/// Applies a component's rules and facts once.
fn round(
    program: &Program,
    component: &Component,
    world: &World,
    errors: &mut Errors,
) -> BTreeMap<RelId, BTreeSet<Tuple>> {
    let mut out: BTreeMap<RelId, BTreeSet<Tuple>> = component
        .heads
        .iter()
        .map(|h| (*h, BTreeSet::new()))
        .collect();
    let solver = Solver {
        world,
        functions: &program.functions,
    };
    for fact in &program.facts {
        if let Some(rows) = out.get_mut(&fact.rel) {
            rows.insert(fact.row.as_slice().into());
        }
    }
    for rule in component
        .rules
        .iter()
        .filter_map(|id| rule_of(program, *id))
    {
        out.entry(rule.head.rel)
            .or_default()
            .extend(tuples(program, rule, &solver, errors));
    }
    for (head, rows) in &mut out {
        let relation = program.relation(*head);
        if relation.has_lattice() {
            let mut best = BTreeMap::new();
            merge_rows(relation, rows.iter(), &mut best);
            *rows = best.into_values().map(Tuple::from).collect();
        }
    }
    out
}
