//! Connects a client to the cluster that the options select.

use crate::admin::partitions;
use crate::errors::Unreachable;
use crate::options::{ClusterOptions, RemotePath};
use crate::{credentials, discovery, host, output};
use anyhow::bail;
use boomfs_client::{Client, Config};
use boomfs_io::Io;

/// Connects with a session, for commands that modify the filesystem.
pub(crate) async fn connect(cluster: &ClusterOptions, purpose: &str) -> anyhow::Result<Client> {
    let io = credentials::client_io(cluster).await?;
    let client = connect_as(io.clone(), cluster, purpose).await?;
    credentials::renew_if_due(&io, cluster).await;
    Ok(client)
}

/// Connects with a session and the credentials in `io`.
pub(crate) async fn connect_as(
    io: Io,
    cluster: &ClusterOptions,
    purpose: &str,
) -> anyhow::Result<Client> {
    let config = config(cluster, purpose)?;
    let unreachable = explain(&config);
    let client = Client::connect(io, config).await.map_err(unreachable)?;
    select_partition(client, cluster).await
}

/// Connects without a session, for read requests. With `stale`, any NameNode may answer.
pub(crate) async fn observe(
    cluster: &ClusterOptions,
    purpose: &str,
    stale: bool,
) -> anyhow::Result<Client> {
    let config = Config {
        stale,
        ..config(cluster, purpose)?
    };
    let unreachable = explain(&config);
    let io = credentials::client_io(cluster).await?;
    let client = Client::observer(io.clone(), config).await;
    let client = client.map_err(unreachable)?;
    // Only the leader issues certificates, and stale reads must work without a leader.
    if !stale {
        credentials::renew_if_due(&io, cluster).await;
    }
    select_partition(client, cluster).await
}

/// The client settings that the options select.
pub(crate) fn config(cluster: &ClusterOptions, purpose: &str) -> anyhow::Result<Config> {
    Ok(Config {
        deadline: cluster.timeout,
        ..Config::new(discovery::namenodes(cluster)?, session_name(purpose))
    })
}

/// Adds a remedy to the error of a connection attempt.
pub(crate) fn explain(
    config: &Config,
) -> impl FnOnce(boomfs_client::Error) -> anyhow::Error + use<> {
    let addrs = config.namenodes.join(", ");
    move |error| {
        let boomfs_client::Error::TimedOut { who, within, .. } = error else {
            return error.into();
        };
        let seconds = within.as_secs_f64();
        anyhow::Error::new(Unreachable(format!(
            "no NameNode at {addrs} served the request within {seconds} s: {who}; check that a majority of the NameNodes is running"
        )))
    }
}

/// The display name of a session: host, process ID and purpose.
pub(crate) fn session_name(purpose: &str) -> String {
    let mut name = format!("{}:{}:{purpose}", host::name(), std::process::id());
    // NameNodes reject longer names.
    name.truncate(name.floor_char_boundary(255));
    name
}

/// Runs `work` with a session, and closes the session.
pub(crate) async fn with_session(
    cluster: &ClusterOptions,
    purpose: &str,
    work: impl AsyncFnOnce(&Client) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let client = connect(cluster, purpose).await?;
    close(&client, work(&client).await).await
}

/// Closes the client and returns the outcome of its work, whose error takes precedence.
pub(crate) async fn close<T>(client: &Client, outcome: anyhow::Result<T>) -> anyhow::Result<T> {
    let closed = client.close().await;
    let value = outcome?;
    closed?;
    Ok(value)
}

/// Applies `--partition`. The client is closed if there is no such partition.
pub(crate) async fn select_partition(
    client: Client,
    cluster: &ClusterOptions,
) -> anyhow::Result<Client> {
    let Some(wanted) = &cluster.partition else {
        return Ok(client);
    };
    let path = RemotePath::from(std::ffi::OsStr::new(wanted)).bytes();
    let all = client.partitions().await?;
    let by_number = all.iter().find(|known| known.number.to_string() == *wanted);
    if let Some(found) = by_number.or(all.iter().find(|known| known.path == path)) {
        return Ok(client.select(found.number).await?);
    }
    client.close().await?;
    let known = Vec::from_iter(all.iter().map(partitions::name)).join(", ");
    bail!(
        "there is no partition {}; the partitions are {known}",
        output::plain(wanted)
    )
}
