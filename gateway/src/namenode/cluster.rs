//! The cluster's defaults, capacity and DataNodes.

use super::call::Call;
use crate::data::packet::CRC32C;
use crate::exception::{Exception, Result, class};
use crate::proto::namenode::{
    BlockStats, DISK, Datanode, Datanodes, DefaultsReply, Flag, FsStats, Number, PolicyReply,
    ServerDefaults, StoragePolicy, StorageTypes,
};
use boomfs_client::NodeStatus;

/// The kinds of DataNode reports.
const ALL: u64 = 1;
const LIVE: u64 = 2;
const DEAD: u64 = 3;
/// The safe mode action that only asks.
const GET: u64 = 3;

pub async fn server_defaults(call: &Call<'_>, (): &()) -> Result<DefaultsReply> {
    let defaults = ServerDefaults {
        block_size: call.context.client.block_size(),
        chunk: CRC32C.chunk,
        packet_size: 64 << 10,
        replication: call.context.client.replication(),
        buffer_size: 4096,
        checksum: CRC32C.kind,
    };
    Ok(DefaultsReply { defaults })
}

pub async fn stats(call: &Call<'_>, (): &()) -> Result<FsStats> {
    let status = call.context.reader.status().await?;
    Ok(FsStats {
        capacity: status.space.capacity,
        used: status.space.capacity.saturating_sub(status.space.free),
        remaining: status.space.free,
        under_replicated: status.under_replicated,
        corrupt: 0,
        missing: status.missing,
    })
}

pub async fn block_stats(call: &Call<'_>, (): &()) -> Result<BlockStats> {
    let FsStats {
        under_replicated,
        missing,
        ..
    } = stats(call, &()).await?;
    Ok(BlockStats {
        under_replicated,
        missing,
        ..BlockStats::default()
    })
}

pub async fn datanode_report(call: &Call<'_>, kind: &Number) -> Result<Datanodes> {
    let (status, topology) = (call.context.reader.status().await?, call.context.topology());
    let is_wanted =
        |node: &&NodeStatus| kind.value == ALL || kind.value == if node.live { LIVE } else { DEAD };
    let report = |node: &NodeStatus| {
        Some(Datanode {
            capacity: Some(node.capacity),
            used: Some(node.capacity.saturating_sub(node.free)),
            remaining: Some(node.free),
            last_update_ms: node.live.then(|| call.context.now_ms()),
            blocks: node.blocks.try_into().ok(),
            ..topology.replica(node.node, 0)?.1
        })
    };
    Ok(Datanodes {
        nodes: status
            .nodes
            .iter()
            .filter(is_wanted)
            .filter_map(report)
            .collect(),
    })
}

/// The safe mode of boomfs delays only repairs, so clients never have to wait for it.
pub async fn safe_mode(_: &Call<'_>, action: &Number) -> Result<Flag> {
    match action.value {
        GET => Ok(Flag { value: false }),
        _ => Err(Exception::new(
            class::UNSUPPORTED,
            "the safe mode of boomfs cannot be changed",
        )),
    }
}

/// The default policy of HDFS is the only one.
pub async fn storage_policy(_: &Call<'_>, (): &()) -> Result<PolicyReply> {
    Ok(PolicyReply {
        policy: StoragePolicy {
            id: 7,
            name: "HOT".to_owned(),
            types: StorageTypes { types: vec![DISK] },
        },
    })
}
