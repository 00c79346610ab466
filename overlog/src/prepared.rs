//! A checked query together with the program that it runs against.

use crate::ir::{Program, Rule};
use std::sync::Arc;

/// The name of the rule that derives a query's result.
pub(crate) const QUERY_RULE: &str = "query";

/// Views with this prefix are parts of the query itself, so an expression that fails in them fails the query.
pub const QUERY_PART: &str = "$query";

/// A query that is ready to be planned.
#[derive(Clone, Debug)]
pub struct Prepared {
    /// The node's program, followed by the views, edges, facts and functions that the query adds.
    #[doc(hidden)]
    pub program: Arc<Program>,
    /// The rule that derives the result. The relation of its head is not part of the program.
    #[doc(hidden)]
    pub rule: Rule,
    /// The names of the result's columns.
    pub columns: Vec<String>,
}
