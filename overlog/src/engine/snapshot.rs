//! Snapshots of tables, which are read in chunks between runs.

use crate::engine::index::{Scan, Snapshot as Stored};
use crate::engine::interpreter::World;
use crate::engine::state::State;
use crate::engine::tables::restore_order;
use crate::ir::RelId;
use crate::packed::Row;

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
        loop {
            let (rel, batches, key_columns, order) = self.parts.last()?;
            if !self.open {
                self.scan.start(batches.clone(), *key_columns);
                self.open = true;
            }
            let mut rows = Vec::new();
            while rows.len() < most && self.scan.advance() {
                let (k, v) = self.scan.row();
                rows.push(restore_order(k, v, order));
            }
            let rel = *rel;
            if rows.len() < most {
                self.parts.pop();
                self.open = false;
                self.scan.finish();
            }
            if !rows.is_empty() {
                return Some((rel, rows));
            }
        }
    }
}
