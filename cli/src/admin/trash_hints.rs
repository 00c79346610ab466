//! Tells other commands when the problem that they report is due to files in the trash, which no listing shows.

use super::partitions::Report;
use super::queries;
use crate::output;
use boomfs_client::{Client, Error, QueryRequest, errno};
use std::time::Duration;

/// The explanation is left out if it takes longer, or if the certificate allows no queries.
const TIMEOUT: Duration = Duration::from_secs(10);

const IN_TRASH: &str = "orphan(File), trashed(File)";
const MISSING: &str =
    "count<Block> { under_replicated(Block, 0), block(Block, File, Length: Length), Length > 0";
const SHORT: &str = "count<Block> { under_replicated(Block, Have), Have > 0, block(Block, File)";
const LOST: &str = "count<Loss> { lost(Loss, File)";
const REMEDY: &str = "see `boomfs fsck`; `boomfs trash empty` deletes them";

/// The number that a query returns, without waiting for mounts to flush.
async fn number(client: &Client, query: &str) -> u64 {
    let request = QueryRequest {
        flush: false,
        ..QueryRequest::new(query)
    };
    match tokio::time::timeout(TIMEOUT, queries::collect::<(u64,)>(client, request)).await {
        Ok(Ok(rows)) => rows.iter().map(|(number,)| number).sum(),
        _ => 0,
    }
}

/// Completes an aggregate over `File`, so that it covers the files that only the trash keeps.
async fn count(client: &Client, aggregate: &str) -> u64 {
    number(
        client,
        &format!("? kept(N) :- N := {aggregate}, {IN_TRASH} }};"),
    )
    .await
}

async fn size(client: &Client) -> u64 {
    number(client, "? kept(Bytes) :- trash_totals(_, Bytes);").await
}

/// What to append to the verdict of `boomfs status`.
pub(crate) async fn of_status(reports: &[Report], lacks_space: bool) -> String {
    let (mut missing, mut lost, mut short, mut bytes) = (0, 0, 0, 0);
    for report in reports {
        let (client, Ok(status)) = (&report.client, &report.status) else {
            continue;
        };
        // In safe mode, the counts of blocks are provisional.
        if status.missing > 0 && !status.starting {
            missing += count(client, MISSING).await;
        }
        if status.under_replicated > status.missing && !status.starting {
            short += count(client, SHORT).await;
        }
        if status.lost > 0 {
            lost += count(client, LOST).await;
        }
        if lacks_space {
            bytes += size(client).await;
        }
    }
    let counts = [
        (missing, "blocks without a live replica"),
        (lost, "lost ranges"),
        (short, "under-replicated blocks"),
    ];
    let counts = counts.iter().filter(|(count, _)| *count > 0);
    let damage = Vec::from_iter(counts.map(|(count, what)| format!("{count} of the {what}")));
    let damage = (!damage.is_empty()).then(|| {
        format!(
            "; files in the trash have {} ({REMEDY})",
            damage.join(" and ")
        )
    });
    let space = (bytes > 0).then(|| {
        format!(
            "; the trash holds {}, which gives way to writers",
            output::size(bytes)
        )
    });
    damage.into_iter().chain(space).collect()
}

/// Why `boomfs datanode remove` failed with this error, if the trash has a part in it.
pub(crate) async fn of_removal(client: &Client, error: &anyhow::Error) -> Option<String> {
    error
        .downcast_ref::<Error>()
        .filter(|error| error.errno() == errno::ENOTEMPTY)?;
    let mut missing = 0;
    for (_, partition) in client.scope().await.ok()? {
        missing += count(&partition, MISSING).await;
    }
    (missing > 0).then(|| format!("files in the trash have {missing} of these blocks ({REMEDY})"))
}

/// What the trash of these partitions has to do with the blocked drain of a DataNode.
pub(crate) async fn of_drain(partitions: &[&Client], node: u64) -> Option<String> {
    let on_node = format!("count<Block> {{ replica(Block, {node}), block(Block, File)");
    let (mut replicas, mut bytes) = (0, 0);
    for partition in partitions {
        replicas += count(partition, &on_node).await;
        bytes += size(partition).await;
    }
    let size = output::size(bytes);
    (bytes > 0).then(|| {
        format!(
            "the trash holds {size}, including {replicas} replica(s) on DataNode {node}; `boomfs trash empty` deletes that"
        )
    })
}
