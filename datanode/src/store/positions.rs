//! `positions`: the file and offset of each block that has replaced a shared one. Only a NameNode that was restored from
//! a backup needs them, so they are not kept in memory.

use super::Store;
use super::layout::{u32_at, u64_at};
use boomfs_io::Open;
use boomfs_wire::{BlockId, BlockPosition, Ino};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::Ordering;

const ENTRY_LEN: usize = 32;
const CRC_AT: usize = ENTRY_LEN - 4;
/// The file is rewritten when it has grown by its last length and this many bytes.
const SLACK: u64 = 1 << 20;
/// How long the last block of a position is remembered without a replica here. The replica may have been moved.
const KEPT_DAYS: u32 = 90;
const DAY_NS: i64 = 86_400_000_000_000;

fn encode(at: &BlockPosition, day: u32) -> Vec<u8> {
    let mut bytes = [at.block.0, at.ino.0, at.offset]
        .map(u64::to_le_bytes)
        .concat();
    bytes.extend(day.to_le_bytes());
    bytes.extend(crc32c::crc32c(&bytes).to_le_bytes());
    bytes
}

fn decode(bytes: &[u8; ENTRY_LEN]) -> Option<(BlockPosition, u32)> {
    let at = BlockPosition {
        block: BlockId(u64_at(bytes, 0)),
        ino: Ino(u64_at(bytes, 8)),
        offset: u64_at(bytes, 16),
    };
    (crc32c::crc32c(bytes.get(..CRC_AT)?) == u32_at(bytes, CRC_AT))
        .then_some((at, u32_at(bytes, 24)))
}

impl Store {
    fn today(&self) -> u32 {
        u32::try_from(self.shared.io.now_ns() / DAY_NS).unwrap_or(0)
    }

    /// The positions are durable after the next [`Store::save_positions`].
    pub(crate) async fn note_positions(&self, positions: &[BlockPosition]) {
        let today = self.today();
        self.unsaved_positions
            .lock()
            .await
            .extend(positions.iter().flat_map(|at| encode(at, today)));
    }

    /// Runs every second.
    pub(crate) async fn save_positions(&self) {
        let mut unsaved = self.unsaved_positions.lock().await;
        if !unsaved.is_empty()
            && let Err(e) = self.append_positions(&mut unsaved).await
        {
            tracing::warn!(
                "cannot write {}: {e}",
                self.shared.names.positions().display()
            );
        }
    }

    async fn append_positions(&self, unsaved: &mut Vec<u8>) -> io::Result<()> {
        let (io, path) = (&self.shared.io, self.shared.names.positions());
        let file = io.open(&path, Open::write_create()).await?;
        let end = file.len().await?.next_multiple_of(ENTRY_LEN as u64);
        file.write_at(end, unsaved.clone()).await?;
        file.sync_data().await?;
        io.sync_dir(self.shared.names.root()).await?;
        unsaved.clear();
        if end > 2 * self.positions_len.load(Ordering::Relaxed) + SLACK {
            let kept = self.useful_positions(&io.read_file(&path).await?);
            let bytes = Vec::from_iter(kept.iter().flat_map(|(at, day)| encode(at, *day)));
            io.write_atomic(&path, &bytes).await?;
            self.positions_len
                .store(bytes.len() as u64, Ordering::Relaxed);
        }
        Ok(())
    }

    fn useful_positions(&self, bytes: &[u8]) -> Vec<(BlockPosition, u32)> {
        let mut all = Vec::from_iter(bytes.as_chunks().0.iter().filter_map(decode));
        let last = BTreeMap::from_iter(all.iter().map(|(at, _)| ((at.ino, at.offset), at.block)));
        let oldest = self.today().saturating_sub(KEPT_DAYS);
        let is_here =
            |block| self.loaded(block).is_some() || self.shared.segments.get(block).is_some();
        all.retain(|(at, day)| {
            is_here(at.block) || *day >= oldest && last.get(&(at.ino, at.offset)) == Some(&at.block)
        });
        all
    }

    /// The known positions of a partition's blocks.
    pub(crate) async fn positions(&self, partition: u32) -> io::Result<Vec<BlockPosition>> {
        let unsaved = self.unsaved_positions.lock().await;
        let mut bytes = match self
            .shared
            .io
            .read_file(&self.shared.names.positions())
            .await
        {
            Err(e) if e.kind() == io::ErrorKind::NotFound => Vec::new(),
            read => read?,
        };
        bytes.resize(bytes.len().next_multiple_of(ENTRY_LEN), 0);
        bytes.extend(&*unsaved);
        let all = self.useful_positions(&bytes).into_iter().map(|(at, _)| at);
        Ok(all.filter(|at| at.block.partition() == partition).collect())
    }
}
