//! Reads what is intact of a damaged data directory, for `boomfs recover`. Nothing is modified.

use super::checkpoint::{Part, Reader};
use super::error::StoreError;
use super::layout::{Layout, numbered};
use super::record::{self, Checkpoint, Entry, Segment};
use super::segment::{self, LaterRecord};
use boomfs_io::{Io, LockGuard, Open};
use boomfs_wire::ClusterId;
use std::path::Path;

/// A bad sector costs this much of a file.
const PAGE: u64 = 4096;

/// A locked data directory.
pub(crate) struct IntactDir {
    io: Io,
    layout: Layout,
    _lock: LockGuard,
    pub cluster: ClusterId,
    /// 0 if the identity is damaged.
    pub nonce: u64,
}

/// A readable record of the log.
pub(crate) struct IntactRecord {
    /// The number of its first entry or, without any, of the next one.
    pub first: u64,
    pub entries: Vec<Entry>,
    /// Slots up to here were known to be committed.
    pub applied: u64,
}

/// The file, with zeros for the pages that cannot be read.
async fn read_around_errors(io: &Io, path: &Path) -> Result<Vec<u8>, StoreError> {
    let failed = || StoreError::io("read", path);
    let file = io.open(path, Open::read()).await.map_err(failed())?;
    let mut bytes = Vec::new();
    for at in (0..file.len().await.map_err(failed())?).step_by(PAGE as usize) {
        match file.read_at(at, PAGE as usize).await {
            Ok(page) => bytes.extend(page),
            Err(e) if e.raw_os_error() == Some(crate::codec::errno::EIO) => {
                bytes.resize((at + PAGE) as usize, 0)
            }
            Err(e) => return Err(failed()(e)),
        }
    }
    Ok(bytes)
}

/// The cluster that the log or a checkpoint names.
async fn cluster_in_files(io: &Io, layout: &Layout) -> Result<Option<ClusterId>, StoreError> {
    for first in numbered(io, &layout.log(), "log").await? {
        let bytes = read_around_errors(io, &layout.segment(first)).await?;
        if let Ok((header, _)) = record::read_at::<Segment>(record::SEGMENT, &bytes, 0) {
            return Ok(Some(header.cluster));
        }
    }
    for slot in numbered(io, &layout.checkpoints(Part::State), "ckpt").await? {
        let bytes = read_around_errors(io, &layout.checkpoint(Part::State, slot)).await?;
        if let Ok((header, _)) = record::read_at::<Checkpoint>(record::CHECKPOINT, &bytes, 0) {
            return Ok(Some(header.cluster));
        }
    }
    Ok(None)
}

impl IntactDir {
    pub(crate) async fn open(io: &Io, root: &Path) -> Result<IntactDir, StoreError> {
        let layout = Layout::new(root);
        let lock = layout.acquire_lock(io).await?;
        let (cluster, nonce) = match layout.read_identity(io).await {
            Ok(identity) => (identity.cluster, identity.nonce),
            Err(damage) => (cluster_in_files(io, &layout).await?.ok_or(damage)?, 0),
        };
        Ok(IntactDir {
            io: io.clone(),
            layout,
            _lock: lock,
            cluster,
            nonce,
        })
    }

    /// The numbers of a part's checkpoints, the newest first.
    pub(crate) async fn checkpoints(&self, part: Part) -> Result<Vec<u64>, StoreError> {
        let mut all = numbered(&self.io, &self.layout.checkpoints(part), "ckpt").await?;
        all.reverse();
        Ok(all)
    }

    pub(crate) async fn checkpoint(&self, part: Part, number: u64) -> Result<Reader, StoreError> {
        let path = self.layout.checkpoint(part, number);
        Reader::open(&self.io, path, self.cluster, number).await
    }

    /// All readable records of the log, in order.
    pub(crate) async fn records(&self) -> Result<Vec<IntactRecord>, StoreError> {
        let mut records = Vec::new();
        for first in numbered(&self.io, &self.layout.log(), "log").await? {
            let bytes = read_around_errors(&self.io, &self.layout.segment(first)).await?;
            let header = record::read_at::<Segment>(record::SEGMENT, &bytes, 0);
            if header.is_ok_and(|(header, _)| header.cluster != self.cluster) {
                continue;
            }
            let mut from = 0;
            while let Some((at, found)) = segment::next_valid(&bytes, from) {
                from = at + record::slice_at(&bytes, at).map_or(1, <[u8]>::len);
                let (first, entries, applied) = match found {
                    LaterRecord::Group(group) => (group.first, group.entries, group.applied),
                    LaterRecord::Mark(mark) => (mark.last + 1, Vec::new(), mark.applied),
                };
                records.push(IntactRecord {
                    first,
                    entries,
                    applied,
                });
            }
        }
        Ok(records)
    }
}
