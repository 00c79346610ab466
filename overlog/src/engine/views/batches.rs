//! Operators that read the batches of an arrangement in place, without first copying their rows into a collection.
//!
//! With differential's `flat_map_ref`, `olg run` takes 3 to 5% more CPU time to load a million rows into two views.

use super::pattern::{Pattern, Values};
use super::sink::Sink;
use crate::engine::spine::{Batch, Diff, RowArranged, Tick};
use crate::engine::tables::restore_order;
use crate::ir::RelId;
use crate::packed::{EMPTY, Row};
use differential_dataflow::lattice::Lattice;
use differential_dataflow::trace::implementations::BatchContainer;
use differential_dataflow::{AsCollection, VecCollection};
use std::cell::Cell;
use std::rc::Rc;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::Operator;
use timely::progress::Timestamp;

/// The rows of an arrangement that match a pattern, which has the arrangement's column order.
pub(super) struct Matches<'scope, T: Timestamp + Lattice> {
    pub(super) arranged: RowArranged<'scope, T>,
    pub(super) pattern: Pattern,
    /// The number of the rule's variables.
    pub(super) width: usize,
}

/// Computes a pair from a binding and the change of its multiplicity.
pub(super) type Mapper = Box<dyn Fn(&Values<'_>, Diff) -> Option<(Row, Row)>>;

impl<'scope, T: Timestamp + Lattice> Matches<'scope, T> {
    pub(super) fn flat_map(self, logic: Mapper) -> VecCollection<'scope, T, (Row, Row), Diff> {
        let (pattern, width, stream) = (self.pattern, self.width, self.arranged.stream);
        let pairs = stream.unary::<CapacityContainerBuilder<Vec<_>>, _, _, _>(
            Pipeline,
            "FlatMap",
            |_, _| {
                move |input, output| {
                    input.for_each(|capability, spans| {
                        let mut session = output.session(&capability);
                        for batch in spans.drain(..).filter_map(|span| span.inner) {
                            for_each_match(&batch, &pattern, width, |values, time, diff| {
                                if let Some(pair) = logic(values, diff) {
                                    session.give((pair, time.clone(), diff));
                                }
                            });
                        }
                    });
                }
            },
        );
        pairs.as_collection()
    }
}

pub(super) fn for_each_match<T: Timestamp + Lattice>(
    batch: &Batch<T>,
    pattern: &Pattern,
    width: usize,
    mut each: impl FnMut(&Values<'_>, &T, Diff),
) {
    let mut values: Values<'_> = vec![&[]; width];
    for_each_update(batch, |key, val, time, diff| {
        values.fill(&[]);
        if pattern.bind(key, val, &mut values) {
            each(&values, time, diff);
        }
    });
}

pub(crate) fn for_each_update<'b, T: Timestamp + Lattice>(
    batch: &'b Batch<T>,
    mut each: impl FnMut(&'b [u8], &'b [u8], &T, Diff),
) {
    for (at, key) in keys(batch) {
        updates(batch, at).for_each(|(val, time, diff)| each(key, val, time, diff));
    }
}

/// Binds the updates of a key, and adds up consecutive ones that bind the same values. An update of a column that the
/// pattern ignores therefore has no match.
pub(super) fn for_each_net_match<'a, T: Timestamp>(
    pattern: &Pattern,
    key: &'a [u8],
    updates: impl Iterator<Item = (&'a [u8], &'a T, Diff)>,
    [held, next]: &mut [Values<'a>; 2],
    mut each: impl FnMut(&Values<'a>, &T, Diff),
) {
    let mut pending: Option<(&T, Diff)> = None;
    for (val, time, diff) in updates {
        next.fill(EMPTY);
        if !pattern.bind(key, val, next) {
            continue;
        }
        pending = match pending {
            Some((at, sum)) if at == time && next == held => {
                (sum + diff != 0).then_some((at, sum + diff))
            }
            other => {
                if let Some((at, sum)) = other {
                    each(held, at, sum);
                }
                std::mem::swap(held, next);
                Some((time, diff))
            }
        };
    }
    if let Some((at, sum)) = pending {
        each(held, at, sum);
    }
}

/// The keys of a batch, with their positions.
pub(super) fn keys<T: Timestamp + Lattice>(
    batch: &Batch<T>,
) -> impl Iterator<Item = (usize, &[u8])> {
    let keys = &batch.storage.keys;
    (0..keys.len()).map(|at| (at, keys.index(at)))
}

/// The updates of the key at a position.
pub(super) fn updates<T: Timestamp + Lattice>(
    batch: &Batch<T>,
    key: usize,
) -> impl Iterator<Item = (&[u8], &T, Diff)> {
    let (start, end) = batch.storage.vals.bounds(key);
    updates_of_values(batch, start..end)
}

/// The updates of the values at some positions.
pub(super) fn updates_of_values<T: Timestamp + Lattice>(
    batch: &Batch<T>,
    values: std::ops::Range<usize>,
) -> impl Iterator<Item = (&[u8], &T, Diff)> {
    let (vals, updates) = (&batch.storage.vals, &batch.storage.upds);
    values.flat_map(move |val| {
        let (start, end) = updates.bounds(val);
        (start..end).map(move |update| {
            let (time, diff) = updates.get_abs(update);
            (vals.get_abs(val), time, *diff)
        })
    })
}

/// The time before which an arrangement of a view is complete.
pub(super) type Upper = Rc<Cell<Tick>>;

/// Where the changes of a view go, and the column order of the arrangement that they come from.
pub(super) type Report = (Sink, RelId, Vec<usize>);

/// Follows the progress of a view's arrangement, and reports its changes if asked to.
///
/// A batch tells how far the arrangement is complete one step before the frontier does.
pub(super) fn probe(arranged: RowArranged<'_, Tick>, report: Option<Report>) -> Upper {
    let upper = Upper::default();
    let shared = Rc::clone(&upper);
    let advance = move |frontier: &[Tick]| {
        shared.set(shared.get().max(*frontier.first().unwrap_or(&Tick::MAX)));
    };
    let stream = arranged.stream;
    stream.sink(Pipeline, "Probe", move |(input, frontier)| {
        input.for_each(|_, spans| {
            for span in spans.drain(..) {
                if let Some(((sink, rel, order), batch)) = report.as_ref().zip(span.inner.as_ref())
                {
                    let mut changes = sink.changes.borrow_mut();
                    for_each_update(batch, |key, val, _, diff| {
                        changes.push((*rel, restore_order(key, val, order), diff));
                    });
                }
                advance(span.upper().elements());
            }
        });
        advance(&frontier.frontier());
    });
    upper
}
