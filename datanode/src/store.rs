//! The block store: the replicas, segments, journal and trash in one data directory.
//!
//! **Architecture invariant:** disk updates always run to completion. Callers that can be cancelled by a timeout or
//! disconnect use [`detached`]. Cancellation would release a lock while a write is still in flight.

mod bases;
mod checkpoint;
mod copies;
mod fence;
mod file_index;
mod flush;
mod identity;
mod index;
mod journal;
mod layout;
mod new_blocks;
mod packing;
mod parts;
mod positions;
mod recheck;
mod recover;
mod replica;
mod segments;
mod shared;
mod sharing;
mod shorten;
mod space;
mod sparse;
mod stall;
#[cfg(test)]
mod tests;
mod undelete;

pub(crate) use identity::Identity;
pub use identity::{FORMAT, cluster_of};
pub(crate) use new_blocks::BlockWithData;
pub(crate) use replica::{Chunks, Replica, packet_matches};
pub(crate) use segments::MAX_PACKED;
pub(crate) use shared::Shared;

use crate::errno::{EINVAL, EIO, ENOENT, Res, disk, fail};
use crate::error::Error;
use crate::metrics::count;
use crate::mutex::lock;
use boomfs_wire::{BlockId, ClusterId, Generation, NodeId, ToNameNode};
use journal::Record;
use layout::{CHUNK64, Header, Layout};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};

pub(crate) struct Options {
    pub data: PathBuf,
    /// Maximum bytes for replicas; 0 means unlimited.
    pub capacity: u64,
    /// Bytes that must stay free on the disk.
    pub reserve: u64,
}

/// An open data directory.
pub(crate) struct Store {
    shared: Arc<Shared>,
    /// All replicas but the packed ones that are not in use.
    index: Mutex<BTreeMap<BlockId, Arc<Replica>>>,
    /// The packed replicas to drop from `index` when they are no longer in use.
    loaded_packed: Mutex<Vec<BlockId>>,
    /// Small replica files that wait to be packed.
    small_files: Mutex<BTreeSet<BlockId>>,
    /// Striped locks that serialize the creation, replacement and deletion of a replica. Each guards its stripe's
    /// unfinished deletions.
    stripes: Vec<tokio::sync::Mutex<Retired>>,
    file_index: tokio::sync::Mutex<file_index::FileIndex>,
    /// Block directories known to exist.
    block_dirs: tokio::sync::Mutex<BTreeSet<PathBuf>>,
    identity: tokio::sync::Mutex<Identity>,
    /// The highest ballot accepted from each partition. Those of other partitions than the root are read on first use.
    ballots: tokio::sync::Mutex<BTreeMap<u32, u64>>,
    copies: AtomicU64,
    /// The bytes that the next checkpoint will release by packing, as of the last tick.
    packing_gain: AtomicU64,
    flushing: tokio::sync::Mutex<checkpoint::Progress>,
    /// The entries that the file of positions lacks, and its length after the last rewrite.
    unsaved_positions: tokio::sync::Mutex<Vec<u8>>,
    positions_len: AtomicU64,
    /// Keeps a base from getting new users while its unused chunks are determined.
    reviewing: tokio::sync::RwLock<()>,
    shortening: tokio::sync::Mutex<()>,
    /// When replicas were shortened, in monotonic ns, and their lengths before.
    shortened: Mutex<BTreeMap<(BlockId, Generation), (u64, u64)>>,
    /// Replicas whose headers were corrupt at startup.
    unreadable: Mutex<BTreeSet<BlockId>>,
    /// Each allows one replica to be hashed at a time. Readers wait for the first, and not behind the fences.
    hashing: tokio::sync::Mutex<()>,
    fence_hashing: tokio::sync::Mutex<()>,
    /// Distinguishes this process from others that have used the directory or a copy of it.
    run: u64,
    /// The journal's next LSN as it was found at startup.
    opened_lsn: u64,
}

/// Deletions that could not be journaled yet. The next delete command retries them.
type Retired = Vec<(Record, Arc<Replica>)>;

/// Write access to a replica.
#[derive(Clone)]
pub(crate) struct Writer {
    pub replica: Arc<Replica>,
    /// A fencing token, which a newer pipeline invalidates.
    pub token: u64,
}

/// Runs `work` as a separate task, so that it completes even if the caller is cancelled.
pub(crate) fn detached<T: Send + 'static>(
    work: impl Future<Output = Res<T>> + Send + 'static,
) -> impl Future<Output = Res<T>> {
    // Otherwise each future around this one would hold and copy it.
    let work = boomfs_io::boxed(work);
    async move {
        match boomfs_io::spawn(work).await {
            Ok(result) => result,
            Err(e) => Err(fail(EIO, format!("the DataNode is stopping: {e}"))),
        }
    }
}

