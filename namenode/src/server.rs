//! The NameNode server, which connects the rules to sockets and the log.
//!
//! Readers decode messages into events and queue them. The engine loop runs the rules on the queued events, logs the
//! changes to local tables (promises and votes), and applies committed slots, one per run. Messages that depend on a
//! promise or vote wait in the outbox until the log is synced. Others are sent immediately, because committed slots are
//! already durable on a majority.
//!
//! The engine loop and the connections share one thread, so a request wakes no other thread unless it must be logged.
//! TLS handshakes and the writing of checkpoints run on a background thread.
//!
//! Waking a thread costs about as much as a run of the rules, so:
//!
//! - The thread that syncs the log sends the votes itself.
//! - The leader sends a proposal before it wakes its own log's thread. Its own vote causes no run until a follower has
//!   replied, because it cannot be a majority alone (`inbox.rs`). A vote for an applied slot causes none either.
//! - A follower votes at once, but applies committed slots in groups, up to 20 ms later. Any run that logs nothing,
//!   such as that of a heartbeat or of a promise received, ends the delay.

mod accept;
mod access;
mod audit;
mod backup;
mod block_tokens;
mod boot;
mod bootstrap;
mod change_log;
mod checkpointer;
mod config;
mod conn;
mod context;
mod damaged_log;
mod engine;
mod error;
mod inbox;
mod levels;
mod members;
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
mod rule_set;
#[cfg(test)]
mod tests;
mod timing;
mod transfer;
mod uplink;
mod writer;

pub use bootstrap::{check_new, format};
pub use config::{Config, QueryOptions, Reads};
pub use error::ServerError;
pub use timing::Timing;

use crate::metrics::Metrics;
use boomfs_io::{Io, watch};
use boomfs_wire::ClusterId;
use engine::Stop;
use error::SHORTAGE_PAUSE;
use rule_set::RuleSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::runtime::{Builder, Handle, LocalOptions};
use tokio::sync::oneshot;

/// How long connections may take to read their last messages when the NameNode stops.
const DRAIN_TIMEOUT: Duration = Duration::from_secs(2);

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
        Server::start_with_timing(io, config, queries, Timing::default()).await
    }

    /// Like [`Server::start_with_options`], with settings for elections and leases.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub async fn start_with_timing(
        io: Io,
        config: Config,
        queries: QueryOptions,
        timing: Timing,
    ) -> Result<Server, ServerError> {
        let rule_set = move || {
            RuleSet::own().map(|own| RuleSet {
                queries,
                timing,
                ..own
            })
        };
        Server::start_with(io, config, rule_set).await
    }

    /// Calls `rule_set` on the engine's thread. Compiling frees more memory than it keeps, and the allocator reuses
    /// that only on the same thread.
    async fn start_with(
        io: Io,
        config: Config,
        rule_set: impl FnOnce() -> Result<RuleSet, ServerError> + Send + 'static,
    ) -> Result<Server, ServerError> {
        let (stop, stopped) = watch::channel(Stop::Run);
        let (ready, is_ready) = oneshot::channel();
        let (end, ended) = watch::channel(None);
        spawn_thread(io, config, Box::new(rule_set), stopped, ready, end)?;
        Server::wait(stop, is_ready, ended).await
    }

    /// Starts a NameNode on the current `LocalSet`, for simulated worlds.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub async fn start_local(io: Io, config: Config) -> Result<Server, ServerError> {
        Server::start_local_with_timing(io, config, Timing::default()).await
    }

    /// Like [`Server::start_local`], with settings for elections and leases.
    ///
    /// # Errors
    /// As [`Server::start`].
    pub async fn start_local_with_timing(
        io: Io,
        config: Config,
        timing: Timing,
    ) -> Result<Server, ServerError> {
        let own = RuleSet::own()?;
        Server::start_local_with(io, config, RuleSet { timing, ..own }).await
    }

    async fn start_local_with(
        io: Io,
        config: Config,
        rule_set: RuleSet,
    ) -> Result<Server, ServerError> {
        let (stop, stopped) = watch::channel(Stop::Run);
        let (ready, is_ready) = oneshot::channel();
        let (end, ended) = watch::channel(None);
        serve_here(io, config, rule_set, stopped, ready, end);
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

    pub fn cluster(&self) -> ClusterId {
        self.cluster
    }

    /// The nonce of its data directory, which identifies it to other NameNodes.
    pub fn nonce(&self) -> u64 {
        self.nonce
    }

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
/// It must not be generic: the whole server would then be compiled in the caller's crate, which is not optimized.
#[expect(
    clippy::disallowed_methods,
    reason = "the engine has a thread of its own; in a simulated world serve_here takes its place"
)]
fn spawn_thread(
    io: Io,
    config: Config,
    rule_set: Box<dyn FnOnce() -> Result<RuleSet, ServerError> + Send>,
    stopped: watch::Receiver<Stop>,
    ready: oneshot::Sender<Result<Started, ServerError>>,
    end: watch::Sender<Ended>,
) -> Result<(), ServerError> {
    let thread = std::thread::Builder::new().name("namenode".to_owned());
    let body = move || {
        let runtime = Builder::new_current_thread()
            .enable_all()
            .build_local(LocalOptions::default());
        let runtimes = runtime.and_then(|runtime| {
            let mut background = Builder::new_multi_thread();
            background.worker_threads(1).thread_name("background");
            Ok((runtime, background.enable_all().build()?))
        });
        let runtimes = runtimes.map_err(|e| ServerError::Thread(e.to_string()));
        let ((runtime, background), rule_set) = match runtimes.and_then(|r| Ok((r, rule_set()?))) {
            Ok(all) => all,
            Err(e) => {
                let _ = ready.send(Err(e));
                return;
            }
        };
        let handle = background.handle().clone();
        let serving = serve(io, config, rule_set, handle, stopped, ready, end);
        // Each wakeup of the future in `block_on` costs a call of `epoll_wait`, so the engine is a task instead.
        // If it panics, the dropped channels report that.
        let _ = runtime.block_on(runtime.spawn_local(serving));
        // Only orphaned connection tasks remain.
        runtime.shutdown_background();
        background.shutdown_background();
    };
    let spawned = thread.spawn(body).map(|_| ());
    spawned.map_err(|e| ServerError::Thread(e.to_string()))
}

fn serve_here(
    io: Io,
    config: Config,
    rule_set: RuleSet,
    stopped: watch::Receiver<Stop>,
    ready: oneshot::Sender<Result<Started, ServerError>>,
    end: watch::Sender<Ended>,
) {
    let background = Handle::current();
    tokio::task::spawn_local(serve(io, config, rule_set, background, stopped, ready, end));
}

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
    rule_set: RuleSet,
    background: Handle,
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
        let booted = match boot::boot(&io, &config, &rule_set, &addr, &metrics, &background).await {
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
        let _ = context
            .io
            .timeout(DRAIN_TIMEOUT, context.outbox.empty())
            .await;
        match result {
            Ok(engine::Exit::Reboot) => {}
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
