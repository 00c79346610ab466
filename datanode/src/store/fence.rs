//! Ends the pipelines of an interrupted writer and compares its replicas, on the leader's order.

use super::Store;
use super::replica::Replica;
use crate::errno::{ESTALE, Res};
use boomfs_wire::{BlockId, ConditionalFence, Generation, ReplicaInfo, ToNameNode};
use std::sync::Arc;

impl Store {
    /// Ends a replica's pipeline as a new writer would.
    pub(crate) async fn fence(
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
    pub(crate) async fn fence_if_equal(&self, order: ConditionalFence) -> Res<()> {
        let (block, generation) = (order.block, order.generation);
        let checksum = |replica: Arc<Replica>| async move {
            replica.checksum(order.committed, order.length).await
        };
        if let Some(checksum) = self.fence_unless_other(&order, checksum).await? {
            let report = ToNameNode::ReplicaChecksum {
                block,
                generation,
                checksum,
            };
            self.shared.reporter.tell_leader(block, &report);
        }
        Ok(())
    }

    /// Like [`Store::fence_if_equal`], with a hash of the data.
    pub(crate) async fn fence_if_hash_equal(&self, order: ConditionalFence<u64>) -> Res<()> {
        let hash = |replica: Arc<Replica>| async move {
            replica.hash(order.committed, order.length).await
        };
        {
            // The replica remembers the result, so other blocks do not wait for their turn meanwhile.
            let _one_at_a_time = self.fence_hashing.lock().await;
            hash(self.get(order.block)?).await?;
        }
        if let Some(hash) = self.fence_unless_other(&order, hash).await? {
            let replica = ReplicaInfo {
                block: order.block,
                generation: order.generation,
                length: order.length,
            };
            let report = ToNameNode::ReplicaHash { replica, hash };
            self.shared.reporter.tell_leader(order.block, &report);
        }
        Ok(())
    }

    /// Reports the hash of a replica. It is synced first, because the leader may delete those that differ from it.
    pub(crate) async fn report_hash(&self, replica: ReplicaInfo) -> Res<()> {
        let _one_at_a_time = self.hashing.lock().await;
        let stored = self.get(replica.block)?;
        stored.sync().await?;
        let hash = match stored.hash(replica.generation, replica.length).await {
            Err(failure) if failure.errno == ESTALE => 0,
            hash => hash?,
        };
        let report = ToNameNode::ReplicaHash { replica, hash };
        self.shared.reporter.tell_leader(replica.block, &report);
        Ok(())
    }

    /// Returns the replica's checksum if that is not the expected one.
    async fn fence_unless_other<Checksum: Copy + PartialEq, F: Future<Output = Res<Checksum>>>(
        &self,
        order: &ConditionalFence<Checksum>,
        checksum: impl FnOnce(Arc<Replica>) -> F,
    ) -> Res<Option<Checksum>> {
        let (block, generation) = (order.block, order.generation);
        let existing = (order.committed, order.length);
        // No pipeline can be opened between the comparison and the new generation.
        let turn = self.turn(block).await;
        let replica = self.get(block)?;
        if replica.generation() < generation {
            if order.checksum.is_some() {
                replica.end_pipeline().await;
            }
            let checksum = Some(checksum(replica.clone()).await?);
            if order.checksum != checksum {
                return Ok(checksum);
            }
            if order.verify {
                replica.verify().await?;
            }
            let block_size = replica.layout.block_size;
            (replica.adopt(generation, Some(existing), block_size)).await?;
        }
        drop(turn);
        self.confirm_fence(&replica).await?;
        Ok(None)
    }

    async fn confirm_fence(&self, replica: &Replica) -> Res<()> {
        replica.sync().await?;
        if let Some(info) = replica.info() {
            self.shared.reporter.changed_now(info);
        }
        Ok(())
    }
}
