//! The NameNode server, which connects the rules to sockets and the log.
//!
//! Readers decode messages into events and queue them. The engine loop runs the rules on the queued events, logs the
//! changes to local tables (promises and votes), and applies committed slots, one per run. Messages that depend on a
//! promise or vote wait in the outbox until the log is synced. Others are sent immediately, because committed slots are
//! already durable on a majority.
//!
//! The engine loop runs on one thread and is the only user of the rules. All other tasks may run on any thread.

mod accept;
mod access;
mod audit;
mod backup;
mod boot;
mod checkpointer;
mod conn;
mod context;
mod engine;
mod grants;
mod inbox;
mod levels;
mod node;
mod outbox;
pub mod partition;
mod peers;
mod query;
mod queue;
mod reader;
pub mod recovery;
mod replay;
mod restore;
mod roster;
#[cfg(test)]
mod tests;
mod transfer;
mod writer;

use crate::codec::Misfit;
use crate::metrics::Metrics;
use crate::rules;
use crate::store::record::Founding;
use crate::store::{Folder, Options, Purpose, StoreError};
use boomfs_io::{Io, watch};
use boomfs_wire::ClusterId;
use overlog::ir::Program;
use overlog::node::Planned;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};
use std::time::Duration;
use tokio::sync::oneshot;

/// How long connections may take to read their last messages when the NameNode stops.
const GOODBYE: Duration = Duration::from_secs(2);

/// Size of the first log segment in bytes. The configured size is not known until the NameNode starts.
const FIRST_SEGMENT: u64 = 64 << 10;

/// NameNode settings.
#[derive(Clone, Debug)]
pub struct Config {
    /// The data directory.
    pub data: PathBuf,
    /// The listen address, `host:port`. Port 0 picks a free port.
    pub listen: String,
    /// NameNodes of the cluster to join if the data directory is unformatted; without any, it needs [`format()`] first.
    /// On later starts, this NameNode announces its address to them.
    pub join: Vec<String>,
    /// The address given to peers, `host:port`. Defaults to the listen address.
    pub advertise: Option<String>,
    /// Maximum slots between checkpoints. Above 4,000,000 rows, it grows with the state.
    pub checkpoint_slots: u64,
    /// Maximum log bytes between checkpoints. It grows likewise.
    pub checkpoint_bytes: u64,
    /// Size of a log segment, bytes.
    pub segment_bytes: u64,
    /// How the leader verifies its leadership before it answers a read.
    pub reads: Reads,
    /// Maximum open connections, not counting unauthenticated ones.
    pub max_connections: usize,
    /// Rotation period of the keys for block access tokens. A token is valid for up to two periods, which bounds block
    /// access after a certificate is revoked.
    pub grant_period: Duration,
    /// The audit log: one JSON line per answered command.
    pub audit: Option<PathBuf>,
}

/// How the leader verifies its leadership before it answers a read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Reads {
    /// By a lease, which assumes that monotonic clock rates differ by at most 10%.
    #[default]
    Lease,
    /// By a majority's acknowledgment after the read arrived. This does not depend on clocks, and costs one round trip
    /// shared by all waiting reads.
    Confirm,
}

impl Config {
    /// Defaults: a checkpoint every 5,000 slots or 32 MiB.
    pub fn new(data: impl Into<PathBuf>, listen: impl Into<String>) -> Config {
        Config {
            data: data.into(),
            listen: listen.into(),
            join: Vec::new(),
            advertise: None,
            checkpoint_slots: 5_000,
            checkpoint_bytes: 32 << 20,
            segment_bytes: 16 << 20,
            reads: Reads::default(),
            max_connections: 4_096,
            grant_period: Duration::from_secs(300),
            audit: None,
        }
    }
}

/// How a NameNode serves queries.
#[derive(Clone, Copy, Debug, Default)]
#[non_exhaustive]
pub struct QueryOptions {
    /// Steps for one query or one update of a subscription. The default grows with the metadata.
    pub steps: Option<u64>,
    /// Bytes of memory for the queries of one certificate. The default grows with the metadata.
    pub memory: Option<u64>,
    /// The capacity of the trace; `None` disables tracing.
    pub trace: Option<std::num::NonZeroUsize>,
}

