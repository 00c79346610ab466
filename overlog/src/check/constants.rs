//! Constant expressions of queries. They are evaluated while the node waits, so their size has a budget.

use super::scope::{Builder, RExpr, RKind};
use crate::ast::Ident;
use crate::diag::code;
use crate::expr::{NoVars, eval};
use crate::value::Value;

/// The total [`weight`] of the function results that are computed while one query is checked.
const BUDGET: usize = 40_000;

/// The size of a value: one for each element and for each 64 bytes.
pub(super) fn weight(value: &Value) -> usize {
    match value {
        Value::List(items) => 1 + items.iter().map(weight).sum::<usize>(),
        other => 1 + other.as_bytes().map_or(0, |bytes| bytes.len() / 64),
    }
}

impl Builder<'_, '_> {
    /// Evaluates a call of a host function with constant arguments, so that a bad literal is a diagnostic.
    pub(super) fn fold(&mut self, name: &Ident, call: RExpr) -> RKind {
        let additions = self.c.additions.as_ref();
        if additions.is_some_and(|a| a.functions.contains(&name.text))
            && call.is_constant()
            && !call.children().into_iter().any(RExpr::calls)
        {
            return self.constant(&call).map_or(RKind::Bad, RKind::Const);
        }
        call.kind
    }

    /// Replaces the calls in a query's constant by their results, innermost first. `None` if the budget is exceeded.
    pub(super) fn evaluate_calls(&mut self, e: &mut RExpr) -> Option<()> {
        for child in e.children_mut() {
            self.evaluate_calls(child)?;
        }
        let (RKind::Call(..), Some(additions)) = (&e.kind, &mut self.c.additions) else {
            return Some(());
        };
        if additions.computed <= BUDGET {
            // A failed call stays: it may be in a branch that is not taken.
            let result = eval(&e.lower(), &NoVars, &self.c.program.functions);
            additions.computed += result.as_ref().map_or(BUDGET / 8, weight);
            if let Ok(value) = result {
                e.kind = RKind::Const(value);
            }
        }
        if additions.computed > BUDGET {
            let message = "the constants of this query are too large";
            let hint = "compute the value in the body of a rule: X := ..";
            self.c.hinted(code::TOO_DEEP, &e.span, message, hint);
            return None;
        }
        Some(())
    }
}
