//! The operator for a comparison with `now()`, whose timestamps are milliseconds since 1970.
//!
//! It knows when each row enters or leaves the window and stores that update until then, so the passing of time costs
//! nothing for the other rows.
//!
//! If future updates wait in differential's arrangement instead, an observer with 100,000 rows in a window needs twice
//! the CPU time for occasional changes.

use super::body::Pairs;
use crate::engine::spine::{Diff, Tick};
use crate::engine::statistics::count_state;
use crate::engine::tables::Rows;
use crate::packed::{self, Row};
use differential_dataflow::AsCollection;
use std::cell::Cell;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::rc::Rc;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::Operator;

const NS_PER_TICK: u64 = 1_000_000;
/// The memory of a scheduled update, without its row.
const ENTRY_BYTES: usize = 64;

/// Updates that take effect later.
#[derive(Default)]
struct Schedule {
    updates: BTreeMap<(Tick, Row), Diff>,
    bytes: usize,
}

impl Schedule {
    fn add(&mut self, time: Tick, row: Row, diff: Diff) {
        let bytes = ENTRY_BYTES + row.as_bytes().len();
        match self.updates.entry((time, row)) {
            Entry::Vacant(entry) => {
                entry.insert(diff);
                self.bytes += bytes;
            }
            Entry::Occupied(entry) if *entry.get() == -diff => {
                entry.remove();
                self.bytes -= bytes;
            }
            Entry::Occupied(mut entry) => *entry.get_mut() += diff,
        }
    }

    fn take_before(&mut self, upper: Tick) -> Option<(Row, Tick, Diff)> {
        let first = self.updates.first_entry();
        let ((time, row), diff) = first.filter(|first| first.key().0 < upper)?.remove_entry();
        self.bytes -= ENTRY_BYTES + row.as_bytes().len();
        Some((row, time, diff))
    }
}

/// Each row is paired with a time in nanoseconds. It is present from then on if it `appears`, and otherwise until then.
pub(super) fn window(pairs: Pairs<'_, Tick>, appears: bool) -> Rows<'_, Tick> {
    let size = Rc::new(Cell::new((0, 0)));
    let gauge = Rc::clone(&size);
    count_state(move || gauge.get());
    let rows = pairs
        .inner
        .unary_frontier::<CapacityContainerBuilder<Vec<_>>, _, _, _>(
            Pipeline,
            "Window",
            |capability, _| {
                let (mut held, mut schedule) = (Some(capability), Schedule::default());
                move |(input, frontier), output| {
                    input.for_each(|capability, updates| {
                        let mut session = output.session(&capability);
                        for ((row, bound), time, diff) in updates.drain(..) {
                            let ns = packed::unpack_int(bound.as_bytes()).unwrap_or(0);
                            let bound = u64::try_from(ns).unwrap_or(0).div_ceil(NS_PER_TICK);
                            match (appears, bound > time) {
                                (true, true) => schedule.add(bound, row, diff),
                                (true, false) => session.give((row, time, diff)),
                                (false, true) => {
                                    schedule.add(bound, row.clone(), -diff);
                                    session.give((row, time, diff));
                                }
                                (false, false) => {}
                            }
                        }
                    });
                    match (frontier.frontier().first(), &mut held) {
                        (Some(upper), Some(capability)) => {
                            let due = std::iter::from_fn(|| schedule.take_before(*upper));
                            output.session(&*capability).give_iterator(due);
                            capability.downgrade(upper);
                        }
                        _ => held = None,
                    }
                    size.set((schedule.updates.len(), schedule.bytes));
                }
            },
        );
    rows.as_collection()
}
