//! A worker, as its supervisor sees it.
//!
//! A thread that invalidates a page or a name cannot be killed while it waits for a lock, whose holder may be waiting
//! for a reply. Until a successor gives that reply, the process keeps its descriptors and cannot be waited for. Its
//! death is therefore also looked for in `/proc`.

use super::channel::{Channel, Failure, Order, Report};
use anyhow::{Context, anyhow};
use rustix::process::Signal;
use std::os::fd::BorrowedFd;
use std::os::unix::process::ExitStatusExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::time::Duration;
use tokio::time::Instant;

/// The interval between checks for a death that the kernel does not report.
const CHECK: Duration = Duration::from_millis(100);
/// The same for a worker that is known to be dying.
const CHECK_DYING: Duration = Duration::from_millis(1);
/// How long a dying thread may block in another call than a notification, before it counts as stuck too.
const STUCK: Duration = Duration::from_secs(2);

const CRASH_SIGNALS: [Signal; 7] = [
    Signal::SEGV,
    Signal::BUS,
    Signal::ILL,
    Signal::FPE,
    Signal::ABORT,
    Signal::TRAP,
    Signal::SYS,
];

/// Why a worker does not run any more.
#[derive(Clone, Debug)]
pub(crate) enum End {
    Exit(Option<Failure>),
    HandedOver,
    Panicked {
        request: Option<u64>,
    },
    Crashed(ExitStatus),
    /// It was killed, or has exited without a report.
    Lost(ExitStatus),
}

impl End {
    /// The error for a worker that was expected to go on.
    pub(crate) fn into_error(self) -> anyhow::Error {
        match self {
            End::Exit(Some(failure)) => failure.into_error(),
            End::Exit(None) | End::HandedOver => anyhow!("the worker has exited"),
            End::Panicked { .. } => anyhow!("the worker has exited after an internal error"),
            End::Crashed(status) | End::Lost(status) => anyhow!("the worker has died ({status})"),
        }
    }
}

/// A worker process. Dropping this kills it.
pub(crate) struct Worker {
    /// Taken when this is dropped.
    child: Option<Child>,
    channel: Channel,
    is_channel_open: bool,
    /// Its directory in `/proc`.
    proc: Option<PathBuf>,
    check_at: Instant,
    dying_since: Option<Instant>,
    last_words: Option<End>,
    /// It has been told to read requests.
    pub has_served: bool,
    /// Its latest list of NameNodes.
    pub namenodes: Option<Vec<String>>,
}

impl Worker {
    pub(crate) fn spawn(
        mut command: Command,
        start: &Order,
        name_log: BorrowedFd<'_>,
    ) -> anyhow::Result<Worker> {
        let (channel, socket) = Channel::pair().context("cannot start a worker")?;
        command.arg("--worker").stdin(socket).stdout(Stdio::null());
        let child = command.spawn().context("cannot start a worker")?;
        channel.send(start, Some(name_log));
        Ok(Worker {
            child: Some(child),
            channel,
            is_channel_open: true,
            proc: None,
            check_at: Instant::now() + CHECK,
            dying_since: None,
            last_words: None,
            has_served: false,
            namenodes: None,
        })
    }

    pub(crate) fn send(&mut self, order: &Order, file: Option<BorrowedFd<'_>>) {
        self.has_served |= matches!(order, Order::Serve);
        self.channel.send(order, file);
    }

    /// The reply to the last order. An error, which repeats, means that the worker can no longer affect the mount, its
    /// files or the cluster. Cancelling this loses nothing.
    pub(crate) async fn next(&mut self) -> Result<Report, End> {
        loop {
            tokio::select! {
                biased;
                received = self.channel.receive::<Report>(), if self.is_channel_open => match received {
                    Some((report, _)) => {
                        if let Some(reply) = self.note(report) {
                            return Ok(reply);
                        }
                    }
                    None => (self.is_channel_open, self.check_at) = (false, Instant::now()),
                },
                () = tokio::time::sleep_until(self.check_at) => {
                    if let Some(status) = self.check() {
                        return Err(self.last_words.clone().unwrap_or_else(|| classify(status)));
                    }
                    let is_dying = self.dying_since.is_some() || !self.is_channel_open;
                    self.check_at = Instant::now() + if is_dying { CHECK_DYING } else { CHECK };
                }
            }
        }
    }

