//! The options for the threads and limits of a run, and its progress messages.

use crate::log::note;
use overlog::oneshot::{Progress, Settings};
use overlog_analysis::Limits;
use std::sync::{Arc, mpsc};
use std::time::Duration;

/// The time before the first progress message, and between two.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(5);

/// Options shared by `run` and `repl`.
#[derive(clap::Args, Debug)]
pub(crate) struct Resources {
    /// Threads that evaluate on-demand views
    #[arg(long, value_name = "N", default_value_t = 1, value_parser = clap::value_parser!(u16).range(1..=256))]
    workers: u16,
    /// Fail if a recursive view needs more iterations
    #[arg(long, value_name = "N", default_value_t = Settings::default().max_iterations, value_parser = positive())]
    max_iterations: u64,
    /// Fail if an on-demand view has more rows, or if the event rules read more in one tick
    #[arg(long, value_name = "N", default_value_t = Settings::default().max_rows, value_parser = positive())]
    max_rows: u64,
    /// Fail if a node needs more ticks in one round
    #[arg(long, value_name = "N", default_value_t = 100_000, value_parser = positive())]
    max_ticks: u64,
}

fn positive() -> clap::builder::RangedU64ValueParser {
    clap::value_parser!(u64).range(1..)
}

impl Resources {
    /// The limits, and a guard. Long evaluations print their progress until it is dropped.
    pub(crate) fn start(&self) -> (Limits, impl Sized) {
        let mut views = Settings::default();
        views.workers = self.workers.into();
        (views.max_iterations, views.max_rows) = (self.max_iterations, self.max_rows);
        let (guard, dropped) = mpsc::channel::<()>();
        let progress = Arc::clone(&views.progress);
        // Without the thread, a run only lacks its messages.
        let _ = std::thread::Builder::new().spawn(move || show_progress(&progress, &dropped));
        let max_ticks = self.max_ticks;
        (Limits { views, max_ticks }, guard)
    }
}

fn show_progress(progress: &Progress, dropped: &mpsc::Receiver<()>) {
    while dropped.recv_timeout(PROGRESS_INTERVAL) == Err(mpsc::RecvTimeoutError::Timeout) {
        if let Some((views, rows)) = progress.current() {
            note!("boomfs: evaluating {views}: {rows} rows so far");
        }
    }
}
