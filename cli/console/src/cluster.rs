//! The console's connection to its cluster.

use boomfs_client::{Client, Config, Error};
use boomfs_io::Io;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::OnceCell;

/// How long a request looks for a leader before the cluster is reported as unavailable.
const DEADLINE: Duration = Duration::from_secs(5);

/// A client that connects on first use, so that the server starts without a leader.
#[derive(Clone)]
pub struct Cluster {
    io: Io,
    namenodes: Vec<String>,
    client: Arc<OnceCell<Client>>,
}

impl Cluster {
    /// The cluster of these NameNodes. The certificate in `io` must be allowed to run queries.
    pub fn new(io: Io, namenodes: Vec<String>) -> Cluster {
        Cluster {
            io,
            namenodes,
            client: Arc::default(),
        }
    }

    pub(crate) async fn client(&self) -> Result<&Client, Error> {
        let config = Config {
            deadline: DEADLINE,
            ..Config::new(self.namenodes.clone(), "console")
        };
        let connect = || Client::observer(self.io.clone(), config);
        self.client.get_or_try_init(connect).await
    }
}