/// Why a NameNode did not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum ServerError {
    /// The data directory is unusable, or the disk failed.
    #[error(transparent)]
    Store(#[from] Arc<StoreError>),
    /// The address cannot be listened on.
    #[error("NameNode: {0}; choose another address, or stop the process that uses it")]
    Listen(io::Error),
    /// The rules have errors.
    #[error("the NameNode's rules do not compile:\n{0}")]
    Rules(String),
    /// The rules lack a declaration that the server needs.
    #[error(transparent)]
    Misfit(#[from] Misfit),
    /// The stored state does not fit the rules.
    #[error(
        "the NameNode cannot load {what}: {why}; check whether a different release wrote the data directory"
    )]
    Apply {
        /// A checkpoint's table, or a slot of the log.
        what: String,
        /// The cause.
        why: String,
    },
    /// The local state has diverged from the leader's.
    #[error(
        "state diverged after log slot {slot}: this NameNode has digest {mine:016x}, but the leader has \
         {leaders:016x}; if the other NameNodes keep running, replace this one using an empty data directory \
         (`boomfs namenode replace`); please report this error"
    )]
    Differs {
        /// The slot.
        slot: u64,
        /// The local digest.
        mine: u64,
        /// The leader's digest.
        leaders: u64,
    },
    /// No NameNode of the cluster to join is reachable.
    #[error(
        "cannot join the cluster: no NameNode accepted a connection ({0}); check the --join addresses and that the \
         cluster is running"
    )]
    Join(String),
    /// The thread or runtime failed to start, or ended unexpectedly.
    #[error("NameNode thread: {0}")]
    Thread(String),
    /// A restore derives its IDs from the time, and would reuse some.
    #[error(
        "cannot restore: this machine's clock is behind the metadata; nothing was changed; set the clock and try again"
    )]
    Clock,
    /// The stored or received state needs a later release.
    #[error(
        "the cluster is at rule level {active}, but this release supports only levels up to {supported}; start this \
         NameNode with the cluster's release"
    )]
    NewerLevel {
        /// The active rule level.
        active: i64,
        /// The newest level of this release.
        supported: u16,
    },
    /// The cluster to join cannot work with this release.
    #[error("cannot join the cluster at {0}")]
    Incompatible(String),
    /// A new partition cannot use these NameNodes as its root partition.
    #[error(
        "cannot create a partition ({0}); check that --partition-of names the running NameNodes of the root partition"
    )]
    Root(String),
}

impl From<StoreError> for ServerError {
    fn from(e: StoreError) -> ServerError {
        ServerError::Store(Arc::new(e))
    }
}

/// The rules that a NameNode runs.
#[derive(Clone)]
pub(crate) struct Rulebook {
    planned: Planned,
    /// Hash of the rule text.
    hash: u64,
    queries: QueryOptions,
}

/// FNV-1a, 64 bits.
fn hash(text: &str) -> u64 {
    let step = |h: u64, b: u8| (h ^ u64::from(b)).wrapping_mul(0x0000_0100_0000_01b3);
    text.bytes().fold(0xcbf2_9ce4_8422_2325, step)
}

/// Checks that a directory can be formatted.
///
/// # Errors
/// The directory is already formatted or not empty.
pub async fn check_new(io: &Io, data: &Path) -> Result<(), ServerError> {
    Ok(Folder::check_new(io, data).await?)
}

/// Bootstraps a cluster by formatting the data directory of its first NameNode.
///
/// # Errors
/// The directory is already formatted, not empty or not writable.
pub async fn format(io: &Io, data: &Path, founding: Founding) -> Result<ClusterId, ServerError> {
    let options = Options {
        segment_bytes: FIRST_SEGMENT,
        rules: hash(&rules::text()),
    };
    let made = Folder::make(io, data, Purpose::Found(founding), &options).await?;
    Ok(made.cluster)
}

impl Rulebook {
    fn new(program: Program, text: &str) -> Result<Rulebook, ServerError> {
        Ok(Rulebook {
            planned: rules::planned(program).map_err(|e| ServerError::Rules(e.to_string()))?,
            hash: hash(text),
            queries: QueryOptions::default(),
        })
    }

    /// The built-in rules, planned once per process.
    fn own() -> Result<Rulebook, ServerError> {
        static OWN: OnceLock<Rulebook> = OnceLock::new();
        let read = || {
            let program = rules::program().map_err(|e| ServerError::Rules(e.render()))?;
            Rulebook::new(program, &rules::text())
        };
        if rules::are_changed() {
            return read();
        }
        match OWN.get() {
            Some(own) => Ok(own.clone()),
            None => read().map(|own| OWN.get_or_init(|| own).clone()),
        }
    }
}

/// The requested shutdown mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stop {
    /// Keep running.
    Run,
    /// With a checkpoint.
    Clean,
    /// At once, as after a crash.
    Abort,
}

/// How it ended; `None` while it runs.
type Ended = Option<Result<(), Arc<ServerError>>>;

