//! The observer: a process that follows the metadata of all partitions, and maintains materialized views and runs queries
//! on timely workers (docs/using/VIEWS.md). This crate is internal and has no supported API.
//!
//! **Invariant:** an observer has no vote and no durable state, and its certificate allows only queries.
#![doc(hidden)]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "timely needs threads of its own, and never runs in the simulator"
)]

mod catalog;
mod cluster;
mod compile;
mod context;
mod coordinator;
mod dataflow;
mod feed;
mod inputs;
mod link;
mod outbox;
mod server;
pub mod shipped;
mod workers;

pub use catalog::Definitions;

use boomfs_client::Client;
use boomfs_io::{Io, address};
use boomfs_wire::{ObserverInfo, ViewReport};
use context::Context;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;

/// The default memory budget of a view or query.
pub const DEFAULT_BUDGET: u64 = 4 << 30;
const QUEUED_JOINS: usize = 256;

/// The settings of an observer.
pub struct Config {
    /// How it reaches the NameNodes.
    pub client: boomfs_client::Config,
    /// `host:port`.
    pub listen: String,
    /// The address for clients and other observers, if it is not `listen`. It may lack the port.
    pub advertise: Option<String>,
    /// The number of worker threads.
    pub workers: u32,
    /// The memory budget of each query, in bytes.
    pub query_budget: u64,
}

/// Why an observer cannot run.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Its address cannot be used.
    #[error("cannot listen on {0}: {1}; choose another HOST:PORT with --listen")]
    Listen(String, std::io::Error),
    /// The NameNodes do not answer or refuse it.
    #[error(transparent)]
    Cluster(#[from] boomfs_client::Error),
}

/// A running observer. Dropping it stops it.
pub struct Observer {
    context: Arc<Context>,
    tasks: JoinSet<Option<Error>>,
}

/// The figures of an observer process.
pub struct Statistics {
    /// The memory of its arrangements, in bytes.
    pub bytes: u64,
    /// The views, if it coordinates the observers.
    pub views: Vec<ViewReport>,
}

impl Observer {
    /// Starts an observer with the certificate in `io`. It joins those that are running.
    ///
    /// # Errors
    /// The address is in use, or the root partition does not accept the observer.
    pub async fn start(io: Io, config: Config) -> Result<Observer, Error> {
        let listener = io
            .listen(&config.listen)
            .await
            .map_err(|error| Error::Listen(config.listen.clone(), error))?;
        let addr = address::advertised(
            &config.listen,
            config.advertise.as_deref(),
            &listener.local_addr(),
        );
        let client = Client::observer(io.clone(), config.client).await?;
        // The start in milliseconds, and three random digits.
        let id = io.now_ns().max(0).cast_unsigned() / 1_000_000 * 1000 + io.random_u64() % 1000;
        let (joins, joining) = mpsc::channel(QUEUED_JOINS);
        let context = Arc::new(Context {
            root: client.select(0).await?,
            client,
            io,
            own: ObserverInfo {
                id,
                addr,
                workers: config.workers,
            },
            query_budget: config.query_budget,
            bytes: Arc::default(),
            views: watch::Sender::default(),
            coordinator: watch::Sender::new(Err(
                "it is connecting to the other observers".to_owned()
            )),
            joins,
        });
        let (members, listed) = watch::channel(cluster::announce(&context).await?);
        let (mut tasks, shared) = (JoinSet::new(), Arc::clone(&context));
        tasks.spawn(boomfs_io::boxed(async move {
            tokio::select! {
                error = cluster::keep_announcing(&shared, members) => Some(error.into()),
                error = server::accept(Arc::clone(&shared), listener) => Some(Error::Listen(config.listen, error)),
                () = cluster::run(Arc::clone(&shared), listed, joining) => None,
            }
        }));
        Ok(Observer { context, tasks })
    }

    /// Where clients connect.
    pub fn addr(&self) -> &str {
        &self.context.own.addr
    }

    /// A function that returns the current addresses of the root partition's NameNodes.
    pub fn namenodes_source(&self) -> impl Fn() -> Vec<String> + Send + use<> {
        self.context.root.namenodes_source()
    }

    /// A function that returns the current figures.
    pub fn monitor(&self) -> impl Fn() -> Statistics + Send + Sync + use<> {
        let (bytes, views) = (
            Arc::clone(&self.context.bytes),
            self.context.views.subscribe(),
        );
        move || Statistics {
            bytes: bytes.load(Relaxed),
            views: views.borrow().clone(),
        }
    }

    /// Waits until the observer stops by itself, as when its certificate is revoked. `None` after an internal error.
    pub async fn failed(&mut self) -> Option<Error> {
        self.tasks.join_next().await?.ok()?
    }
}
