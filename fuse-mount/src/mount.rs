//! Serves a FUSE connection, from its handshake until its files are closed.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::Error;
use crate::filesystem::FuseHandler;
use crate::kernel::gate::Gate;
use crate::kernel::takeover::Inheritance;
use crate::kernel::watchdog::Watchdog;
use crate::mounting::attach::{self, Placement, refused};
use crate::mounting::flags::Flags;
use crate::mounting::flush;
use crate::mounting::options::{Options, mount_flags};
use crate::mounting::preflight;
use crate::mounting::syncfs;
use crate::mounting::unmount::leave;
use crate::state::State;
use boomfs_client::Client;
use boomfs_io::watch;
use fuser::{BackgroundSession, Config, Session, SessionACL};
use rustix::mount::MountFlags;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::time::timeout;

/// How long an unmount waits without any file being flushed.
const UNMOUNT_DEADLINE: Duration = Duration::from_secs(40);
/// How long to wait for running requests after the FUSE session ends, before closing their files.
const DRAIN_DEADLINE: Duration = Duration::from_secs(20);
/// How long an unmount waits for the end of the session before it closes files that programs still use.
const SESSION_DEADLINE: Duration = Duration::from_secs(1);
/// How long a handover waits for the cluster while the mount still serves, or for requests that cannot be resent.
const HANDOVER_DEADLINE: Duration = Duration::from_secs(5);
/// How long each of its other steps may delay new requests.
const HANDOVER_PAUSE: Duration = Duration::from_millis(200);

/// Who keeps the FUSE connection.
enum Keeper {
    ThisProcess,
    Supervisor { can_resend: bool },
}

/// A mounted filesystem. Dropping it unmounts, unless a supervisor keeps the connection.
pub struct Mount {
    state: Arc<State>,
    gate: Arc<Gate>,
    n_threads: usize,
    path: PathBuf,
    placement: Placement,
    keeper: Keeper,
    phase: watch::Receiver<Phase>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    Serving,
    /// The session has ended, and its files are being closed.
    Closing,
    Closed,
}

/// A mount that has not read any request yet.
pub struct Prepared {
    mount: Mount,
    session: Session<FuseHandler>,
    phase: watch::Sender<Phase>,
}

impl Mount {
    /// Checks the mount point, mounts, and starts serving requests.
    ///
    /// # Errors
    /// Those of [`crate::check_mountpoint`], [`Error::Dead`], [`Error::Refused`] and [`Error::NoRuntime`].
    pub async fn new(client: Client, mountpoint: &Path, options: Options) -> Result<Mount, Error> {
        Mount::with_flags(client, mountpoint, options, &Flags::default()).await
    }

    /// As [`Mount::new`], with generic mount options, which override `options`.
    ///
    /// # Errors
    /// As [`Mount::new`].
    pub async fn with_flags(
        client: Client,
        mountpoint: &Path,
        mut options: Options,
        flags: &Flags,
    ) -> Result<Mount, Error> {
        options.apply(flags);
        let path = preflight::check(mountpoint)?;
        let handler = handler(client, &path, &options, flags)?;
        let (device, placement) = attach::attach(&path, &options, flags)?;
        let (mount, phase) = Mount::of(&handler, &path, &options, placement, Keeper::ThisProcess);
        let config = session_config(&options);
        let session = Session::from_fd(handler, device.into(), config.acl, config);
        let session = session.map_err(|why| refused(&path, why))?;
        attach::raise_readahead(&mount.placement, options.readahead_kb);
        let mount = Prepared::new(mount, session, phase).await?.serve()?;
        if let Err(error) = mount.verify(flags).await {
            let _ = mount.unmount().await;
            return Err(error);
        }
        Ok(mount)
    }

