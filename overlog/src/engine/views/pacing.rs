//! Bounds the work that the operators of a continuous query do in one step of their worker.
//!
//! Other queries, cancellation and the memory budget get their turn only between steps. An operator that can multiply
//! its input therefore stops after a fixed amount of work. It also waits while a later operator has a backlog, so that
//! rows do not pile up between them.

use crate::engine::spine::Diff;
use crate::engine::tables::Rows;
use crate::packed::Row;
use differential_dataflow::AsCollection;
use differential_dataflow::lattice::Lattice;
use std::cell::RefCell;
use std::collections::VecDeque;
use std::rc::Rc;
use timely::container::CapacityContainerBuilder;
use timely::dataflow::channels::pact::Pipeline;
use timely::dataflow::operators::generic::Operator;
use timely::progress::Timestamp;

/// The bytes that [`Throttle::flat_map`] computes in one step.
const STEP_BYTES: usize = 8 << 20;
/// What a row counts in addition to its length.
const ROW_BYTES: usize = 64;

/// Whether each operator of a dataflow has a backlog, in the order in which they were built.
#[derive(Clone, Default)]
pub(crate) struct Backlogs(Rc<RefCell<Vec<bool>>>);

/// One operator's entry in [`Backlogs`].
#[derive(Clone)]
pub(super) struct Throttle {
    backlogs: Backlogs,
    position: usize,
}

/// Computes the rows for one input row, and adds the bytes of any intermediate values to the count.
pub(super) type Expander = Box<dyn Fn(&Row, &mut usize) -> Vec<Row>>;

impl Backlogs {
    pub(super) fn add_operator(&self) -> Throttle {
        let mut all = self.0.borrow_mut();
        all.push(false);
        Throttle {
            backlogs: self.clone(),
            position: all.len() - 1,
        }
    }
}

impl Throttle {
    /// The last operator with a backlog never waits, so the dataflow always makes progress.
    pub(super) fn must_wait(&self) -> bool {
        let all = self.backlogs.0.borrow();
        all.iter()
            .skip(self.position + 1)
            .any(|is_behind| *is_behind)
    }

    fn set_backlog(&self, is_behind: bool) {
        if let Some(own) = self.backlogs.0.borrow_mut().get_mut(self.position) {
            *own = is_behind;
        }
    }

    /// Replaces each row by those that `logic` returns.
    pub(super) fn flat_map<T: Timestamp + Lattice>(
        self,
        rows: Rows<'_, T>,
        logic: Expander,
    ) -> Rows<'_, T> {
        type Builder<T> = CapacityContainerBuilder<Vec<(Row, T, Diff)>>;
        let scope = rows.inner.scope();
        let results = rows
            .inner
            .unary::<Builder<T>, _, _, _>(Pipeline, "FlatMap", |_, info| {
                let (activator, mut queue) = (scope.activator_for(info.address), VecDeque::new());
                move |input, output| {
                    input.for_each(|capability, updates| {
                        let updates = std::mem::take(updates).into_iter();
                        queue.push_back((capability.retain_stamp(0), updates));
                    });
                    let mut bytes = if self.must_wait() { STEP_BYTES } else { 0 };
                    while bytes < STEP_BYTES
                        && let Some((capability, updates)) = queue.front_mut()
                    {
                        let mut session = output.session(&*capability);
                        while bytes < STEP_BYTES
                            && let Some((row, time, diff)) = updates.next()
                        {
                            bytes += ROW_BYTES;
                            for result in logic(&row, &mut bytes) {
                                bytes += ROW_BYTES + result.as_bytes().len();
                                session.give((result, time.clone(), diff));
                            }
                        }
                        drop(session);
                        if updates.as_slice().is_empty() {
                            queue.pop_front();
                        }
                    }
                    self.set_backlog(!queue.is_empty());
                    if !queue.is_empty() {
                        activator.activate();
                    }
                }
            });
        results.as_collection()
    }
}
