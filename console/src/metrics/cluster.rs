//! Cluster-wide metrics, read from the leader at each scrape.

use super::{Sample, Snapshot};
use crate::Cluster;
use boomfs_client::Status;
use std::time::Duration;

/// Longer than an election, and well below Prometheus's default scrape timeout of 10 s.
const TIMEOUT: Duration = Duration::from_secs(3);

pub(super) async fn collect(cluster: &Cluster, snapshot: &mut Snapshot) {
    let status = tokio::time::timeout(TIMEOUT, async { cluster.client().await?.status().await });
    let status = status.await.ok().and_then(Result::ok);
    let help = "Whether a leader answered during this scrape.";
    add(
        snapshot,
        &[],
        &[("available", status.is_some().into(), help)],
    );
    if let Some(mut status) = status {
        add_partitions(cluster, snapshot, &mut status).await;
        add_status(snapshot, &status);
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
        .map(|(_, client)| tokio::time::timeout(TIMEOUT, client.status()));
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
        let Some(status) = status else { continue };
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
