//! Runs a query to its end, and sorts its rows.

use super::api::{Limits, Selection, Status};
use super::executor::Executor;
use super::meter::{Garbage, Reservation};
use crate::Prepared;
use crate::packed::Row;

/// A query's resource limits.
#[derive(Clone, Copy, Debug)]
pub struct Budget {
    /// The maximum number of result rows.
    pub rows: u64,
    /// The maximum work, as in [`Limits::steps`].
    pub steps: u64,
    /// The approximate memory limit, in bytes. The result counts.
    pub bytes: usize,
}

impl Default for Budget {
    /// One million result rows, one billion steps and 512 MiB.
    fn default() -> Budget {
        Budget {
            rows: 1_000_000,
            steps: 1_000_000_000,
            bytes: 512 << 20,
        }
    }
}

impl Executor<'_> {
    pub(crate) fn collect(self, query: &Prepared, budget: Budget) -> Result<Vec<Row>, String> {
        // The caller does not call `Node::reclaim`. Without a garbage list, the stream frees its collections at once.
        let mut stream = {
            let garbage = &Garbage::default();
            // One more row shows that the result is too large.
            let selection = Selection {
                order: Vec::new(),
                limit: budget.rows.checked_add(1),
            };
            let Budget { steps, bytes, .. } = budget;
            Executor { garbage, ..self }.select(query, &selection, Limits { steps, bytes })?
        };
        let (mut memory, mut rows) = (Reservation::new(&stream.context.meter), Vec::new());
        loop {
            let page = stream.resume(u64::MAX - stream.steps())?;
            let size = |row: &Row| size_of::<Row>() + row.as_bytes().len();
            memory.grow(page.added.iter().map(size).sum());
            memory.meter.check()?;
            rows.extend(page.added);
            if rows.len() as u64 > budget.rows {
                return Err(format!(
                    "the result has more than {} rows; narrow the query, or raise its limit",
                    budget.rows
                ));
            }
            if page.status == Status::Finished {
                rows.sort_unstable();
                return Ok(rows);
            }
        }
    }
}
