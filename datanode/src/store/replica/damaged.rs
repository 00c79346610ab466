//! The chunks of a bad replica. Those that match their checksums are as good as those of any other.

use super::Replica;
use super::read::{Chunks, is_transient};
use crate::errno::{EIO, Res, disk};
use crate::mutex::lock;
use crate::store::layout::{CHUNK64, chunk_len, chunks_of, encode_slots};
use boomfs_wire::{Generation, chunk_checksum};

impl Replica {
    /// Like [`Replica::read`], but also from a bad replica, whose chunks may not match their checksums.
    pub(crate) async fn read_unverified(
        &self,
        generation: Generation,
        offset: u64,
        length: u64,
    ) -> Res<Chunks> {
        let refusal = match self.read(generation, offset, length).await {
            Err(failure) if failure.errno == EIO => failure,
            other => return other,
        };
        let _shared = self.gate.read().await;
        let stored = {
            let m = lock(&self.meta);
            // An old chunk would match its old checksum.
            if m.deleted || m.may_have_lost_writes() {
                return Err(refusal);
            }
            self.require_generation(&m, generation)?;
            m.length
        };
        let start = offset - offset % CHUNK64;
        let first = chunks_of(start.min(stored));
        let end = chunks_of(offset.saturating_add(length).min(stored));
        let (data, crcs) = match self.fetch(first, end, stored).await {
            Ok(fetched) => fetched,
            Err(_) => self.fetch_around_errors(first..end, stored).await?,
        };
        Ok(Chunks {
            start,
            data,
            crcs,
            length: stored,
            overwritten_ns_ago: None,
            file: None,
        })
    }

    /// A chunk that the disk cannot read becomes zeros with a wrong checksum. The gate is held.
    async fn fetch_around_errors(
        &self,
        chunks: std::ops::Range<u32>,
        length: u64,
    ) -> Res<(Vec<u8>, Vec<u32>)> {
        let (mut data, mut crcs) = (Vec::new(), Vec::new());
        for chunk in chunks {
            let (bytes, crc) = match self.fetch(chunk, chunk + 1, length).await {
                Ok(fetched) => fetched,
                Err(e) if is_transient(&e) => {
                    return Err(disk("cannot read the replica", self.block, &e));
                }
                Err(_) => {
                    let zeros = vec![0; chunk_len(chunk, length)];
                    let wrong = !chunk_checksum(&zeros);
                    (zeros, vec![wrong])
                }
            };
            data.extend(bytes);
            crcs.extend(crc);
        }
        Ok((data, crcs))
    }

    /// Durably gives chunks of a finished copy other checksums.
    pub(in crate::store) async fn set_checksums(&self, checksums: &[(u32, u32)]) -> Res<()> {
        let written = async {
            let file = self.file().await?;
            let slot =
                |(chunk, crc): &(u32, u32)| (self.layout.slot_at(*chunk), encode_slots(&[*crc]));
            file.write_runs(checksums.iter().map(slot).collect())
                .await?;
            file.sync_data().await
        };
        let failed = |e| disk("cannot write the incoming copy", self.block, &e);
        written.await.map_err(failed)
    }
}
