//! Partitions that are not part of the tree: those that were removed, and those that a restored root partition does not
//! know.

use super::queries::status_rows;
use crate::log::note;
use anyhow::Context;
use boomfs_client::{Client, ClusterId};
use serde::Deserialize;

/// Why a partition is not part of the tree.
#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum State {
    /// Only DataNodes or its own NameNodes know it.
    Unknown,
    /// It was removed, and can be attached again.
    Removed,
    /// It was removed, and DataNodes delete its replicas.
    Discarded,
}

impl State {
    /// The state as commands print it.
    pub(crate) fn name(self) -> &'static str {
        match self {
            State::Unknown => "unknown",
            State::Removed => "removed",
            State::Discarded => "discarded",
        }
    }
}

/// A row of the view `detached_partition`.
#[derive(Deserialize)]
pub(crate) struct Detached {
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
    pub(crate) fn id(&self) -> String {
        format!("{:016x}", self.cluster.0)
    }
}

/// The detached partitions by number.
pub(crate) async fn detached(client: &Client) -> anyhow::Result<Vec<Detached>> {
    let text = "? detached_partition(Number, Cluster, Path, State, DataNodes, NameNodes);";
    status_rows(&client.select(0).await?, text)
        .await
        .context("cannot list the detached partitions; all NameNodes must run this release")
}

/// The number that a new partition would get, if one is left.
pub(crate) async fn next_number(client: &Client) -> anyhow::Result<Option<usize>> {
    let mut numbers = status_rows(client, "? next_partition_number(Number);").await?;
    Ok(numbers.pop().map(|(number,)| number))
}

/// Points out detached partitions that await a decision. NameNodes of earlier releases know of none.
pub(crate) async fn mention(client: &Client) {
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

/// Points out the replicas that a drain has left on a DataNode, because no NameNode manages them.
pub(crate) async fn mention_replicas(client: &Client, node: u64) -> anyhow::Result<()> {
    let text = format!(
        "? kept(Number) :- stored_partition({node}, Number, Cluster, true), notin partition(Number, Cluster), \
         notin removed_partition(Number, Cluster, _, true);"
    );
    let kept = status_rows::<(u32,)>(&client.select(0).await?, &text).await;
    // NameNodes of earlier releases know of none.
    for (number,) in kept.unwrap_or_default() {
        note!(
            "boomfs: DataNode {node} still has replicas of partition {number}, which is not part of the tree; to keep \
             its files, attach it with `boomfs partition add` and repeat the drain"
        );
    }
    Ok(())
}
