//! The dataflow of a view that compares rows with others of the same key, such as a block with its replicas.
//!
//! Joins and reductions would store a result for every key, although such a view usually lists only exceptions. This
//! operator stores nothing: it evaluates the rule on the old and the new rows of each changed key.

mod body;

use super::batches::{keys, updates};
use super::body::{Bindings, Builder, Failed, rules_of};
use super::pattern::Pattern;
use super::variables::{derives_once, head_vars, width};
use crate::engine::spine::{Batch, Diff, RowTrace, Tick};
use crate::engine::tables::Rows;
use crate::ir::{Program, RelId, Rule};
use crate::packed::Row;
use crate::plan::Indexes;
use body::{Body, Group, Version};
use differential_dataflow::AsCollection;
use differential_dataflow::trace::TraceReader;
use std::rc::Rc;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::Concatenate;
use timely::dataflow::operators::generic::Operator;
use timely::progress::frontier::AntichainRef;

type Batches = Vec<Rc<Batch<Tick>>>;

/// The only rule of a view that is evaluated by key.
pub(super) struct ByKey<'a> {
    rule: &'a Rule,
    body: Body,
}

impl<'a> ByKey<'a> {
    pub(super) fn of(
        program: &'a Program,
        indexes: &Indexes,
        members: &'a [RelId],
    ) -> Option<ByKey<'a>> {
        let [rule] = Vec::from_iter(rules_of(program, members))[..] else {
            return None;
        };
        let is_plain = derives_once(program, rule)
            && !program.relation(rule.head.rel).has_lattice()
            && program.facts.iter().all(|fact| fact.rel != rule.head.rel);
        let body = Body::of(program, indexes, rule).filter(|_| is_plain)?;
        Some(ByKey { rule, body })
    }
}

impl<'scope> Builder<'_, 'scope, Tick> {
    pub(super) fn by_key(&mut self, plan: ByKey<'_>) -> Result<Rows<'scope, Tick>, Failed> {
        let ByKey { rule, body } = plan;
        let (mut streams, mut traces) = (Vec::new(), Vec::new());
        for id in &body.inputs {
            let rel = self.indexes.get(*id).rel;
            let arranged = self.imported(*id);
            let arranged = arranged.ok_or_else(|| self.unreadable(rule, rel))?;
            streams.push(arranged.stream);
            traces.push(arranged.trace);
        }
        let output = Pattern::of_vars(head_vars(rule));
        let mut state = State {
            body,
            output: output.clone(),
            width: width(rule),
            traces,
            done: 0,
        };
        let spans = self.scope.concatenate(streams);
        let rows = spans.unary_frontier::<CapacityContainerBuilder<Vec<_>>, _, _, _>(
            Pipeline,
            "ByKey",
            move |capability, _| {
                let (mut held, mut changes, mut upper) = (Some(capability), Batches::new(), 0);
                move |(input, frontier), output| {
                    input.for_each(|_, spans| {
                        for span in spans.drain(..) {
                            upper = upper.max(span.upper().first().copied().unwrap_or(0));
                            changes.extend(span.inner);
                        }
                    });
                    let Some(&frontier) = frontier.frontier().first() else {
                        held = None;
                        return state.traces.clear();
                    };
                    // Only the latest complete time is ever read, so the changes of all earlier ones are combined.
                    let is_complete = upper <= frontier && state.done < frontier;
                    if let Some(capability) = held.as_mut().filter(|_| is_complete) {
                        let mut session = output.session(&*capability);
                        let mut emit = |row, diff| session.give((row, frontier - 1, diff));
                        state.advance(&std::mem::take(&mut changes), frontier, &mut emit);
                        drop(session);
                        capability.downgrade(&frontier);
                    }
                }
            },
        );
        self.head(rule, Bindings::new(rows.as_collection(), output))
    }
}

struct State {
    body: Body,
    /// The variables of the head.
    output: Pattern,
    width: usize,
    /// Those of [`Body::inputs`].
    traces: Vec<RowTrace<Tick>>,
    /// The output reflects the changes before this time.
    done: Tick,
}

impl State {
    /// Emits the effect of the changes before `frontier`.
    fn advance(&mut self, changes: &Batches, frontier: Tick, emit: &mut dyn FnMut(Row, Diff)) {
        if !changes.is_empty() {
            self.compare(changes, frontier, emit);
        }
        self.done = frontier;
        for trace in &mut self.traces {
            // The next changes must stay distinguishable from these.
            trace.set_logical_compaction(AntichainRef::new(&[frontier - 1]));
            trace.set_physical_compaction(AntichainRef::new(&[frontier]));
        }
    }

    fn compare(&self, changes: &Batches, frontier: Tick, emit: &mut dyn FnMut(Row, Diff)) {
        let changed = changes.iter().flat_map(|batch| keys(batch));
        let mut changed = Vec::from_iter(changed.map(|(_, key)| key));
        // A stable sort merges the sorted runs.
        changed.sort();
        changed.dedup();
        let stored = Vec::from_iter(self.traces.iter().map(|trace| {
            let mut batches = Batches::new();
            trace.map_spans(|span| batches.extend(span.inner.clone()));
            batches
        }));
        let mut positions = Vec::from_iter(stored.iter().map(|batches| vec![0; batches.len()]));
        let mut group = Group::new(stored.len());
        let (mut values, mut results) = (vec![&[][..]; self.width], Vec::new());
        for key in changed {
            group.start(key);
            for (input, (batches, positions)) in stored.iter().zip(&mut positions).enumerate() {
                for (batch, from) in batches.iter().zip(positions) {
                    let found = batch.storage.keys.seek(key, from);
                    for (val, time, diff) in found.into_iter().flat_map(|at| updates(batch, at)) {
                        let before = |limit| if *time < limit { diff } else { 0 };
                        group.add(input, val, [before(self.done), before(frontier)]);
                    }
                }
            }
            group.consolidate();
            for (version, diff) in [(Version::Old, -1), (Version::New, 1)] {
                self.body.run(&group, version, &mut values, &mut |values| {
                    results.push((self.output.row(values), diff));
                });
            }
            differential_dataflow::consolidation::consolidate(&mut results);
            results.drain(..).for_each(|(row, diff)| emit(row, diff));
        }
    }
}
