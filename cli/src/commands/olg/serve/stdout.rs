//! Writes to stdout on another thread, so that a reader that stops cannot keep the node from handling signals.

use crate::output;
use tokio::task::{JoinHandle, spawn_blocking};

/// The node pauses while this much output waits behind the current write.
const MAX_PENDING_BYTES: usize = 64 << 10;

#[derive(Default)]
pub(crate) struct Stdout {
    pending: String,
    writing: Option<JoinHandle<anyhow::Result<bool>>>,
}

impl Stdout {
    pub(crate) fn print(&mut self, text: &str) {
        self.pending += text;
        if self.writing.is_none() && !self.pending.is_empty() {
            let text = std::mem::take(&mut self.pending);
            self.writing = Some(spawn_blocking(move || output::to_reader(text.as_bytes())));
        }
    }

    pub(crate) fn is_writing(&self) -> bool {
        self.writing.is_some()
    }

    pub(crate) fn is_behind(&self) -> bool {
        self.pending.len() >= MAX_PENDING_BYTES
    }

    /// Waits for the current write, and starts the next. Returns whether stdout still has a reader. Canceling this
    /// loses nothing.
    pub(crate) async fn written(&mut self) -> anyhow::Result<bool> {
        let Some(writing) = &mut self.writing else {
            return Ok(true);
        };
        let has_reader = writing.await;
        self.writing = None;
        self.print("");
        has_reader?
    }

    /// Waits until everything is written, or the reader is gone.
    pub(crate) async fn flush(&mut self) -> anyhow::Result<()> {
        while self.is_writing() && self.written().await? {}
        Ok(())
    }
}