    /// Prepares to serve a supervisor's connection, and returns the reply to its INIT request.
    ///
    /// # Errors
    /// [`Error::Refused`], [`Error::NoRuntime`].
    pub async fn inherit(
        client: Client,
        path: &Path,
        mut options: Options,
        flags: &Flags,
        inheritance: Inheritance,
    ) -> Result<(Prepared, Vec<u8>), Error> {
        options.apply(flags);
        let handler = handler(client, path, &options, flags)?;
        let names = inheritance.name_log.try_clone();
        let inherited = names.and_then(|names| handler.state.dentries.inherit(names));
        inherited.map_err(|why| refused(path, why))?;
        let terms = &inheritance.terms;
        let keeper = Keeper::Supervisor {
            can_resend: terms.can_resend(),
        };
        let (mount, phase) = Mount::of(&handler, path, &options, terms.placement.clone(), keeper);
        let started = inheritance.session(handler, session_config(&options), flags);
        let (session, reply) = started.map_err(|why| refused(path, why))?;
        let prepared = Prepared::new(mount, session, phase).await?;
        Ok((prepared, reply.0))
    }

    fn of(
        handler: &FuseHandler,
        path: &Path,
        options: &Options,
        placement: Placement,
        keeper: Keeper,
    ) -> (Mount, watch::Sender<Phase>) {
        let (sender, phase) = watch::channel(Phase::Serving);
        let mount = Mount {
            state: handler.state.clone(),
            gate: handler.gate.clone(),
            n_threads: options.n_threads.max(1),
            path: path.to_path_buf(),
            placement,
            keeper,
            phase,
        };
        (mount, sender)
    }

    /// With the option `syncfs`, checks that the kernel forwards the call.
    ///
    /// # Errors
    /// [`Error::Refused`].
    pub async fn verify(&self, flags: &Flags) -> Result<(), Error> {
        if flags.syncfs != Some(true) {
            return Ok(());
        }
        let (path, state) = (self.path.clone(), self.state.clone());
        let was_received = move || state.receives_syncfs.load(Ordering::Relaxed);
        let verified = blocking(move || syncfs::verify(&path, was_received)).await;
        verified.map_err(|why| refused(&self.path, why))
    }

    /// A handle to the request counters.
    pub fn monitor(&self) -> crate::Monitor {
        crate::Monitor(self.state.running.clone())
    }