    /// Like [`Worker::next`], for a worker that is starting.
    pub(crate) async fn reply(&mut self) -> anyhow::Result<Report> {
        self.next().await.map_err(End::into_error)
    }

    /// Waits until the worker has ended.
    pub(crate) async fn wait(&mut self) -> End {
        loop {
            if let Err(end) = self.next().await {
                return end;
            }
        }
    }

    pub(crate) fn kill(&mut self) {
        if let Some(child) = &mut self.child {
            // It may have exited.
            let _ = child.kill();
        }
        self.check_at = Instant::now() + CHECK_DYING;
    }

    /// Records a report, and returns it if it is a reply.
    fn note(&mut self, report: Report) -> Option<Report> {
        let end = match report {
            Report::Checked { proc_pid } => {
                self.proc = proc_pid.map(|pid| PathBuf::from(format!("/proc/{pid}")));
                return Some(report);
            }
            Report::NameNodes(all) => {
                self.namenodes = Some(all);
                return None;
            }
            Report::Exit(failure) => End::Exit(failure),
            Report::HandedOver => End::HandedOver,
            Report::Panicked { request } => End::Panicked { request },
            reply => return Some(reply),
        };
        self.last_words.get_or_insert(end);
        self.kill();
        None
    }

    /// The exit status, once no thread can run the worker's code or complete a call other than a notification.
    fn check(&mut self) -> Option<ExitStatus> {
        if let Ok(Some(status)) = self.child.as_mut()?.try_wait() {
            return Some(status);
        }
        let proc = self.proc.as_ref()?;
        let main = Thread::read(&proc.join("task").join(proc.file_name()?));
        let main = main.filter(|main| main.is_exiting)?;
        let is_overdue = self.dying_since.get_or_insert_with(Instant::now).elapsed() >= STUCK;
        let is_harmless = |dir: &Path| {
            Thread::read(dir).is_none_or(|thread| {
                thread.is_exiting || !thread.is_running && (is_overdue || writes_to_device(dir))
            })
        };
        let mut threads = proc.join("task").read_dir().ok()?.flatten();
        // The status is 0 until the thread that handles the signal has set it.
        let is_known = main.status != 0 || self.last_words.is_some() || is_overdue;
        (is_known && threads.all(|thread| is_harmless(&thread.path())))
            .then(|| ExitStatus::from_raw(main.status))
    }
}

impl Drop for Worker {
    fn drop(&mut self) {
        self.kill();
        if let Some(mut child) = self.child.take()
            && matches!(child.try_wait(), Ok(None))
        {
            let _ = std::thread::Builder::new().spawn(move || child.wait());
        }
    }
}

fn classify(status: ExitStatus) -> End {
    let is_cause = |signal: &Signal| status.signal() == Some(signal.as_raw());
    match CRASH_SIGNALS.iter().any(is_cause) {
        true => End::Crashed(status),
        false => End::Lost(status),
    }
}

/// Fields of a thread's `stat` file; see proc_pid_stat(5).
struct Thread {
    is_running: bool,
    /// It never leaves the kernel again.
    is_exiting: bool,
    status: i32,
}

impl Thread {
    fn read(dir: &Path) -> Option<Thread> {
        const PF_EXITING: u32 = 0x4;
        const PF_SIGNALED: u32 = 0x400;
        let text = std::fs::read_to_string(dir.join("stat")).ok()?;
        let fields = Vec::from_iter(text.rsplit_once(") ")?.1.split_whitespace());
        let field = |number: usize| fields.get(number - 3).copied();
        Some(Thread {
            is_running: field(3)? == "R",
            is_exiting: field(9)?.parse::<u32>().ok()? & (PF_EXITING | PF_SIGNALED) != 0,
            status: field(52)?.parse().ok()?,
        })
    }
}

/// Whether a thread is blocked in a write to descriptor 0, which is the FUSE device.
fn writes_to_device(thread: &Path) -> bool {
    let call = std::fs::read_to_string(thread.join("syscall")).unwrap_or_default();
    call.starts_with(&format!("{} 0x0 ", nix::libc::SYS_writev))
}
