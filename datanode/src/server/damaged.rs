//! Requests that name a bad replica. Its DataNode answers them with the intact chunks of all replicas.

use crate::context::Context;
use crate::errno::Res;
use crate::sources;
use crate::store::{Chunks, Replica};
use boomfs_wire::{CHUNK, ErasureCode, Generation};
use std::sync::Arc;

/// Whole chunks that cover a range.
pub(super) async fn read(
    context: &Context,
    replica: Arc<Replica>,
    generation: Generation,
    offset: u64,
    length: u64,
) -> Res<Chunks> {
    let (block, start) = (replica.block, offset - offset % CHUNK as u64);
    let located = sources::locate(context, block).await.ok().flatten();
    let replicas = located.filter(|located| located.stripe.code == ErasureCode::NONE);
    let replicas = replicas.and_then(|located| located.parts.into_iter().next());
    let Some(at) = replicas.filter(|at| at.generation >= generation) else {
        return replica.read(generation, offset, length).await;
    };
    let end = offset.saturating_add(length).min(at.length);
    let end = end.next_multiple_of(CHUNK as u64).min(at.length).max(start);
    let chunks = sources::read(context, &at, start..end).await;
    let (data, crcs) = chunks.require(block, start)?;
    Ok(Chunks {
        start,
        data: data.into(),
        crcs,
        length: at.length,
        overwritten_ns_ago: None,
        file: None,
    })
}
