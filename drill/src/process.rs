//! A child process with captured output.

use crate::eventually;
use anyhow::{Context, Result, bail};
use rustix::process::{Pid, Signal, kill_process};
use std::io::{BufRead, BufReader, Read};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

/// How long to wait for remaining output after the process exits.
const LAST_LINES: Duration = Duration::from_secs(1);

/// The longest wait for a process to stop. One that waits for a hung disk cannot.
const STOP_DELAY: Duration = Duration::from_secs(10);

/// Lines that a process has written so far.
type Lines = Arc<Mutex<Vec<String>>>;

/// A child process. It is killed when this is dropped.
pub struct Process {
    name: String,
    child: Child,
    /// The process that gets signals.
    pid: u32,
    stdout: Lines,
    stderr: Lines,
    listeners: Vec<JoinHandle<()>>,
}

fn listen(from: impl Read + Send + 'static) -> (Lines, JoinHandle<()>) {
    let lines = Lines::default();
    let heard = lines.clone();
    let listener = thread::spawn(move || {
        for line in BufReader::new(from).split(b'\n').map_while(Result::ok) {
            let line = String::from_utf8_lossy(&line).into_owned();
            heard
                .lock()
                .unwrap_or_else(PoisonError::into_inner)
                .push(line);
        }
    });
    (lines, listener)
}

fn copy(lines: &Lines) -> Vec<String> {
    lines.lock().unwrap_or_else(PoisonError::into_inner).clone()
}

impl Process {
    /// Spawns the process.
    ///
    /// # Errors
    /// The command cannot be executed.
    pub fn start(name: &str, command: &mut Command) -> Result<Process> {
        command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let mut child = command
            .spawn()
            .with_context(|| format!("cannot start {name}"))?;
        let (stdout, heard) = child.stdout.take().map(listen).unzip();
        let (stderr, also_heard) = child.stderr.take().map(listen).unzip();
        Ok(Process {
            name: name.to_owned(),
            pid: child.id(),
            child,
            stdout: stdout.unwrap_or_default(),
            stderr: stderr.unwrap_or_default(),
            listeners: heard.into_iter().chain(also_heard).collect(),
        })
    }

    /// The process ID.
    pub fn pid(&self) -> u32 {
        self.pid
    }

    /// Directs [`Process::pid`] and signals to the only child of a wrapper such as `unshare --fork`.
    ///
    /// # Errors
    /// The wrapper has neither forked nor exited within a minute.
    pub fn follow_fork(&mut self) -> Result<()> {
        let children = format!("/proc/{0}/task/{0}/children", self.pid);
        self.pid = eventually(
            Duration::from_secs(60),
            "waiting for the fork",
            || match self.child.try_wait()? {
                Some(_) => Ok(self.pid),
                None => Ok(std::fs::read_to_string(&children)?.trim().parse()?),
            },
        )?;
        Ok(())
    }

    /// The lines written to stdout so far.
    pub fn stdout(&self) -> Vec<String> {
        copy(&self.stdout)
    }

    /// The lines written to stderr so far.
    pub fn stderr(&self) -> Vec<String> {
        copy(&self.stderr)
    }

    /// Waits for a matching line on stdout.
    ///
    /// # Errors
    /// The deadline passes or the process exits first. The error includes its output.
    pub fn line(&mut self, deadline: Duration, fits: impl Fn(&str) -> bool) -> Result<String> {
        let found = eventually(deadline, "waiting for output", || {
            // Check for exit first, so that a line printed just before it is not missed.
            let ended = self.child.try_wait()?.is_some();
            match copy(&self.stdout).into_iter().find(|line| fits(line)) {
                Some(line) => Ok(Some(line)),
                None if ended => Ok(None),
                None => bail!("the expected line was not printed"),
            }
        });
        match found {
            Ok(Some(line)) => Ok(line),
            Ok(None) => {
                let late = eventually(
                    Duration::from_secs(1),
                    "reading the remaining output",
                    || {
                        copy(&self.stdout)
                            .into_iter()
                            .find(|line| fits(line))
                            .context("the expected line was not printed")
                    },
                );
                late.with_context(|| format!("{} exited; {}", self.name, self.said()))
            }
            Err(why) => Err(why.context(self.said())),
        }
    }

