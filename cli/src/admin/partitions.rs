//! Runs work in the partitions of a client's scope.

use crate::errors::{Tally, Unreachable};
use crate::options::RemotePath;
use crate::output;
use anyhow::{Context, anyhow};
use boomfs_client::{Client, Impairment, Partition, Status};
use boomfs_io::Io;
use serde_json::{Value, json};
use std::os::unix::ffi::OsStrExt;
use std::time::Duration;

pub(crate) const POLL: Duration = Duration::from_millis(100);
/// How long a status report waits for each partition.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// The path or number of a partition, for display.
pub(crate) fn name(partition: &Partition) -> String {
    output::plain(&partition.name())
}

/// The nodes that a partition's leader has found stalled, slow or isolated.
#[derive(Default)]
pub(crate) struct Impaired {
    pub namenodes: Vec<Impairment>,
    pub datanodes: Vec<Impairment>,
}

async fn health(client: &Client) -> Result<(Status, Impaired), boomfs_client::Error> {
    let (status, [namenodes, datanodes]) = tokio::try_join!(client.status(), client.impairments())?;
    Ok((
        status,
        Impaired {
            namenodes,
            datanodes,
        },
    ))
}

/// A partition, a client for it, and its status or why it has none.
pub(crate) struct Report {
    pub partition: Partition,
    pub client: Client,
    pub status: Result<Status, String>,
    pub impaired: Impaired,
}

impl Report {
    pub(crate) fn json(&self) -> Value {
        let (partition, status) = (&self.partition, self.status.as_ref().ok());
        json!({
            "number": partition.number, "path": partition.name(), "id": format!("{:016x}", partition.cluster.0),
            "addresses": partition.namenodes, "available": status.is_some(),
            "inodes": status.map(|status| status.space.inodes), "blocks": status.map(|status| status.space.blocks),
        })
    }
}

/// Asks all partitions in the client's scope for their status at once. With several, one that is down is not waited for.
pub(crate) async fn reports(client: &Client) -> anyhow::Result<Vec<Report>> {
    let scope = client.scope().await?;
    if let [(partition, client)] = scope.as_slice() {
        let (partition, client) = (partition.clone(), client.clone());
        let (status, impaired) = health(&client).await?;
        return Ok(vec![Report {
            status: Ok(status),
            impaired,
            partition,
            client,
        }]);
    }
    let ask = async |(partition, client): (Partition, Client)| {
        let (status, impaired) = match Io::real().timeout(STATUS_TIMEOUT, health(&client)).await {
            Ok(Ok((status, impaired))) => (Ok(status), impaired),
            Ok(Err(why)) => (Err(why.to_string()), Impaired::default()),
            Err(_) => (Err("no leader answers".to_owned()), Impaired::default()),
        };
        Report {
            impaired,
            partition,
            client,
            status,
        }
    };
    let mut reports = Vec::new();
    for asked in Vec::from_iter(scope.into_iter().map(ask).map(boomfs_io::spawn)) {
        reports.push(asked.await?);
    }
    Ok(reports)
}

/// Does the same in each partition of the client's scope, even if one fails. With several, a line names each partition
/// before its output.
pub(crate) async fn each(
    client: &Client,
    as_json: bool,
    work: impl AsyncFn(&Client) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let scope = client.scope().await?;
    if let [(_, only)] = scope.as_slice() {
        return work(only).await;
    }
    let mut tally = Tally::default();
    for (partition, client) in &scope {
        match as_json {
            true => output::json(&json!({"partition": partition.name()}))?,
            false => output::line(&format!("partition {}:", name(partition)))?,
        }
        tally.take(
            work(client)
                .await
                .with_context(|| format!("partition {}", name(partition))),
        );
    }
    tally.end()
}

/// The results of `read` in each partition of the client's scope, joined.
pub(crate) async fn collect<T>(
    client: &Client,
    read: impl AsyncFn(&Client) -> anyhow::Result<Vec<T>>,
) -> anyhow::Result<Vec<T>> {
    let (scope, mut all) = (client.scope().await?, Vec::new());
    for (partition, client) in &scope {
        all.extend(match read(client).await {
            Err(why) if scope.len() > 1 => {
                return Err(why.context(format!("partition {}", name(partition))));
            }
            rows => rows?,
        });
    }
    Ok(all)
}

/// The partitions in the client's scope that have a part of the tree at `path`, each with the top of its part.
pub(crate) async fn under(
    client: &Client,
    path: &RemotePath,
) -> anyhow::Result<Vec<(Partition, Client, Vec<u8>)>> {
    let (all, bytes) = (client.partitions().await?, path.bytes());
    let owner = all
        .iter()
        .rfind(|partition| partition.contains(&bytes))
        .map(|owner| owner.number);
    let part = |(partition, client): (Partition, Client)| {
        // A restricted certificate does not see the paths.
        if owner.is_none_or(|owner| owner == partition.number) {
            return Some((partition, client, bytes.clone()));
        }
        let top = RemotePath::from(std::ffi::OsStr::from_bytes(&partition.path));
        let is_below = bytes == b"/" || top.steps().any(|step| step == *path);
        is_below.then(|| (partition, client, top.bytes()))
    };
    Ok(client.scope().await?.into_iter().filter_map(part).collect())
}

/// Waits until every partition has copied what the root partition has committed so far. `done` says what that is.
pub(crate) async fn await_copies(
    client: &Client,
    timeout: Duration,
    done: &str,
) -> anyhow::Result<()> {
    let (io, started) = (Io::real(), std::time::Instant::now());
    loop {
        let all = client.partitions().await?;
        let late = Vec::from_iter(all.iter().filter(|partition| !partition.current).map(name));
        if late.is_empty() {
            return Ok(());
        }
        if started.elapsed() > timeout {
            return Err(anyhow!(Unreachable(format!(
                "{done}, but these partitions have not confirmed it: {}; they apply it once they reach the root partition",
                late.join(", ")
            ))));
        }
        io.sleep(POLL).await;
    }
}
