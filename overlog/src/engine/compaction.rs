//! Merging of batches without new changes.
//!
//! A trace merges only while batches are added to it. When changes stop, an unfinished merge keeps a second copy of its
//! rows, and deleted rows stay beside their deletions.

use differential_dataflow::trace::ExertionLogic;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use timely::WorkerConfig;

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
    pub(crate) fn has_work(&self) -> bool {
        self.0.load(Ordering::Relaxed)
    }

    /// The trace's policy.
    pub(crate) fn policy(&self) -> ExertionLogic {
        let backlog = self.clone();
        Arc::new(move |levels| {
            let has_work = needs_merging(levels);
            backlog.0.store(has_work, Ordering::Relaxed);
            has_work.then_some(STEP_ROWS)
        })
    }
}

/// The backlog of all traces in dataflows. Their operators ask for work whenever they run, so they get it only between
/// `begin` and `end`.
#[derive(Default)]
pub(crate) struct ViewBacklog {
    /// The table rows that views have processed since their traces were last merged.
    pub changes: usize,
    is_idle: Arc<AtomicBool>,
    has_worked: Arc<AtomicBool>,
}

impl ViewBacklog {
    /// A worker configuration that gives this policy to every trace.
    pub(crate) fn config(&self) -> WorkerConfig {
        let (is_idle, has_worked) = (Arc::clone(&self.is_idle), Arc::clone(&self.has_worked));
        let policy: ExertionLogic = Arc::new(move |levels| {
            let has_work = is_idle.load(Ordering::Relaxed) && needs_merging(levels);
            has_worked.fetch_or(has_work, Ordering::Relaxed);
            has_work.then_some(STEP_ROWS)
        });
        let mut config = WorkerConfig::default();
        config.set("differential/default_exert_logic".to_owned(), policy);
        config
    }

    /// Lets the operators that run from now on merge.
    pub(crate) fn begin(&self) {
        self.is_idle.store(true, Ordering::Relaxed);
    }

    /// Ends a step of merging, and returns whether any trace needed it.
    pub(crate) fn end(&mut self) -> bool {
        self.is_idle.store(false, Ordering::Relaxed);
        let has_worked = self.has_worked.swap(false, Ordering::Relaxed);
        if !has_worked {
            self.changes = 0;
        }
        has_worked
    }
}

/// Each level has its position, its number of batches and its rows.
fn needs_merging(levels: &[(usize, usize, usize)]) -> bool {
    let rows = levels.iter().map(|(_, _, rows)| *rows);
    let largest = rows.clone().max().unwrap_or(0);
    let others = rows.sum::<usize>() - largest;
    let is_merging = levels
        .iter()
        .any(|(_, batches, rows)| *batches > 1 && *rows >= FEW_ROWS);
    is_merging || others >= FEW_ROWS.max(largest / FRACTION)
}
