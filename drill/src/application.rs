//! Runs the user's application in a mounted directory during a drill, and verifies its data on a new mount.

mod execution;

use crate::mounted::Mount;
use crate::supervised::Supervised;
use crate::workload::Shared;
use anyhow::{Context, Result, anyhow, bail, ensure};
use execution::{Execution, Line};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

const POLL: Duration = Duration::from_millis(10);

/// The default of `boomfs mount --timeout`.
const MOUNT_TIMEOUT: Duration = Duration::from_secs(30);

/// The shell enters the directory, because a call on the mount may block, and the drill must not. Without the
/// mount, its parent is missing, so a command never runs on the local disk instead.
const IN_DIRECTORY: &str = r#"{ [ -d "$1" ] || mkdir "$1"; } && cd "$1" && exec sh -c "$2""#;

/// The shell commands of `--run` and `--verify`.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Application {
    /// Repeated until the last fault has ended.
    pub run: String,
    /// Run once afterward.
    pub verify: Option<String>,
    /// How long `run` may continue after the last fault, and how long `verify` may take.
    pub timeout: Duration,
    /// The argument of `boomfs mount -o`.
    pub mount_options: Option<String>,
}

impl Application {
    /// An application without verification, on a mount with default options.
    pub fn new(run: String, timeout: Duration) -> Application {
        Application {
            run,
            timeout,
            verify: None,
            mount_options: None,
        }
    }
}

/// The outcome of one of the commands.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CommandReport {
    pub command: String,
    /// Only the last execution can have failed, and the following fields describe it.
    pub executions: u64,
    pub failure: Option<String>,
    /// In ns since the drill started.
    pub from_ns: u64,
    pub to_ns: u64,
    pub output: Vec<Line>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct ApplicationReport {
    pub run: CommandReport,
    pub verify: Option<CommandReport>,
}

impl ApplicationReport {
    pub(crate) fn has_passed(&self) -> bool {
        self.verify
            .iter()
            .chain([&self.run])
            .all(|command| command.failure.is_none())
    }
}

/// What the drill and the application's thread share.
pub(crate) struct Driver {
    application: Application,
    shared: Arc<Shared>,
    namenodes: Vec<String>,
    /// The local directory with the mount point, the logs and the commands' own records.
    local: PathBuf,
    /// The commands' working directory.
    directory: PathBuf,
    faults_ended: OnceLock<Instant>,
    is_aborted: AtomicBool,
    has_failed: AtomicBool,
}

/// A running application. Dropping it kills its processes and its mount.
pub(crate) struct Running {
    pub driver: Arc<Driver>,
    /// The mount on which it runs.
    pub mount: Supervised,
    thread: Option<JoinHandle<ApplicationReport>>,
}

impl Running {
    /// Starts the first execution below the drill's `work_dir`. `boomfs` has a command for each of the two mounts.
    pub(crate) async fn start(
        application: Application,
        shared: Arc<Shared>,
        (boomfs, namenodes): ([Command; 2], Vec<String>),
        (data_dir, work_dir): (&Path, &str),
    ) -> Result<Running> {
        let local = std::path::absolute(data_dir)?.join("application");
        let state = local.join("state");
        std::fs::create_dir_all(&state)
            .with_context(|| format!("cannot create {}", state.display()))?;
        let driver = Arc::new(Driver {
            application,
            shared,
            namenodes,
            directory: local.join("mount").join(work_dir).join("application"),
            local,
            faults_ended: OnceLock::new(),
            is_aborted: AtomicBool::new(false),
            has_failed: AtomicBool::new(false),
        });
        let [first, second] = boomfs;
        let start = move || {
            let (mount, own) = (driver.mount(first)?, driver.clone());
            let supervised = mount.supervised();
            let thread = Some(thread::spawn(move || ApplicationReport {
                run: own.repeat(mount),
                verify: own.verify(second),
            }));
            Ok(Running {
                driver,
                mount: supervised,
                thread,
            })
        };
        tokio::task::spawn_blocking(start).await?
    }

    /// Lets the current execution end, and then verifies.
    pub(crate) async fn finish(mut self) -> Result<ApplicationReport> {
        self.driver.faults_ended.get_or_init(Instant::now);
        loop {
            if let Some(thread) = self.thread.take_if(|thread| thread.is_finished()) {
                return thread
                    .join()
                    .map_err(|_| anyhow!("the application's thread terminated unexpectedly"));
            }
            tokio::time::sleep(POLL).await;
        }
    }
}

