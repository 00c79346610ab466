//! A replica as an overlay or as a base (`store/bases.rs`).

use super::Replica;
use crate::errno::{EBUSY, EINVAL, ESTALE, Res, disk, fail};
use crate::mutex::lock;
use crate::store::bases::{Extents, Link};
use crate::store::layout::{CHUNK64, Layout, LinkName, chunk_len, chunks_of, encode_slots};
use crate::store::sparse::{
    Holes, Piece, inherit, inherited, is_zero, read_slots, write_chunks, zero_crc,
};
use boomfs_io::File;
use boomfs_wire::{BlockId, CHUNK, Generation};
use bytes::Bytes;
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// A file with more chunks becomes a base. Fewer are copied.
const MAX_COPIED: usize = 32;
/// Beyond so many bases, the chunks of the least used one are copied.
const MAX_BASES: usize = 16;

/// What the file of a new overlay has.
pub(in crate::store) struct Overlay {
    length: u64,
    crcs: Vec<u32>,
    pieces: Vec<Piece>,
    holes: Holes,
}

impl Overlay {
    async fn write(&self, file: &File, layout: Layout) -> io::Result<()> {
        file.set_len(layout.data_at() + self.length).await?;
        file.write_at(layout.slot_at(0), encode_slots(&self.crcs))
            .await?;
        write_chunks(file, layout, &self.pieces).await?;
        file.sync_data().await
    }
}

/// The chunks that a base may supply to a replica with these checksums.
fn supplied(base: &Extents, base_crcs: &[u32], crcs: &[u32]) -> Vec<u32> {
    let all = (0..).zip(base_crcs.iter().zip(crcs));
    all.filter(|(chunk, (old, new))| old == new && base.has(*chunk))
        .map(|(chunk, _)| chunk)
        .collect()
}

impl Replica {
    pub(super) fn bases(&self) -> Vec<(Link, Arc<Extents>)> {
        match self.is_copy() {
            true => Vec::new(),
            false => lock(&self.shared.bases).of(self.block),
        }
    }

    /// Completes what was read from the replica's own file. The gate is held.
    pub(super) async fn read_inherited(
        &self,
        first: u32,
        data: &mut [u8],
        crcs: &[u32],
    ) -> io::Result<()> {
        let mut missing = None;
        for (link, extents) in self.bases() {
            let all = missing.get_or_insert_with(|| inherited(first, data, crcs));
            let here = Vec::from_iter(all.iter().copied().filter(|chunk| extents.has(*chunk)));
            if !here.is_empty() {
                let base = self.shared.open_base(self.block, link).await?;
                inherit(&base, self.layout, &here, first, data).await?;
                missing = None;
            }
        }
        Ok(())
    }

    /// Gives another block the links with which it can be an overlay of the first `length` bytes.
    pub(in crate::store) async fn share(
        &self,
        generation: Generation,
        length: u64,
        with: BlockId,
    ) -> Res<Overlay> {
        let _turn = self.syncing.lock().await;
        self.sync_in_turn().await?;
        let _alone = self.gate.write().await;
        if self.length_of(generation)? < length {
            return Err(fail(
                ESTALE,
                format!(
                    "block {}: the replica ends before byte {length}",
                    self.block
                ),
            ));
        }
        let is_synced = {
            let m = lock(&self.meta);
            m.synced == m.length
                && m.floor >= chunks_of(m.length)
                && m.lsn <= self.shared.journal.durable()
        };
        if !is_synced {
            return Err(fail(
                EBUSY,
                format!("cannot clone block {}: it is being written", self.block),
            ));
        }
        let linked = self.link_all(length, with).await;
        let copied = linked.map_err(|e| disk("cannot share the replica", self.block, &e))?;
        self.overlay(length, copied).await
    }

    /// Returns the chunks that the links do not supply.
    async fn link_all(&self, length: u64, with: BlockId) -> io::Result<Vec<u32>> {
        let (mut bases, holes) = (self.bases(), self.holes());
        let mut copied =
            Vec::from_iter((0..chunks_of(length)).filter(|chunk| !holes.contains(*chunk)));
        if copied.len() > MAX_COPIED && lock(&self.meta).has_file {
            self.link_own_file(with).await?;
            copied.clear();
            if bases.len() >= MAX_BASES {
                copied = self.drop_least_used(&mut bases, length).await?;
            }
        }
        for (link, extents) in bases {
            let path = self.shared.names.link(self.block, link.name);
            self.link(&path, with, link, extents).await?;
        }
        Ok(copied)
    }

