//! Batched creation of complete blocks.
//!
//! Small blocks share one journal write and are served from memory. The next checkpoint stores them, so a block
//! that is deleted before then is written only once.

use super::journal::Record;
use super::layout::chunks_of;
use super::replica::{MAX_JOURNALED, MAX_PENDING, Replica, images_of};
use super::sparse::{Piece, footprint_of};
use super::{Retired, Store, new_header};
use crate::errno::{EAGAIN, EEXIST, Res, fail};
use crate::metrics::{add, count};
use crate::mutex::lock;
use boomfs_wire::{BlockId, Failure, NewBlock, ReplicaInfo};
use bytes::Bytes;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A block and its bytes, which match their checksums.
pub(crate) type BlockWithData = (NewBlock, Bytes);

impl Store {
    /// Creates replicas, durably if `sync` is set. Returns the failures.
    pub(crate) async fn put_new(
        &self,
        new: Vec<BlockWithData>,
        sync: bool,
    ) -> Vec<(BlockId, Failure)> {
        let (small, others) = self.split_for_journal(new);
        let mut failed = self.put_in_journal(small, sync).await;
        for (new, data) in others {
            let block = new.block;
            if let Err(failure) = self.put_in_place(new, data, sync).await {
                failed.push((block, failure));
            }
        }
        failed
    }

    /// Creates the empty replica of a new block that is too large for the journal. [`Store::put_new`] fills it, and
    /// reports any error.
    pub(crate) async fn prepare(&self, new: &NewBlock) -> Option<ReplicaInfo> {
        if chunks_of(new.length) <= MAX_JOURNALED {
            return None;
        }
        self.shared.check().ok()?;
        let _turn = self.turn(new.block).await;
        if self.get(new.block).is_ok() {
            return None;
        }
        let replica = self
            .make(new.block, new.generation, new.block_size)
            .await
            .ok()?;
        let info = replica.info();
        lock(&self.index).insert(new.block, Arc::new(replica));
        info
    }

    /// Durably creates replicas of small blocks that have none here. Returns the failures.
    pub(crate) async fn put_copies(&self, copies: Vec<BlockWithData>) -> Vec<(BlockId, Failure)> {
        let (small, others) = self.split_for_journal(copies);
        let mut failed = self.put_in_journal(small, true).await;
        failed.extend(others.into_iter().map(|(NewBlock { block, .. }, _)| {
            let why = format!("block {block}: the copy must be sent through a pipeline");
            (block, fail(EAGAIN, why))
        }));
        failed
    }

    /// Separates the blocks that the journal can take from the others.
    fn split_for_journal(
        &self,
        new: Vec<BlockWithData>,
    ) -> (Vec<BlockWithData>, Vec<BlockWithData>) {
        let pressed = self.shared.pending.load(Ordering::Relaxed) > MAX_PENDING;
        let mut named = BTreeSet::new();
        // A duplicate within the batch is handled as an existing block.
        new.into_iter().partition(|(new, _)| {
            !pressed
                && chunks_of(new.length) <= MAX_JOURNALED
                && self.get(new.block).is_err()
                && named.insert(new.block)
        })
    }

    async fn put_in_place(&self, new: NewBlock, data: Bytes, sync: bool) -> Res<()> {
        let NewBlock {
            block,
            generation,
            block_size,
            checksums,
            ..
        } = new;
        if let Ok(there) = self.get(block)
            && there.has(generation, &checksums, data.len() as u64).await
        {
            // A retry after a lost reply.
            return if sync { there.sync().await } else { Ok(()) };
        }
        let writer = self.open_block(block, generation, None, block_size).await?;
        let replica = &writer.replica;
        replica.write(writer.token, 0, data, &checksums).await?;
        if sync { replica.sync().await } else { Ok(()) }
    }

    async fn put_in_journal(&self, new: Vec<BlockWithData>, sync: bool) -> Vec<(BlockId, Failure)> {
        let all: BTreeSet<BlockId> = new.iter().map(|(new, _)| new.block).collect();
        let _turns = self.turns(&all).await;
        let mut failed = Vec::new();
        let mut records = Vec::new();
        let mut made = Vec::new();
        for (new, data) in new {
            let footprint = footprint_of(&data);
            let begun = async {
                if self.get(new.block).is_ok() {
                    let why = format!("block {} already exists", new.block);
                    return Err(fail(EEXIST, why));
                }
                let header = new_header(new.block, new.generation, new.block_size)?;
                self.shared.take_space(footprint, new.block).await?;
                Ok(header)
            };
            match begun.await {
                Ok(header) => {
                    records.push(Record {
                        block: new.block,
                        generation: new.generation,
                        block_size: new.block_size,
                        synced: new.length,
                        images: images_of(&data),
                        ..Record::default()
                    });
                    made.push((header, new, footprint));
                }
                Err(failure) => failed.push((new.block, failure)),
            }
        }
        let Some(first) = records.first().map(|record| record.block) else {
            return failed;
        };
        let appended = async {
            let last = self.shared.append_all(&records).await?;
            if sync {
                self.shared.sync_journal(first, last).await?;
            }
            Ok::<_, Failure>(last)
        };
        let last = match appended.await {
            Ok(last) => last,
            Err(failure) => {
                for (_, new, footprint) in made {
                    self.shared.disk_space.give(footprint);
                    failed.push((new.block, failure.clone()));
                }
                return failed;
            }
        };
        let behind = |at: usize| last - (records.len() - 1 - at) as u64;
        for (at, ((header, new, _), record)) in made.into_iter().zip(&records).enumerate() {
            let pieces = Piece::of_images(&record.images, new.checksums);
            let shared = &self.shared;
            // Its block size was checked above.
            let Some(replica) =
                Replica::in_journal(shared, header, new.length, behind(at), &pieces)
            else {
                continue;
            };
            let replica = Arc::new(replica);
            lock(&self.index).insert(new.block, replica.clone());
            replica.mark_dirty();
            count(&shared.metrics.packets);
            add(&shared.metrics.bytes_written, new.length);
        }
        failed
    }

    /// Takes the stripe locks of several blocks.
    async fn turns(&self, blocks: &BTreeSet<BlockId>) -> Vec<tokio::sync::MutexGuard<'_, Retired>> {
        let places: BTreeSet<usize> = blocks.iter().map(|block| self.stripe_of(*block)).collect();
        let mut turns = Vec::with_capacity(places.len());
        // Lock in ascending order to avoid deadlock.
        for place in places {
            if let Some(turn) = self.stripes.get(place) {
                turns.push(turn.lock().await);
            }
        }
        turns
    }
}
