//! Starting and stopping a gateway, and accepting its connections.

use crate::accounts::{Accounts, LocalAccounts};
use crate::cache::Cache;
use crate::context::{Context, HANDSHAKE_TIMEOUT, SAFE_MODE_DELAY};
use crate::metrics::Metrics;
use crate::peers::{Peers, Reach};
use crate::topology::Topology;
use crate::writers::Writers;
use crate::{data, proto, rpc, webhdfs};
use boomfs_client::{Answer, Caller, Client, Op, ReadOp, SessionId, errno};
use boomfs_io::{
    Boxed, ConnectionSlot, Io, Listener, Stream, UnauthenticatedSlots, address, watch,
};
use boomfs_wire::GatewayInfo;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;
use tokio::io::BufReader;
use tokio::sync::{RwLock, Semaphore};
use tokio::task::JoinSet;

/// How often the list of gateways and DataNodes is fetched.
const REFRESH: Duration = Duration::from_secs(1);
/// Connections that have not authenticated yet, in total and per address.
const UNAUTHENTICATED: (usize, usize) = (4096, 1024);
/// The pieces of 1 MiB that all transfers may fetch ahead.
const READAHEAD: usize = 64;
/// At shutdown, the time for telling idle writers of the restart, and that for ending the session.
const FAREWELL: Duration = Duration::from_millis(200);
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How a gateway identifies HDFS clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Auth {
    /// By delegation tokens, with DIGEST-MD5.
    Token,
    /// By the user name that a client claims, as HDFS without Kerberos does. Tokens work too.
    Simple,
}

/// The settings of a gateway.
#[derive(Clone)]
pub struct Config {
    /// How to reach the cluster.
    pub client: boomfs_client::Config,
    /// The address to listen on, `host:port`; port 0 picks a free one.
    pub listen: String,
    /// The address given to clients, `host` or `host:port`, if it is not `listen`.
    pub advertise: Option<String>,
    /// This machine, named as its DataNodes name it.
    pub host: String,
    /// How clients are identified.
    pub auth: Auth,
    /// Resolves the names that the cluster's accounts lack.
    pub local_accounts: Option<Arc<dyn LocalAccounts>>,
}

/// Why a gateway did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The address is in use or not local.
    #[error(transparent)]
    Listen(#[from] std::io::Error),
    /// The cluster is unreachable or refused the gateway.
    #[error(transparent)]
    Cluster(#[from] boomfs_client::Error),
}

/// A running gateway. Dropping it closes its connections.
pub struct Gateway {
    context: Arc<Context>,
    accepting: JoinSet<()>,
    tasks: JoinSet<()>,
}

impl Gateway {
    /// Connects to the cluster with the certificate in `io`, registers, and starts serving.
    ///
    /// # Errors
    /// See [`StartError`].
    pub async fn start(io: Io, config: Config) -> Result<Gateway, StartError> {
        Gateway::start_boxed(io, config).await
    }

    /// Keeps the servers' code in this crate. The caller's crate would compile it again, and may optimize less.
    fn start_boxed(io: Io, config: Config) -> Boxed<'static, Result<Gateway, StartError>> {
        Box::pin(Gateway::begin(io, config))
    }

    async fn begin(io: Io, config: Config) -> Result<Gateway, StartError> {
        let listener = io.listen(&config.listen).await?;
        let own = GatewayInfo {
            addr: address::advertised(
                &config.listen,
                config.advertise.as_deref(),
                &listener.local_addr(),
            ),
            host: config.host,
            simple: config.auth == Auth::Simple,
        };
        let calls = io.task_thread("hdfs-calls")?;
        let (own_io, cluster) = (io.clone(), config.client);
        let connect = Box::pin(async move {
            let client = Client::connect(own_io.clone(), cluster.clone()).await?;
            Ok::<_, StartError>((client, Client::observer(own_io, cluster).await?))
        });
        let (client, reader) = calls.run(connect).await??;
        let context = Arc::new(Context {
            accounts: Accounts::new(io.clone(), reader.clone(), config.local_accounts),
            writers: Writers::default(),
            topology: Mutex::new(Arc::new(Topology::new(&own, Vec::new(), Vec::new()))),
            peers: Peers::new(),
            safe_mode: Cache::new(SAFE_MODE_DELAY),
            snapshottable: Cache::new(REFRESH),
            storage_policies: Cache::new(REFRESH),
            storage_classes: Cache::new(10 * REFRESH),
            readahead: Arc::new(Semaphore::new(READAHEAD)),
            metrics: Arc::default(),
            webhdfs_url: OnceLock::new(),
            uploads: RwLock::new(()),
            is_stopping: watch::Sender::new(false),
            io,
            own,
            client,
            reader,
            calls,
        });
        let mut registered = SessionId(0);
        // A cluster that was just upgraded activates its rule level within seconds.
        for attempts_left in (0..10).rev() {
            match refresh(&context, &mut registered).await {
                Err(error) if error.errno() == errno::EOPNOTSUPP && attempts_left > 0 => {
                    context.io.sleep(REFRESH).await
                }
                result => {
                    result?;
                    break;
                }
            }
        }
        let mut tasks = JoinSet::new();
        tasks.spawn(boomfs_io::boxed(keep_registered(
            Arc::clone(&context),
            registered,
        )));
        let shared = Arc::clone(&context);
        tasks.spawn(boomfs_io::boxed(async move {
            shared.peers.run(&shared.io).await
        }));
        let mut accepting = JoinSet::new();
        accepting.spawn(boomfs_io::boxed(accept(Arc::clone(&context), listener)));
        Ok(Gateway {
            context,
            accepting,
            tasks,
        })
    }

    /// The routes of WebHDFS, for a server at `url` that supplies the `ConnectInfo<SocketAddr>` of each request.
    pub fn webhdfs(&self, url: &str) -> axum::Router {
        self.context.webhdfs_url.get_or_init(|| url.to_owned());
        webhdfs::routes(Arc::clone(&self.context))
    }

    /// Its counters.
    pub fn metrics(&self) -> Arc<Metrics> {
        Arc::clone(&self.context.metrics)
    }

    /// A function that returns the number of files being written, and whether the leader is reachable.
    pub fn monitor(&self) -> impl Fn() -> (usize, bool) + Send + Sync + use<> {
        let context = Arc::clone(&self.context);
        move || {
            (
                context.writers.count(),
                context.peers.reach.get() == Reach::Connected,
            )
        }
    }

    /// The address that clients connect to.
    pub fn addr(&self) -> &str {
        &self.context.own.addr
    }

    /// See [`Client::namenodes_source`](boomfs_client::Client::namenodes_source).
    pub fn namenodes_source(&self) -> impl Fn() -> Vec<String> + Send + use<> {
        self.context.client.namenodes_source()
    }

    /// Closes all connections and ends the session. Clients continue through other gateways.
    ///
    /// # Errors
    /// The NameNodes are unreachable.
    pub async fn shutdown(mut self) -> Result<(), boomfs_client::Error> {
        let context = &self.context;
        context.is_stopping.set(true);
        self.accepting.join_next().await;
        self.tasks.shutdown().await;
        // Unacknowledged data belongs to the clients, which send it again. Only WebHDFS clients cannot.
        let close = async {
            let _uploads = context.uploads.write().await;
            context.client.close().await
        };
        match context.io.timeout(CLOSE_TIMEOUT, close).await {
            Ok(Err(error)) if error.errno() == errno::ETIMEDOUT => Err(error),
            Ok(_) => Ok(()),
            Err(_) => Err(boomfs_client::Error::TimedOut {
                what: "end the gateway's session".to_owned(),
                within: CLOSE_TIMEOUT,
                who: "the NameNodes or DataNodes are unreachable".to_owned(),
            }),
        }
    }
}

