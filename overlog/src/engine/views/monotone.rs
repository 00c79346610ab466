//! Operators for views that are evaluated once, on complete inputs.
//!
//! No row is ever retracted there, so these operators wait for no frontier and keep no history. A join looks its
//! bindings up in a shared index, and duplicates are removed by a hash set.
//!
//! The first workload of `benches/datalog.py` takes 4.4 times as long with differential's reduction in place of that
//! set, and 1.5 times as long with a join of arrangements.

use super::batches::updates;
use super::complete::Index;
use super::pattern::{Pattern, Values};
use crate::engine::spine::{Diff, hash};
use crate::engine::tables::{Rows, route};
use crate::packed::{self, Row};
use differential_dataflow::AsCollection;
use differential_dataflow::lattice::Lattice;
use hashbrown::HashSet;
use std::collections::VecDeque;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::Operator;
use timely::dataflow::operators::{CapabilitySet, Exchange};
use timely::progress::Timestamp;

/// An operator pauses after this many rows of output, so that the next one consumes them while they are cached.
const STEP_ROWS: usize = 8_192;
/// The number of input rows between two checks of that limit.
const GROUP_ROWS: usize = 64;

type Updates<T> = Vec<(Row, T, Diff)>;

/// Drops updates as they arrive.
type Admit<T> = Box<dyn FnMut(&mut Updates<T>)>;

/// Moves or maps a group of updates to the output.
type Step<T> = Box<dyn FnMut(&mut Updates<T>, &mut Updates<T>)>;

/// A join or anti-join with a complete relation.
pub(super) struct Lookup {
    pub(super) left: Pattern,
    /// Builds the key from a binding.
    pub(super) key: Pattern,
    pub(super) index: Index,
    /// The columns after the key. `None` for an anti-join.
    pub(super) right: Option<Pattern>,
    pub(super) output: Pattern,
    /// The number of the rule's variables.
    pub(super) width: usize,
}

impl Lookup {
    pub(super) fn render<T: Timestamp + Lattice>(self, left: Rows<'_, T>) -> Rows<'_, T> {
        let step: Step<T> = Box::new(move |rows, out| self.extend(rows, out));
        paced("Lookup", left, Box::new(|_| ()), step)
    }

    fn extend<T: Timestamp>(&self, rows: &Updates<T>, out: &mut Updates<T>) {
        let mut own: Values<'_> = vec![&[]; self.width];
        let (mut both, mut key) = (own.clone(), Vec::new());
        for (row, time, diff) in rows {
            own.fill(&[]);
            if !self.left.bind(row.as_bytes(), &[], &mut own) {
                continue;
            }
            key.clear();
            self.key.write(&own, &mut key);
            let batch = self.index.as_ref().as_ref();
            let found = batch.and_then(|b| Some((b, b.storage.keys.find(hash(&key), &key)?)));
            match (found, &self.right) {
                (None, None) => out.push((self.output.row(&own), time.clone(), *diff)),
                (Some((batch, at)), Some(right)) => {
                    for (val, ..) in updates(batch, at) {
                        both.copy_from_slice(&own);
                        if right.bind(val, &[], &mut both) {
                            out.push((self.output.row(&both), time.clone(), *diff));
                        }
                    }
                }
                _ => {}
            }
        }
    }
}

/// Rows of one relation. Short ones are stored in the tables themselves, which saves a cache miss.
#[derive(Default)]
struct RowSet {
    short: HashSet<u64>,
    medium: HashSet<u128>,
    long: HashSet<Row>,
}

impl RowSet {
    /// Returns whether the row is new. No row is a prefix of another, so padding keeps them distinct.
    #[inline]
    fn insert(&mut self, row: &Row) -> bool {
        let bytes = row.as_bytes();
        match bytes.len() {
            ..=8 => self
                .short
                .insert(bytes.iter().rfold(0, |n, b| n << 8 | u64::from(*b))),
            9..=16 => self
                .medium
                .insert(bytes.iter().rfold(0, |n, b| n << 8 | u128::from(*b))),
            _ => !self.long.contains(row) && self.long.insert(row.clone()),
        }
    }
}

/// Passes each row on once. Workers divide the rows by the `partitioned_by` column, or else by all columns.
pub(super) fn distinct<T: Timestamp + Lattice>(
    mut rows: Rows<'_, T>,
    partitioned_by: Option<usize>,
) -> Rows<'_, T> {
    if rows.inner.scope().peers() > 1 {
        let exchanged = rows.inner.exchange(move |(row, ..)| {
            let value = |column| packed::ListItems(row.as_bytes()).nth(column);
            route(partitioned_by.and_then(value).unwrap_or(row.as_bytes()))
        });
        rows = exchanged.as_collection();
    }
    let mut seen = RowSet::default();
    let admit = move |updates: &mut Updates<T>| {
        updates.retain_mut(|(row, _, diff)| {
            *diff = 1;
            seen.insert(row)
        });
    };
    paced(
        "Distinct",
        rows,
        Box::new(admit),
        Box::new(|rows, out| out.append(rows)),
    )
}

/// Filters updates as they arrive, and then processes them in that order, a bounded number at a time.
fn paced<'scope, T: Timestamp + Lattice>(
    name: &str,
    rows: Rows<'scope, T>,
    mut admit: Admit<T>,
    mut step: Step<T>,
) -> Rows<'scope, T> {
    let scope = rows.inner.scope();
    let results = rows
        .inner
        .unary::<CapacityContainerBuilder<Updates<T>>, _, _, _>(Pipeline, name, |_, info| {
            let activator = scope.activator_for(info.address);
            let (mut queue, mut held) = (VecDeque::new(), CapabilitySet::new());
            move |input, output| {
                input.for_each(|capability, updates| {
                    admit(updates);
                    if !updates.is_empty() {
                        let earliest = capability.retain_stamp(0);
                        earliest.iter().for_each(|time| held.insert(time.clone()));
                        queue.extend(updates.drain(..));
                    }
                });
                let (mut group, mut out) = (Vec::new(), Vec::new());
                while out.len() < STEP_ROWS && !queue.is_empty() {
                    group.clear();
                    group.extend(queue.drain(..GROUP_ROWS.min(queue.len())));
                    step(&mut group, &mut out);
                }
                if !out.is_empty() {
                    output.session(&held).give_container(&mut out);
                }
                match queue.is_empty() {
                    true => held = CapabilitySet::new(),
                    false => activator.activate(),
                }
            }
        });
    results.as_collection()
}
