//! Incoming copies. They are written aside, and then take the place of the block's replica.

use super::journal::Record;
use super::layout::CHUNK64;
use super::replica::{Place, Replica};
use super::{Store, Writer, new_header};
use crate::errno::{EINVAL, Res, disk, fail};
use crate::metrics::count;
use crate::mutex::lock;
use boomfs_wire::{BlockId, Generation};
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;

impl Store {
    /// Opens an incoming copy, which stays invisible until [`Store::finish_copy`].
    pub(crate) async fn open_copy(
        &self,
        block: BlockId,
        generation: Generation,
        block_size: u64,
    ) -> Res<Writer> {
        self.shared.check()?;
        if let Ok(replica) = self.get(block)
            && replica.bad().is_none()
            && replica.generation() > generation
        {
            let why = format!(
                "block {block}: the existing replica is newer than the incoming copy (generation {generation})"
            );
            return Err(fail(crate::errno::ESTALE, why));
        }
        let header = new_header(block, generation, block_size)?;
        self.shared.take_space(CHUNK64, block).await?;
        let number = self.copies.fetch_add(1, Ordering::Relaxed);
        let directory = self.shared.names.copies();
        let path = directory.join(format!("{:016x}.{}.{number}", block.0, generation.0));
        let made = async {
            self.shared.io.create_dir_all(&directory).await?;
            let replica = Replica::new(&self.shared, Place::Copy(path), header, 0, true);
            let Some(replica) = replica else {
                return Err(io::ErrorKind::InvalidInput.into());
            };
            replica.make_file().await?;
            Ok(replica)
        };
        let replica = made
            .await
            .inspect_err(|_| self.shared.disk_space.give(CHUNK64))
            .map_err(|e| disk("cannot create a file for the incoming copy", block, &e))?;
        let token = replica.adopt(generation, None, block_size).await?;
        Ok(Writer {
            replica: Arc::new(replica),
            token,
        })
    }

    /// Discards an incomplete copy.
    pub(crate) async fn drop_copy(&self, copy: &Replica) {
        if let Some(path) = copy.copy_path()
            && copy.retire().await.is_some()
        {
            self.discard(copy, &path).await;
        }
    }

    /// Syncs a complete copy and installs it as the block's replica.
    pub(crate) async fn finish_copy(&self, copy: &Replica) -> Res<Arc<Replica>> {
        self.finish_damaged_copy(copy, &[]).await
    }

    /// Like [`Store::finish_copy`]. The `damaged` chunks get these checksums, which they do not match, so the replica is
    /// bad.
    pub(crate) async fn finish_damaged_copy(
        &self,
        copy: &Replica,
        damaged: &[(u32, u32)],
    ) -> Res<Arc<Replica>> {
        let Some(from) = copy.copy_path() else {
            return Err(fail(
                EINVAL,
                format!("block {}: the replica is not an incoming copy", copy.block),
            ));
        };
        let (block, header) = (copy.block, copy.finish().await?);
        if !damaged.is_empty() {
            copy.set_checksums(damaged).await?;
        }
        let _turn = self.turn(block).await;
        let failed = |e: io::Error| disk("cannot move the incoming copy into place", block, &e);
        let directory = self.ensure_block_dir(block).await.map_err(failed)?;
        if let Ok(there) = self.get(block) {
            let is_bad = there.bad().is_some();
            if !is_bad && there.is_as_good(header.generation, header.synced) {
                // Another copy or a client's pipeline got there first.
                return Ok(there);
            } else if !damaged.is_empty() || there.is_as_good(header.generation, header.synced + 1)
            {
                // It may have data that the copy lacks.
                self.move_aside(&there).await?;
            } else if let Some(record) = there.retire().await {
                lock(&self.index).remove(&block);
                self.shared.commit(&record).await?;
                self.trash(&record, &there).await;
            }
        }
        let io = &self.shared.io;
        if let Err(e) = io.rename(&from, &self.shared.names.replica(block)).await {
            self.shared.reporter.gone(block);
            return Err(failed(e));
        }
        let synced = self
            .shared
            .persist("sync a directory", || io.sync_dir(&directory));
        synced.await.map_err(failed)?;
        // This record overrides earlier deletions. It must follow the directory sync: otherwise a power failure could
        // restore the old file, which recovery would mistake for the copy.
        let record = Record {
            block,
            generation: header.generation,
            block_size: header.block_size,
            synced: header.synced,
            applied: true,
            ..Record::default()
        };
        self.shared.commit(&record).await?;
        let replica = Replica::new(&self.shared, Place::Home, header, header.synced, false);
        let replica = Arc::new(
            replica
                .ok_or_else(|| fail(EINVAL, format!("block {block}: invalid block size")))?
                .with_holes(copy.holes()),
        );
        lock(&self.index).insert(block, replica.clone());
        lock(&self.unreadable).remove(&block);
        copy.moved();
        if !damaged.is_empty() {
            let why = format!("{} of its chunks are intact in no source", damaged.len());
            replica.mark_bad(&why).await;
        }
        count(&self.shared.metrics.copies_received);
        Ok(replica)
    }
}