/// Registers the gateway if its session is new, and fetches the topology.
async fn refresh(
    context: &Context,
    registered: &mut SessionId,
) -> Result<(), boomfs_client::Error> {
    let session = context.client.session();
    if session != *registered {
        let GatewayInfo { addr, host, simple } = context.own.clone();
        let op = Op::RegisterGateway { addr, host, simple };
        context.client.command(&Caller::CHECKED, op).await?;
        *registered = session;
    }
    let answer = context
        .reader
        .read(&Caller::CHECKED, ReadOp::Gateways)
        .await?;
    if let Answer::Gateways {
        mut gateways,
        sites,
    } = answer
    {
        let mut others = Vec::from_iter(gateways.iter().map(|gateway| gateway.addr.clone()));
        others.retain(|addr| *addr != context.own.addr);
        context.peers.note_answer(&context.io, others);
        gateways.retain(|gateway| !context.peers.is_outdated(&gateway.addr));
        let topology = Topology::new(&context.own, gateways, sites);
        context.set_topology(topology.after(&context.topology()));
    }
    Ok(())
}

async fn keep_registered(context: Arc<Context>, mut registered: SessionId) {
    loop {
        context.io.sleep(REFRESH).await;
        if let Err(error) = refresh(&context, &mut registered).await {
            tracing::warn!("cannot refresh the list of gateways: {error}");
        }
    }
}

async fn accept(context: Arc<Context>, listener: Listener) {
    let strangers = UnauthenticatedSlots::new(UNAUTHENTICATED.0, UNAUTHENTICATED.1);
    let mut connections = JoinSet::new();
    loop {
        let accepted = tokio::select! {
            biased;
            () = context.stopping() => break,
            accepted = listener.accept() => accepted,
        };
        let (stream, peer) = match accepted {
            Ok(accepted) => accepted,
            Err(error) => {
                tracing::error!("the gateway cannot accept connections: {error}");
                context.io.sleep(REFRESH).await;
                continue;
            }
        };
        while connections.try_join_next().is_some() {}
        context.metrics.connections.fetch_add(1, Ordering::Relaxed);
        let (context, slot) = (Arc::clone(&context), strangers.take(&peer));
        connections.spawn(boomfs_io::boxed(async move {
            if let Err(error) = serve(&context, stream, peer.clone(), slot).await {
                tracing::debug!(peer, "HDFS connection ended: {error}");
            }
        }));
    }
    drop(listener);
    let ended = async { while connections.join_next().await.is_some() {} };
    let _ = context.io.timeout(FAREWELL, ended).await;
    connections.shutdown().await;
}

/// Serves a connection with the protocol that its first byte selects.
async fn serve(
    context: &Arc<Context>,
    mut stream: Stream,
    peer: String,
    mut slot: ConnectionSlot,
) -> std::io::Result<()> {
    let split = |stream: Stream| {
        let (input, output) = stream.into_split();
        (BufReader::with_capacity(16 << 10, input), output)
    };
    let first = context.io.timeout(HANDSHAKE_TIMEOUT, stream.peek());
    let [high, _] = proto::data::VERSION.to_be_bytes();
    match slot.during(first).await??? {
        None => Ok(()),
        Some(byte) if byte == high => {
            let (input, output) = split(stream);
            data::serve(context, input, output, slot).await
        }
        Some(_) => {
            let shared = Arc::clone(context);
            let calls = Box::pin(async move {
                let (input, output) = split(stream.move_here()?);
                rpc::serve(&shared, input, output, &peer, slot).await
            });
            tokio::select! {
                biased;
                served = context.calls.run(calls) => served?,
                () = context.stopping() => Ok(()),
            }
        }
    }
}
