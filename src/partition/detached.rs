//! Partitions that are not part of the tree: those that were removed, and those that a restored root partition does not
//! know.

use crate::log::note;
use crate::output;
use anyhow::Context;
use boomfs_client::{Client, ClusterId};
use serde::Deserialize;
use serde::de::DeserializeOwned;
use serde_json::json;

/// More rows than a cluster has partitions.
const MAX_ROWS: u64 = 10_000;

/// Why a partition is not part of the tree.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum State {
    /// Only DataNodes or its own NameNodes know it.
    Unknown,
    /// It was removed, and can be attached again.
    Removed,
    /// It was removed, and DataNodes delete its replicas.
    Discarded,
}

impl State {
    fn name(self) -> &'static str {
        match self {
            State::Unknown => "unknown",
            State::Removed => "removed",
            State::Discarded => "discarded",
        }
    }
}

/// A row of the view `detached_partition`.
#[derive(Deserialize)]
pub struct Detached {
    pub number: u32,
    pub cluster: ClusterId,
    /// Where it was attached last. Empty if that is not known.
    pub path: String,
    pub state: State,
    /// The number of DataNodes that have reported replicas of it.
    pub datanodes: u64,
    /// Where its NameNodes last said that they listen.
    pub namenodes: Vec<String>,
}

impl Detached {
    /// The ID of its group, as commands print it.
    pub fn id(&self) -> String {
        format!("{:016x}", self.cluster.0)
    }
}

/// The result of a small query.
pub(super) async fn rows<T: DeserializeOwned>(
    client: &Client,
    text: &str,
) -> anyhow::Result<Vec<T>> {
    let rows = client.query(text, MAX_ROWS).await?.rows;
    let decode =
        |row: &String| serde_json::from_str(row).with_context(|| format!("unexpected row {row}"));
    rows.iter().map(decode).collect()
}

/// The detached partitions by number.
pub async fn detached(client: &Client) -> anyhow::Result<Vec<Detached>> {
    let text = "? detached_partition(Number, Cluster, Path, State, DataNodes, NameNodes);";
    rows(&client.select(0).await?, text)
        .await
        .context("cannot list the detached partitions; all NameNodes must run this release")
}

/// The number that a new partition would get, if one is left.
pub async fn next_number(client: &Client) -> anyhow::Result<Option<usize>> {
    let mut numbers = rows(client, "? next_partition_number(Number);").await?;
    Ok(numbers.pop().map(|(number,)| number))
}

/// `boomfs partition list --detached`.
pub(super) async fn list(client: &Client, as_json: bool) -> anyhow::Result<()> {
    let all = detached(client).await?;
    if as_json {
        return all.iter().try_for_each(|one| {
            output::json(&json!({
                "number": one.number, "path": one.path, "id": one.id(), "state": one.state.name(),
                "datanodes": one.datanodes, "addresses": one.namenodes,
            }))
        });
    }
    let mut table = output::table(&[
        "partition",
        "path",
        "ID",
        "state",
        "DataNodes with replicas",
        "NameNodes",
    ]);
    for one in &all {
        table.add_row([
            one.number.to_string(),
            output::plain(&one.path),
            one.id(),
            one.state.name().to_owned(),
            one.datanodes.to_string(),
            output::plain(&one.namenodes.join(",")),
        ]);
    }
    output::line(&table.to_string())
}

/// Points out detached partitions that await a decision. NameNodes of earlier releases know of none.
pub(super) async fn mention(client: &Client) {
    let is_pending = |one: &&Detached| match one.state {
        State::Unknown => true,
        State::Removed => one.datanodes > 0,
        State::Discarded => false,
    };
    let all = detached(client).await.unwrap_or_default();
    let count = all.iter().filter(is_pending).count();
    if count > 0 {
        note!(
            "boomfs: {count} partition(s) with data are not part of the tree; see `boomfs partition list --detached`"
        );
    }
}
