//! Block locations for readers.

use super::call::Call;
use super::policies;
use crate::exception::Result;
use crate::proto::namenode::{
    Block, GetBlockLocations, LocatedBlock, LocatedBlocks, LocationsReply,
};
use crate::proto::rpc::Token;
use crate::reading::Version;
use boomfs_client::{Answer, Attr, Caller, Error, Kind, ReadOp};
use std::collections::BTreeMap;
use std::ops::Range;

/// The most blocks in one response. Only a sparse file can have more.
const BLOCKS: u64 = 262_144;

pub(crate) async fn block_locations(
    call: &Call<'_>,
    request: &GetBlockLocations,
) -> Result<LocationsReply> {
    let attr = call.resolve_file(&request.path).await?;
    let range = request.offset..request.offset.saturating_add(request.length);
    Ok(LocationsReply {
        locations: open(call, &request.path, &attr, range).await?,
    })
}

/// Checks that the user may read a file, and returns locations with block tokens.
pub(crate) async fn open(
    call: &Call<'_>,
    path: &str,
    attr: &Attr,
    range: Range<u64>,
) -> Result<LocatedBlocks> {
    let (attr, version) = call.about(path, Version::of(call.context, attr).await)?;
    // Locating checks permissions too, but exempts the owner and is skipped for an empty range.
    if attr.mode & 0o400 == 0 || range.start >= range.end.min(attr.size) {
        call.check_access(path, attr.ino, 0o4).await?;
    }
    let token = call.block_token(attr.ino, None);
    call.about(
        path,
        locate(call, call.caller(), &attr, version.rewrites, range, token).await,
    )
}

/// The blocks that overlap a range. A file that is being written is reported as complete at its committed length, so
/// clients do not ask a DataNode for the length of its last block.
pub(crate) async fn locate(
    call: &Call<'_>,
    caller: &Caller,
    attr: &Attr,
    rewrites: u64,
    range: Range<u64>,
    token: Token,
) -> Result<LocatedBlocks, Error> {
    let (ino, size, block_size) = (attr.ino, attr.size, attr.block_size.max(1));
    let start = range.start - range.start % block_size;
    let end = range
        .end
        .min(size)
        .min(start.saturating_add(BLOCKS * block_size));
    let starts = if range.start < end { start..end } else { 0..0 };
    let mut replicas = BTreeMap::new();
    if attr.kind == Kind::File && !starts.is_empty() {
        let op = ReadOp::Locate {
            ino,
            offset: start,
            length: end - start,
        };
        if let Answer::Blocks { blocks, .. } = call.context.reader.read(caller, op).await? {
            for block in blocks {
                replicas.insert(
                    block.offset,
                    Vec::from_iter(block.nodes.iter().map(|node| node.node)),
                );
            }
        }
    }
    let storage_type = Box::pin(policies::storage_types(call.context)).await;
    let topology = call.context.topology();
    let located = |start: u64| {
        let nodes = replicas.get(&start).map_or(&[][..], Vec::as_slice);
        let nodes = topology.locations(call.client, nodes, call.context.io.random_u64());
        let version = Version {
            ino,
            contents: attr.contents,
            rewrites,
        };
        let block = Block::for_reader(version, start..size.min(start.saturating_add(block_size)));
        LocatedBlock {
            storage_types: nodes.iter().map(&storage_type).collect(),
            ..block.located(nodes, token.clone())
        }
    };
    Ok(LocatedBlocks {
        length: size,
        blocks: starts.step_by(block_size as usize).map(located).collect(),
        under_construction: false,
        last: size
            .checked_sub(1)
            .map(|last| located(last - last % block_size)),
        last_is_complete: true,
    })
}
