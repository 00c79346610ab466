//! Recovery of deleted replicas from the trash.

use super::layout::{HEADER_LEN, Header, Layout, Parsed, chunks_of};
use super::recover::tail::verify_tail;
use super::replica::{Place, Replica, packet_matches};
use super::segments::Entry;
use super::space::Withdrawn;
use super::sparse::{Holes, inherit, inherited, read_slots};
use super::{Store, Writer};
use crate::errno::{EIO, Res, disk, fail};
use crate::mutex::lock;
use boomfs_io::Open;
use boomfs_wire::{BlockId, Failure, MAX_READ, ReplicaInfo};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::Arc;

/// The most packed replicas that are in memory at once.
const PACKED_BATCH: usize = 1024;

impl Store {
    /// Returns replicas with at least these generations and lengths from the trash to service. Returns the blocks that
    /// were recovered, and those whose files are of no use.
    pub(crate) async fn undelete(
        &self,
        wanted: &[ReplicaInfo],
    ) -> (Vec<BlockId>, Vec<(BlockId, Failure)>) {
        let wanted: BTreeMap<_, _> = wanted.iter().map(|info| (info.block, *info)).collect();
        let (mut recovered, mut failed) = (BTreeSet::new(), BTreeMap::new());
        let disk_space = &self.shared.disk_space;
        let is_wanted = |block, generation| {
            let least = wanted.get(&block);
            least.is_some_and(|least| generation >= least.generation)
        };
        let mut entries = disk_space.withdraw(is_wanted).await;
        let mut links: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for link in entries.extract_if(.., |entry| entry.link().is_some()) {
            links.entry(link.block()).or_default().push(link);
        }
        for entry in entries {
            let block = entry.block();
            let least = wanted.get(&block).filter(|_| !recovered.contains(&block));
            let outcome = match least {
                Some(least) => {
                    self.install(&entry, links.get(&block).map_or(&[], Vec::as_slice), least)
                        .await
                }
                None => Ok(false),
            };
            match outcome {
                Ok(true) => {
                    recovered.insert(block);
                    failed.remove(&block);
                    if !self.shared.io.exists(&entry.path).await {
                        continue;
                    }
                }
                Ok(false) => {}
                Err(failure) => drop(failed.insert(block, failure)),
            }
            disk_space.put_back(entry);
        }
        links
            .into_values()
            .flatten()
            .for_each(|link| disk_space.put_back(link));
        let is_missing = |block| !recovered.contains(&block);
        let missing = wanted.values().filter(|least| is_missing(least.block));
        let missing: Vec<ReplicaInfo> = missing.copied().collect();
        for some in missing.chunks(PACKED_BATCH) {
            for (block, outcome) in self.undelete_packed(some).await {
                match outcome {
                    Ok(true) => {
                        recovered.insert(block);
                        failed.remove(&block);
                    }
                    Ok(false) => {}
                    Err(failure) => drop(failed.insert(block, failure)),
                }
            }
        }
        (Vec::from_iter(recovered), Vec::from_iter(failed))
    }

    /// Installs copies of deleted packed replicas. `wanted` is in block order. The outcome is false for a block that has
    /// a replica that is as good.
    async fn undelete_packed(&self, wanted: &[ReplicaInfo]) -> Vec<(BlockId, Res<bool>)> {
        let is_wanted = |block, entry: &Entry| {
            let at = wanted.binary_search_by_key(&block, |least| least.block);
            at.ok().and_then(|at| wanted.get(at)).is_some_and(|least| {
                entry.generation >= least.generation && u64::from(entry.length) >= least.length
            })
        };
        let mut found = BTreeMap::new();
        let appender = self.shared.segments.appender().await;
        for (block, entry) in appender.trashed(is_wanted) {
            if matches!(found.get(&block), Some(Ok(_))) {
                continue;
            }
            let read = appender.read(block, &entry).await;
            let verified = read.and_then(|(data, crcs)| match packet_matches(0, &data, &crcs) {
                true => Ok((entry, data, crcs)),
                false => Err(io::Error::other("it does not match its checksums")),
            });
            found.insert(block, verified);
        }
        drop(appender);
        let mut outcomes = Vec::new();
        for (block, verified) in found {
            let outcome = match verified {
                Ok((entry, data, crcs)) => {
                    let info = ReplicaInfo {
                        block,
                        generation: entry.generation,
                        length: entry.length.into(),
                    };
                    let fill = |copy: Writer| async move {
                        copy.replica.write(copy.token, 0, data.into(), &crcs).await
                    };
                    self.install_copy(info, entry.block_size(), fill).await
                }
                Err(e) => Err(disk("cannot use the deleted replica", block, &e)),
            };
            outcomes.push((block, outcome));
        }
        outcomes
    }