    /// The canonical path of the mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    async fn reach(&self, wanted: Phase) {
        // An error means that the runtime has shut down, which also ends the session.
        let _ = self.phase.clone().wait_for(|phase| *phase >= wanted).await;
    }

    /// Waits until any process has unmounted the filesystem and all its files are closed.
    ///
    /// # Errors
    /// [`Error::Unfinished`] if flushing stops making progress.
    pub async fn wait(&self) -> Result<(), Error> {
        self.reach(Phase::Closing).await;
        self.while_flushing(self.reach(Phase::Closed)).await
    }

    /// Unmounts and waits for all writes to be flushed. A busy mount is detached lazily, and its open files are flushed
    /// and closed.
    ///
    /// # Errors
    /// [`Error::Unmount`], or [`Error::Unfinished`] if flushing stops making progress.
    pub async fn unmount(self) -> Result<(), Error> {
        self.state.client.stop_closing_behind();
        // The unmount blocks on writeback and on a sync, which the runtime must stay free to serve.
        let left = self.while_flushing(blocking(self.leaving())).await?;
        left.map_err(|why| Error::Unmount {
            path: self.path.clone(),
            why,
        })?;
        // Open files and bind mounts in containers keep the session alive. The latter do not cause EBUSY.
        if timeout(SESSION_DEADLINE, self.reach(Phase::Closing))
            .await
            .is_ok()
        {
            return self.wait().await;
        }
        tracing::warn!(path = %self.path.display(), "unmounted while in use; closing the open files");
        self.while_flushing(close_all(&self.state)).await
    }

    fn leaving(&self) -> impl FnOnce() -> io::Result<()> + Send + use<> {
        let (path, placement) = (self.path.clone(), self.placement.clone());
        let has_ended = self.state.has_ended();
        move || leave(&path, &placement, has_ended)
    }

    /// Waits for `work` as long as files keep being flushed.
    async fn while_flushing<T>(&self, work: impl Future<Output = T>) -> Result<T, Error> {
        let mut work = std::pin::pin!(work);
        let progress = || {
            (
                self.state.flushed(),
                self.state.client.traffic().written_bytes,
            )
        };
        loop {
            let before = progress();
            if let Ok(value) = timeout(UNMOUNT_DEADLINE, work.as_mut()).await {
                return Ok(value);
            }
            if progress() == before {
                return Err(Error::Unfinished {
                    path: self.path.clone(),
                    left: self.state.running.count(),
                    seconds: UNMOUNT_DEADLINE.as_secs(),
                });
            }
        }
    }

    /// Stores what the cluster takes promptly, stops reading requests, and answers the running ones. The process can then
    /// exit, and leave the connection to a successor.
    ///
    /// # Errors
    /// A request is still running and the kernel cannot repeat it. The mount then serves again.
    pub async fn hand_over(&self) -> io::Result<()> {
        let can_resend = matches!(self.keeper, Keeper::Supervisor { can_resend: true });
        self.store(HANDOVER_DEADLINE).await;
        let limit = if can_resend {
            HANDOVER_PAUSE
        } else {
            HANDOVER_DEADLINE
        };
        if timeout(limit, self.quiesce()).await.is_err() && !can_resend {
            self.gate.set_closed(false);
            return Err(io::Error::other(
                "a call is still waiting, for example for a lock, and a kernel before Linux 6.9 cannot repeat it; try again later",
            ));
        }
        self.store(HANDOVER_PAUSE).await;
        Ok(())
    }

    async fn store(&self, limit: Duration) {
        let state = self.state.clone();
        // A task, because an operation must not be cancelled halfway.
        let storing = boomfs_io::boxed(async move { state.syncfs().await });
        let _ = timeout(limit, self.state.runtime.spawn(storing)).await;
    }

    async fn quiesce(&self) {
        self.gate.set_closed(true);
        // A thread that waits in the kernel reaches the gate only with a request.
        for _ in 0..self.n_threads {
            let path = self.path.clone();
            tokio::task::spawn_blocking(move || flush::return_delegations(&path));
        }
        while self.gate.waiting() < self.n_threads {
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        self.state.running.wait_idle().await;
    }

    /// Starts a thread that closes the remaining files when the session ends. The kernel discards pending RELEASE
    /// requests at that point.
    fn watch_end(&self, session: BackgroundSession, phase: watch::Sender<Phase>) -> io::Result<()> {
        let (state, path) = (self.state.clone(), self.path.clone());
        let placement = self.placement.clone();
        let needs_watchdog = matches!(self.keeper, Keeper::ThisProcess);
        std::thread::Builder::new()
            .name("boomfs-mount".into())
            .spawn(move || {
                let device = placement.device.as_deref().filter(|_| needs_watchdog);
                let watchdog = device.map(Watchdog::start);
                if let Some(Err(error)) = &watchdog {
                    tracing::debug!(%error, "cannot start the watchdog");
                }
                if let Err(error) = session.join() {
                    tracing::warn!(path = %path.display(), %error, "the FUSE session ended with an error");
                }
                drop(watchdog);
                state.end();
                crate::mounting::unmount::remove_uncovered(&path, &placement);
                phase.set(Phase::Closing);
                let runtime = state.runtime.clone();
                runtime.spawn(boomfs_io::boxed(async move {
                    close_all(&state).await;
                    phase.set(Phase::Closed);
                }));
            })?;
        Ok(())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if self.state.has_ended() || !matches!(self.keeper, Keeper::ThisProcess) {
            return;
        }
        let (path, leaving) = (self.path.clone(), self.leaving());
        let leave = move || {
            if let Err(error) = leaving() {
                tracing::warn!(path = %path.display(), %error, "cannot unmount");
            }
        };
        // Unmounting here could block the runtime thread that must serve the unmount's requests.
        if let Err(error) = std::thread::Builder::new()
            .name("boomfs-umount".into())
            .spawn(leave)
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot start the unmount thread");
        }
    }
}

