//! DataNode configuration, startup and shutdown.

use crate::context::Context;
use crate::error::Error;
use crate::metrics::Metrics;
use crate::mutex::lock;
use crate::partition_links::PartitionLinks;
use crate::reporter::Reporter;
use crate::root_links::RootLinks;
use crate::scrub::{self, Scrub, Scrubber};
use crate::store::{Options, Store};
use crate::{link, quarantine, revocations, server};
use boomfs_io::{Boxed, Io, watch};
use boomfs_wire::{ClusterId, NodeId, ReplicaInfo, Site, ToNameNode};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

/// Timeout for a clean shutdown.
const STOP: Duration = Duration::from_secs(30);

/// The rack used when none is configured.
pub const DEFAULT_RACK: &str = "default";

/// The configuration of a DataNode.
#[derive(Clone, Debug, Default)]
pub struct Config {
    /// The data directory, created if missing.
    pub data: PathBuf,
    /// The listen address, as `host:port`. Port 0 selects a free port.
    pub listen: String,
    /// The address to advertise, if it differs from the listen address.
    pub advertise: Option<String>,
    /// Host and rack. Where possible, a block's replicas go to distinct hosts and to more than one rack.
    pub site: Site,
    /// Addresses of NameNodes of the root partition. They name its other NameNodes, and those of other partitions.
    pub namenodes: Vec<String>,
    /// Maximum bytes for replicas; `None` allows the whole disk.
    pub capacity: Option<u64>,
    /// Bytes to keep free on the disk; `None` means 16 MiB.
    pub reserve: Option<u64>,
    /// Background scrub settings.
    pub scrub: Scrub,
    /// Use plaintext connections to other DataNodes, and accept them from clients. Block access tokens are still
    /// required.
    pub plaintext_data: bool,
}

impl Config {
    /// A default configuration, with the host taken from the listen address.
    pub fn new(
        data: impl Into<PathBuf>,
        listen: impl Into<String>,
        namenodes: Vec<String>,
    ) -> Config {
        let listen = listen.into();
        let host = listen.rsplit_once(':').map_or("", |(host, _)| host);
        Config {
            data: data.into(),
            site: Site {
                host: host.to_owned(),
                rack: DEFAULT_RACK.to_owned(),
            },
            listen,
            namenodes,
            ..Config::default()
        }
    }
}

/// A running DataNode. Dropping it is equivalent to a crash; see [`DataNode::shutdown`].
pub struct DataNode {
    addr: String,
    context: Arc<Context>,
    stop: watch::Sender<bool>,
    failed: watch::Receiver<Option<Arc<Error>>>,
    tasks: JoinSet<()>,
}

