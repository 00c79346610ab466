//! The process that keeps a mount's FUSE connection, and has one worker after another serve it.
//!
//! **Invariant:** a worker is told to connect only once its predecessor has ended, and to read requests only while the
//! supervisor does not.

use super::args::Args;
use super::background;
use super::channel::{Order, Report};
use super::child::{End, Worker};
use super::program::{self, Program};
use super::restart::{Requester, Requests};
use crate::host::journals::{self, JournalDir};
use crate::host::{Signals, mountpoint};
use crate::{errors, output};
use anyhow::{Context, anyhow, bail};
use boomfs_fuse_mount::{Connection, Options, Terms};
use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::time::Duration;
use tokio::time::{Instant, sleep, sleep_until, timeout};

/// How long a new binary may take for its checks, and the old worker for its handover.
const STEP_DEADLINE: Duration = Duration::from_secs(20);
/// How long a mount that is to end waits for a worker that can store what is left.
const STOP_DEADLINE: Duration = Duration::from_secs(10);
/// The interval at which killed callers are released while no worker serves.
const SWEEP: Duration = Duration::from_secs(1);
/// A worker that crashes after serving for this long does not count as one that fails at its start.
const STABLE: Duration = Duration::from_secs(5);
const MAX_BACKOFF: Duration = Duration::from_secs(5);

/// Mounts, and returns when the mount has ended.
pub(crate) async fn run(args: &Args, verbose: u8) -> anyhow::Result<()> {
    let mut signals = Signals::install()?;
    let options = mountpoint::options(&args.options)?;
    let path = mountpoint::prepare(&args.dir)?;
    let launcher = Launcher::new(args, path.clone(), verbose)?;
    let mut worker = launcher.spawn(&launcher.program, None)?;
    let connecting = async {
        worker.reply().await?;
        worker.send(&Order::Connect, None);
        worker.reply().await
    };
    tokio::select! {
        biased;
        signal = signals.next() => bail!("stopped by {signal} before the mount was ready"),
        connected = connecting => connected?,
    };
    let connection = match Connection::mount(&path, &options, &mountpoint::flags(&args.options)) {
        Ok(connection) => connection,
        Err(error) => {
            dismiss(worker).await;
            return Err(error.into());
        }
    };
    let mut supervisor = Supervisor {
        launcher,
        connection,
        signals,
        is_stopping: false,
        give_up_at: None,
        failures: 0,
    };
    let announcement = match supervisor.start(&mut worker, &options).await {
        Ok(announcement) => announcement,
        Err(error) => {
            dismiss(worker).await;
            // A dead mount goes on protecting the directory beneath it.
            if !supervisor.connection.replaces_dead() {
                supervisor.connection.remove();
            }
            return Err(error);
        }
    };
    let pid = std::process::id();
    output::ready(&format!(
        "ready: {} (process {pid}){announcement}",
        path.display()
    ));
    let outcome = supervisor.supervise(worker).await;
    // A worker that was told to unmount may not have come to it.
    if supervisor.is_stopping && outcome.is_err() {
        supervisor.connection.remove();
    }
    outcome
}

/// Lets the first worker close its session.
async fn dismiss(mut worker: Worker) {
    worker.send(&Order::Unmount, None);
    let _ = timeout(STOP_DEADLINE, worker.wait()).await;
}

/// Starts workers.
struct Launcher {
    args: Args,
    verbose: u8,
    journal: JournalDir,
    name_log: OwnedFd,
    /// The binary of the last worker that has served.
    program: Program,
    installed: PathBuf,
}

impl Launcher {
    fn new(args: &Args, path: PathBuf, verbose: u8) -> anyhow::Result<Launcher> {
        let installed = args
            .program
            .clone()
            .map_or_else(program::installed_path, Ok)?;
        let mut args = args.resolve()?;
        args.dir = path;
        let root = mountpoint::journal_root(&args.options);
        let root = root.unwrap_or_else(|| journals::default_root(&args.dir));
        let journal = JournalDir::create(&root, &args.dir)?;
        Ok(Launcher {
            args,
            verbose,
            journal,
            name_log: boomfs_fuse_mount::new_name_log().context("cannot make a file in memory")?,
            program: Program::running(&installed)?,
            installed,
        })
    }

    fn spawn(&self, program: &Program, terms: Option<&Terms>) -> anyhow::Result<Worker> {
        let mut command = self.args.command(program.path(), self.verbose)?;
        // Later workers start in the supervisor's new session.
        command.args((self.args.detached && terms.is_none()).then_some("--detached"));
        let start = Order::Start {
            journal: self.journal.path().to_owned(),
            terms: terms.cloned(),
        };
        Worker::spawn(command, &start, self.name_log.as_fd())
    }

    /// Keeps what a worker has learned for its successors.
    fn learn_from(&mut self, worker: &mut Worker) {
        if let Some(all) = worker.namenodes.take() {
            self.args.cluster.namenodes = all;
        }
    }
}

impl Drop for Launcher {
    fn drop(&mut self) {
        self.journal.remove_if_empty();
    }
}

