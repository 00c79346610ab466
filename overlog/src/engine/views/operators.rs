//! The reduce operators of kept views.
//!
//! Their logic is boxed. Differential dataflow's operators are generic over a closure, so each call site would otherwise
//! compile its own copy of them.

use super::binding::owned;
use crate::engine::spine::{Diff, RowArranged, RowBuilder, RowSpine};
use crate::engine::statistics::count_trace;
use crate::engine::tables::{Rows, arrange_pairs};
use crate::packed::Row;
use differential_dataflow::difference::Semigroup;
use differential_dataflow::lattice::Lattice;
use timely::progress::Timestamp;

/// Computes the output value of a key from its input values and their multiplicities.
type Reducer<R> = Box<dyn Fn(&[(&[u8], R)]) -> Option<Row>>;

pub(super) fn reduce<'scope, T: Timestamp + Lattice, R: Semigroup + Ord + 'static>(
    name: &str,
    input: RowArranged<'scope, T, R>,
    logic: Reducer<R>,
) -> RowArranged<'scope, T> {
    let output = input.reduce_abelian::<_, RowBuilder<T>, RowSpine<T>, _, _>(
        name,
        move |_, vals, out| out.extend(logic(vals).map(|row| (row, 1))),
        push_updates,
    );
    count_trace(&output.trace);
    output
}

/// Arranges rows as keys without values.
fn arrange_keys<T: Timestamp + Lattice>(rows: Rows<'_, T>) -> RowArranged<'_, T> {
    arrange_pairs(rows.map(|row| (row, Row::default())))
}

/// Arranges the distinct rows as keys without values.
pub(super) fn distinct_keys<T: Timestamp + Lattice>(rows: Rows<'_, T>) -> RowArranged<'_, T> {
    let exists: Reducer<Diff> =
        Box::new(|vals| vals.iter().any(|(_, n)| *n > 0).then(Row::default));
    reduce("Distinct", arrange_keys(rows), exists)
}

pub(super) fn distinct<T: Timestamp + Lattice>(rows: Rows<'_, T>) -> Rows<'_, T> {
    distinct_keys(rows).as_collection(|key, _| owned(key))
}

fn push_updates<T: Clone>(
    buffer: &mut Vec<((Row, Row), T, Diff)>,
    key: &[u8],
    updates: &mut Vec<(Row, T, Diff)>,
) {
    buffer.clear();
    buffer.extend(updates.drain(..).map(|(v, t, d)| ((owned(key), v), t, d)));
}
