//! One execution of a user's command, with its output.

use anyhow::{Context, Result};
use rustix::process::{Pid, Signal, kill_process_group};
use serde::{Deserialize, Serialize};
use std::collections::VecDeque;
use std::fs::File;
use std::io::{BufRead, BufReader, PipeReader, Read, Write};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::Duration;

/// A report has this many of the last lines. Longer lines are split.
const KEPT_LINES: usize = 100;
const LINE_BYTES: u64 = 2_000;

/// How long to wait for the end of the output. A daemon that has left the process group may keep the pipe open.
const DRAIN: Duration = Duration::from_secs(1);

/// A line of standard output or standard error.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Line {
    /// When it was read, in ns since the drill started.
    pub at_ns: u64,
    pub text: String,
}

type Tail = Arc<Mutex<VecDeque<Line>>>;

pub(super) struct Execution {
    child: Child,
    tail: Tail,
    /// Disconnected at the end of the output.
    drained: mpsc::Receiver<()>,
}

impl Execution {
    /// Starts a command in its own process group. All its output also goes to `log`.
    pub(crate) fn start(
        mut command: Command,
        log: &Path,
        clock: impl Fn() -> u64 + Send + 'static,
    ) -> Result<Execution> {
        let log = File::create(log).with_context(|| format!("cannot create {}", log.display()))?;
        let (reader, writer) = std::io::pipe()?;
        command.process_group(0).stdin(Stdio::null());
        command.stdout(writer.try_clone()?).stderr(writer);
        let child = command.spawn().context("cannot start sh")?;
        let (tail, (reading, drained)) = (Tail::default(), mpsc::channel());
        let kept = tail.clone();
        std::thread::spawn(move || {
            record(reader, log, &kept, clock);
            drop(reading);
        });
        Ok(Execution {
            child,
            tail,
            drained,
        })
    }

    pub(crate) fn status(&mut self) -> Result<Option<ExitStatus>> {
        Ok(self.child.try_wait()?)
    }

    /// Kills what is left of the process group, and returns the last lines.
    pub(crate) fn end(mut self) -> Vec<Line> {
        // The group is usually empty.
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.drained.recv_timeout(DRAIN);
        // A process that waits for the mount exits only with the mount, so this must not block.
        let _ = self.child.try_wait();
        let mut tail = self.tail.lock().unwrap_or_else(PoisonError::into_inner);
        tail.drain(..).collect()
    }
}

fn record(pipe: PipeReader, mut log: File, tail: &Tail, clock: impl Fn() -> u64) {
    let (mut pipe, mut bytes) = (BufReader::new(pipe), Vec::new());
    while let Ok(1..) = pipe.by_ref().take(LINE_BYTES).read_until(b'\n', &mut bytes) {
        // A full local disk must not fail the command. The report still gets the last lines.
        let _ = log.write_all(&bytes);
        let text = String::from_utf8_lossy(&bytes).trim_end().to_owned();
        let mut tail = tail.lock().unwrap_or_else(PoisonError::into_inner);
        if tail.len() == KEPT_LINES {
            tail.pop_front();
        }
        tail.push_back(Line {
            at_ns: clock(),
            text,
        });
        bytes.clear();
    }
}
