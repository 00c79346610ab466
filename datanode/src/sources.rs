//! Reads a range of a block or a part from the DataNodes that store it, and combines their intact chunks.

use crate::body::Body;
use crate::context::Context;
use crate::errno::{EHOSTUNREACH, EIO, ENXIO, ETIMEDOUT, Res, fail};
use crate::partial_chunks::{Checked, PartialChunks};
use crate::store::{Replica, detached};
use boomfs_wire::{
    BlockId, FromDataNode, Generation, LocatedBlock, LocatedStripe, NodeAddr, PART_GENERATION,
    ToDataNode, ToNameNode,
};
use bytes::Bytes;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

/// How long the leader, a disk or a peer may be silent. It is shorter than a client's timeout.
pub(crate) const SILENCE: Duration = Duration::from_secs(4);

/// Asks the leader where a block is stored. It answers `None` unless this DataNode has some of it.
pub(crate) async fn locate(context: &Context, block: BlockId) -> Res<Option<LocatedStripe>> {
    let reply = context.stripes.expect_reply(block);
    let request = ToNameNode::LocateStripe { block };
    context.reporter.tell_leader(block, &request);
    match context.io.timeout(SILENCE / 2, reply).await {
        Ok(Ok(located)) => Ok(located),
        _ => Err(fail(
            EHOSTUNREACH,
            format!("block {block}: no leader has named its DataNodes"),
        )),
    }
}

fn verified(read: Res<Checked>, range: &Range<u64>) -> PartialChunks {
    match read {
        Ok(stored) => PartialChunks::verify(stored, range.end - range.start),
        Err(failure) => PartialChunks::missing(range.end - range.start, vec![failure]),
    }
}

/// Reads from a replica of this DataNode. The range must begin at a chunk.
pub(crate) async fn read_local(
    context: &Context,
    replica: Arc<Replica>,
    generation: Generation,
    range: Range<u64>,
) -> PartialChunks {
    let (block, start, length) = (replica.block, range.start, range.end - range.start);
    let read = detached(async move { replica.read_unverified(generation, start, length).await });
    let late = |e| {
        let why = format!("block {block}: cannot read from the disk: {e}");
        Err(fail(ETIMEDOUT, why))
    };
    let read = context.io.timeout(SILENCE, read).await.unwrap_or_else(late);
    verified(read.map(|chunks| (chunks.data.into(), chunks.crcs)), &range)
}

pub(crate) async fn ask(
    context: &Context,
    holder: &NodeAddr,
    request: &ToDataNode,
) -> Res<(FromDataNode, Bytes)> {
    let body = Body::empty();
    let answer = context.ask_peer(holder, request, &body, SILENCE).await;
    answer.inspect_err(|failure| {
        if matches!(failure.errno, EHOSTUNREACH | ETIMEDOUT) {
            (context.stripes).note_failure(holder.node, context.io.mono_ns());
        }
    })
}

async fn ask_unverified(
    context: &Context,
    holder: &NodeAddr,
    at: &LocatedBlock,
    range: &Range<u64>,
) -> Res<(FromDataNode, Bytes)> {
    let request = ToDataNode::ReadUnverified {
        cluster: context.store.identity().await.cluster,
        block: at.block,
        generation: at.generation,
        offset: range.start,
        length: range.end - range.start,
        grant: at.grant.clone(),
    };
    ask(context, holder, &request).await
}

async fn read_peer(
    context: &Context,
    holder: &NodeAddr,
    at: &LocatedBlock,
    range: &Range<u64>,
) -> Res<Checked> {
    let plain = ToDataNode::Read {
        cluster: context.store.identity().await.cluster,
        block: at.block,
        generation: at.generation,
        offset: range.start,
        length: range.end - range.start,
        grant: at.grant.clone(),
    };
    // During an upgrade, the holder of a part may know only the plain read. That of a corrupt replica would answer it by
    // asking this DataNode.
    let answer = match at.generation {
        PART_GENERATION => Some(ask(context, holder, &plain).await),
        _ => None,
    };
    let answer = match answer.filter(|answer| !matches!(answer, Err(e) if e.errno == EIO)) {
        Some(answer) => answer,
        None => ask_unverified(context, holder, at, range).await,
    };
    match answer? {
        (
            FromDataNode::Data { checksums, .. } | FromDataNode::Unverified { checksums, .. },
            data,
        ) => Ok((data, checksums)),
        _ => Err(unexpected(holder)),
    }
}

fn unexpected(holder: &NodeAddr) -> boomfs_wire::Failure {
    let why = format!("DataNode {} sent an unexpected answer", holder.node);
    fail(EHOSTUNREACH, why)
}

/// Reads from this DataNode and then from the others, until no chunk is missing. The range must begin at a chunk.
pub(crate) async fn read(context: &Context, at: &LocatedBlock, range: Range<u64>) -> PartialChunks {
    let me = context.store.identity().await.node;
    let mut found = None;
    if let Ok(replica) = context.store.get(at.block) {
        found = Some(read_local(context, replica, at.generation, range.clone()).await);
    }
    let mut holders = at.nodes.iter().filter(|holder| holder.node != me);
    while !found.as_ref().is_some_and(PartialChunks::is_complete)
        && let Some(holder) = holders.next()
    {
        let more = verified(read_peer(context, holder, at, &range).await, &range);
        match &mut found {
            Some(found) => found.fill(more),
            None => found = Some(more),
        }
    }
    let absent = || fail(ENXIO, format!("part {} is on no live DataNode", at.block));
    found.unwrap_or_else(|| verified(Err(absent()), &range))
}

/// The block size of a block's replicas.
pub(crate) async fn block_size(context: &Context, at: &LocatedBlock) -> Res<u64> {
    if let Ok(replica) = context.store.get(at.block) {
        return Ok(replica.layout.block_size);
    }
    let mut outcome = Err(fail(EIO, format!("block {} has no replica", at.block)));
    for holder in &at.nodes {
        outcome = match ask_unverified(context, holder, at, &(0..0)).await {
            Ok((FromDataNode::Unverified { block_size, .. }, _)) => return Ok(block_size),
            Ok(_) => Err(unexpected(holder)),
            Err(failure) => Err(failure),
        };
    }
    outcome
}
