//! Returns a replica that was marked bad to service if its checksums verify.

use super::Replica;
use super::read::first_mismatch;
use crate::errno::{EIO, Res, disk, fail};
use crate::mutex::lock;
use crate::store::layout::{chunk_start, chunks_of};
use crate::store::recover::tail::{rewrite, shorten, verify_tail};
use crate::store::segments::State;
use crate::store::sparse::Holes;
use boomfs_io::File;
use std::collections::BTreeMap;
use std::io;

/// Chunks that are read at a time.
const STEP: u32 = 256;

fn invalid(why: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, why)
}

impl Replica {
    /// Verifies a bad replica in full, clears the mark durably and reports the replica to the NameNodes. They decide by
    /// its generation and length whether it is still current.
    pub(crate) async fn reinstate(&self) -> Res<()> {
        let _turn = self.syncing.lock().await;
        let _alone = self.gate.write().await;
        let lsn = {
            let m = lock(&self.meta);
            if m.deleted || m.bad.is_none() {
                return Ok(());
            }
            if m.lost_writes {
                let why = format!(
                    "block {}: the replica stays out of service: a disk error may have discarded writes, which checksums cannot detect",
                    self.block
                );
                return Err(fail(EIO, why));
            }
            m.lsn
        };
        self.shared.sync_journal(self.block, lsn).await?;
        self.finish_truncation().await?;
        let (length, holes) = if self.is_packed() {
            let length = lock(&self.meta).length;
            self.verify_packed(length).await?;
            (length, Holes::default())
        } else {
            let restored = self.restore_file().await;
            restored.map_err(|e| disk("the replica stays out of service", self.block, &e))?
        };
        let mut record = self.record(&lock(&self.meta));
        (record.synced, record.applied, record.bad) = (length, true, false);
        let lsn = self.shared.append(record).await?;
        self.shared.sync_journal(self.block, lsn).await?;
        {
            let mut m = lock(&self.meta);
            let charged = m.footprint();
            (m.length, m.synced, m.logged) = (length, length, length);
            (m.floor, m.holes, m.lsn, m.bad) = (chunks_of(length), holes, lsn, None);
            if m.is_packed {
                self.shared.segments.set_state(self.block, State::Live);
            }
            self.shared.disk_space.adjust(charged, m.footprint());
        }
        tracing::warn!(
            "block {}: all checksums match; the replica is back in service",
            self.block
        );
        if let Some(info) = self.info() {
            self.shared.reporter.changed_now(info);
        }
        Ok(())
    }

    /// Makes the file complete and durable if it verifies. Returns the replica's length and holes.
    async fn restore_file(&self) -> io::Result<(u64, Holes)> {
        let file = self.file_to_change().await?;
        self.write_pending_locked(&file).await?;
        self.redo_writeback(&file).await?;
        let length = self.verified_length(&file).await?;
        // The page cache may hold what a failed sync, in an earlier process, never stored.
        rewrite(&file, self.layout, 0..length).await?;
        shorten(&file, self.layout, length).await?;
        self.sync_file(&file).await?;
        Ok((length, Holes::of(&file, self.layout).await?))
    }

    /// The known length, plus the unsynced tail that verifies: a bad replica is loaded without that tail.
    async fn verified_length(&self, file: &File) -> io::Result<u64> {
        let known = lock(&self.meta).length;
        let tail = verify_tail(Some(file), self.layout, known, &BTreeMap::new()).await?;
        if let Some(why) = tail.bad {
            return Err(invalid(why));
        }
        let length = tail.length;
        if known == 0 && self.layout.data_at() + length < file.len().await? {
            return Err(invalid(format!(
                "only the first {length} bytes match their checksums"
            )));
        }
        let end = chunks_of(length);
        for first in (0..end).step_by(STEP as usize) {
            let (data, crcs) = self.fetch(first, end.min(first + STEP), length).await?;
            if let Some(chunk) = first_mismatch(first, &data, &crcs) {
                let at = chunk_start(chunk);
                return Err(invalid(format!(
                    "the chunk at byte {at} does not match its checksum"
                )));
            }
        }
        Ok(length)
    }
}
