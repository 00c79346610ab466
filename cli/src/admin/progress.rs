//! Prints the progress of a background job.

use crate::output;
use std::fmt::Display;
use std::time::{Duration, Instant};

/// How often a waiting command asks for progress, and how often it prints it at most.
const POLL: Duration = Duration::from_millis(250);
const PRINT_INTERVAL: Duration = Duration::from_secs(2);

/// The state of a job, for people and as JSON.
pub(crate) trait Print: Display + serde::Serialize {
    fn print(&self, json: bool) -> anyhow::Result<()> {
        match json {
            true => output::json(&serde_json::to_value(self)?),
            false => output::line(&self.to_string()),
        }
    }
}

impl<T: Display + serde::Serialize> Print for T {}

/// Prints a job's progress until `has_ended`, and returns its last state.
pub(crate) async fn follow<T: Print + PartialEq>(
    json: bool,
    poll: impl AsyncFn() -> anyhow::Result<T>,
    has_ended: impl Fn(&T) -> bool,
) -> anyhow::Result<T> {
    let mut printed: Option<(T, Instant)> = None;
    loop {
        let state = poll().await?;
        if has_ended(&state) {
            state.print(json)?;
            return Ok(state);
        }
        if printed
            .as_ref()
            .is_none_or(|(old, at)| *old != state && at.elapsed() >= PRINT_INTERVAL)
        {
            state.print(json)?;
            printed = Some((state, Instant::now()));
        }
        tokio::time::sleep(POLL).await;
    }
}