impl Drop for Running {
    fn drop(&mut self) {
        self.driver.is_aborted.store(true, Ordering::Relaxed);
        // The mount must be gone before the drill's directory is removed.
        self.thread.take().map(JoinHandle::join);
    }
}

impl Driver {
    /// Further faults would tell nothing about the application.
    pub(crate) fn has_failed(&self) -> bool {
        self.has_failed.load(Ordering::Relaxed)
    }

    fn mount(&self, boomfs: Command) -> Result<Mount> {
        ensure!(
            !self.is_aborted.load(Ordering::Relaxed),
            "the drill was stopped"
        );
        let options = self.application.mount_options.iter();
        let args = Vec::from_iter(options.flat_map(|options| ["-o", options]));
        Mount::start_with(
            boomfs,
            &self.local.join("mount"),
            &self.namenodes,
            MOUNT_TIMEOUT,
            &args,
        )
        .context("cannot mount the filesystem for the application")
    }

    fn repeat(&self, mount: Mount) -> CommandReport {
        let mut report = CommandReport::new(&self.application.run);
        let outcome = loop {
            let outcome = self.execute(&mut report, "run.log", &self.faults_ended);
            if outcome.is_err() || self.faults_ended.get().is_some() {
                break outcome;
            }
        };
        self.has_failed.store(outcome.is_err(), Ordering::Relaxed);
        while self.faults_ended.get().is_none() && !self.is_aborted.load(Ordering::Relaxed) {
            thread::sleep(POLL);
        }
        report.end(outcome.and(self.unmount(mount)))
    }

    /// It also runs after a failure, which need not have damaged any data.
    fn verify(&self, boomfs: Command) -> Option<CommandReport> {
        let mut report = CommandReport::new(self.application.verify.as_ref()?);
        (report.from_ns, report.to_ns) = (self.shared.now(), self.shared.now());
        let outcome = self.mount(boomfs).and_then(|mount| {
            let outcome = self.execute(&mut report, "verify.log", &Instant::now().into());
            outcome.and(self.unmount(mount))
        });
        Some(report.end(outcome))
    }

    fn unmount(&self, mut mount: Mount) -> Result<()> {
        if self.is_aborted.load(Ordering::Relaxed) {
            mount.give_up();
        }
        mount.stop().context("the mount did not shut down cleanly")
    }

    /// Runs a command once. Its timeout counts from `since`.
    fn execute(
        &self,
        report: &mut CommandReport,
        log: &str,
        since: &OnceLock<Instant>,
    ) -> Result<()> {
        report.executions += 1;
        report.from_ns = self.shared.now();
        let mut shell = Command::new("sh");
        shell
            .args(["-c", IN_DIRECTORY, "sh"])
            .arg(&self.directory)
            .arg(&report.command);
        shell.env("BOOMFS_DRILL_STATE", self.local.join("state"));
        shell.env("BOOMFS_DRILL_RUN", report.executions.to_string());
        let shared = self.shared.clone();
        let mut execution = Execution::start(shell, &self.local.join(log), move || shared.now())?;
        let outcome = self.wait(&mut execution, since);
        report.output = execution.end();
        report.to_ns = self.shared.now();
        outcome.with_context(|| format!("execution {}", report.executions))
    }

    fn wait(&self, execution: &mut Execution, since: &OnceLock<Instant>) -> Result<()> {
        let timeout = self.application.timeout;
        loop {
            thread::sleep(POLL);
            ensure!(
                !self.is_aborted.load(Ordering::Relaxed),
                "the drill was stopped"
            );
            match execution.status()? {
                Some(status) if status.success() => return Ok(()),
                Some(status) if status.code() == Some(127) => {
                    bail!(
                        "{status}; the command runs in the mounted directory, so a script needs an absolute path"
                    )
                }
                Some(status) => bail!("{status}"),
                None => ensure!(
                    since.get().is_none_or(|since| since.elapsed() < timeout),
                    "killed after {timeout:?} without faults; if it needs longer, raise --command-timeout"
                ),
            }
        }
    }
}

impl CommandReport {
    fn new(command: &str) -> CommandReport {
        CommandReport {
            command: command.to_owned(),
            ..CommandReport::default()
        }
    }

    fn end(mut self, outcome: Result<()>) -> CommandReport {
        self.failure = outcome.err().map(|why| format!("{why:#}"));
        self
    }
}
