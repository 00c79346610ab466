//! Cluster-wide metrics, read from the leader at each scrape.

use super::{Sample, Snapshot};
use crate::Cluster;
use boomfs_client::{Client, Error, Impairment, NodeId, QueryRequest, Status};
use std::time::Duration;

/// Longer than an election, and well below Prometheus's default scrape timeout of 10 s.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn collect(cluster: &Cluster, snapshot: &mut Snapshot) {
    let status = tokio::time::timeout(TIMEOUT, async {
        let client = cluster.client().await?;
        health(client).await
    });
    let status = status.await.ok().and_then(Result::ok);
    let help = "Whether a leader answered during this scrape.";
    add(
        snapshot,
        &[],
        &[("available", status.is_some().into(), help)],
    );
    if let Some((mut status, impaired)) = status {
        let ((), failing, exposed, refused) = tokio::join!(
            add_partitions(cluster, snapshot, &mut status),
            sum(cluster, "N := count<*> { failing_schedule(_, _) }"),
            sum(cluster, "N := sum<Blocks> { code_tolerance(_, 0, Blocks) }"),
            sum(cluster, "N := count<*> { refused_datanode(_) }"),
        );
        #[rustfmt::skip]
        let counts = [
            ("failing_snapshot_schedules", failing, "Snapshot schedules whose last attempt failed."),
            ("single_host_stripes", exposed, "Coded blocks that the loss of one host would make unreadable."),
            ("refused_datanodes", refused, "DataNodes that show a NameNode to run on an older copy of its directory."),
        ];
        for (name, count, help) in counts {
            add(
                snapshot,
                &[],
                count.map(|count| (name, count, help)).as_slice(),
            );
        }
        add_status(snapshot, &status);
        add_impairments(snapshot, &status, &impaired);
    }
}

/// The sum over all partitions of the `N` that `body` defines. `None` if one does not answer, or runs an earlier release.
async fn sum(cluster: &Cluster, body: &str) -> Option<u64> {
    let counting = async {
        let mut sum = 0;
        for (_, client) in cluster.client().await.ok()?.scope().await.ok()? {
            let request = QueryRequest {
                flush: false,
                ..QueryRequest::new(format!("? r(N) :- {body};"))
            };
            let mut stream = client.open_query(request).await.ok()?;
            while let Some(page) = stream.next().await.ok()? {
                for row in page.added {
                    sum += serde_json::from_str::<[u64; 1]>(&row).ok()?[0];
                }
            }
        }
        Some(sum)
    };
    tokio::time::timeout(TIMEOUT, counting).await.ok()?
}

async fn health(client: &Client) -> Result<(Status, [Vec<Impairment>; 2]), Error> {
    tokio::try_join!(client.status(), client.impairments())
}

fn add_impairments(
    snapshot: &mut Snapshot,
    status: &Status,
    [namenodes, datanodes]: &[Vec<Impairment>; 2],
) {
    let mut add_node =
        |name, states: &[&str], impaired: &[Impairment], node: NodeId, address: &str| {
            for state in states {
                let is_in = impaired
                    .iter()
                    .any(|one| one.node == node && one.state == *state);
                let labels = [
                    ("node", &*node.to_string()),
                    ("address", address),
                    ("state", state),
                ];
                add(
                    snapshot,
                    &labels,
                    &[(
                        name,
                        is_in.into(),
                        "Whether the node is live, but in this state.",
                    )],
                );
            }
        };
    for node in &status.namenodes {
        add_node(
            "namenode_impaired",
            &["stalled", "slow", "isolated"],
            namenodes,
            node.node,
            &node.addr,
        );
    }
    for node in &status.nodes {
        add_node(
            "datanode_impaired",
            &["stalled", "slow"],
            datanodes,
            node.node,
            &node.addr,
        );
    }
}

