//! The access patterns of joins in kept views.

use crate::ir::{Program, RelId, Term, VarId};
use crate::plan::operands::bound_columns;
use crate::plan::order;
use crate::plan::rollup::Rollup;
use std::collections::BTreeSet;

/// Calls `note` with the relation and key columns of each join in a kept view.
pub(crate) fn join_needs(
    program: &Program,
    kept: impl Fn(RelId) -> bool,
    note: &mut dyn FnMut(RelId, BTreeSet<usize>),
) {
    for rule in program.view_rules().filter(|rule| kept(rule.head.rel)) {
        let mut bound = BTreeSet::new();
        let terms = match Rollup::of(program, rule.head.rel) {
            Some(rollup) => rollup.terms,
            None => rule.body.iter().collect(),
        };
        note_joins(program, &terms, &mut bound, note);
    }
}

fn note_joins(
    program: &Program,
    terms: &[&Term],
    bound: &mut BTreeSet<VarId>,
    note: &mut dyn FnMut(RelId, BTreeSet<usize>),
) {
    let Ok(ordered) = order::order_for_dataflow(program, terms, bound) else {
        return;
    };
    for term in ordered {
        match term {
            Term::Atom(a) => {
                let known = bound_columns(a, bound);
                // The first atom is read whole, even if it has constants.
                if program.relation(a.rel).is_arranged() && !known.is_empty() && !bound.is_empty() {
                    note(a.rel, known);
                }
            }
            Term::Agg { body, outer, .. } => {
                let mut inner: BTreeSet<VarId> = outer.iter().copied().collect();
                note_joins(program, &body.iter().collect::<Vec<_>>(), &mut inner, note);
            }
            _ => {}
        }
        order::binds(term, bound);
    }
}
