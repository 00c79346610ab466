//! The dataflow of a continuous query, with all the views that it needs.
//!
//! It copies the columns that it uses from shared arrangements and arranges them itself. Its memory is therefore its own,
//! and it is unaffected by the history that the shared arrangements had before it started.

use super::batches::for_each_update;
use super::body::{Builder, Failed, Pairs, rules_of};
use super::recursion::recursive_views;
use super::sink::Sink;
use super::window::window;
use crate::engine::spine::{RowArranged, RowTrace, Tick};
use crate::engine::tables::Rows;
use crate::ir::RelId;
use crate::plan::Indexes;
use crate::plan::continuous::Plan;
use crate::plan::graph::read_by;
use crate::plan::projections::Projection;
use differential_dataflow::AsCollection;
use std::collections::BTreeMap;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::Operator;

/// The result of a plan from the time `since` on. The keys of each trace are the rows of an input. `clock` is empty,
/// and advances with the time.
pub(crate) fn render_continuous<'scope>(
    clock: Pairs<'scope, Tick>,
    plan: &Plan,
    traces: &mut BTreeMap<RelId, RowTrace<Tick>>,
    (since, rounds): (Tick, u64),
    sink: &Sink,
) -> Result<Rows<'scope, Tick>, Failed> {
    let scope = clock.inner.scope();
    let known = (&plan.program, &Indexes::default());
    let import = &mut |_| None;
    let mut builder = Builder {
        window: Some((window, clock.clone())),
        ..Builder::new(scope, known, import, sink)
    };
    for (members, is_recursive) in &plan.components {
        let outside = read_by(rules_of(&plan.program, members));
        for (rel, projection) in plan
            .projections
            .iter()
            .filter(|(rel, _)| outside.contains(rel))
        {
            if builder.wholes.contains_key(rel) {
                continue;
            }
            let (source, projection) = (projection.source, projection.clone());
            let rows = match (traces.get_mut(&source), builder.wholes.get(&source)) {
                (Some(trace), _) => copy(trace.import(scope), projection, since),
                (_, Some(rows)) => rows
                    .clone()
                    .map(move |row| projection.apply(row.as_bytes())),
                _ => continue,
            };
            builder.wholes.insert(*rel, rows.consolidate_stream());
        }
        if *is_recursive {
            let mut inputs = builder.wholes.clone();
            inputs.retain(|rel, _| outside.contains(rel));
            let views = recursive_views(scope, known, members, (inputs, None), (sink, rounds))?;
            builder.wholes.extend(views);
            continue;
        }
        for rel in members {
            builder.is_set = plan.sets.contains(rel);
            let rows = builder.view(*rel)?;
            builder.wholes.insert(*rel, rows);
        }
    }
    let result = builder.wholes.remove(&plan.result);
    let result = result.ok_or_else(|| (String::new(), "the query has no rule".to_owned()))?;
    Ok(result.concat(clock.map(|(row, _)| row)))
}

/// Some columns of an arrangement's keys. Earlier updates are moved to the time `since`.
fn copy(arranged: RowArranged<'_, Tick>, projection: Projection, since: Tick) -> Rows<'_, Tick> {
    let rows = arranged
        .stream
        .unary::<CapacityContainerBuilder<Vec<_>>, _, _, _>(Pipeline, "Project", |_, _| {
            move |input, output| {
                input.for_each(|capability, spans| {
                    let mut session = output.session(&capability);
                    for batch in spans.drain(..).filter_map(|span| span.inner) {
                        for_each_update(&batch, |row, _, time, diff| {
                            session.give((projection.apply(row), since.max(*time), diff));
                        });
                    }
                });
            }
        });
    rows.as_collection()
}
