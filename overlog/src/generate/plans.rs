//! The plans of a program, which all generated functions share.

use crate::ir::{Action, Program, RelId, Rule};
use crate::plan::{Indexes, Schedule};
use std::cell::RefCell;
use std::collections::BTreeSet;
use std::fmt::Write;

/// A view and its bound columns.
pub(crate) type DemandPattern = (RelId, Vec<bool>);

pub(super) struct Plans<'p> {
    pub(super) program: &'p Program,
    pub(super) schedule: &'p Schedule,
    pub(super) indexes: &'p Indexes,
    /// The on-demand views that can be compiled. `asked` records the variants that rules use.
    pub(super) functions: BTreeSet<RelId>,
    pub(super) asked: RefCell<BTreeSet<DemandPattern>>,
    /// The emitted items that several relations may share.
    pub(super) shared: RefCell<BTreeSet<String>>,
    /// The hash indexes of events that the emitted rules read.
    pub(super) event_indexes_used: RefCell<BTreeSet<(RelId, usize)>>,
}

impl Plans<'_> {
    /// Whether a rule may read its own output in the same tick.
    pub(super) fn is_recursive(&self, rule: &Rule) -> bool {
        let strata = &self.schedule.strata;
        let component = strata.of.get(&rule.head.rel);
        rule.head.action == Action::Emit && component.is_some_and(|c| strata.recursive.contains(c))
    }
}

/// Appends text. Writing to a `String` cannot fail.
pub(super) fn add(out: &mut String, text: std::fmt::Arguments<'_>) {
    let _ = out.write_fmt(text);
}
