//! The work on stripes that a leader orders.

use super::codec;
use super::reader::StripeReader;
use crate::context::Context;
use crate::errno::{EAGAIN, EINVAL, EIO, Res, fail};
use crate::mutex::lock;
use crate::outgoing_copy::OutgoingCopy;
use crate::part_label::{Label, chunk_checksums, piece_checksums};
use crate::partial_chunks::PartialChunks;
use crate::reconstruction::{Reconstruction, combine_replicas, steps};
use crate::store::Replica;
use boomfs_wire::{
    BlockId, CodingState, CodingTask, ErasureCode, LocatedStripe, MAX_READ, PART_GENERATION,
    Stripe, ToNameNode,
};
use bytes::Bytes;
use futures_util::future::{BoxFuture, try_join_all};
use std::ops::Range;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// The bytes of each part that encoding and verification handle at a time.
const STEP: u64 = 512 << 10;
const REPORT_INTERVAL: Duration = Duration::from_secs(5);

/// Starts a job in the background, unless it is pending already.
pub(crate) fn start_job(
    context: &Arc<Context>,
    id: BlockId,
    task: CodingTask,
    located: LocatedStripe,
) {
    if lock(&context.coding.ids).insert(id) {
        boomfs_io::spawn(run(context.clone(), id, task, located));
    }
}

async fn run(context: Arc<Context>, id: BlockId, task: CodingTask, located: LocatedStripe) {
    let block = located.stripe.block;
    let report = |state| {
        context
            .reporter
            .tell_leader(block, &ToNameNode::Coding { id, task, state })
    };
    let mut work = Box::pin(async {
        let _place = context.coding.running.acquire().await;
        if task == CodingTask::Encode {
            return encode(&context, &located).await;
        }
        if let (ErasureCode::NONE, [replicas]) = (located.stripe.code, located.parts.as_slice()) {
            return combine_replicas(&context, replicas).await.map(|()| 0);
        }
        let reader = StripeReader::open(&context, located).await?;
        match task {
            CodingTask::Rebuild => rebuild(&context, &reader, id).await?,
            CodingTask::Decode => decode(&context, &reader).await?,
            _ => verify(&context, &reader).await?,
        }
        Ok(reader.stripe().digest)
    });
    let outcome = loop {
        let steps = context.coding.steps.load(Ordering::Relaxed);
        match context.io.timeout(REPORT_INTERVAL, &mut work).await {
            Ok(outcome) => break outcome,
            Err(_) if context.coding.steps.load(Ordering::Relaxed) == steps => {}
            Err(_) => report(CodingState::Working),
        }
    };
    lock(&context.coding.ids).remove(&id);
    report(match outcome {
        Ok(digest) => CodingState::Done { digest },
        Err(failure) => {
            tracing::warn!("block {block}: the task {task:?} has failed: {failure}");
            CodingState::Failed {
                why: failure.message,
            }
        }
    });
}

/// A range of each data part, from the block's replica.
async fn cut(replica: &Replica, stripe: &Stripe, range: &Range<u64>) -> Res<Vec<Bytes>> {
    let mut parts = Vec::new();
    for index in 0..u64::from(stripe.code.data) {
        let start = index * stripe.part_bytes() + range.start;
        let length = (range.end - range.start).min(stripe.length.saturating_sub(start));
        let mut data = match length {
            0 => Vec::new(),
            _ => replica
                .part(stripe.generation, start, length)
                .await?
                .0
                .into(),
        };
        data.resize((range.end - range.start) as usize, 0);
        parts.push(data.into());
    }
    Ok(parts)
}

