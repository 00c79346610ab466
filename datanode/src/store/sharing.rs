//! Clones replicas, and frees the parts of their bases (`bases.rs`) that none of them needs any more.

use super::bases::{BaseId, Extents, Link};
use super::checkpoint::ns;
use super::layout::{CHUNK64, LinkName, chunks_of};
use super::segments::Pressure;
use super::space::KEPT;
use super::sparse::{Holes, read_slots};
use super::{Store, Writer};
use crate::errno::{EOPNOTSUPP, Res, disk, fail};
use crate::mutex::lock;
use boomfs_io::Open;
use boomfs_wire::{BlockId, Generation};
use std::collections::BTreeSet;
use std::io;
use std::sync::Arc;

/// The delay of a review after an overwrite or a failure.
const REVIEW_DELAY_NS: u64 = 60_000_000_000;
/// Reviews start for so long in each round, so that a shutdown need not wait.
const ROUND_NS: u64 = 500_000_000;

impl Store {
    /// Fills a pipeline's empty replica with the first `length` bytes of another, durably.
    pub(crate) async fn clone_replica(
        &self,
        writer: &Writer,
        from: BlockId,
        generation: Generation,
        length: u64,
    ) -> Res<()> {
        self.shared.check()?;
        if !self.identity().await.has_overlays() {
            return Err(fail(
                EOPNOTSUPP,
                "replicas can share files from rule level 3 on",
            ));
        }
        let (source, target) = (self.get(from)?, &writer.replica);
        let _no_review = self.reviewing.read().await;
        let _no_deletion = self.turn(target.block).await;
        target.admits_overlay(writer.token, source.layout)?;
        let overlay = source.share(generation, length, target.block).await?;
        target.become_overlay(writer.token, overlay).await
    }

    /// Registers the links that startup has found. Those of deleted replicas go to the trash, and those of
    /// unreadable ones to the quarantine.
    pub(super) async fn load_links(&self, links: Vec<(BlockId, LinkName)>) -> io::Result<()> {
        let (io, names) = (&self.shared.io, &self.shared.names);
        for (block, name) in links {
            let path = names.link(block, name);
            let Some(replica) = self.loaded(block) else {
                match self.is_unreadable(block) {
                    true => {
                        io.rename(
                            &path,
                            &self.shared.aside(block, Generation(name.level.into())),
                        )
                        .await?
                    }
                    false => {
                        self.shared
                            .disk_space
                            .throw_link(&path, block, name, 0)
                            .await?
                    }
                }
                continue;
            };
            let file = io.open(&path, Open::read()).await?;
            let (link, layout) = (
                Link {
                    name,
                    inode: file.inode()?,
                },
                replica.layout,
            );
            if file.len().await? < name.file_len {
                replica
                    .mark_bad(&format!("{} is truncated", path.display()))
                    .await;
            }
            let known = lock(&self.shared.bases)
                .get(link.base())
                .map(|base| base.extents.clone());
            if let Some(extents) = known {
                lock(&self.shared.bases).add(block, link, extents);
                continue;
            }
            let (length, holes) = (
                name.file_len.saturating_sub(layout.data_at()),
                Holes::of(&file, layout).await?,
            );
            let is_owned = match io.open(&names.replica(name.source), Open::read()).await {
                Err(e) if e.kind() == io::ErrorKind::NotFound => false,
                source => source?.inode()? == link.inode && !self.is_unreadable(name.source),
            };
            let mut bases = lock(&self.shared.bases);
            bases.add(
                block,
                link,
                Arc::new(Extents {
                    layout,
                    length,
                    holes,
                }),
            );
            if !is_owned {
                self.shared.disk_space.count(bases.disown(link.base()));
            }
            bases.review_by(link.base(), io.mono_ns() + ns(KEPT));
        }
        Ok(())
    }

