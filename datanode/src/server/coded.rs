//! Requests that name an erasure-coded block. A DataNode with one of its parts answers them as if it had a replica.

use crate::context::Context;
use crate::erasure::StripeReader;
use crate::errno::{EINVAL, Res, fail};
use crate::part_label::chunk_checksums;
use crate::store::Writer;
use boomfs_wire::{
    BlockId, CHUNK, FromDataNode, Generation, MAX_READ, PART_GENERATION, ToDataNode,
};
use bytes::Bytes;
use std::sync::Arc;

/// `None` if the request is for the store.
pub(super) async fn stripe_of(
    context: &Arc<Context>,
    block: BlockId,
    generation: Generation,
) -> Res<Option<StripeReader>> {
    let store = &context.store;
    if !store.has_parts() || generation == PART_GENERATION || store.get(block).is_ok() {
        return Ok(None);
    }
    Box::pin(StripeReader::locate(context, block, generation))
        .await
        .map(Some)
}

/// Answers a request if it reads a coded block. `redirects`: the peer understands [`FromDataNode::Coded`].
pub(super) async fn answer(
    context: &Arc<Context>,
    request: &ToDataNode,
    redirects: bool,
) -> Res<Option<(FromDataNode, Bytes)>> {
    let (ToDataNode::Read {
        cluster,
        block,
        generation,
        ..
    }
    | ToDataNode::ReadChunks {
        cluster,
        block,
        generation,
        ..
    }
    | ToDataNode::ReadCoded {
        cluster,
        block,
        generation,
        ..
    }
    | ToDataNode::Seek {
        cluster,
        block,
        generation,
        ..
    }
    | ToDataNode::CountHoles {
        cluster,
        block,
        generation,
        ..
    }) = *request
    else {
        return Ok(None);
    };
    context.check_cluster(cluster).await?;
    let Some(reader) = stripe_of(context, block, generation).await? else {
        return Ok(None);
    };
    let plain = |answer| Ok(Some((answer, Bytes::new())));
    let (offset, length) = match *request {
        ToDataNode::Read { offset, length, .. }
        | ToDataNode::ReadChunks { offset, length, .. }
        | ToDataNode::ReadCoded { offset, length, .. } => (offset, length),
        ToDataNode::Seek { what, offset, .. } => {
            let offset = Box::pin(reader.seek(what, offset)).await;
            return plain(FromDataNode::Found { offset });
        }
        // A writer counts the holes of its own copy.
        _ => return plain(FromDataNode::Holes { bytes: 0 }),
    };
    check_length(block, length)?;
    let is_redirected = matches!(request, ToDataNode::ReadCoded { .. });
    if redirects && !is_redirected && !reader.is_local(offset) {
        let (part_bytes, holders) = (reader.stripe().part_bytes(), reader.holders());
        return plain(FromDataNode::Coded {
            part_bytes,
            holders,
        });
    }
    let chunks = Box::pin(reader.chunks(offset, length, is_redirected)).await?;
    context.reads.count(block, chunks.data.len() as u64);
    let (start, checksums, length) = (chunks.start, chunks.crcs, chunks.length);
    let answer = match request {
        ToDataNode::ReadChunks { .. } => FromDataNode::Chunks {
            start,
            checksums,
            length,
            overwritten_ns_ago: None,
            file: None,
        },
        _ => FromDataNode::Data {
            start,
            checksums,
            length,
        },
    };
    Ok(Some((answer, chunks.data.into())))
}

pub(super) fn check_length(block: BlockId, length: u64) -> Res<()> {
    match length > MAX_READ {
        true => Err(fail(
            EINVAL,
            format!(
                "block {block}: a read of {length} bytes exceeds the limit of {MAX_READ} bytes"
            ),
        )),
        false => Ok(()),
    }
}

/// Copies a range of a coded block to the same offset of a replica.
pub(super) async fn copy(
    reader: StripeReader,
    writer: Writer,
    offset: u64,
    length: u64,
) -> Res<()> {
    let stripe = reader.stripe();
    check_length(stripe.block, length)?;
    if !offset.is_multiple_of(CHUNK as u64)
        || length == 0
        || offset.saturating_add(length) > stripe.length
    {
        let why = format!(
            "block {}: cannot copy {length} of its {} bytes at offset {offset}",
            stripe.block, stripe.length
        );
        return Err(fail(EINVAL, why));
    }
    let mut data = reader.chunks(offset, length, false).await?.data;
    data.truncate(length as usize);
    let checksums = chunk_checksums(&data);
    writer
        .replica
        .write(writer.token, offset, data.into(), &checksums)
        .await
}
