//! Ends the pipelines of an interrupted writer, on the leader's order.

use super::Store;
use super::replica::Replica;
use crate::errno::Res;
use boomfs_wire::{BlockId, ConditionalFence, Generation, ToNameNode};

impl Store {
    /// Ends a replica's pipeline as a new writer would.
    pub async fn fence(
        &self,
        block: BlockId,
        generation: Generation,
        existing: (Generation, u64),
    ) -> Res<()> {
        let block_size = self.get(block)?.layout.block_size;
        let opened = self.open_block(block, generation, Some(existing), block_size);
        self.confirm_fence(&opened.await?.replica).await
    }

    /// Like [`Store::fence`] if the replica has the expected checksum. Otherwise reports the one that it has.
    pub async fn fence_if_equal(&self, order: ConditionalFence) -> Res<()> {
        let (block, generation) = (order.block, order.generation);
        let existing = (order.committed, order.length);
        // No pipeline can be opened between the comparison and the new generation.
        let turn = self.turn(block).await;
        let replica = self.get(block)?;
        if replica.generation() < generation {
            if order.checksum.is_some() {
                replica.end_pipeline().await;
            }
            let checksum = replica.checksum(order.committed, order.length).await?;
            if order.checksum != Some(checksum) {
                let report = ToNameNode::ReplicaChecksum {
                    block,
                    generation,
                    checksum,
                };
                self.shared.reporter.tell_leader(block, &report);
                return Ok(());
            }
            if order.verify {
                replica.verify().await?;
            }
            let block_size = replica.layout.block_size;
            (replica.adopt(generation, Some(existing), block_size)).await?;
        }
        drop(turn);
        self.confirm_fence(&replica).await
    }

    async fn confirm_fence(&self, replica: &Replica) -> Res<()> {
        replica.sync().await?;
        if let Some(info) = replica.info() {
            self.shared.reporter.changed_now(info);
        }
        Ok(())
    }
}
