//! Reports of the bindings that a query's views and helpers dropped because an expression failed.

use crate::prepared::QUERY_RULE;
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;

/// The first failure of each rule.
#[derive(Default)]
pub(super) struct Warnings {
    /// Set for the trial queries of a proof, whose failures say nothing about the result.
    pub is_muted: Cell<bool>,
    reported: RefCell<BTreeSet<String>>,
    pending: RefCell<Vec<String>>,
}

impl Warnings {
    /// Whether a failure in this rule would be reported.
    pub(crate) fn wants(&self, rule: &str) -> bool {
        !self.is_muted.get() && !self.reported.borrow().contains(rule)
    }

    pub(crate) fn add(&self, rule: &str, error: &str) {
        if self.wants(rule) {
            self.reported.borrow_mut().insert(rule.to_owned());
            // The terms of inlined views are part of the query's rule.
            let place = match rule == QUERY_RULE || rule.starts_with('$') {
                true => String::new(),
                false => format!(" in {rule}"),
            };
            self.pending.borrow_mut().push(format!(
                "the result may be wrong, because an expression{place} failed for some rows: {error}"
            ));
        }
    }

    /// The warnings since the last call.
    pub(crate) fn take(&self) -> Vec<String> {
        self.pending.take()
    }
}
