//! The cluster's defaults, capacity, DataNodes and health.

use super::call::Call;
use super::paths::query_paths;
use crate::context::SAFE_MODE_DELAY;
use crate::data::packet::CRC32C;
use crate::exception::Result;
use crate::names;
use crate::proto::namenode::{
    BlockStats, CorruptFiles, CorruptReply, Datanode, Datanodes, DefaultsReply, Flag, FsStats,
    Number, PathAndText, ServerDefaults, Text,
};
use boomfs_client::{NodeStatus, Op};

/// The kinds of DataNode reports.
const ALL: u64 = 1;
const LIVE: u64 = 2;
const DEAD: u64 = 3;
/// Safe mode actions. The others leave it.
const ENTER: u64 = 2;
const GET: u64 = 3;
/// The corrupt files that are fetched at a time.
const PAGE: u64 = 1000;

pub(crate) async fn server_defaults(call: &Call<'_>, (): &()) -> Result<DefaultsReply> {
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

pub(crate) async fn stats(call: &Call<'_>, (): &()) -> Result<FsStats> {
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

pub(crate) async fn block_stats(call: &Call<'_>, (): &()) -> Result<BlockStats> {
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

pub(crate) async fn datanode_report(call: &Call<'_>, kind: &Number) -> Result<Datanodes> {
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

/// Also reports safe mode while a new leader is waiting for block reports, although writes continue then.
pub(crate) async fn safe_mode(call: &Call<'_>, action: &Number) -> Result<Flag> {
    let (context, on) = (call.context, action.value == ENTER);
    if action.value != GET {
        call.require_superuser()?;
        if on || context.is_read_only().await? {
            context
                .client
                .command(call.caller(), Op::SetHdfsSafeMode { on })
                .await?;
            context.io.sleep(SAFE_MODE_DELAY).await;
        }
    }
    Ok(Flag {
        value: context.is_read_only().await? || context.reader.status().await?.starting,
    })
}

pub(super) async fn absolute(call: &Call<'_>, path: &str) -> Result<Vec<u8>> {
    Ok([b"/", &call.at(path).await?.path.join(&b'/')[..]].concat())
}

/// A page of the files under a path that have a block without a valid replica. The cookie is the last inode number.
pub(crate) async fn corrupt_files(call: &Call<'_>, request: &PathAndText) -> Result<CorruptReply> {
    call.require_superuser()?;
    let top = absolute(call, &request.path).await?;
    let is_below = |path: &[u8]| {
        let rest = path.strip_prefix(top.as_slice());
        top == b"/" || rest.is_some_and(|rest| matches!(rest, [] | [b'/', ..]))
    };
    let (mut after, mut files) = (
        request.text.parse::<i64>().unwrap_or(0).unsigned_abs(),
        Vec::new(),
    );
    for (_, partition) in call.context.reader.scope().await? {
        while files.is_empty() {
            let query = format!(
                "? r(Ino, Path) :- missing(Block, Ino), block(Block, Length: Length), Length > 0, \
                 Ino > {after}, fqpath(Path, Ino);"
            );
            let page = query_paths(&partition, &query, PAGE).await?;
            let Some((last, _)) = page.last() else { break };
            after = *last;
            let paths = page.into_iter().map(|(_, path)| path);
            files.extend(paths.filter(|path| is_below(path)).map(names::escape_text));
        }
    }
    Ok(CorruptReply {
        corrupt: CorruptFiles {
            files,
            cookie: after.to_string(),
        },
    })
}

/// The top directory of the path's partition, within which renames work.
pub(crate) async fn enclosing_root(call: &Call<'_>, path: &Text) -> Result<Text> {
    let path = absolute(call, &path.text).await?;
    let mut partitions = call.context.reader.partitions().await?.into_iter();
    let found = partitions.rfind(|partition| partition.contains(&path));
    Ok(Text {
        text: names::escape_text(found.map_or(b"/".to_vec(), |partition| partition.path)),
    })
}