    /// Removes a base from the list, and returns the chunks that it supplied.
    async fn drop_least_used(
        &self,
        bases: &mut Vec<(Link, Arc<Extents>)>,
        length: u64,
    ) -> io::Result<Vec<u32>> {
        let (crcs, mut uses) = (self.checksums(0, chunks_of(length)).await?, Vec::new());
        for (link, extents) in bases.iter() {
            let file = self.shared.open_base(self.block, *link).await?;
            let base_crcs = read_slots(&file, self.layout, 0..chunks_of(length)).await?;
            uses.push((*link, supplied(extents, &base_crcs, &crcs)));
        }
        let least = uses.into_iter().min_by_key(|(_, chunks)| chunks.len());
        let (link, chunks) = least.unzip();
        bases.retain(|(other, _)| Some(*other) != link);
        Ok(chunks.unwrap_or_default())
    }

    /// Makes the replica's file the highest base of a block. The replica is synced, and its gate is held exclusively.
    async fn link_own_file(&self, with: BlockId) -> io::Result<()> {
        let file = self.file().await?;
        if lock(&self.shared.bases).owned_by(self.block).is_none() {
            self.write_pending_locked(&file).await?;
            self.redo_writeback(&file).await?;
            if lock(&self.meta).unsynced {
                self.sync_file(&file).await?;
            }
        }
        let (layout, length) = (self.layout, lock(&self.meta).length);
        let name = LinkName {
            level: self
                .bases()
                .first()
                .map_or(0, |(link, _)| link.name.level + 1),
            source: self.block,
            file_len: layout.data_at() + length,
        };
        let (inode, holes) = (file.inode()?, self.holes());
        self.link(
            &self.path(),
            with,
            Link { name, inode },
            Arc::new(Extents {
                layout,
                length,
                holes,
            }),
        )
        .await
    }

    async fn link(
        &self,
        from: &Path,
        with: BlockId,
        link: Link,
        extents: Arc<Extents>,
    ) -> io::Result<()> {
        let to = self.shared.names.link(with, link.name);
        self.shared.io.hard_link(from, &to).await?;
        lock(&self.shared.bases).add(with, link, extents);
        Ok(())
    }

    /// Reads what an overlay needs in its own file: the `copied` chunks, and those that would not be recognized as
    /// inherited.
    async fn overlay(&self, length: u64, mut copied: Vec<u32>) -> Res<Overlay> {
        let crcs = self.checksums(0, chunks_of(length)).await;
        let crcs = crcs.map_err(|e| disk("cannot read the replica", self.block, &e))?;
        let (stored, mut holes, zeros) = (self.length_of(Generation(0))?, self.holes(), zero_crc());
        holes.truncate(length);
        for (chunk, crc) in (0..).zip(&crcs) {
            if chunk_len(chunk, length) < CHUNK || *crc == zeros && !holes.contains(chunk) {
                copied.push(chunk);
            }
            holes.set(chunk, true);
        }
        copied.sort_unstable();
        copied.dedup();
        let mut pieces = Vec::new();
        for run in copied.chunk_by(|a, b| a + 1 == *b) {
            let (Some(first), Some(last)) = (run.first(), run.last()) else {
                continue;
            };
            let mut data = Bytes::from(self.fetch_verified(*first, last + 1, stored).await?.0);
            for chunk in run {
                let piece = Piece::new(
                    *chunk,
                    data.split_to(chunk_len(*chunk, length).min(data.len())),
                );
                holes.set(*chunk, is_zero(&piece.data));
                pieces.push(piece);
            }
        }
        Ok(Overlay {
            length,
            crcs,
            pieces,
            holes,
        })
    }

    /// Fails unless the pipeline can fill this replica with an overlay of one with that layout.
    pub(in crate::store) fn admits_overlay(&self, token: u64, layout: Layout) -> Res<()> {
        let m = lock(&self.meta);
        self.may_write(&m, token)?;
        if m.length > 0 || m.cut_from.is_some() || self.is_copy() || layout != self.layout {
            let why = format!(
                "block {}: a clone needs a new, empty replica with the block size of its source",
                self.block
            );
            return Err(fail(EINVAL, why));
        }
        Ok(())
    }

