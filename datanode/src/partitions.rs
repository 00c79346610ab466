//! The partitions other than the root partition.
//!
//! The list is stored, so that a DataNode serves them even if it starts while the root partition is down. A removed
//! partition stays in it without addresses.
//!
//! **Invariant:** a partition number is bound to one group of NameNodes for good, and durably before that group gets a
//! block report. Another group with the same number would take all its blocks for garbage.

use crate::store::{Store, detached};
use boomfs_io::watch;
use boomfs_wire::{ClusterId, Generation, PartitionAddresses, ToNameNode};
use std::collections::BTreeMap;
use std::sync::Arc;

/// Replicas that one order to discard a partition deletes.
const DISCARDED_AT_ONCE: usize = 4096;

pub(crate) type List = BTreeMap<u32, PartitionAddresses>;

/// The known partitions, and the version of the latest list that the root partition has sent.
pub(crate) struct Partitions(pub watch::Sender<(u64, List)>);

impl Default for Partitions {
    fn default() -> Partitions {
        Partitions(watch::Sender::new((0, List::new())))
    }
}

impl Partitions {
    /// Adds partitions and updates their addresses. None is ever removed: a root partition that was restored from a
    /// backup may have forgotten it.
    pub(crate) fn learn(&self, version: u64, partitions: &[PartitionAddresses]) {
        self.0.change(|(latest, known)| {
            if version < *latest {
                return false;
            }
            *latest = version;
            for new in partitions.iter().filter(|new| new.number != 0) {
                match known.get(&new.number) {
                    Some(old) if old.cluster != new.cluster && new.namenodes.is_empty() => {}
                    Some(old) if old.cluster != new.cluster => tracing::error!(
                        "not serving the new partition {}: this DataNode has the blocks of an earlier one with that \
                         number (group {:016x}); see docs/operating/PARTITIONS.md",
                        new.number,
                        old.cluster.0
                    ),
                    _ => drop(known.insert(new.number, new.clone())),
                }
            }
            true
        });
    }

    /// Whether some partition has been removed.
    pub(crate) fn has_removed(&self) -> bool {
        let (_, known) = self.0.get();
        known.values().any(|known| known.namenodes.is_empty())
    }

    /// The message that tells the root partition which partitions are known here, unless there are none.
    pub(crate) fn report(&self, store: &Store) -> Option<ToNameNode> {
        let entry = |known: PartitionAddresses| {
            let has_replicas = !store.blocks_of(known.number, 1).is_empty();
            (known.number, known.cluster, has_replicas)
        };
        let partitions = Vec::from_iter(self.0.get().1.into_values().map(entry));
        (!partitions.is_empty()).then_some(ToNameNode::Partitions { partitions })
    }

    /// Moves some replicas of a partition to the trash, provided that it has been removed and was served by this group.
    pub(crate) async fn discard(&self, store: &Arc<Store>, number: u32, group: ClusterId) {
        let is_removed =
            |known: &PartitionAddresses| known.cluster == group && known.namenodes.is_empty();
        if !self.0.get().1.get(&number).is_some_and(is_removed) {
            return;
        }
        let blocks = store.blocks_of(number, DISCARDED_AT_ONCE).into_iter();
        let blocks = Vec::from_iter(blocks.map(|block| (block, Generation(u64::MAX))));
        let store = store.clone();
        if let Err(why) = detached(async move { store.delete(&blocks).await }).await {
            tracing::warn!("cannot delete replicas of the removed partition {number}: {why}");
        }
    }
}