    /// Moves the links of a replica that has left service to the trash. Returns the bytes of its file that other
    /// replicas keep as their base.
    pub(super) async fn release_bases(&self, block: BlockId) -> u64 {
        let (shared, until_ns) = (&self.shared, self.shared.io.mono_ns() + ns(KEPT));
        let links = lock(&shared.bases).of(block);
        for (link, _) in links {
            lock(&shared.bases).keep_until(link.base(), until_ns);
            lock(&shared.bases).review_by(link.base(), until_ns);
            if let Err(e) = shared.trash_link(block, link).await {
                tracing::warn!("block {block}: cannot move a link to the trash: {e}");
            }
        }
        let mut bases = lock(&shared.bases);
        bases.owned_by(block).map_or(0, |id| {
            let bytes = bases.disown(id);
            bases.keep_until(id, until_ns);
            bases.review_by(id, 0);
            bytes
        })
    }

    /// Schedules a review for the blocks of a checkpoint, which may have been overwritten.
    pub(super) fn review_later(&self, blocks: &BTreeSet<BlockId>) {
        let due_ns = self.shared.io.mono_ns() + REVIEW_DELAY_NS;
        let mut bases = lock(&self.shared.bases);
        blocks
            .iter()
            .for_each(|block| bases.review_bases_of(*block, due_ns));
    }

    /// Runs every second. If space is low, all reviews are due.
    pub(crate) async fn tidy_bases(&self) {
        let (io, bases) = (&self.shared.io, &self.shared.bases);
        let started_ns = io.mono_ns();
        let by_ns = match self.shared.disk_space.pressure() {
            Pressure::None => started_ns,
            Pressure::Low | Pressure::Full => u64::MAX,
        };
        let due = lock(bases).due(by_ns);
        for id in due {
            if io.mono_ns() - started_ns < ROUND_NS
                && let Err(e) = self.review(id, by_ns).await
            {
                tracing::info!("cannot free the unused chunks of a shared file: {e}");
                lock(bases).review_by(id, started_ns + REVIEW_DELAY_NS);
            }
        }
        lock(bases).open_files.clear();
    }

    /// Removes the links to a base that supply nothing, and punches out the chunks that no replica needs.
    async fn review(&self, id: BaseId, by_ns: u64) -> Res<()> {
        let _no_clone = self.reviewing.write().await;
        let Some(base) = lock(&self.shared.bases).start_review(id) else {
            return Ok(());
        };
        let Some((user, link)) = base.users.first().filter(|_| !base.is_owned) else {
            return Ok(());
        };
        let failed = |e| disk("cannot access the shared file", id.0, &e);
        let Extents { layout, length, .. } = *base.extents;
        let file = self.shared.open_base(*user, *link).await.map_err(failed)?;
        let crcs = read_slots(&file, layout, 0..chunks_of(length))
            .await
            .map_err(failed)?;
        let mut holes = Holes::default();
        (0..chunks_of(length)).for_each(|chunk| holes.set(chunk, true));
        for (user, link) in &base.users {
            let replica = self.get(*user)?;
            let needed = replica.needed_from(&base.extents, &crcs).await?;
            needed.iter().for_each(|chunk| holes.set(*chunk, false));
            if needed.is_empty() {
                replica.unlink_base(*link).await.map_err(failed)?;
            }
        }
        if let Some(until_ns) = base.kept_until_ns.filter(|until_ns| *until_ns > by_ns) {
            lock(&self.shared.bases).review_by(id, until_ns);
            return Ok(());
        }
        let unused = Vec::from_iter(
            (0..chunks_of(length)).filter(|c| holes.contains(*c) && base.extents.has(*c)),
        );
        let runs = unused.chunk_by(|a, b| a + 1 == *b);
        let ranges = runs.filter_map(|run| {
            Some(layout.chunk_at(*run.first()?)..layout.chunk_at(*run.last()?) + CHUNK64)
        });
        file.punch(ranges.collect()).await.map_err(failed)?;
        let (before, after) = lock(&self.shared.bases).shrink(
            id,
            Extents {
                layout,
                length,
                holes,
            },
        );
        self.shared.disk_space.adjust(before, after);
        Ok(())
    }
}