    /// Fills an empty replica durably.
    pub(in crate::store) async fn become_overlay(&self, token: u64, overlay: Overlay) -> Res<()> {
        let _turn = self.syncing.lock().await;
        let _alone = self.gate.write().await;
        self.admits_overlay(token, self.layout)?;
        let (file, length) = (self.open_for_change().await?, overlay.length);
        let more = overlay.holes.footprint(length) - CHUNK64;
        self.shared.take_space(more, self.block).await?;
        let directory = self.shared.names.block_dir(self.block);
        let stored = async {
            overlay.write(&file, self.layout).await?;
            self.shared.io.sync_dir(&directory).await
        };
        if let Err(e) = stored.await {
            self.shared.disk_space.give(more);
            lock(&self.meta).cut_from = Some(length);
            return Err(disk("cannot write the clone", self.block, &e));
        }
        {
            let mut m = lock(&self.meta);
            (m.length, m.floor, m.holes) = (length, chunks_of(length), overlay.holes);
            (m.named, m.written) = (true, Some(m.generation));
        }
        let lsn = self.log_synced(length, Vec::new()).await?;
        self.shared.sync_journal(self.block, lsn).await?;
        let header = {
            let mut m = lock(&self.meta);
            m.synced = length;
            self.header_of(&m)
        };
        // If the replica is deleted before its checkpoint, only the header tells which holes are inherited chunks.
        let written = file.write_at(0, header.encode()).await;
        written.map_err(|e| disk("cannot write the clone", self.block, &e))
    }

    /// Replaces a file that is a base by an overlay of it. The gate is held exclusively.
    pub(super) async fn leave_base(&self) -> Res<()> {
        if self.is_copy() || lock(&self.shared.bases).owned_by(self.block).is_none() {
            return Ok(());
        }
        Box::pin(self.replace_file()).await
    }

    async fn replace_file(&self) -> Res<()> {
        let (shared, header) = (&self.shared, self.header_of(&lock(&self.meta)));
        let overlay = self
            .overlay(self.length_of(Generation(0))?, Vec::new())
            .await?;
        let (io, directory) = (&shared.io, shared.names.block_dir(self.block));
        let new =
            shared
                .names
                .copies()
                .join(format!("{}.0.{}", self.block.file_name(), shared.token()));
        let replaced = async {
            let file = io
                .make(&new, header.encode(), self.layout.data_at())
                .await?;
            overlay.write(&file, self.layout).await?;
            self.link_own_file(self.block).await?;
            io.sync_dir(&directory).await?;
            io.rename(&new, &self.path()).await
        };
        let what = "cannot separate the replica from its clones";
        if let Err(e) = replaced.await {
            let _ = io.remove_file(&new).await;
            return Err(disk(what, self.block, &e));
        }
        {
            let mut m = lock(&self.meta);
            let (charged, mut bases) = (m.footprint(), lock(&shared.bases));
            let in_base = bases.owned_by(self.block).map_or(0, |id| bases.disown(id));
            (m.holes, m.header) = (overlay.holes, Some(header));
            m.writeback.clear();
            shared.disk_space.adjust(charged, m.footprint() + in_base);
            if m.file.take().is_some() {
                shared.handles.fetch_sub(1, Ordering::Relaxed);
            }
        }
        match shared
            .persist("sync a directory", || io.sync_dir(&directory))
            .await
        {
            Ok(()) => Ok(()),
            Err(e) => Err(self.write_failed(what, &e).await),
        }
    }

    /// The chunks that the replica needs from a base, now or after a crash.
    pub(in crate::store) async fn needed_from(
        &self,
        base: &Extents,
        base_crcs: &[u32],
    ) -> Res<Vec<u32>> {
        let shared = self.gate.read().await;
        let (length, holes) = (self.length_of(Generation(0))?, self.holes());
        let find = async {
            let crcs = self
                .checksums(0, chunks_of(length - length % CHUNK64))
                .await?;
            let mut needed = Vec::new();
            for chunk in supplied(base, base_crcs, &crcs) {
                // The same data may have been written again.
                if holes.contains(chunk)
                    || is_zero(
                        &self
                            .file()
                            .await?
                            .read_at(self.layout.chunk_at(chunk), CHUNK)
                            .await?,
                    )
                {
                    needed.push(chunk);
                }
            }
            Ok(needed)
        };
        let needed = find
            .await
            .map_err(|e| disk("cannot read the replica", self.block, &e))?;
        let lsn = lock(&self.meta).lsn;
        drop(shared);
        self.shared.sync_journal(self.block, lsn).await?;
        Ok(needed)
    }

    /// Moves a link that supplies no chunk to the trash.
    pub(in crate::store) async fn unlink_base(&self, link: Link) -> io::Result<()> {
        let _alone = self.gate.write().await;
        self.shared.trash_link(self.block, link).await
    }
}
