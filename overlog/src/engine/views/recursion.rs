//! The dataflow of mutually recursive views.

use super::body::Builder;
use super::complete::Inputs;
use super::sink::Sink;
use crate::engine::spine::Tick;
use crate::engine::tables::Rows;
use crate::ir::{Program, RelId};
use crate::plan::Indexes;
use differential_dataflow::AsCollection;
use differential_dataflow::operators::iterate::Variable;
use std::collections::BTreeMap;
use timely::dataflow::Scope;
use timely::dataflow::operators::core::Inspect;
use timely::dataflow::operators::vec::Filter;
use timely::order::Product;

pub(super) type Named<'scope> = Vec<(RelId, Rows<'scope, Tick>)>;

/// A better value of a lattice column retracts the previous one.
pub(super) fn has_lattice(program: &Program, members: &[RelId]) -> bool {
    members
        .iter()
        .any(|rel| program.relation(*rel).has_lattice())
}

/// Computes mutually recursive views as a fixpoint in a nested scope.
///
/// Changes in the last permitted iteration are recorded but not fed back. Convergence therefore depends only on the
/// current inputs, so all replicas agree on it and a view recovers as soon as its inputs allow.
pub(super) fn recursive_views<'scope>(
    scope: Scope<'scope, Tick>,
    (program, indexes): (&Program, &Indexes),
    members: &[RelId],
    (outside, complete): (BTreeMap<RelId, Rows<'scope, Tick>>, Option<&Inputs>),
    (sink, rounds): (&Sink, u64),
) -> Result<Named<'scope>, (String, String)> {
    scope.iterative::<u64, _, _>(|inner| {
        let mut wholes: BTreeMap<RelId, Rows<'_, Product<Tick, u64>>> = outside
            .into_iter()
            .map(|(rel, rows)| (rel, rows.enter(inner)))
            .collect();
        let mut variables = Vec::new();
        for rel in members {
            let (variable, rows) = Variable::new(inner, Product::new(Default::default(), 1));
            wholes.insert(*rel, rows);
            variables.push((*rel, variable));
        }
        // Inputs enter the nested scope as collections, not arrangements.
        let import = &mut |_| None;
        let mut builder = Builder {
            wholes,
            complete,
            is_monotone: complete.is_some() && !has_lattice(program, members),
            is_recursive: true,
            ..Builder::new(inner, (program, indexes), import, sink)
        };
        let mut results = Vec::new();
        for (rel, variable) in variables {
            let noted = sink.clone();
            let rows = builder.view(rel)?.inner.inspect(move |(row, time, diff)| {
                if time.inner >= rounds {
                    noted.note_diverged(rel, row, *diff);
                }
            });
            let fed_back = rows.clone().filter(move |(_, time, _)| time.inner < rounds);
            variable.set(fed_back.as_collection());
            results.push((rel, rows.as_collection().leave(scope)));
        }
        Ok(results)
    })
}