    /// Installs a new replica that `fill` writes. Returns false if the block has a replica that is as good.
    async fn install_copy<F: Future<Output = Res<()>>>(
        &self,
        info: ReplicaInfo,
        block_size: u64,
        fill: impl FnOnce(Writer) -> F,
    ) -> Res<bool> {
        let ReplicaInfo {
            block,
            generation,
            length,
        } = info;
        let is_as_good =
            |there: Arc<Replica>| there.bad().is_none() && there.is_as_good(generation, length);
        if self.get(block).is_ok_and(is_as_good) {
            return Ok(false);
        }
        let copy = self.open_copy(block, generation, block_size).await?;
        let replica = copy.replica.clone();
        let installed = async {
            fill(copy).await?;
            self.finish_copy(&replica).await
        };
        let installed = installed.await;
        self.drop_copy(&replica).await;
        if let Some(info) = installed?.info() {
            self.shared.reporter.changed_now(info);
        }
        Ok(true)
    }

    /// Verifies a file where it is, and moves it into place. Returns false if the block has a replica that is as good.
    async fn install(
        &self,
        entry: &Withdrawn,
        links: &[Withdrawn],
        least: &ReplicaInfo,
    ) -> Res<bool> {
        let block = least.block;
        let loaded = self.load_deleted(entry).await;
        let copy = loaded.map_err(|e| disk("cannot use the deleted replica", block, &e))?;
        if !copy.info().is_some_and(|info| {
            info.block == block
                && info.generation >= least.generation
                && info.length >= least.length
        }) {
            let why = format!(
                "block {block}: the deleted replica is incomplete; generation {} with {} bytes is required",
                least.generation, least.length
            );
            return Err(fail(EIO, why));
        }
        // A file that other replicas share must not return to service, where it could be written.
        if (!links.is_empty() || lock(&self.shared.bases).is_source(block))
            && let Some(info) = copy.info()
        {
            let fill = |writer| self.copy_deleted(entry, links, info.length, writer);
            return self.install_copy(info, copy.layout.block_size, fill).await;
        }
        copy.verify().await?;
        let replica = self.finish_copy(&copy).await?;
        if copy.reported_info().is_some() {
            return Ok(false);
        }
        self.shared.disk_space.count(replica.footprint());
        if let Some(info) = replica.info() {
            self.shared.reporter.changed_now(info);
        }
        Ok(true)
    }

    /// Writes the data of a deleted file, with the chunks that it inherits through its links.
    async fn copy_deleted(
        &self,
        entry: &Withdrawn,
        links: &[Withdrawn],
        length: u64,
        to: Writer,
    ) -> Res<()> {
        let (io, layout) = (&self.shared.io, to.replica.layout);
        let failed = |e| disk("cannot use the deleted replica", entry.block(), &e);
        let file = io.open(&entry.path, Open::read()).await.map_err(failed)?;
        let mut bases = BTreeMap::new();
        for link in links {
            bases.insert(
                link.link(),
                io.open(&link.path, Open::read()).await.map_err(failed)?,
            );
        }
        for start in (0..length).step_by(MAX_READ as usize) {
            let (first, end) = (chunks_of(start), length.min(start + MAX_READ));
            let read = async {
                let mut data = file
                    .read_at(layout.chunk_at(first), (end - start) as usize)
                    .await?;
                let crcs = read_slots(&file, layout, first..chunks_of(end)).await?;
                for base in bases.values().rev() {
                    inherit(
                        base,
                        layout,
                        &inherited(first, &data, &crcs),
                        first,
                        &mut data,
                    )
                    .await?;
                }
                match packet_matches(start, &data, &crcs) {
                    true => Ok((data, crcs)),
                    false => Err(io::Error::other("it does not match its checksums")),
                }
            };
            let (data, crcs) = read.await.map_err(failed)?;
            to.replica
                .write(to.token, start, data.into(), &crcs)
                .await?;
        }
        Ok(())
    }

    /// The header is written only when the chunks of its generation are in place, so it describes the file even if
    /// later changes were still in the journal at the deletion.
    async fn load_deleted(&self, entry: &Withdrawn) -> io::Result<Replica> {
        let invalid = || io::Error::new(io::ErrorKind::InvalidData, "its header is unreadable");
        let file = self.shared.io.open(&entry.path, Open::read()).await?;
        let Parsed::Good(header) = Header::parse(&file.read_at(0, HEADER_LEN).await?) else {
            return Err(invalid());
        };
        let layout = Layout::new(header.block_size).ok_or_else(invalid)?;
        if header.bad {
            let why = "it is marked bad";
            return Err(io::Error::new(io::ErrorKind::InvalidData, why));
        }
        let tail = verify_tail(Some(&file), layout, header.synced, &BTreeMap::new()).await?;
        let place = Place::Copy(entry.path.clone());
        let copy = Replica::new(&self.shared, place, header, tail.length, false);
        let holes = Holes::of(&file, layout).await?;
        Ok(copy.ok_or_else(invalid)?.with_holes(holes))
    }
}