impl Prepared {
    /// The last step before requests are read.
    async fn new(
        mount: Mount,
        session: Session<FuseHandler>,
        phase: watch::Sender<Phase>,
    ) -> Result<Prepared, Error> {
        let connected = mount.state.notify.connect(session.notifier());
        connected.map_err(|why| refused(&mount.path, why))?;
        mount.state.take_over().await;
        Ok(Prepared {
            mount,
            session,
            phase,
        })
    }

    /// Starts reading requests.
    ///
    /// # Errors
    /// [`Error::Refused`] if a thread cannot be started.
    pub fn serve(self) -> Result<Mount, Error> {
        let Prepared {
            mount,
            session,
            phase,
        } = self;
        let started = session
            .spawn()
            .and_then(|session| mount.watch_end(session, phase));
        started.map_err(|why| refused(&mount.path, why))?;
        Ok(mount)
    }
}

fn handler(
    client: Client,
    path: &Path,
    options: &Options,
    flags: &Flags,
) -> Result<FuseHandler, Error> {
    let runtime = match &options.runtime {
        Some(runtime) => runtime.clone(),
        None => Handle::try_current().map_err(|_| Error::NoRuntime(path.to_path_buf()))?,
    };
    let synchronous = MountFlags::SYNCHRONOUS | MountFlags::DIRSYNC;
    let is_synchronous = flags.apply(mount_flags(options)).intersects(synchronous);
    if !is_synchronous {
        client.delegate_new();
    }
    if flags.delegates_all && (is_synchronous || !client.delegate_all()) {
        tracing::warn!(
            "delegate=all has no effect together with sync or dirsync, or with a user or guest certificate"
        );
    }
    let mut state = State::new(client, runtime, options.attr_timeout, options.sync);
    state.delegates_all = flags.delegates_all;
    state.sets_atime = flags.sets_atime();
    let inodes = state.inodes.clone();
    let is_mapped =
        move |pid, ino| inodes.is_shared_memory(ino) || crate::procfs::has_mapped(pid, ino);
    state.client.see_mappings(Box::new(is_mapped));
    let state = Arc::new(state);
    crate::page_cache::mapped_pages::write_before_snapshots(&state);
    crate::open_files::open_reads::report_hourly(&state);
    crate::upkeep::start(&state);
    Ok(FuseHandler {
        state,
        gate: Arc::default(),
        wants_syncfs: flags.syncfs != Some(false),
    })
}

fn session_config(options: &Options) -> Config {
    let mut config = Config::default();
    config.n_threads = Some(options.n_threads.max(1));
    config.clone_fd = true;
    config.acl = if options.allow_other {
        SessionACL::All
    } else {
        SessionACL::Owner
    };
    config
}

async fn blocking(work: impl FnOnce() -> io::Result<()> + Send + 'static) -> io::Result<()> {
    let outcome = tokio::task::spawn_blocking(work).await;
    outcome.unwrap_or_else(|why| Err(io::Error::other(why)))
}

/// Closes all handles, or waits for a concurrent call to do so.
async fn close_all(state: &Arc<State>) {
    let _closing = state.closing.lock().await;
    state.refuses_changes.store(true, Ordering::SeqCst);
    if timeout(DRAIN_DEADLINE, state.running.wait_idle())
        .await
        .is_err()
    {
        tracing::warn!(
            left = state.running.count(),
            "requests are still running after the unmount"
        );
    }
    state.release_all().await;
    state.dirs.drain();
    state.client.wait_closed().await;
}
