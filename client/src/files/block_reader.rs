//! Reading one block of a file, whatever happens to the file meanwhile.

use crate::blocks::chunks::{ChunkRead, Chunks, OpenReplica};
use crate::blocks::fetch::{Fetch, LocalBlocks, Written};
use crate::blocks::layout::{Layout, Locations};
use crate::error::Error;
use crate::files::open_files::Files;
use crate::sync::Mutex;
use boomfs_wire::{BlockId, Ino};
use std::ops::Range;
use std::sync::Arc;

/// Reads the blocks that a range of a file had when the reader was opened. It never turns to blocks that have replaced
/// them. Their replicas outlive a truncation or deletion only while they are pinned
/// ([`ReadOp::PinBlocks`](boomfs_wire::ReadOp::PinBlocks)).
pub struct BlockReader {
    files: Arc<Files>,
    layout: Arc<Layout>,
    locations: Mutex<Locations>,
    seed: u64,
    open: OpenReplica,
}

impl LocalBlocks for BlockReader {
    fn written(&self) -> Written {
        let locations = self.locations.lock();
        Written {
            size: locations.size,
            block_size: locations.block_size,
            complete: true,
            blocks: locations.blocks.clone(),
        }
    }

    fn follows_moves(&self) -> bool {
        true
    }

    /// Also adopts the new locations of moved replicas.
    fn update_tokens(&self, current: &Locations) {
        for (start, old) in &mut self.locations.lock().blocks {
            if let Some(new) = current
                .blocks
                .get(start)
                .filter(|new| new.block == old.block)
            {
                old.clone_from(new);
            }
        }
    }
}

impl BlockReader {
    /// `contents` is a version that the NameNode has reported. Cached locations are used only if they are as recent.
    pub(crate) async fn open(
        files: &Arc<Files>,
        ino: Ino,
        contents: u64,
        range: Range<u64>,
    ) -> Result<BlockReader, Error> {
        let layout = files.blocks.layout(ino);
        layout.observe(contents);
        let all = layout.locations(&files.meta, range.clone()).await?;
        let first = range.start - range.start % all.block_size;
        let blocks = all.blocks.range(first..range.end.max(first));
        let locations = Locations {
            blocks: blocks.map(|(start, at)| (*start, at.clone())).collect(),
            lost: all.lost.clone(),
            ..*all
        };
        Ok(BlockReader {
            files: Arc::clone(files),
            layout,
            locations: Mutex::new(locations),
            seed: files.blocks.pool.seed_of(ino, first),
            open: OpenReplica::default(),
        })
    }

    /// The blocks in its range; none for a hole.
    pub fn blocks(&self) -> Vec<BlockId> {
        Vec::from_iter(self.locations.lock().blocks.values().map(|at| at.block))
    }

    /// Reads a part of its range, or less if the file was shorter.
    ///
    /// # Errors
    /// As [`FileReader::read_at`](crate::FileReader::read_at).
    pub async fn read(&self, range: Range<u64>) -> Result<Chunks, Error> {
        (self.locations.lock()).require_not_lost(self.layout.ino, range.clone())?;
        let chunks = ChunkRead::new(&self.open);
        let fetch = Fetch {
            meta: &self.files.meta,
            pool: &self.files.blocks.pool,
            layout: &self.layout,
            writer: Some(self),
            chunks: Some(&chunks),
            seed: self.seed,
            deadline: self.files.meta.deadline(),
        };
        Ok(chunks.finish(fetch.range(range).await?))
    }

    /// Closes the replica file that it has read, whose space a DataNode could otherwise not free.
    pub fn close_file(&self) {
        self.open.close();
    }
}