impl Store {
    /// The errno for a write that timed out: the shortage that holds it up, which clients retry, or else EIO.
    pub(crate) fn timeout_errno(&self) -> i32 {
        self.shared
            .journal
            .stall
            .errno(&self.shared.io)
            .unwrap_or(EIO)
    }

    fn assemble(
        shared: Arc<Shared>,
        replicas: Vec<Replica>,
        identity: Identity,
        ballot: u64,
        old: Option<checkpoint::OldJournals>,
        unreadable: Vec<BlockId>,
        opened_lsn: u64,
    ) -> Arc<Store> {
        let index = replicas
            .into_iter()
            .map(|r| (r.block, Arc::new(r)))
            .collect();
        Arc::new(Store {
            run: shared.io.random_u64() >> 1,
            opened_lsn,
            shared,
            index: Mutex::new(index),
            loaded_packed: Mutex::default(),
            small_files: Mutex::default(),
            stripes: (0..16)
                .map(|_| tokio::sync::Mutex::new(Retired::new()))
                .collect(),
            file_index: tokio::sync::Mutex::default(),
            block_dirs: tokio::sync::Mutex::new(BTreeSet::new()),
            identity: tokio::sync::Mutex::new(identity),
            ballots: tokio::sync::Mutex::new(BTreeMap::from([(0, ballot)])),
            copies: AtomicU64::new(0),
            packing_gain: AtomicU64::new(0),
            flushing: tokio::sync::Mutex::new(checkpoint::Progress::new(old)),
            shortening: tokio::sync::Mutex::default(),
            shortened: Mutex::default(),
            unsaved_positions: tokio::sync::Mutex::default(),
            positions_len: AtomicU64::new(0),
            reviewing: tokio::sync::RwLock::default(),
            unreadable: Mutex::new(BTreeSet::from_iter(unreadable)),
            hashing: tokio::sync::Mutex::default(),
            fence_hashing: tokio::sync::Mutex::default(),
        })
    }

    fn is_unreadable(&self, block: BlockId) -> bool {
        lock(&self.unreadable).contains(&block)
    }

    pub(crate) fn shared(&self) -> &Arc<Shared> {
        &self.shared
    }

    pub(crate) async fn identity(&self) -> Identity {
        *self.identity.lock().await
    }

    /// The report from which NameNodes tell that the directory was replaced with an older copy.
    pub(crate) fn journal_position(&self) -> ToNameNode {
        ToNameNode::JournalPosition {
            run: self.run,
            opened: self.opened_lsn,
            durable: self.shared.journal.durable(),
        }
    }

    /// Persists the cluster and node IDs that a NameNode assigned. Fails if they conflict with the stored IDs.
    pub(crate) async fn join(
        &self,
        cluster: ClusterId,
        node: NodeId,
        namenode: &str,
    ) -> Result<(), Error> {
        let mut identity = self.identity.lock().await;
        let other = |reason: String| Error::OtherCluster {
            path: self.shared.names.root().to_path_buf(),
            namenode: namenode.to_owned(),
            reason,
        };
        if identity.cluster.0 != 0 && identity.cluster != cluster {
            return Err(other(format!(
                "the directory belongs to cluster {}, but the NameNode serves cluster {cluster}",
                identity.cluster
            )));
        }
        if identity.node.0 != 0 && identity.node != node {
            return Err(other(format!(
                "the directory belongs to DataNode {}, but the NameNode assigned ID {node}",
                identity.node
            )));
        }
        if (identity.cluster, identity.node) == (cluster, node) {
            return Ok(());
        }
        let joined = Identity {
            cluster,
            node,
            ..*identity
        };
        identity::save(&self.shared.io, &self.shared.names, &joined).await?;
        *identity = joined;
        Ok(())
    }

    /// Whether to accept a partition's command with this ballot. A new highest ballot is persisted first.
    pub(crate) async fn accepts_ballot(&self, partition: u32, ballot: u64) -> Result<bool, Error> {
        let (io, names) = (&self.shared.io, &self.shared.names);
        let mut ballots = self.ballots.lock().await;
        let highest = match ballots.get(&partition) {
            Some(highest) => *highest,
            None => identity::load_ballot(io, names, partition).await?,
        };
        if ballot > highest {
            identity::save_ballot(io, names, partition, ballot).await?;
        }
        ballots.insert(partition, highest.max(ballot));
        Ok(ballot >= highest)
    }

    /// The highest ballot that [`Store::accepts_ballot`] has accepted from a partition.
    pub(crate) async fn ballot(&self, partition: u32) -> u64 {
        self.ballots
            .lock()
            .await
            .get(&partition)
            .copied()
            .unwrap_or(0)
    }