async fn encode(context: &Context, LocatedStripe { stripe, parts }: &LocatedStripe) -> Res<u64> {
    let (block, replica) = (stripe.block, context.store.get(stripe.block)?);
    let has_targets =
        parts.len() == stripe.code.parts() && parts.iter().all(|part| part.nodes.len() == 1);
    if !stripe.code.is_valid() || !has_targets {
        return Err(fail(
            EAGAIN,
            format!("block {block}: not every part has a DataNode"),
        ));
    }
    let size = stripe.part_bytes() + stripe.label_bytes();
    let mut opening = Vec::new();
    for part in parts {
        let open = |target| {
            OutgoingCopy::open(
                context,
                target,
                (part.block, PART_GENERATION),
                size,
                part.grant.clone(),
            )
        };
        opening.extend(part.nodes.iter().map(open));
    }
    let mut copies = try_join_all(opening).await?;
    let mut checksums = vec![Vec::new(); parts.len()];
    for range in steps(stripe.part_bytes(), STEP) {
        let mut row = cut(&replica, stripe, &range).await?;
        row.extend(codec::encode(stripe.code, &row)?);
        let mut writes = Vec::new();
        for ((copy, data), pieces) in copies.iter_mut().zip(row).zip(&mut checksums) {
            let chunks = chunk_checksums(&data);
            pieces.extend(piece_checksums(&chunks));
            writes.push(copy.write(range.start, data, chunks));
        }
        try_join_all(writes).await?;
        context.coding.steps.fetch_add(1, Ordering::Relaxed);
    }
    let label = Label::new(*stripe, replica.layout.block_size, checksums.concat());
    let (bytes, chunks) = (
        Bytes::from(label.bytes.clone()),
        chunk_checksums(&label.bytes),
    );
    let mut closing = Vec::new();
    for mut copy in copies {
        let (bytes, chunks) = (bytes.clone(), chunks.clone());
        closing.push(async move {
            copy.write(stripe.part_bytes(), bytes, chunks).await?;
            copy.close().await
        });
    }
    try_join_all(closing).await?;
    Ok(label.stripe.digest)
}

/// Compares the data parts with the replica, and then what every parity part decodes to.
async fn verify(context: &Context, reader: &StripeReader) -> Res<()> {
    let stripe = reader.stripe();
    let (block, code, data) = (stripe.block, stripe.code, stripe.code.data as usize);
    let replica = context.store.get(block)?;
    for range in steps(stripe.part_bytes(), STEP) {
        let read = |index| {
            let range = range.clone();
            async move {
                reader
                    .fetch(index, range.clone())
                    .await
                    .require(block, range.start)
            }
        };
        let reads = Vec::from_iter((0..code.parts()).map(read));
        context
            .copy_pacer
            .admit(
                &context.io,
                reads.len() * (range.end - range.start) as usize,
            )
            .await;
        let row = Vec::from_iter(
            try_join_all(reads)
                .await?
                .into_iter()
                .map(|(bytes, _)| bytes)
                .enumerate(),
        );
        let expected = cut(&replica, &stripe, &range).await?;
        // The first window is the data parts, and the last one ends with the last parity part.
        for start in (0..code.parity as usize)
            .step_by(data)
            .chain([code.parity as usize])
        {
            if codec::decode(code, row.get(start..start + data).unwrap_or_default())? != expected {
                let why = format!(
                    "block {block}: the parts differ from the replica near byte {} of each",
                    range.start
                );
                return Err(fail(EIO, why));
            }
        }
        context.coding.steps.fetch_add(1, Ordering::Relaxed);
    }
    Ok(())
}

async fn rebuild(context: &Context, reader: &StripeReader, part: BlockId) -> Res<()> {
    let (stripe, label) = (reader.stripe(), &reader.label().bytes);
    let index = part.0.wrapping_sub(stripe.first.0);
    if index >= stripe.code.parts() as u64 {
        return Err(fail(
            EINVAL,
            format!("block {}: {part} is none of its parts", stripe.block),
        ));
    }
    let size = stripe.part_bytes() + stripe.label_bytes();
    let mut ranges = Vec::from_iter(steps(stripe.part_bytes(), MAX_READ));
    ranges.push(stripe.part_bytes()..size);
    let read = |range: Range<u64>| -> BoxFuture<_> {
        Box::pin(async move {
            if range.start == stripe.part_bytes() {
                let label = (Bytes::from(label.clone()), chunk_checksums(label));
                return Ok(PartialChunks::complete(label));
            }
            let traffic = u64::from(stripe.code.data) * (range.end - range.start);
            (context.copy_pacer.admit(&context.io, traffic as usize)).await;
            reader.compute_or_fetch(index as usize, range).await
        })
    };
    let reconstruction = Reconstruction {
        block: part,
        generation: PART_GENERATION,
        block_size: size,
        ranges,
        read: &read,
    };
    reconstruction.run(context).await
}

async fn decode(context: &Context, reader: &StripeReader) -> Res<()> {
    let stripe = reader.stripe();
    let read = |range: Range<u64>| -> BoxFuture<_> {
        Box::pin(async move {
            let length = range.end - range.start;
            context.copy_pacer.admit(&context.io, length as usize).await;
            let chunks = reader.chunks(range.start, length, false).await?;
            Ok(PartialChunks::complete((chunks.data.into(), chunks.crcs)))
        })
    };
    let reconstruction = Reconstruction {
        block: stripe.block,
        generation: stripe.generation,
        block_size: reader.label().block_size,
        ranges: steps(stripe.length, MAX_READ).collect(),
        read: &read,
    };
    reconstruction.run(context).await
}
