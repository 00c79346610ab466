//! Collects the output of the dataflows of kept views.

use super::pacing::Backlogs;
use crate::engine::spine::Diff;
use crate::ir::RelId;
use crate::packed::Row;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;

/// By rule and message, the number of rows for which an expression fails.
pub(crate) type Failures = BTreeMap<String, BTreeMap<String, Diff>>;

/// Collects the output of view dataflows.
#[derive(Clone, Default)]
pub(crate) struct Sink {
    /// Inserted and deleted rows.
    pub changes: Rc<RefCell<Vec<(RelId, Row, Diff)>>>,
    /// Rule names and messages.
    pub errors: Rc<RefCell<Vec<(String, String)>>>,
    /// If set, it gets the errors of single rows instead of `errors`, and forgets them with their rows.
    pub(crate) failures: Option<Rc<RefCell<Failures>>>,
    /// The rows that still changed in the last permitted iteration. A view listed here did not converge.
    pub restless: Rc<RefCell<BTreeMap<RelId, BTreeMap<Row, Diff>>>>,
    /// If set, the operators bound their work in each step.
    pub(crate) backlogs: Option<Backlogs>,
}

impl Sink {
    /// Records that a row for which a rule fails has been inserted or deleted.
    pub(super) fn note_error(&self, rule: &str, message: String, diff: Diff) {
        match &self.failures {
            Some(failures) => {
                let mut failures = failures.borrow_mut();
                let own = failures.entry(rule.to_owned()).or_default();
                let sum = own.remove(&message).unwrap_or(0) + diff;
                own.extend((sum != 0).then_some((message, sum)));
            }
            None if diff > 0 => self.errors.borrow_mut().push((rule.to_owned(), message)),
            None => {}
        }
    }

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