/// A running NameNode. Dropping it starts a clean shutdown.
#[derive(Debug)]
pub struct Server {
    addr: String,
    cluster: ClusterId,
    nonce: u64,
    metrics: Arc<Metrics>,
    stop: watch::Sender<Stop>,
    ended: watch::Receiver<Ended>,
}

/// The result of a successful start.
struct Started {
    addr: String,
    cluster: ClusterId,
    nonce: u64,
    metrics: Arc<Metrics>,
}

impl Server {
    /// Starts a NameNode on a thread of its own, with a runtime of its own. Returns when it
    /// accepts connections.
    ///
    /// # Errors
    /// Any [`ServerError`]. A rejected data directory is left unchanged.
    pub async fn start(io: Io, config: Config) -> Result<Server, ServerError> {
        Server::start_with_options(io, config, QueryOptions::default()).await
    }

    /// Like [`Server::start`], with options for queries.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub async fn start_with_options(
        io: Io,
        config: Config,
        queries: QueryOptions,
    ) -> Result<Server, ServerError> {
        let mut rulebook = Rulebook::own()?;
        rulebook.queries = queries;
        Server::start_with(io, config, rulebook).await
    }

    async fn start_with(io: Io, config: Config, rulebook: Rulebook) -> Result<Server, ServerError> {
        let (stop, stopped) = watch::channel(Stop::Run);
        let (ready, is_ready) = oneshot::channel();
        let (end, ended) = watch::channel(None);
        serve_apart(io, config, rulebook, stopped, ready, end)?;
        Server::wait(stop, is_ready, ended).await
    }

    /// Starts a NameNode on the current `LocalSet`, for simulated worlds.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub async fn start_local(io: Io, config: Config) -> Result<Server, ServerError> {
        Server::start_local_with(io, config, Rulebook::own()?).await
    }

    async fn start_local_with(
        io: Io,
        config: Config,
        rulebook: Rulebook,
    ) -> Result<Server, ServerError> {
        let (stop, stopped) = watch::channel(Stop::Run);
        let (ready, is_ready) = oneshot::channel();
        let (end, ended) = watch::channel(None);
        serve_here(io, config, rulebook, stopped, ready, end);
        Server::wait(stop, is_ready, ended).await
    }

    async fn wait(
        stop: watch::Sender<Stop>,
        ready: oneshot::Receiver<Result<Started, ServerError>>,
        ended: watch::Receiver<Ended>,
    ) -> Result<Server, ServerError> {
        match ready.await {
            Ok(Ok(Started {
                addr,
                cluster,
                nonce,
                metrics,
            })) => Ok(Server {
                addr,
                cluster,
                nonce,
                metrics,
                stop,
                ended,
            }),
            Ok(Err(e)) => Err(e),
            Err(_) => Err(ServerError::Thread("exited during startup".to_owned())),
        }
    }

    /// Where it listens, `host:port`.
    pub fn addr(&self) -> &str {
        &self.addr
    }

    /// Its cluster.
    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The nonce of its data directory, which identifies it to other NameNodes.
    pub fn nonce(&self) -> u64 {
        self.nonce
    }

    /// Its metrics.
    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.metrics
    }

    /// Waits until it has ended, by itself or by [`Server::shutdown`].
    ///
    /// # Errors
    /// Why it stopped.
    pub async fn ended(&self) -> Result<(), Arc<ServerError>> {
        let mut ended = self.ended.clone();
        let result = ended.wait_for(Option::is_some).await.unwrap_or_default();
        result.unwrap_or_else(|| {
            Err(Arc::new(ServerError::Thread(
                "exited unexpectedly".to_owned(),
            )))
        })
    }

    /// Answers committed commands, writes a checkpoint and closes the data directory.
    ///
    /// # Errors
    /// The shutdown failed. All acknowledged commands are still in the log.
    pub async fn shutdown(self) -> Result<(), Arc<ServerError>> {
        self.stop.set(Stop::Clean);
        self.ended().await
    }

    /// Stops immediately, without a checkpoint or further writes and replies.
    ///
    /// # Errors
    /// The NameNode had already failed.
    pub async fn abort(self) -> Result<(), Arc<ServerError>> {
        self.stop.set(Stop::Abort);
        self.ended().await
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop.change(|stop| {
            let running = *stop == Stop::Run;
            if running {
                *stop = Stop::Clean;
            }
            running
        });
    }
}