    /// Waits for the line that starts with `ready`.
    ///
    /// # Errors
    /// As [`Process::line`].
    pub fn ready(&mut self, deadline: Duration) -> Result<String> {
        self.line(deadline, |line| line.starts_with("ready"))
    }

    fn said(&self) -> String {
        format!(
            "{} stdout: {:?}, stderr: {:?}",
            self.name,
            self.stdout(),
            self.stderr()
        )
    }

    /// The ID of the process that does the work: the newest worker of a `boomfs mount`, or else [`Process::pid`].
    pub fn worker_pid(&self) -> u32 {
        crate::supervised::worker_of(self.pid).unwrap_or(self.pid)
    }

    /// Sends a signal. SIGSTOP and SIGCONT also reach a mount's worker. After SIGSTOP, it waits for the process to stop.
    ///
    /// # Errors
    /// The process no longer exists.
    pub fn signal(&self, signal: Signal) -> Result<()> {
        self.signal_one(self.pid, signal)?;
        if [Signal::STOP, Signal::CONT].contains(&signal) && self.worker_pid() != self.pid {
            // The worker may have just died.
            let _ = self.signal_one(self.worker_pid(), signal);
        }
        Ok(())
    }

    fn signal_one(&self, number: u32, signal: Signal) -> Result<()> {
        let pid = i32::try_from(number)
            .ok()
            .and_then(Pid::from_raw)
            .context("no such process")?;
        kill_process(pid, signal).with_context(|| format!("cannot signal {}", self.name))?;
        // The other threads go on until the main thread has had a processor, and has taken the signal.
        let sent = Instant::now();
        while signal == Signal::STOP && Process::is_running(number) && sent.elapsed() < STOP_DELAY {
            thread::sleep(Duration::from_micros(200));
        }
        Ok(())
    }

    /// Whether the main thread has neither stopped nor exited.
    fn is_running(pid: u32) -> bool {
        let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
        let state = stat.rsplit_once(") ").map(|(_, state)| state);
        state.is_some_and(|state| state.starts_with(['R', 'S', 'D']))
    }

    /// Sends SIGKILL and waits for the process to exit.
    ///
    /// # Errors
    /// The signal cannot be sent, or the wait times out.
    pub fn kill(&mut self) -> Result<()> {
        // A wrapper exits only after its child.
        if self.child.try_wait()?.is_none() && self.signal(Signal::KILL).is_err() {
            self.child.kill()?;
        }
        // A failover can be shorter than the polling interval of `wait`.
        let sent = Instant::now();
        let has_output =
            |listeners: &[JoinHandle<()>]| !listeners.iter().all(JoinHandle::is_finished);
        while (self.child.try_wait()?.is_none() || has_output(&self.listeners))
            && sent.elapsed() < Duration::from_secs(1)
        {
            std::thread::sleep(Duration::from_millis(1));
        }
        self.wait(Duration::from_secs(30)).map(|_| ())
    }

    /// Sends SIGTERM and waits for the process to exit.
    ///
    /// # Errors
    /// The deadline passes, or the exit status is not 0.
    pub fn stop(&mut self, deadline: Duration) -> Result<()> {
        self.signal(Signal::TERM)?;
        let status = self.wait(deadline)?;
        if !status.success() {
            bail!("{} stopped with {status}; {}", self.name, self.said());
        }
        Ok(())
    }

    /// Waits for the process to exit.
    ///
    /// # Errors
    /// The deadline passes.
    pub fn wait(&mut self, deadline: Duration) -> Result<ExitStatus> {
        let ended = eventually(deadline, "waiting for exit", || {
            self.child
                .try_wait()?
                .context("the process is still running")
        });
        let ended = ended.map_err(|why| why.context(self.said()))?;
        // Output can lag behind the exit. The wait is bounded because descendants may keep the pipes open.
        let heard = || self.listeners.iter().all(JoinHandle::is_finished);
        let _ = eventually(LAST_LINES, "reading the remaining output", || {
            heard().then_some(()).context("the pipes are still open")
        });
        Ok(ended)
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        // The process may have exited already.
        let _ = self.child.kill();
        let _ = eventually(Duration::from_secs(10), "waiting for exit", || {
            self.child
                .try_wait()?
                .context("the process is still running")
        });
    }
}
