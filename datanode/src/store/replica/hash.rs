//! The hash by which replicas are compared. Chunk checksums would not do: all pages that end with their own CRC-32C, as
//! those of some databases, have the same one.

use super::{KnownHash, Replica};
use crate::errno::{ESTALE, Res, fail};
use crate::mutex::lock;
use crate::store::layout::{chunk_start, chunks_of};
use boomfs_io::trust::digest_number;
use boomfs_wire::{Generation, MAX_READ};

impl Replica {
    /// A hash of the first `end` bytes, which are verified. It is never 0.
    pub(crate) async fn hash(&self, generation: Generation, end: u64) -> Res<u64> {
        let _shared = self.gate.read().await;
        let length = self.length_of(generation)?;
        if length < end {
            let why = format!("block {}: the replica ends before byte {end}", self.block);
            return Err(fail(ESTALE, why));
        }
        if let Some(known) = lock(&self.meta)
            .hash
            .as_ref()
            .filter(|known| known.end == end)
        {
            return Ok(known.hash);
        }
        let mut digests = Vec::new();
        for start in (0..end).step_by(MAX_READ as usize) {
            let (first, upto) = (chunks_of(start), end.min(start + MAX_READ));
            let (mut data, _) = self.fetch_verified(first, chunks_of(upto), length).await?;
            data.truncate((upto - chunk_start(first)) as usize);
            digests.extend(digest_number(&data).to_le_bytes());
        }
        let hash = digest_number(&digests).max(1);
        lock(&self.meta).hash = Some(Box::new(KnownHash { end, hash }));
        Ok(hash)
    }
}