/// Serves on a thread of its own, with a runtime of its own.
#[expect(
    clippy::disallowed_methods,
    reason = "the engine has a thread of its own; in a simulated world serve_here takes its place"
)]
fn serve_apart(
    io: Io,
    config: Config,
    rulebook: Rulebook,
    stopped: watch::Receiver<Stop>,
    ready: oneshot::Sender<Result<Started, ServerError>>,
    end: watch::Sender<Ended>,
) -> Result<(), ServerError> {
    let thread = std::thread::Builder::new().name("namenode".to_owned());
    let body = move || {
        // One worker for sockets and the log, beside the engine on this thread.
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build();
        let runtime = match runtime {
            Ok(runtime) => runtime,
            Err(e) => {
                let _ = ready.send(Err(ServerError::Thread(e.to_string())));
                return;
            }
        };
        let local = tokio::task::LocalSet::new();
        local.block_on(&runtime, serve(io, config, rulebook, stopped, ready, end));
        // Only orphaned connection tasks remain.
        drop(local);
        runtime.shutdown_background();
    };
    let spawned = thread.spawn(body).map(|_| ());
    spawned.map_err(|e| ServerError::Thread(e.to_string()))
}

/// Serves on the current `LocalSet`.
fn serve_here(
    io: Io,
    config: Config,
    rulebook: Rulebook,
    stopped: watch::Receiver<Stop>,
    ready: oneshot::Sender<Result<Started, ServerError>>,
    end: watch::Sender<Ended>,
) {
    tokio::task::spawn_local(serve(io, config, rulebook, stopped, ready, end));
}

/// Pause before a step that failed with a resource shortage is repeated.
const SHORTAGE_PAUSE: Duration = Duration::from_secs(1);

/// Whether to boot again after an error: a running NameNode does not exit over a resource shortage. Pauses first.
async fn retries_boot(io: &Io, error: &ServerError, stopped: &watch::Receiver<Stop>) -> bool {
    if !matches!(error, ServerError::Store(e) if e.is_shortage()) || stopped.get() != Stop::Run {
        return false;
    }
    tracing::warn!("{error}; retrying until the shortage ends");
    io.sleep(SHORTAGE_PAUSE).await;
    true
}

/// Boots and runs until told to stop. Boots again after fetching a newer checkpoint.
async fn serve(
    io: Io,
    config: Config,
    rulebook: Rulebook,
    mut stopped: watch::Receiver<Stop>,
    ready: oneshot::Sender<Result<Started, ServerError>>,
    end: watch::Sender<Ended>,
) {
    // Bind first, so that an address in use fails fast. Early clients wait in the backlog.
    let listener = match io.listen(&config.listen).await {
        Ok(listener) => Arc::new(listener),
        Err(e) => {
            let _ = ready.send(Err(ServerError::Listen(e)));
            return;
        }
    };
    let mut ready = Some(ready);
    let metrics = Arc::new(Metrics::default());
    let addr = listener.local_addr();
    let result = loop {
        let booted = match boot::boot(&io, &config, &rulebook, &addr, &metrics).await {
            Ok(booted) => booted,
            Err(e) => match ready.take() {
                Some(ready) => {
                    let _ = ready.send(Err(e));
                    return;
                }
                None if retries_boot(&io, &e, &stopped).await => continue,
                None => break Err(e),
            },
        };
        let boot::Booted {
            engine,
            context,
            ready: serves,
        } = booted;
        let started = Started {
            addr: addr.clone(),
            cluster: context.about().cluster,
            nonce: context.peers.me().nonce,
            metrics: metrics.clone(),
        };
        let accepting = boomfs_io::spawn(accept::accept(context.clone(), listener.clone()));
        let following = boomfs_io::spawn(partition::follow_root(context.clone()));
        let running = engine.run(&mut stopped);
        let told = async {
            if serves.await.is_ok()
                && let Some(ready) = ready.take()
            {
                let _ = ready.send(Ok(started));
            }
            std::future::pending::<()>().await;
        };
        let result = tokio::select! {
            biased;
            result = running => result,
            () = told => continue,
        };
        accepting.abort();
        following.abort();
        // The port and the directory lock must be released before `ended` reports completion.
        let _ = accepting.await;
        let _ = following.await;
        context.outbox.close_all();
        // Give peers time to read their last messages.
        let _ = context.io.timeout(GOODBYE, context.outbox.empty()).await;
        match result {
            Ok(engine::Exit::Anew) => {}
            Ok(engine::Exit::Stopped) => break Ok(()),
            Err(e) if retries_boot(&io, &e, &stopped).await => {}
            Err(e) => break Err(e),
        }
    };
    drop(listener);
    let result = result.map_err(Arc::new);
    if let Err(e) = &result {
        tracing::error!("the NameNode is stopping: {e}");
    }
    if let Some(ready) = ready {
        let why = match &result {
            Ok(()) => "stopped on request during startup".to_owned(),
            Err(e) => e.to_string(),
        };
        let _ = ready.send(Err(ServerError::Thread(why)));
    }
    end.set(Some(result));
}
