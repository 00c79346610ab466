//! Snapshots of tables, which are read in chunks between runs.

use crate::engine::index::{Scan, Snapshot as Stored};
use crate::engine::interpreter::World;
use crate::engine::state::State;
use crate::engine::tables::restore_order;
use crate::ir::RelId;
use crate::packed::Row;

/// A step passes at most this many deleted rows for each row that it may return.
const DELETED_PER_ROW: usize = 8;

/// A snapshot of some tables, read in chunks.
pub struct Snapshot {
    parts: Vec<(RelId, Stored, usize, Vec<usize>)>,
    scan: Scan,
    open: bool,
}

impl Snapshot {
    /// Captures the current rows of the tables.
    pub fn new(state: &State, rels: &[RelId]) -> Snapshot {
        let indexes = state.indexes();
        let parts = rels
            .iter()
            .rev()
            .filter_map(|rel| {
                let id = *indexes.of(*rel).first()?;
                let def = indexes.get(id);
                Some((*rel, state.snapshot(id), def.key_columns, def.order.clone()))
            })
            .collect();
        Snapshot {
            parts,
            scan: Scan::new(),
            open: false,
        }
    }

    /// The next chunk of one table, with up to `most` rows in key order. Returns `None` at the end.
    pub fn next(&mut self, most: usize) -> Option<(RelId, Vec<Row>)> {
        std::iter::from_fn(|| self.step(most)).find(|(_, rows)| !rows.is_empty())
    }

    /// Like [`Snapshot::next`], in bounded time: the chunk is shorter or empty where many rows have been deleted.
    pub fn step(&mut self, most: usize) -> Option<(RelId, Vec<Row>)> {
        while self
            .parts
            .pop_if(|(_, rows, ..)| rows.updates() == 0)
            .is_some()
        {}
        let (rel, batches, key_columns, order) = self.parts.last()?;
        if !self.open {
            self.scan.start(batches.clone(), *key_columns);
            self.open = true;
        }
        let (rel, mut rows) = (*rel, Vec::new());
        for _ in 0..most.saturating_mul(DELETED_PER_ROW) {
            match self.scan.advance_once() {
                Some(true) => {
                    let (k, v) = self.scan.row();
                    rows.push(restore_order(k, v, order));
                }
                Some(false) => {}
                None => {
                    self.parts.pop();
                    self.open = false;
                    self.scan.finish();
                    break;
                }
            }
            if rows.len() == most {
                break;
            }
        }
        Some((rel, rows))
    }
}
