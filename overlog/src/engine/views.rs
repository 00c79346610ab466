//! Kept views as dataflows: joins, anti-joins, aggregates and recursion are differential
//! dataflow's own operators on the arrangements of what a view reads.
//!
//! A dataflow's memory, and its time for large changes, go mostly to its own arrangements, so it builds few of them.
//! The first join of a rule uses existing arrangements on both sides if their keys match. A later join arranges the
//! intermediate result, with only the variables that are still needed. Atoms are joined in the order in which they are
//! written. A negation is a join in which the rows that have a partner cancel.
//!
//! A change steps only the dataflows downstream of it. All inputs of a view advance together, because one lagging
//! frontier would stall its joins.

mod aggregate;
mod batches;
mod binding;
mod body;
mod by_key;
mod complete;
mod continuous;
mod count;
mod forest;
mod join;
mod local;
mod merge;
mod monotone;
mod operators;
mod pacing;
mod pattern;
mod recursion;
mod rollup;
mod sink;
mod totals;
mod variables;
mod window;

use crate::engine::spine::{RowTrace, Tick};
use crate::engine::statistics::DataflowMeter;
use crate::engine::tables::arrange_by;
use crate::ir::{Program, RelId};
use crate::plan::graph::read_by;
use crate::plan::rollup::Rollup;
use crate::plan::{IndexId, Indexes};
use body::{Builder, rules_of};
pub(crate) use by_key::Backfill;
use by_key::ByKey;
pub(crate) use complete::{Complete, Inputs};
use count::TableCount;
pub(crate) use merge::{merge_rows, merge_value};
use recursion::{Named, has_lattice, recursive_views};
use rollup::Deferral;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use timely::dataflow::Scope;
use timely::worker::Worker;

pub(crate) use batches::for_each_update;
pub(crate) use continuous::render_continuous;
pub(crate) use pacing::Backlogs;
pub(crate) use sink::Sink;

/// The dataflow of one view, or of views that depend on one another.
pub(crate) struct ViewFlow {
    /// The views.
    pub members: Vec<RelId>,
    /// The input relations, excluding `members`.
    pub reads: BTreeSet<RelId>,
    uppers: Vec<batches::Upper>,
    pub(crate) meter: Rc<DataflowMeter>,
    /// Set for a rollup.
    pub(crate) deferral: Option<Rc<Deferral>>,
    /// Set for a view that is evaluated by key.
    pub(crate) backfill: Option<Rc<Backfill>>,
}

impl ViewFlow {
    /// Whether the arrangements reflect all changes before `now`.
    pub(crate) fn done(&self, now: Tick) -> bool {
        self.uppers.iter().all(|upper| upper.get() >= now)
    }

    /// Installs the dataflow for a component of kept views and adds its traces. `rounds` is the iteration limit if the
    /// component is recursive.
    pub(crate) fn install(
        worker: &mut Worker,
        program: &Program,
        members: &[RelId],
        rounds: Option<u64>,
        indexes: &Indexes,
        traces: &mut BTreeMap<IndexId, RowTrace<Tick>>,
        sink: &Sink,
    ) -> Result<ViewFlow, (String, String)> {
        let mut uppers = Vec::new();
        let mut outside = read_by(rules_of(program, members));
        outside.retain(|r| !members.contains(r));
        let rollup = members.first().and_then(|rel| Rollup::of(program, *rel));
        if let Some(rollup) = &rollup {
            outside.remove(&rollup.closure);
            outside.insert(rollup.parents.rel);
        }
        let deferral = rollup.as_ref().map(Deferral::new);
        let mut backfill = None;
        let meter = Rc::<DataflowMeter>::default();
        let name = |rel: &RelId| program.relation(*rel).name.as_str();
        let names = Vec::from_iter(members.iter().map(name)).join(", ");
        let made = meter.install::<Tick, _>(worker, &names, |scope| {
            let mut import = |id: IndexId| {
                let trace = traces.get_mut(&id)?;
                let label = format!("Import {}", name(&indexes.get(id).rel));
                Some(trace.import_named(scope, &label))
            };
            let results = if let Some(rounds) = rounds {
                let wholes = outside
                    .iter()
                    .filter_map(|rel| Some((*rel, body::rows_of(*rel, indexes, &mut import)?)))
                    .collect();
                recursive_views(
                    scope,
                    (program, indexes),
                    members,
                    (wholes, None),
                    (sink, rounds),
                )?
            } else {
                let mut builder = Builder::new(scope, (program, indexes), &mut import, sink);
                if let Some(count) = TableCount::of(program, members) {
                    let (traces, upper) = builder.count(&count)?;
                    uppers.push(upper);
                    return Ok(traces);
                }
                let mut results = Vec::new();
                for rel in members {
                    let rows = match rollup.as_ref().zip(deferral.clone()) {
                        Some((rollup, deferral)) => builder.rollup(rollup, deferral)?,
                        None => match ByKey::of(program, indexes, members) {
                            Some(plan) => {
                                builder.by_key(plan, Rc::clone(backfill.insert(Rc::default())))?
                            }
                            None => builder.view(*rel)?,
                        },
                    };
                    results.push((*rel, rows));
                }
                results
            };
            let mut exported = BTreeMap::new();
            for (rel, rows) in results {
                for (at, id) in indexes.of(rel).iter().enumerate() {
                    let arranged = arrange_by(rows.clone(), indexes.get(*id));
                    exported.insert(*id, arranged.trace.clone());
                    // Opposite changes have cancelled in the arrangement, but not in `rows`.
                    let report = || (sink.clone(), rel, indexes.get(*id).order.clone());
                    uppers.push(batches::probe(arranged, (at == 0).then(report)));
                }
            }
            Ok::<_, (String, String)>(exported)
        })?;
        traces.extend(made);
        Ok(ViewFlow {
            members: members.to_vec(),
            reads: outside,
            uppers,
            meter,
            deferral,
            backfill,
        })
    }
}

/// Builds the dataflow that evaluates a component of views once. Each of their rows is produced once, on one worker.
/// `rounds` is the iteration limit if the component is recursive.
pub(crate) fn evaluate_once<'scope>(
    scope: Scope<'scope, Tick>,
    program: &Program,
    (members, rounds): (&[RelId], Option<u64>),
    inputs: &Inputs,
    sink: &Sink,
) -> Result<Named<'scope>, (String, String)> {
    let known = (program, &Indexes::default());
    if let Some(rounds) = rounds {
        let inputs = (BTreeMap::new(), Some(inputs));
        let results = recursive_views(scope, known, members, inputs, (sink, rounds))?;
        let retracts = has_lattice(program, members);
        let net = |(rel, rows)| {
            (
                rel,
                if retracts {
                    operators::distinct(rows)
                } else {
                    rows
                },
            )
        };
        return Ok(results.into_iter().map(net).collect());
    }
    let import = &mut |_| None;
    let mut builder = Builder {
        complete: Some(inputs),
        is_monotone: true,
        ..Builder::new(scope, known, import, sink)
    };
    let view = |rel: &RelId| Ok((*rel, builder.view(*rel)?));
    members.iter().map(view).collect()
}
