//! The dataflow of a view that compares rows with others of the same key, such as a block with its replicas.
//!
//! Joins and reductions would store a result for every key, although such a view usually lists only exceptions. This
//! operator stores nothing: it evaluates the rule on the old and the new rows of each changed key.
//!
//! A view that may lag is *backfilled*: it ignores changes until it is first read, or until its host asks for it, and
//! then evaluates each key once. While the tables are being loaded, every key would otherwise be an exception at first.
//!
//! With differential's joins and reductions instead, a NameNode with 100,000 blocks takes 3 times the CPU time to
//! restart and take in their reports, and these views keep 16 MiB instead of nothing.

mod body;

use super::batches::{keys, updates};
use super::body::{Bindings, Builder, Failed, rules_of};
use super::pattern::Pattern;
use super::variables::{derives_once, head_vars, width};
use crate::engine::search::partition;
use crate::engine::spine::{Batch, Diff, RowTrace, Tick};
use crate::engine::tables::Rows;
use crate::ir::{Program, RelId, Rule};
use crate::packed::Row;
use crate::plan::Indexes;
use body::{Body, Group, Version};
use differential_dataflow::AsCollection;
use differential_dataflow::trace::TraceReader;
use differential_dataflow::trace::implementations::BatchContainer;
use std::cell::Cell;
use std::rc::Rc;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::Concatenate;
use timely::dataflow::operators::generic::Operator;
use timely::progress::frontier::AntichainRef;

type Batches = Vec<Rc<Batch<Tick>>>;

/// The most keys that a backfill collects at once.
const BACKFILL_CHUNK: usize = 16_384;

/// Controls the first evaluation of a view.
#[derive(Default)]
pub(crate) struct Backfill {
    /// The number of keys to evaluate when the view next advances.
    pub(crate) budget: Cell<usize>,
    pub(crate) is_done: Cell<bool>,
}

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
    pub(super) fn by_key(
        &mut self,
        plan: ByKey<'_>,
        backfill: Rc<Backfill>,
    ) -> Result<Rows<'scope, Tick>, Failed> {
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
            backfill,
            filled_to: Vec::new(),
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
    backfill: Rc<Backfill>,
    /// Until the backfill is done, the output reflects only the keys before this one.
    filled_to: Vec<u8>,
}

impl State {
    /// Emits the effect of the changes before `frontier`.
    fn advance(&mut self, changes: &Batches, frontier: Tick, emit: &mut dyn FnMut(Row, Diff)) {
        if key_count(&self.smallest_required_input()) > 0 {
            let is_filled = |key: &&[u8]| self.backfill.is_done.get() || **key < *self.filled_to;
            let changed = changes
                .iter()
                .flat_map(|batch| keys(batch).map(|(_, key)| key).take_while(is_filled));
            self.compare(&distinct(changed), self.done, frontier, emit);
        }
        let mut budget = self.backfill.budget.take();
        while budget > 0 && !self.backfill.is_done.get() {
            let count = budget.min(BACKFILL_CHUNK);
            self.fill(count, frontier, emit);
            budget -= count;
        }
        self.done = frontier;
        for trace in &mut self.traces {
            // The next changes must stay distinguishable from these.
            trace.set_logical_compaction(AntichainRef::new(&[frontier - 1]));
            trace.set_physical_compaction(AntichainRef::new(&[frontier]));
        }
    }

    /// Batches that have every key with an old or a new match.
    fn smallest_required_input(&self) -> Batches {
        let traces = (self.body.required_inputs()).filter_map(|at| self.traces.as_slice().get(at));
        let all = traces.map(batches_of);
        all.min_by_key(key_count).unwrap_or_default()
    }

    /// Evaluates the next keys for the first time.
    fn fill(&mut self, count: usize, frontier: Tick, emit: &mut dyn FnMut(Row, Diff)) {
        let batches = self.smallest_required_input();
        let mut next = distinct(batches.iter().flat_map(|batch| {
            let keys = &batch.storage.keys;
            let from = partition(0, keys.len(), |at| *keys.index(at) < *self.filled_to);
            (from..keys.len()).take(count + 1).map(|at| keys.index(at))
        }));
        match next.as_slice().get(count) {
            Some(key) => self.filled_to = key.to_vec(),
            None => self.backfill.is_done.set(true),
        }
        next.truncate(count);
        self.compare(&next, 0, frontier, emit);
    }

    /// Emits the difference that the changes from `from` to before `to` make for these keys.
    fn compare(&self, changed: &[&[u8]], from: Tick, to: Tick, emit: &mut dyn FnMut(Row, Diff)) {
        if changed.is_empty() {
            return;
        }
        let stored = Vec::from_iter(self.traces.iter().map(batches_of));
        let mut positions = Vec::from_iter(stored.iter().map(|batches| vec![0; batches.len()]));
        let mut group = Group::new(stored.len());
        let (mut values, mut results) = (vec![&[][..]; self.width], Vec::new());
        for key in changed {
            group.start(key);
            for (input, (batches, positions)) in stored.iter().zip(&mut positions).enumerate() {
                for (batch, position) in batches.iter().zip(positions) {
                    let found = batch.storage.keys.seek(key, position);
                    for (val, time, diff) in found.into_iter().flat_map(|at| updates(batch, at)) {
                        let before = |limit| if *time < limit { diff } else { 0 };
                        group.add(input, val, [before(from), before(to)]);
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

fn batches_of(trace: &RowTrace<Tick>) -> Batches {
    let mut batches = Batches::new();
    trace.map_spans(|span| batches.extend(span.inner.clone()));
    batches
}

fn key_count(batches: &Batches) -> usize {
    batches.iter().map(|batch| batch.storage.keys.len()).sum()
}

fn distinct<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Vec<&'k [u8]> {
    let mut keys = Vec::from_iter(keys);
    // A stable sort merges the sorted runs.
    keys.sort();
    keys.dedup();
    keys
}
