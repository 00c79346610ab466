//! What a host tells the planner about its views.

use crate::ir::{Program, RelId};

/// What a host knows about one of its lazy views, for queries that are not maintained.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ViewHint {
    /// The host guarantees that the declared key holds, and that every row has exactly one derivation. The first rule
    /// should derive most rows.
    Cases,
    /// The view is evaluated before the query is planned, so that the planner knows its size.
    EvaluatedFirst,
}

impl ViewHint {
    /// A hint is the end of the view's name, which plans show. No identifier has such an end.
    fn suffix(self) -> &'static str {
        match self {
            ViewHint::Cases => " (by cases)",
            ViewHint::EvaluatedFirst => " (evaluated first)",
        }
    }

    /// Gives a view this hint. It can then no longer be found by its name.
    pub fn apply(self, program: &mut Program, view: RelId) {
        if let Some(relation) = program.relations.get_mut(view.0 as usize) {
            relation.name.push_str(self.suffix());
        }
    }

    pub(super) fn is_on(self, program: &Program, view: RelId) -> bool {
        let relation = program.relations.get(view.0 as usize);
        relation.is_some_and(|relation| relation.name.ends_with(self.suffix()))
    }
}
