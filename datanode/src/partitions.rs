//! The partitions other than the root partition, and the links to their NameNodes.
//!
//! The list is stored, so that a DataNode serves them even if it starts while the root partition is down. A removed
//! partition stays in it without addresses.
//!
//! **Invariant:** a partition number is bound to one group of NameNodes for good, and durably before that group gets a
//! block report. Another group with the same number would take all its blocks for garbage.

use crate::context::Context;
use crate::error::Error;
use crate::link::{About, Link};
use crate::store::{Store, detached};
use boomfs_io::watch;
use boomfs_wire::frame::{decode_record, encode_record};
use boomfs_wire::{ClusterId, Generation, PartitionAddresses, ToNameNode};
use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::task::JoinSet;

const NAME: &str = "partitions";
const KIND: u16 = 0x204;
const VERSION: u16 = 1;
/// Pause after a failed write.
const RETRY: Duration = Duration::from_secs(5);
/// Replicas that one order to discard a partition deletes.
const DISCARDED_AT_ONCE: usize = 4096;

type List = BTreeMap<u32, PartitionAddresses>;

/// The known partitions, and the version of the latest list that the root partition has sent.
pub(crate) struct Partitions(watch::Sender<(u64, List)>);

impl Default for Partitions {
    fn default() -> Partitions {
        Partitions(watch::Sender::new((0, List::new())))
    }
}

impl Partitions {
    /// Adds partitions and updates their addresses. None is ever removed: a root partition that was restored from a
    /// backup may have forgotten it.
    pub fn learn(&self, version: u64, partitions: &[PartitionAddresses]) {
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
                         number (group {:016x}); see docs/PARTITIONS.md",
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
    pub fn has_removed(&self) -> bool {
        let (_, known) = self.0.get();
        known.values().any(|known| known.namenodes.is_empty())
    }

    /// The message that tells the root partition which partitions are known here, unless there are none.
    pub fn report(&self, store: &Store) -> Option<ToNameNode> {
        let entry = |known: PartitionAddresses| {
            let has_replicas = !store.blocks_of(known.number, 1).is_empty();
            (known.number, known.cluster, has_replicas)
        };
        let partitions = Vec::from_iter(self.0.get().1.into_values().map(entry));
        (!partitions.is_empty()).then_some(ToNameNode::Partitions { partitions })
    }

    /// Moves some replicas of a partition to the trash, provided that it has been removed and was served by this group.
    pub async fn discard(&self, store: &Arc<Store>, number: u32, group: ClusterId) {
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

/// Keeps one link to each NameNode of the stored partitions.
pub(crate) struct Links {
    context: Arc<Context>,
    about: Arc<About>,
    path: PathBuf,
    stored: List,
    /// The stop signal of each link, by partition and address.
    running: BTreeMap<(u32, String), watch::Sender<bool>>,
    tasks: JoinSet<()>,
}

impl Links {
    /// Reads the stored partitions.
    pub async fn load(
        context: Arc<Context>,
        data: &Path,
        about: Arc<About>,
    ) -> Result<Links, Error> {
        let path = data.join(NAME);
        let mut partitions: Vec<PartitionAddresses> = Vec::new();
        if context.io.exists(&path).await {
            let bytes = context.io.read_file(&path).await;
            let bytes = bytes.map_err(Error::io("cannot read the list of partitions", &path))?;
            partitions = decode_record(KIND, VERSION, &bytes).map_err(|why| Error::Corrupt {
                path: path.clone(),
                offset: 0,
                reason: format!("{why}; replace it with the same file of another DataNode"),
            })?;
        }
        context.partitions.learn(0, &partitions);
        Ok(Links {
            stored: context.partitions.0.get().1,
            context,
            about,
            path,
            running: BTreeMap::new(),
            tasks: JoinSet::new(),
        })
    }

    /// Follows the list of partitions until told to stop.
    pub async fn keep(mut self, mut stop: watch::Receiver<bool>) {
        let mut known = self.context.partitions.0.subscribe();
        loop {
            self.connect();
            let list = tokio::select! {
                biased;
                _ = stop.wait_for(|s| *s) => break,
                Ok((_, list)) = known.wait_for(|(_, list)| *list != self.stored) => list,
            };
            match self.write(&list).await {
                Ok(()) => self.stored = list,
                Err(why) => {
                    tracing::warn!("cannot write {}: {why}; retrying", self.path.display());
                    let _ = self.context.io.timeout(RETRY, stop.wait_for(|s| *s)).await;
                }
            }
        }
        self.running.values().for_each(|link| link.set(true));
        while self.tasks.join_next().await.is_some() {}
    }

    async fn write(&self, list: &List) -> io::Result<()> {
        let bytes = encode_record(KIND, VERSION, &Vec::from_iter(list.values()))?;
        self.context.io.write_atomic(&self.path, &bytes).await
    }

    /// Starts and stops links to match the stored list.
    fn connect(&mut self) {
        let mut old = std::mem::take(&mut self.running);
        for partition in self.stored.values() {
            for addr in &partition.namenodes {
                let key = (partition.number, addr.clone());
                let kept = old.remove(&key);
                self.running.entry(key).or_insert_with(|| {
                    kept.unwrap_or_else(|| {
                        let stop = watch::Sender::new(false);
                        let link = Link::new(
                            self.context.clone(),
                            addr.clone(),
                            Some(partition),
                            self.about.clone(),
                        );
                        self.tasks
                            .spawn(boomfs_io::boxed(link.run(stop.subscribe())));
                        stop
                    })
                });
            }
        }
        old.values().for_each(|link| link.set(true));
        while self.tasks.try_join_next().is_some() {}
    }
}
