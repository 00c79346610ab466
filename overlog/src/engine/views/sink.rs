//! Collects the output of the dataflows of kept views.

use crate::engine::spine::Diff;
use crate::ir::RelId;
use crate::packed::Row;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// Collects the output of view dataflows.
#[derive(Clone, Default)]
pub struct Sink {
    /// Inserted and deleted rows.
    pub changes: Rc<RefCell<Vec<(RelId, Row, Diff)>>>,
    /// Rule names and messages.
    pub errors: Rc<RefCell<Vec<(String, String)>>>,
    /// The rows that still changed in the last permitted iteration. A view listed here did not converge.
    pub restless: Rc<RefCell<BTreeMap<RelId, BTreeMap<Row, Diff>>>>,
}

impl Sink {
    pub(super) fn note_diverged(&self, rel: RelId, row: &Row, diff: Diff) {
        let mut diverged = self.restless.borrow_mut();
        let rows = diverged.entry(rel).or_default();
        let sum = rows.entry(row.clone()).or_default();
        *sum += diff;
        if *sum == 0 {
            rows.remove(row);
        }
        if rows.is_empty() {
            diverged.remove(&rel);
        }
    }
}
