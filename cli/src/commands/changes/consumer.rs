//! Hands lines of the change log to stdout or to a command, and stores the cursor after those that were taken.

use crate::output;
use anyhow::{Context, ensure};
use boomfs_client::{ChangeCursor, Io};
use rustix::fs::{FileType, fstat};
use std::collections::VecDeque;
use std::io::{Seek, Write};
use std::path::Path;
use std::process::Command;
use std::time::{Duration, Instant};

/// How often the cursor file is written at most, except after a command and at the end.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);
/// How often the pipe is checked at the end.
const POLL: Duration = Duration::from_millis(5);

pub(crate) struct Consumer<'a> {
    command: Option<&'a str>,
    cursor_file: Option<&'a Path>,
    /// The bytes written to stdout.
    written: u64,
    /// The cursors of batches that may still be in the pipe, each with the value of `written` after it.
    unread: VecDeque<(u64, ChangeCursor)>,
    /// The cursor after the last batch that was taken, unless it is stored.
    taken: Option<ChangeCursor>,
    saved: Option<(ChangeCursor, Instant)>,
}

/// The bytes that the reader of stdout has not taken from the pipe.
fn bytes_in_pipe() -> anyhow::Result<u64> {
    let stdout = std::io::stdout();
    Ok(match FileType::from_raw_mode(fstat(&stdout)?.st_mode) {
        FileType::Fifo => rustix::io::ioctl_fionread(&stdout)?,
        _ => 0,
    })
}

/// Runs a shell command with the lines as its stdin.
fn execute(command: &str, lines: &str) -> anyhow::Result<()> {
    let mut input = tempfile::tempfile().context("cannot create a temporary file")?;
    let written = input
        .write_all(lines.as_bytes())
        .and_then(|()| input.rewind());
    written.context("cannot write a temporary file")?;
    let status = Command::new("sh")
        .args(["-c", command])
        .stdin(input)
        .status();
    let status = status.context("cannot run sh for --exec")?;
    ensure!(
        status.success(),
        "the command of --exec failed ({status}); the cursor stays before the records that it was given"
    );
    Ok(())
}

impl<'a> Consumer<'a> {
    pub(crate) fn new(command: Option<&'a str>, cursor_file: Option<&'a Path>) -> Consumer<'a> {
        Consumer {
            command,
            cursor_file,
            written: 0,
            unread: VecDeque::new(),
            taken: None,
            saved: None,
        }
    }

    /// The size at which a batch is complete.
    pub(crate) fn batch_bytes(&self) -> usize {
        if self.command.is_some() {
            1 << 20
        } else {
            64 << 10
        }
    }

    /// Delivers the lines that precede a cursor. Returns whether stdout still has a reader.
    pub(crate) async fn deliver(
        &mut self,
        lines: String,
        cursor: ChangeCursor,
    ) -> anyhow::Result<bool> {
        let command = self.command.filter(|_| !lines.is_empty());
        if let Some(command) = command.map(str::to_owned) {
            tokio::task::spawn_blocking(move || execute(&command, &lines)).await??;
        } else if output::to_reader(lines.as_bytes())? {
            self.written += lines.len() as u64;
        } else {
            // A part of the batch may be in the pipe, so the count of unread bytes no longer tells anything.
            self.unread.clear();
            return Ok(false);
        }
        self.unread.pop_back_if(|(end, _)| *end == self.written);
        self.unread.push_back((self.written, cursor));
        self.save(command.is_some()).await?;
        Ok(true)
    }

    /// Stores the last cursor, once the reader of stdout has taken all lines or has gone.
    pub(crate) async fn finish(&mut self) -> anyhow::Result<()> {
        let drained = async {
            while self.cursor_file.is_some() && self.written > 0 && bytes_in_pipe()? > 0 {
                Io::real().sleep(POLL).await;
            }
            anyhow::Ok(())
        };
        tokio::select! {
            drained = drained => drained?,
            () = output::reader_gone() => {}
        }
        self.save(true).await
    }

    async fn save(&mut self, is_urgent: bool) -> anyhow::Result<()> {
        let read = self.written.saturating_sub(bytes_in_pipe()?);
        while let Some((_, cursor)) = self.unread.pop_front_if(|(end, _)| *end <= read) {
            self.taken = Some(cursor);
        }
        let is_due = |cursor: &mut ChangeCursor| {
            (self.saved.as_ref()).is_none_or(|(old, at)| {
                old != cursor && (is_urgent || at.elapsed() >= SAVE_INTERVAL)
            })
        };
        if let Some((file, cursor)) = self.cursor_file.zip(self.taken.take_if(is_due)) {
            let text = format!("{cursor}\n");
            let written = Io::real().write_atomic(file, text.as_bytes()).await;
            written.with_context(|| format!("cannot write the cursor file {}", file.display()))?;
            self.saved = Some((cursor, Instant::now()));
        }
        Ok(())
    }
}
