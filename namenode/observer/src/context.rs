//! The state that the tasks of an observer process share.

use crate::catalog::{Catalog, Definitions};
use crate::coordinator::Request;
use boomfs_client::{Caller, Client, Error, errno};
use boomfs_io::{Io, PeerAuth, Stream};
use boomfs_wire::{Failure, ObserverInfo, ReadOp, ViewReport};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, watch};

/// Observers form a timely cluster only with the same release.
pub(crate) const RELEASE: &str = env!("CARGO_PKG_VERSION");
/// The certificate of an open connection is checked again this often.
const REVOCATION_CHECK: Duration = Duration::from_secs(2);

/// A connection on which another observer asks to join.
pub(crate) struct Join {
    pub members: Vec<ObserverInfo>,
    pub id: u64,
    pub stream: Stream,
}

pub(crate) struct Context {
    pub io: Io,
    /// For all partitions.
    pub client: Client,
    pub root: Client,
    pub own: ObserverInfo,
    pub query_budget: u64,
    /// The memory of this process's arrangements.
    pub bytes: Arc<AtomicU64>,
    /// Empty unless this process coordinates.
    pub views: watch::Sender<Vec<ViewReport>>,
    /// The coordinator if it runs here, or else what this process is doing.
    pub coordinator: watch::Sender<Result<Arc<CoordinatorHandle>, String>>,
    pub joins: mpsc::Sender<Join>,
}

impl Context {
    /// Asks the rules whether a peer may read the metadata.
    pub(crate) async fn authorize(&self, peer: &PeerAuth) -> Result<(), Failure> {
        let principal = match peer {
            PeerAuth::Anybody => return Ok(()),
            PeerAuth::Known(principal) => principal,
            PeerAuth::InClear | PeerAuth::Stranger => {
                return Err(errno::failure(
                    errno::EACCES,
                    "the observer requires a certificate of this cluster",
                ));
            }
        };
        let op = ReadOp::AuthorizeQuery {
            role: principal.role.clone(),
            certificate: principal.number,
        };
        self.root
            .read(&Caller::default(), op)
            .await
            .map(drop)
            .map_err(|error| failure(&error))
    }

    /// Waits until a peer's certificate is revoked.
    pub(crate) async fn revocation(&self, peer: &PeerAuth) -> Failure {
        loop {
            tokio::time::sleep(REVOCATION_CHECK).await;
            match self.authorize(peer).await {
                Err(failure) if [errno::EACCES, errno::EPERM].contains(&failure.errno) => {
                    return failure;
                }
                _ => {}
            }
        }
    }
}

pub(crate) fn failure(error: &Error) -> Failure {
    // A client repeats its query after EAGAIN.
    let code = if error.errno() == errno::ECONNRESET {
        errno::EAGAIN
    } else {
        error.errno()
    };
    errno::failure(code, error.to_string())
}

/// Runs planning off the runtime's threads.
pub(crate) async fn plan<T: Send + 'static>(
    work: impl FnOnce() -> T + Send + 'static,
) -> Result<T, Failure> {
    let done = tokio::task::spawn_blocking(work).await;
    done.map_err(|error| errno::failure(errno::EIO, format!("planning has failed: {error}")))
}

pub(crate) struct CoordinatorHandle {
    pub requests: mpsc::UnboundedSender<Request>,
    /// What the coordinator was last sent. The lock keeps an older version from following a newer one.
    catalog: Mutex<(Definitions, Arc<Catalog>)>,
}

impl CoordinatorHandle {
    pub(crate) fn new(requests: mpsc::UnboundedSender<Request>) -> CoordinatorHandle {
        CoordinatorHandle {
            requests,
            catalog: Mutex::default(),
        }
    }

    /// Reads the views from the root partition, and tells the coordinator if they have changed.
    pub(crate) async fn refresh(&self, root: &Client) -> Result<Arc<Catalog>, Failure> {
        let mut known = self.catalog.lock().await;
        let definitions = Definitions::read(root, "")
            .await
            .map_err(|error| failure(&error))?;
        if definitions != known.0 {
            *known = plan(|| {
                let catalog = Arc::new(definitions.compile());
                (definitions, catalog)
            })
            .await?;
            _ = self.requests.send(Request::Catalog(Arc::clone(&known.1)));
        }
        Ok(Arc::clone(&known.1))
    }
}