/// A worker of the installed binary that has passed its checks, and waits for its turn.
struct Upgrade {
    worker: Worker,
    program: Program,
    requester: Requester,
}

struct Supervisor {
    launcher: Launcher,
    connection: Connection,
    signals: Signals,
    is_stopping: bool,
    give_up_at: Option<Instant>,
    /// How many workers in a row have failed at their start.
    failures: u32,
}

impl Supervisor {
    /// Has the first worker serve the new mount, and returns its announcement.
    async fn start(&mut self, worker: &mut Worker, options: &Options) -> anyhow::Result<String> {
        self.send_device(worker);
        let Report::Prepared { init_reply } = self.unserved(worker.reply()).await?? else {
            bail!("the worker did not answer the kernel's INIT request");
        };
        self.connection.initialize(init_reply, options)?;
        worker.send(&Order::Serve, None);
        let Report::Ready {
            announcement,
            http_port,
        } = worker.reply().await?
        else {
            bail!("the worker did not become ready");
        };
        if let Some(port) = http_port {
            self.launcher.args.endpoint.set_port(&port);
        }
        if self.launcher.args.detached {
            background::leave_terminal()?;
        }
        Ok(announcement)
    }

    fn send_device(&self, worker: &mut Worker) {
        let order = Order::Device(self.connection.terms().clone());
        worker.send(&order, Some(self.connection.as_fd()));
    }

    async fn supervise(&mut self, mut worker: Worker) -> anyhow::Result<()> {
        let mut requests = Requests::new(self.connection.device_number());
        loop {
            let began = Instant::now();
            let (end, upgrade) = self.watch(&mut worker, &mut requests).await;
            match &end {
                End::Exit(None) => return Ok(()),
                End::Exit(Some(failure)) => return Err(failure.clone().into_error()),
                End::Panicked { .. } | End::Crashed(_) if began.elapsed() < STABLE => {
                    self.failures += 1
                }
                _ => (self.failures, self.give_up_at) = (0, None),
            }
            if !matches!(end, End::HandedOver) {
                tracing::warn!("{}", end.clone().into_error());
            }
            self.recover(worker, &end)?;
            worker = self.replace(upgrade, &mut requests).await?;
        }
    }

    /// Waits for the end of a worker that serves.
    async fn watch(
        &mut self,
        worker: &mut Worker,
        requests: &mut Requests,
    ) -> (End, Option<Upgrade>) {
        if self.is_stopping {
            worker.send(&Order::Unmount, None);
        }
        let (mut upgrade, mut deadline): (Option<Upgrade>, _) = (None, None);
        loop {
            let refusal = tokio::select! {
                biased;
                report = worker.next() => match report {
                    Err(end) => return (end, upgrade),
                    Ok(Report::Refused(why)) => anyhow!(why),
                    Ok(_) => continue,
                },
                signal = self.signals.next(), if !self.is_stopping => {
                    tracing::info!(signal, "unmounting");
                    self.is_stopping = true;
                    worker.send(&Order::Unmount, None);
                    continue;
                }
                requester = requests.next(), if upgrade.is_none() => {
                    self.launcher.learn_from(worker);
                    upgrade = self.check_installed(requester, requests).await;
                    if upgrade.is_some() {
                        worker.send(&Order::HandOver, None);
                        deadline = Some(Instant::now() + STEP_DEADLINE);
                    }
                    continue;
                }
                () = sleep_until(deadline.unwrap_or_else(Instant::now)), if deadline.is_some() => {
                    deadline = None;
                    if self.connection.terms().can_resend() {
                        worker.kill();
                        continue;
                    }
                    anyhow!("its worker does not respond")
                }
            };
            deadline = None;
            if let Some(upgrade) = upgrade.take() {
                upgrade.requester.answer(Err(&refusal));
            }
        }
    }

    /// Starts a worker of the installed binary, or tells the requester why not.
    async fn check_installed(
        &mut self,
        requester: Requester,
        requests: &mut Requests,
    ) -> Option<Upgrade> {
        if self.connection.has_ended() {
            // The request is for a later mount, and will be repeated.
            requests.close();
            return None;
        }
        if self.is_stopping {
            requester.answer(Err(&anyhow!("it is being unmounted")));
            return None;
        }
        let installed = &self.launcher.installed;
        let checking = async {
            let program = Program::open(installed)?;
            let mut worker = self
                .launcher
                .spawn(&program, Some(self.connection.terms()))?;
            let checked = timeout(STEP_DEADLINE, worker.reply()).await;
            checked.ok().context("it does not respond")??;
            anyhow::Ok((worker, program))
        };
        match checking.await {
            Ok((worker, program)) => Some(Upgrade {
                worker,
                program,
                requester,
            }),
            Err(error) => {
                let error = error.context(format!(
                    "{} cannot take over, so the old binary continues",
                    installed.display()
                ));
                tracing::warn!("{}", errors::line(&error));
                requester.answer(Err(&error));
                None
            }
        }
    }

