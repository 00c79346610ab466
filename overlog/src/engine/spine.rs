//! Arrangements of packed rows: keys and values in byte slabs instead of vectors of objects, and keys with their hashes.

mod merger;
mod prefix_filter;
mod slab;
#[cfg(test)]
mod tests;
mod trace;

pub(crate) use merger::{Batch, Layout};
pub(crate) use slab::{Slab, hash};
pub(crate) use trace::RowSpine;

use crate::packed::Row;
use differential_dataflow::batcher::merge::MergeBatcher;
use differential_dataflow::batcher::merge::vec::VecMerger;
use differential_dataflow::operators::arrange::{Arranged, TraceAgent, TraceWriter};
use differential_dataflow::trace::implementations::ord_neu::OrdValBuilder;
use differential_dataflow::trace::implementations::ord_neu::layers::{Upds, UpdsBuilder, Vals};
use differential_dataflow::trace::implementations::ord_neu::val_batch::OrdValStorage;
use differential_dataflow::trace::implementations::{BatchContainer, ContainerChunker};
use differential_dataflow::trace::{Description, Span};
use std::rc::Rc;
use timely::progress::{Antichain, Stamp};

/// Times are the ticks' numbers.
pub(crate) type Tick = u64;
/// Multiplicities.
pub(crate) type Diff = isize;
/// An update of an arrangement: key and value are packed columns.
pub(crate) type Update<T, R = Diff> = ((Row, Row), T, R);
pub(crate) type RowBuilder<T, R = Diff> = OrdValBuilder<Layout<T, R>, Vec<Update<T, R>>>;
/// Sorts updates into batches.
pub(crate) type RowBatcher<T, R = Diff> = MergeBatcher<
    ContainerChunker<Vec<Update<T, R>>>,
    VecMerger<(Row, Row), T, R>,
    RowBuilder<T, R>,
>;
/// A shared reader of a trace.
pub(crate) type RowTrace<T, R = Diff> = TraceAgent<RowSpine<T, R>>;
/// An arrangement inside a dataflow.
pub(crate) type RowArranged<'scope, T, R = Diff> = Arranged<'scope, RowTrace<T, R>>;

#[derive(Clone, Copy, Default)]
pub(crate) struct BatchCapacity {
    pub rows: usize,
    pub key_bytes: usize,
    pub val_bytes: usize,
    pub hashed: bool,
}

/// A batch of changes that all happened at one time: keys and values in order, with what is added to their
/// multiplicities.
pub(crate) fn build_batch<'r>(
    changes: impl Iterator<Item = (&'r [u8], &'r [u8], Diff)>,
    capacity: BatchCapacity,
    time: Tick,
) -> Option<Batch<Tick>> {
    let mut storage = OrdValStorage::<Layout<Tick>> {
        keys: Slab::allocate(capacity.rows, capacity.key_bytes, capacity.hashed),
        vals: Vals::with_capacity(capacity.rows, 0),
        upds: Upds::with_capacity(capacity.rows, 1),
    };
    storage.vals.vals = Slab::allocate(capacity.rows, capacity.val_bytes, false);
    let mut updates = UpdsBuilder::default();
    for (key, val, diff) in changes {
        if storage.keys.last() != Some(key) {
            if !storage.keys.is_empty() {
                storage.vals.offs.push_ref(storage.vals.vals.len());
            }
            storage.keys.push_ref(key);
        }
        storage.vals.vals.push_ref(val);
        updates.push(time, diff);
        updates.seal(&mut storage.upds);
    }
    storage.vals.offs.push_ref(storage.vals.vals.len());
    storage.keys.index_keys();
    let updates = updates.total();
    (updates > 0).then_some(Batch { storage, updates })
}

/// Advances a trace from one time to another, with a batch of the changes at time `to - 1`.
pub(crate) fn append_batch(
    writer: &mut TraceWriter<RowSpine<Tick>>,
    batch: Option<Batch<Tick>>,
    from: Tick,
    to: Tick,
) {
    let (lower, upper) = (Antichain::from_elem(from), Antichain::from_elem(to));
    match batch {
        Some(batch) => {
            let description = Description::new(lower, upper, Antichain::from_elem(0));
            let span = Span::new(description, Some(Rc::new(batch)));
            writer.insert(span, Stamp::from_elem(to - 1));
        }
        None => writer.seal(upper),
    }
}
