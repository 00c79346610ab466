//! Merging of batches without new changes.
//!
//! A trace merges only while batches are added to it. When changes stop, an unfinished merge keeps a second copy of its
//! rows, and deleted rows stay beside their deletions.

use differential_dataflow::trace::ExertionLogic;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

/// The rows that one step merges at each level of a trace.
const STEP_ROWS: usize = 1_024;
/// Fewer rows than this are not worth merging.
pub(crate) const FEW_ROWS: usize = 128;
/// The largest batch is rewritten only if the others have this fraction of its rows, which bounds the work per change.
const FRACTION: usize = 8;

/// Whether a trace has work left. The trace updates it whenever it takes a batch or a step.
#[derive(Clone, Default)]
pub(crate) struct Backlog(Arc<AtomicBool>);

impl Backlog {
    pub fn has_work(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// The trace's policy. It gets the position, number of batches and rows of each level.
    pub fn policy(&self) -> ExertionLogic {
        let backlog = self.clone();
        Arc::new(move |levels| {
            let rows = levels.iter().map(|(_, _, rows)| *rows);
            let largest = rows.clone().max().unwrap_or(0);
            let others = rows.sum::<usize>() - largest;
            let is_merging = levels
                .iter()
                .any(|(_, batches, rows)| *batches > 1 && *rows >= FEW_ROWS);
            let has_work = is_merging || others >= FEW_ROWS.max(largest / FRACTION);
            backlog.0.store(has_work, Ordering::Relaxed);
            has_work.then_some(STEP_ROWS)
        })
    }
}