/// Describes each partition of a partitioned cluster, and adds the counts of the others to `total`.
async fn add_partitions(cluster: &Cluster, snapshot: &mut Snapshot, total: &mut Status) {
    let Ok(client) = cluster.client().await else {
        return;
    };
    let scope = tokio::time::timeout(TIMEOUT, client.scope())
        .await
        .ok()
        .and_then(Result::ok);
    let Some(scope) = scope.filter(|scope| scope.len() > 1) else {
        return;
    };
    let ask = scope
        .iter()
        .map(|(_, client)| tokio::time::timeout(TIMEOUT, health(client)));
    for ((partition, _), status) in scope.iter().zip(futures_util::future::join_all(ask).await) {
        let (status, name) = (status.ok().and_then(Result::ok), partition.name());
        let labels = [("partition", name.as_str())];
        add(
            snapshot,
            &labels,
            &[(
                "partition_available",
                status.is_some().into(),
                "Whether the partition's leader answered.",
            )],
        );
        let Some((status, [impaired, _])) = status else {
            continue;
        };
        let down = status.namenodes.iter().filter(|node| !node.live).count() as u64;
        add(
            snapshot,
            &labels,
            &[
                (
                    "partition_inodes",
                    status.space.inodes,
                    "Inodes in the partition.",
                ),
                (
                    "partition_namenodes_down",
                    down,
                    "NameNodes of the partition that do not answer its leader.",
                ),
                (
                    "partition_namenodes_impaired",
                    impaired.len() as u64,
                    "NameNodes of the partition that are stalled, slow or isolated.",
                ),
            ],
        );
        if partition.cluster != client.cluster() {
            total.absorb(&status);
        }
    }
}

fn add(snapshot: &mut Snapshot, labels: &[(&str, &str)], gauges: &[(&str, u64, &str)]) {
    for &(name, value, help) in gauges {
        let name = format!("boomfs_cluster_{name}");
        snapshot.add(&name, help, labels, Sample::Gauge(value as f64));
    }
}

#[rustfmt::skip]
fn add_status(snapshot: &mut Snapshot, status: &Status) {
    add(snapshot, &[], &[
        ("capacity_bytes", status.space.capacity, "Raw capacity of live DataNodes; a shared disk counts once."),
        ("free_bytes", status.space.free, "Raw free space of live DataNodes; a shared disk counts once."),
        ("inodes", status.space.inodes, "Files, directories and other inodes."),
        ("blocks", status.space.blocks, "Blocks of all files."),
        ("under_replicated_blocks", status.under_replicated, "Blocks with too few live replicas, or none."),
        ("missing_blocks", status.missing, "Blocks without a live replica."),
        ("data_losses", status.lost, "Losses listed by boomfs lost."),
        ("sessions", status.sessions, "Open client sessions."),
        ("safe_mode", status.starting.into(), "Whether repairs wait for the DataNodes' first reports."),
    ]);
    for node in &status.namenodes {
        let leads = status.ballot.is_some_and(|(_, leader)| leader == node.node);
        let lag = if leads { 0 } else { status.applied_slot.saturating_sub(node.slot) };
        add(snapshot, &[("node", &node.node.to_string()), ("address", &node.addr)], &[
            ("namenode_up", node.live.into(), "Whether the NameNode answers the leader."),
            ("namenode_leader", leads.into(), "Whether the NameNode is the leader."),
            ("namenode_lag_slots", lag, "Log slots by which the NameNode trails the leader."),
        ]);
    }
    for node in &status.nodes {
        add(snapshot, &[("node", &node.node.to_string()), ("address", &node.addr)], &[
            ("datanode_up", node.live.into(), "Whether the DataNode sends heartbeats."),
            ("datanode_capacity_bytes", node.capacity, "Capacity of the DataNode."),
            ("datanode_free_bytes", node.free, "Free space of the DataNode."),
            ("datanode_replicas", node.blocks, "Replicas that the DataNode has reported."),
        ]);
    }
}
