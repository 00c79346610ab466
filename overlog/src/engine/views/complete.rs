//! Relations that no longer change. All workers share their rows and their indexes.

use crate::engine::row_log::{Position, RowLog};
use crate::engine::spine::{Batch, Tick};
use crate::engine::tables::{columns_of, end_of};
use crate::ir::RelId;
use crate::packed::Row;
use crate::plan::IndexDef;
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};

/// Workers read this many consecutive rows in turn.
const STRIPE: usize = 64;

/// An arrangement in one batch, which an empty relation lacks.
pub(super) type Index = Arc<Option<Batch<Tick>>>;

/// The inputs of a view that is evaluated once.
pub(crate) type Inputs = BTreeMap<RelId, Arc<Complete>>;

pub(crate) struct Complete {
    pub rows: RowLog,
    /// By key columns.
    indexes: Mutex<BTreeMap<Vec<usize>, Index>>,
}

impl Complete {
    pub(crate) fn new(rows: RowLog) -> Arc<Complete> {
        let indexes = Mutex::default();
        Arc::new(Complete { rows, indexes })
    }

    /// The rows that one of several workers reads.
    pub(super) fn share(
        self: Arc<Self>,
        worker: usize,
        workers: usize,
    ) -> impl Iterator<Item = Row> {
        let mut position = Position::default();
        (0..self.rows.len()).filter_map(move |at| {
            let row = self.rows.read(&mut position)?;
            (at / STRIPE % workers == worker).then(|| Row::from_bytes(row.to_vec()))
        })
    }

    /// The first worker that asks for an index builds it.
    pub(super) fn index(&self, def: &IndexDef) -> Index {
        let key = def.order.get(..def.key_columns).unwrap_or_default();
        let mut indexes = self.indexes.lock().unwrap_or_else(PoisonError::into_inner);
        let build = || {
            let key_length = |row: &[u8]| end_of(row, def.key_columns);
            let is_declared_order = def.order.is_sorted();
            let write = |row: &[u8], out: &mut Vec<u8>| {
                let start = out.len();
                if is_declared_order {
                    out.extend_from_slice(row);
                } else {
                    let columns = columns_of(row);
                    out.extend(
                        def.order
                            .iter()
                            .filter_map(|c| columns.get(*c).copied())
                            .flatten(),
                    );
                }
                key_length(out.get(start..).unwrap_or_default())
            };
            let key_length = is_declared_order.then_some(key_length);
            Arc::new(self.rows.batch(write, key_length, true, 0))
        };
        Arc::clone(indexes.entry(key.to_vec()).or_insert_with(build))
    }
}
