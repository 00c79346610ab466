//! Stores a replica or a part that is put together from other sources.
//!
//! Chunks that no source has are stored as damaged, so that the others regain their redundancy. The result is then a bad
//! replica, and the leader is told which ranges it lacks.

use crate::context::Context;
use crate::errno::Res;
use crate::part_label::chunk_checksums;
use crate::partial_chunks::PartialChunks;
use crate::sources;
use boomfs_wire::{BlockId, CHUNK, Generation, LocatedBlock, MAX_READ, ToNameNode};
use futures_util::future::BoxFuture;
use futures_util::{StreamExt, stream};
use std::ops::Range;
use std::sync::atomic::Ordering;

pub(crate) struct Reconstruction<'a> {
    pub block: BlockId,
    pub generation: Generation,
    pub block_size: u64,
    /// Consecutive ranges from 0 to the end.
    pub ranges: Vec<Range<u64>>,
    pub read: &'a (dyn Fn(Range<u64>) -> BoxFuture<'a, Res<PartialChunks>> + Sync),
}

pub(crate) fn steps(length: u64, step: u64) -> impl Iterator<Item = Range<u64>> + Send {
    (0..length)
        .step_by(step as usize)
        .map(move |start| start..length.min(start + step))
}

/// Stores a replica that has the intact chunks of all replicas of a block.
pub(crate) async fn combine_replicas(context: &Context, at: &LocatedBlock) -> Res<()> {
    let read = |range: Range<u64>| -> BoxFuture<_> {
        Box::pin(async move {
            let length = (range.end - range.start) as usize;
            context.copy_pacer.admit(&context.io, length).await;
            Ok(sources::read(context, at, range).await)
        })
    };
    let reconstruction = Reconstruction {
        block: at.block,
        generation: at.generation,
        block_size: sources::block_size(context, at).await?,
        ranges: steps(at.length, MAX_READ).collect(),
        read: &read,
    };
    reconstruction.run(context).await
}

impl Reconstruction<'_> {
    pub(crate) async fn run(&self, context: &Context) -> Res<()> {
        let lost = match self.lacks_only_lost_chunks(context).await? {
            Some(lost) => lost,
            None => self.store(context).await?,
        };
        let mut ranges: Vec<(u64, u64)> = Vec::new();
        for Range { start, end } in lost {
            match ranges.last_mut() {
                Some((from, length)) if *from + *length == start => *length += end - start,
                _ => ranges.push((start, end - start)),
            }
        }
        if !ranges.is_empty() {
            let report = ToNameNode::Damage {
                block: self.block,
                length: self.ranges.last().map_or(0, |range| range.end),
                ranges,
            };
            context.reporter.tell_leader(self.block, &report);
        }
        Ok(())
    }

    async fn read(&self, context: &Context, range: Range<u64>) -> Res<PartialChunks> {
        let chunks = (self.read)(range).await?;
        chunks.require_answers()?;
        context.coding.steps.fetch_add(1, Ordering::Relaxed);
        Ok(chunks)
    }

    /// The ranges that this DataNode's bad replica lacks, if no source has any of them.
    async fn lacks_only_lost_chunks(&self, context: &Context) -> Res<Option<Vec<Range<u64>>>> {
        let replica = context.store.get(self.block).ok();
        let Some(replica) = replica.filter(|replica| replica.bad().is_some()) else {
            return Ok(None);
        };
        let mut lost = Vec::new();
        for range in &self.ranges {
            let own = sources::read_local(context, replica.clone(), self.generation, range.clone());
            let own = own.await;
            context.coding.steps.fetch_add(1, Ordering::Relaxed);
            if !own.is_complete() {
                let all = self.read(context, range.clone()).await?;
                if all.count_intact() > own.count_intact() {
                    return Ok(None);
                }
                lost.extend(all.gaps(range.start));
            }
        }
        Ok(Some(lost).filter(|lost| !lost.is_empty()))
    }

    /// Returns the ranges that are lost. Stores nothing if all are.
    async fn store(&self, context: &Context) -> Res<Vec<Range<u64>>> {
        let store = &context.store;
        let copy = (store.open_copy(self.block, self.generation, self.block_size)).await?;
        let stored = async {
            let reads = self.ranges.iter();
            let reads =
                Vec::from_iter(reads.map(|range| Box::pin(self.read(context, range.clone()))));
            let (mut reads, mut offset) = (stream::iter(reads).buffered(2), 0);
            let (mut lost, mut damaged, mut intact) = (Vec::new(), Vec::new(), 0);
            while let Some(read) = reads.next().await {
                let mut chunks = read?;
                intact += chunks.count_intact();
                if !chunks.is_complete() {
                    lost.extend(chunks.gaps(offset));
                    damaged.extend(wrong_checksums(&chunks, offset));
                    chunks.crcs = chunk_checksums(&chunks.data);
                }
                let length = chunks.data.len() as u64;
                (copy
                    .replica
                    .write(copy.token, offset, chunks.data, &chunks.crcs))
                .await?;
                offset += length;
            }
            if lost.is_empty() {
                let replica = store.finish_copy(&copy.replica).await?;
                if let Some(info) = replica.info() {
                    context.reporter.changed_now(info);
                }
            } else if intact > 0 {
                store.finish_damaged_copy(&copy.replica, &damaged).await?;
            }
            Ok(lost)
        };
        let stored = stored.await;
        store.drop_copy(&copy.replica).await;
        stored
    }
}

/// For each missing chunk, its number and a checksum that it does not have: if possible the one that it should have.
fn wrong_checksums(chunks: &PartialChunks, offset: u64) -> Vec<(u32, u32)> {
    let first = (offset / CHUNK as u64) as u32;
    let checksums = chunk_checksums(&chunks.data).into_iter().zip(&chunks.crcs);
    let all = (first..).zip(checksums).zip(&chunks.intact);
    let missing = all.filter(|(_, intact)| !**intact);
    let wrong = |actual: u32, stored: u32| if actual == stored { !actual } else { stored };
    missing
        .map(|((chunk, (actual, stored)), _)| (chunk, wrong(actual, *stored)))
        .collect()
}
