//! Splits a clause into cases, one for each rule of a view that it reads, so that the view's rows are never stored and
//! each case gets its own join order.

use super::catalog::{Catalog, MAX_TERMS, joined};
use super::clause::{Clause, atoms, size};
use super::context::Context;
use super::hints::ViewHint;
use super::rewrite::removed;
use crate::ir::{RelId, Term};
use crate::plan::graph::reads_through;
use std::rc::Rc;

/// Further atoms are read as ordinary views, because each case has to be planned.
const MAX_CASES: usize = 36;

impl Catalog {
    /// Splits a clause at its first atom that allows it.
    fn split(&self, clause: &Clause) -> Option<Vec<Rc<Clause>>> {
        clause.body.iter().enumerate().find_map(|(at, term)| {
            let atom = match term {
                Term::Atom(atom) if ViewHint::Cases.is_on(&self.program, atom.rel) => atom,
                _ => return None,
            };
            let view = (self.view(atom.rel)).filter(|v| !v.recursive && v.facts.is_empty())?;
            let case = |rule: &Rc<Clause>| {
                let mut case = clause.clone();
                *case.body.get_mut(at)? = removed();
                let terms = self.substitution(
                    (atom, rule),
                    &joined(&case.body),
                    Rc::make_mut(&mut case.names),
                    &mut MAX_TERMS.saturating_sub(size(&clause.body)),
                )?;
                case.body.extend(terms);
                // The cases share their groups, so the aggregates must stay as they are.
                Some(Rc::new(Clause {
                    head: clause.head.clone(),
                    is_case: true,
                    ..self.rewrite(case)
                }))
            };
            view.clauses.iter().map(case).collect()
        })
    }
}

impl Context {
    /// Clauses with the same head that together have each binding of a clause once.
    pub(super) fn cases(&self, clause: &Rc<Clause>) -> Vec<Rc<Clause>> {
        let (mut cases, mut at) = (vec![Rc::clone(clause)], 0);
        while let Some(case) = cases.get(at).filter(|_| !self.catalog.incremental) {
            match self.catalog.split(case) {
                Some(parts) if cases.len() + parts.len() <= MAX_CASES => {
                    self.meter.charge(parts.len() * size(&case.body));
                    let is_possible = |part: &Rc<Clause>| !self.reads_empty_relation(part);
                    cases.splice(at..=at, parts.into_iter().filter(is_possible));
                }
                _ => at += 1,
            }
        }
        cases
    }

    fn reads_empty_relation(&self, clause: &Clause) -> bool {
        atoms(&clause.body).any(|atom| self.existing(atom.rel).is_some_and(|t| t.len() == 0))
    }

    /// Evaluates the views with [`ViewHint::EvaluatedFirst`] that a clause reads.
    pub(super) async fn evaluate_first(&self, clause: &Clause) -> Result<(), String> {
        let program = &self.catalog.program;
        let is_first = |rel: &RelId| ViewHint::EvaluatedFirst.is_on(program, *rel);
        if !((0..).map(RelId).take(program.relations.len())).any(|rel| is_first(&rel)) {
            return Ok(());
        }
        for rel in reads_through(program, &clause.body) {
            if is_first(&rel) && self.existing(rel).is_none() {
                self.materialize(rel).await?;
                self.plans.take();
                self.estimates.take();
            }
        }
        Ok(())
    }
}