impl DataNode {
    /// Opens and recovers the data directory and starts serving. Registration continues in the background; see
    /// [`DataNode::registered`].
    ///
    /// # Errors
    /// The disk fails, the address cannot be bound, or the data directory is rejected as locked, foreign, too new or
    /// corrupt. A rejected directory is left unchanged.
    pub fn start(io: Io, config: Config) -> Boxed<'static, Result<DataNode, Error>> {
        Box::pin(DataNode::begin(io, config))
    }

    async fn begin(io: Io, config: Config) -> Result<DataNode, Error> {
        let metrics = Arc::new(Metrics::default());
        let reporter = Arc::new(Reporter::default());
        let (failure, failed) = watch::channel(None);
        let options = Options {
            data: config.data.clone(),
            capacity: config.capacity.unwrap_or(0),
            reserve: config.reserve.unwrap_or(16 << 20),
        };
        let store = Store::open(&io, options, &metrics, &reporter, failure).await?;
        store.recheck().await;
        let listener = io.listen(&config.listen).await.map_err(Error::Listen)?;
        let (advertise, bound) = (config.advertise.as_deref(), listener.local_addr());
        let addr = boomfs_io::address::advertised(&config.listen, advertise, &bound);
        let about = Arc::new(link::Registration {
            addr: addr.clone(),
            site: config.site,
        });
        let scrubber = Scrubber::open(&io, &config.data, config.scrub, &metrics).await;
        let context = Arc::new(Context::new(
            io,
            store,
            metrics,
            reporter,
            scrubber,
            config.plaintext_data,
            addr.clone(),
        ));
        let stop = watch::Sender::new(false);
        let mut tasks = JoinSet::new();
        let revocations = revocations::File::load(context.clone(), &config.data).await?;
        let partitions = PartitionLinks::load(context.clone(), &config.data, about.clone()).await?;
        let root = RootLinks::load(context.clone(), &config.data, config.namenodes, about).await;
        tasks.spawn(boomfs_io::boxed(revocations.keep(stop.subscribe())));
        tasks.spawn(boomfs_io::boxed(server::serve(
            context.clone(),
            listener,
            stop.subscribe(),
        )));
        tasks.spawn(boomfs_io::boxed(every_second(
            context.clone(),
            stop.subscribe(),
            async |context: &Context| context.store.tick().await,
        )));
        // A separate task, so that emptying a large trash does not delay flushes.
        tasks.spawn(boomfs_io::boxed(every_second(
            context.clone(),
            stop.subscribe(),
            async |context: &Context| context.store.shared().disk_space.tidy().await,
        )));
        tasks.spawn(boomfs_io::boxed(every_second(
            context.clone(),
            stop.subscribe(),
            async |context: &Context| context.store.recheck().await,
        )));
        tasks.spawn(boomfs_io::boxed(every_second(
            context.clone(),
            stop.subscribe(),
            async |context: &Context| {
                context.store.tidy_segments().await;
                context.store.tidy_bases().await;
            },
        )));
        tasks.spawn(boomfs_io::boxed(quarantine::expire(
            context.io.clone(),
            context.store.shared().names.quarantine(),
            stop.subscribe(),
        )));
        let (scrubbed, stopped) = (context.clone(), stop.subscribe());
        tasks.spawn(boomfs_io::boxed(async move {
            scrub::scrub(&scrubbed.scrubber, &scrubbed.store, stopped).await
        }));
        tasks.spawn(boomfs_io::boxed(root.keep(stop.subscribe())));
        tasks.spawn(boomfs_io::boxed(partitions.keep(stop.subscribe())));
        Ok(DataNode {
            addr,
            context,
            stop,
            failed,
            tasks,
        })
    }

    /// The advertised `host:port`.
    pub fn addr(&self) -> String {
        self.addr.clone()
    }

    /// A function that returns the configured NameNodes, and those of the root partition that have been learned.
    pub fn namenodes_source(&self) -> impl Fn() -> Vec<String> + Send + use<> {
        let known = self.context.namenodes.known.subscribe();
        move || Vec::from_iter(known.get().addresses())
    }

    /// Limits the bytes per second that the node sends for re-replication, drains and balancing; 0 means unlimited. The
    /// default is 128 MiB.
    pub fn set_copy_rate(&self, rate: u64) {
        self.context.copy_pacer.set_rate(rate);
    }

    /// Sets the storage class, and whether the parts of a stripe may share the DataNode's host without limit.
    pub fn set_labels(&self, class: Option<String>, is_own_host: bool) {
        *lock(&self.context.labels) = Some(ToNameNode::Labels { class, is_own_host });
    }

    /// The node's counters.
    pub fn metrics(&self) -> Arc<Metrics> {
        self.context.metrics.clone()
    }

    /// The cluster and node IDs, which are 0 before the first registration.
    pub async fn identity(&self) -> (ClusterId, NodeId) {
        let identity = self.context.store.identity().await;
        (identity.cluster, identity.node)
    }

    /// Waits for registration with any NameNode. Returns false on timeout.
    pub async fn registered(&self, deadline: Duration) -> bool {
        let mut is_registered = self.context.is_registered.subscribe();
        let come = self
            .context
            .io
            .timeout(deadline, is_registered.wait_for(|w| *w));
        matches!(come.await, Ok(Ok(_)))
    }

    /// The full block report. Bad replicas have generation 0.
    pub fn replicas(&self) -> Vec<ReplicaInfo> {
        self.context.store.report()
    }

    /// Waits for a fatal disk error and returns it. Never completes on a healthy node.
    pub async fn failed(&self) -> Arc<Error> {
        let mut failed = self.failed.clone();
        match failed.wait_for(Option::is_some).await {
            Ok(Some(error)) => error,
            // The store holds the sender for as long as this DataNode lives.
            _ => std::future::pending().await,
        }
    }

    /// Closes connections, flushes all data and unlocks the data directory.
    pub async fn shutdown(mut self) {
        self.stop.set(true);
        let io = self.context.io.clone();
        let store = self.context.store.clone();
        let ended = async {
            while self.tasks.join_next().await.is_some() {}
            store.close().await;
        };
        if io.timeout(STOP, ended).await.is_err() {
            tracing::warn!(
                "the DataNode did not stop cleanly within {STOP:?}; its journal will be replayed at the next start"
            );
        }
    }
}

impl Drop for DataNode {
    fn drop(&mut self) {
        // Tasks must not be aborted in the middle of a disk update.
        self.stop.set(true);
        self.tasks.detach_all();
    }
}

async fn every_second(
    context: Arc<Context>,
    mut stop: watch::Receiver<bool>,
    act: impl AsyncFn(&Context),
) {
    loop {
        tokio::select! {
            biased;
            _ = stop.wait_for(|s| *s) => return,
            () = context.io.sleep(Duration::from_secs(1)) => {}
        }
        act(&context).await;
    }
}