    fn stripe_of(&self, block: BlockId) -> usize {
        usize::try_from(block.0).unwrap_or(0) % self.stripes.len().max(1)
    }

    async fn turn(&self, block: BlockId) -> Option<tokio::sync::MutexGuard<'_, Retired>> {
        match self.stripes.get(self.stripe_of(block)) {
            Some(turn) => Some(turn.lock().await),
            None => None,
        }
    }

    /// Opens a block for a new pipeline. Creates the replica if `existing` is `None`.
    pub(crate) async fn open_block(
        &self,
        block: BlockId,
        generation: Generation,
        existing: Option<(Generation, u64)>,
        block_size: u64,
    ) -> Res<Writer> {
        self.shared.check()?;
        let _turn = self.turn(block).await;
        let found = self.get(block).ok();
        if let Some(replica) = found {
            if existing.is_some() || replica.bad().is_none() {
                let token = replica.adopt(generation, existing, block_size).await?;
                return Ok(Writer { replica, token });
            }
            // Quarantine the bad replica, so that its data is preserved.
            self.move_aside(&replica).await?;
        } else if existing.is_some() {
            return Err(fail(
                ENOENT,
                format!("block {block}: no replica on this DataNode"),
            ));
        }
        let replica = Arc::new(self.make(block, generation, block_size).await?);
        let token = replica.adopt(generation, None, block_size).await?;
        lock(&self.index).insert(block, replica.clone());
        Ok(Writer { replica, token })
    }

    /// Creates an empty replica. Its name and header need not be durable until its first sync.
    async fn make(&self, block: BlockId, generation: Generation, block_size: u64) -> Res<Replica> {
        let header = new_header(block, generation, block_size)?;
        self.shared.take_space(CHUNK64, block).await?;
        let failed = |e: io::Error| disk("cannot create the replica", block, &e);
        let made = self.make_file(block, &header).await;
        if made.is_err() {
            self.shared.disk_space.give(CHUNK64);
        }
        let (replica, record) = made.map_err(failed)?;
        if let Err(failure) = self.shared.append(record).await {
            self.discard(&replica, &self.shared.names.replica(block))
                .await;
            return Err(failure);
        }
        Ok(replica)
    }

    async fn make_file(&self, block: BlockId, header: &Header) -> io::Result<(Replica, Record)> {
        let replica = Replica::in_journal(&self.shared, *header, 0, 0, &[]);
        let replica = replica.ok_or(io::ErrorKind::InvalidInput)?;
        // Without an inode it starts in the journal, which is enough for a small block.
        if self.shared.disk_space.has_inode().await {
            self.ensure_block_dir(block).await?;
            replica.make_file().await?;
        }
        let record = Record {
            block,
            generation: header.generation,
            block_size: header.block_size,
            ..Record::default()
        };
        Ok((replica, record))
    }

    /// Creates a block's directory durably.
    async fn ensure_block_dir(&self, block: BlockId) -> io::Result<PathBuf> {
        let directory = self.shared.names.block_dir(block);
        let mut known = self.block_dirs.lock().await;
        if !known.contains(&directory) {
            let io = &self.shared.io;
            io.create_dir_all(&directory).await?;
            for above in directory.ancestors().skip(1).take(2) {
                io.sync_dir(above).await?;
            }
            known.insert(directory.clone());
        }
        Ok(directory)
    }

    /// Quarantines a bad replica. The caller holds the stripe lock.
    async fn move_aside(&self, replica: &Arc<Replica>) -> Res<()> {
        let block = replica.block;
        let aside = self.shared.aside(block, replica.generation());
        let copied = self.shared.segments.quarantine(block, &aside).await;
        copied.map_err(|e| disk("cannot quarantine the bad replica", block, &e))?;
        let Some(record) = replica.retire().await else {
            return Ok(());
        };
        self.shared.commit(&record).await?;
        lock(&self.index).remove(&block);
        let in_base = self.release_bases(block).await;
        self.shared.disk_space.adjust(replica.footprint(), in_base);
        let quarantine = self.shared.names.quarantine();
        let moved = async {
            self.shared.io.create_dir_all(&quarantine).await?;
            let from = self.shared.names.replica(block);
            match self.shared.io.rename(&from, &aside).await {
                // The replica was packed, or is bad because its file is missing.
                Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(()),
                moved => moved?,
            }
            self.shared.io.sync_dir(&quarantine).await
        };
        moved
            .await
            .map_err(|e| disk("cannot quarantine the bad replica", block, &e))
    }

    /// Moves replicas to the trash, except those newer than the given generation. With 0, only a bad one is moved.
    pub(crate) async fn delete(&self, blocks: &[(BlockId, Generation)]) -> Res<()> {
        let (mut gone, mut last) = (Vec::new(), None);
        let mut outcome = Ok(());
        for (place, turn) in self.stripes.iter().enumerate() {
            let is_here = |(block, _): &(BlockId, Generation)| self.stripe_of(*block) == place;
            let here: Vec<_> = blocks.iter().copied().filter(is_here).collect();
            // Hold the lock until the files have moved, so that an incoming copy cannot take their paths first.
            let mut retired = turn.lock().await;
            match self.delete_in_stripe(&here, &mut retired, &mut gone).await {
                Ok(lsn) => last = lsn.or(last),
                Err(failure) => outcome = Err(failure),
            }
        }
        // Safe outside the locks: after a crash before this sync, recovery just finds a block without a file.
        if let (Some(lsn), Some(block)) = (last, gone.last()) {
            self.shared.sync_journal(*block, lsn).await?;
        }
        for block in gone {
            self.shared.reporter.gone(block);
            count(&self.shared.metrics.deleted);
        }
        outcome
    }

    /// Deletes blocks of one locked stripe and adds them to `gone`. Returns the last deletion's LSN.
    async fn delete_in_stripe(
        &self,
        blocks: &[(BlockId, Generation)],
        retired: &mut Retired,
        gone: &mut Vec<BlockId>,
    ) -> Res<Option<u64>> {
        // A block that is in the index again has a new replica.
        retired.retain(|(record, _)| self.get(record.block).is_err());
        for (block, max) in blocks {
            let Ok(replica) = self.get(*block) else {
                self.delete_unreadable(*block).await?;
                // The NameNode misses a deletion that reaches it in one tick with an earlier block report.
                if retired.iter().all(|(record, _)| record.block != *block) {
                    self.shared.reporter.gone(*block);
                }
                continue;
            };
            if replica.generation() > *max && (max.0 > 0 || replica.bad().is_none()) {
                continue;
            }
            if let Some(record) = replica.retire().await {
                lock(&self.index).remove(block);
                retired.push((record, replica));
            }
        }
        if retired.is_empty() {
            return Ok(None);
        }
        let records: Vec<Record> = retired.iter().map(|(r, _)| r.clone()).collect();
        let lsn = self.shared.append_all(&records).await?;
        // A replica must not return after a crash without its bases.
        if let Some(shared) = records
            .iter()
            .find(|r| lock(&self.shared.bases).shares_files(r.block))
        {
            self.shared.sync_journal(shared.block, lsn).await?;
        }
        for (record, replica) in retired.drain(..) {
            self.trash(&record, &replica).await;
            gone.push(record.block);
        }
        Ok(Some(lsn))
    }

    async fn delete_unreadable(&self, block: BlockId) -> Res<()> {
        if self.is_unreadable(block) {
            let (path, record) = (
                self.shared.names.replica(block),
                Record {
                    block,
                    ..Record::default()
                },
            );
            let thrown = self.shared.disk_space.throw(&path, &record, 0).await;
            thrown.map_err(|e| disk("cannot delete the unreadable replica", block, &e))?;
            lock(&self.unreadable).remove(&block);
        }
        Ok(())
    }

    async fn trash(&self, record: &Record, replica: &Replica) {
        let in_base = self.release_bases(record.block).await;
        let bytes = replica.footprint().saturating_sub(in_base);
        if replica.is_packed() {
            // Its segment has a trash of its own.
            return self.shared.disk_space.give(bytes);
        }
        let from = self.shared.names.replica(record.block);
        if let Err(e) = self.shared.disk_space.throw(&from, record, bytes).await {
            tracing::warn!(
                "block {}: cannot move the replica to the trash: {e}",
                record.block
            );
        }
    }

    /// Removes the file of a replica that never came into service, and releases its space.
    async fn discard(&self, replica: &Replica, path: &Path) {
        self.shared.disk_space.give(replica.footprint());
        let remove = || self.shared.io.remove_file(path);
        if let Err(e) = self.shared.persist("remove a replica", remove).await
            && e.kind() != io::ErrorKind::NotFound
        {
            tracing::warn!("cannot remove {}: {e}", path.display());
        }
    }
}

fn new_header(block: BlockId, generation: Generation, block_size: u64) -> Res<Header> {
    if Layout::new(block_size).is_none() || block.0 == 0 {
        let why = format!(
            "block {block}: the ID must be nonzero, and the block size ({block_size}) must be a multiple of 4096 between 4 KiB and 1 GiB"
        );
        return Err(fail(EINVAL, why));
    }
    Ok(Header {
        block,
        generation,
        block_size,
        synced: 0,
        bad: false,
        lost_writes: false,
    })
}