    /// Returns the requests of a worker that has ended to the kernel's queue, where their callers can be killed.
    fn recover(&mut self, mut worker: Worker, end: &End) -> anyhow::Result<()> {
        self.launcher.learn_from(&mut worker);
        let resent = match end {
            _ if !worker.has_served || self.connection.has_ended() => Ok(()),
            End::HandedOver if !self.connection.terms().can_resend() => Ok(()),
            End::Panicked { request } => self.connection.resend_after_crash(*request),
            End::Crashed(_) => self.connection.resend_after_crash(None),
            _ => self.connection.resend(),
        };
        let dir = self.launcher.args.dir.display();
        resent.with_context(|| {
            format!("the mount at {dir} has lost its worker, and must be mounted again")
        })
    }

    /// Starts workers until one serves.
    async fn replace(
        &mut self,
        mut upgrade: Option<Upgrade>,
        requests: &mut Requests,
    ) -> anyhow::Result<Worker> {
        loop {
            if upgrade.is_none() {
                upgrade = self.back_off(requests).await?;
            }
            let (spawned, wanted) = match upgrade.take() {
                Some(Upgrade {
                    worker,
                    program,
                    requester,
                }) => (Ok(worker), Some((program, requester))),
                None => (
                    self.launcher
                        .spawn(&self.launcher.program, Some(self.connection.terms())),
                    None,
                ),
            };
            let outcome = match spawned {
                Ok(worker) => self.take_over(worker, wanted.is_some()).await?,
                Err(error) => Err(error),
            };
            match outcome {
                Ok(worker) => {
                    if let Some((program, requester)) = wanted {
                        tracing::info!("switched to {}", self.launcher.installed.display());
                        self.launcher.program = program;
                        requester.answer(Ok(()));
                    }
                    return Ok(worker);
                }
                Err(error) => {
                    tracing::warn!("a new worker did not start: {}", errors::line(&error));
                    self.failures += 1;
                    if let Some((_, requester)) = wanted {
                        let error =
                            error.context("the new binary did not start, so the old one continues");
                        requester.answer(Err(&error));
                    }
                }
            }
        }
    }

    /// Pauses if workers keep failing. A restart ends the pause, since another binary may be the remedy.
    async fn back_off(&mut self, requests: &mut Requests) -> anyhow::Result<Option<Upgrade>> {
        let pause = backoff(self.failures);
        if pause.is_zero() {
            return Ok(None);
        }
        Ok(
            match self.unserved(timeout(pause, requests.next())).await? {
                Ok(requester) => self.check_installed(requester, requests).await,
                Err(_) => None,
            },
        )
    }

    /// Leads a successor through its start. The outer error ends the mount, and the inner one only this worker.
    async fn take_over(
        &mut self,
        mut worker: Worker,
        is_checked: bool,
    ) -> anyhow::Result<anyhow::Result<Worker>> {
        let mut reply = Ok(Report::Connected);
        if !is_checked {
            reply = self.unserved(worker.next()).await?;
        }
        if reply.is_ok() {
            worker.send(&Order::Connect, None);
            reply = self.unserved(worker.next()).await?;
        }
        if reply.is_ok() {
            self.send_device(&mut worker);
            reply = self.unserved(worker.next()).await?;
        }
        if reply.is_ok() {
            worker.send(&Order::Serve, None);
            reply = worker.next().await;
        }
        let Err(end) = reply else {
            return Ok(Ok(worker));
        };
        self.recover(worker, &end)?;
        Ok(Err(end.into_error()))
    }

    /// Waits for `work` while no worker reads requests. Fails if the mount is to end and has waited long enough.
    async fn unserved<T>(&mut self, work: impl Future<Output = T>) -> anyhow::Result<T> {
        let mut work = std::pin::pin!(work);
        loop {
            if self.is_stopping || self.connection.has_ended() {
                let now = Instant::now();
                if now >= *self.give_up_at.get_or_insert(now + STOP_DEADLINE) {
                    bail!(
                        "no worker of the mount at {} started within {} s of its end, so recent changes may not have been stored; see its log",
                        self.launcher.args.dir.display(),
                        STOP_DEADLINE.as_secs()
                    );
                }
            }
            tokio::select! {
                biased;
                value = work.as_mut() => return Ok(value),
                _ = self.signals.next() => self.is_stopping = true,
                () = sleep(SWEEP) => self.connection.release_killed_callers().await,
            }
        }
    }
}

/// The pause before the next worker, after this many failed starts.
fn backoff(failures: u32) -> Duration {
    let Some(doublings) = failures.checked_sub(3) else {
        return Duration::ZERO;
    };
    MAX_BACKOFF.min(Duration::from_millis(100) * 2_u32.saturating_pow(doublings))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_repeated_failures_delay_the_next_worker() {
        let pauses = [0, 2, 3, 4, 9, u32::MAX].map(|failures| backoff(failures).as_millis());
        assert_eq!(pauses, [0, 0, 100, 200, 5_000, 5_000]);
    }
}
