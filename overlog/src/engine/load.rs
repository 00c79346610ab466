//! Bulk loading: a stored table becomes one batch per arrangement, without passing through the write buffers.
//!
//! Tables that kept views read are loaded 200,000 rows at a time, which bounds the memory of the dataflows.

use crate::api::{RunError, check_input};
use crate::engine::row_log::RowLog;
use crate::ir::{Program, RelId};
use crate::packed::Row;
use std::sync::Arc;

/// A dataflow needs many times the size of a batch while it processes it.
const ROWS_FOR_VIEWS: usize = 200_000;

/// Collects the rows of a table for [`Node::load`](crate::node::Node::load).
pub struct Loader {
    program: Arc<Program>,
    pub(crate) rel: RelId,
    feeds_views: bool,
    pub(crate) rows: RowLog,
}

impl Loader {
    pub(crate) fn new(program: Arc<Program>, rel: RelId, feeds_views: bool) -> Loader {
        Loader {
            program,
            rel,
            feeds_views,
            rows: RowLog::default(),
        }
    }

    /// Adds a row whose key the table does not have yet. Rows in key order load fastest.
    ///
    /// # Errors
    /// The row does not match the table's schema.
    pub fn add(&mut self, row: &Row) -> Result<(), RunError> {
        check_input(&self.program, self.rel, row)?;
        self.rows.push(row.as_bytes());
        Ok(())
    }

    /// Whether to load these rows before adding more, to bound the memory that kept views need.
    pub fn is_full(&self) -> bool {
        self.feeds_views && self.rows.len() >= ROWS_FOR_VIEWS
    }
}
