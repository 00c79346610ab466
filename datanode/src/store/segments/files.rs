//! The segment files and their catalog: reads, and the changes that touch only memory.

use super::catalog::Catalog;
use super::format::{Entry, State, decode_body};
use crate::mutex::lock;
use crate::store::layout::{CHUNK64, Paths};
use boomfs_io::{File, Io, Open};
use boomfs_wire::BlockId;
use std::collections::VecDeque;
use std::io;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard};

/// At most `MAX_HANDLES` segments stay open, and one per `DESCRIPTORS_EACH` of the descriptor limit.
const MAX_HANDLES: u64 = 256;
const DESCRIPTORS_EACH: u64 = 32;

pub(crate) struct Segments {
    pub(super) io: Io,
    pub(super) names: Paths,
    catalog: Mutex<Catalog>,
    /// Bytes that compaction can free, for the disk space accounting.
    waste: Arc<AtomicU64>,
    /// Oldest first.
    handles: Mutex<VecDeque<(u32, File)>>,
    /// Held while any segment file changes. Guards the next segment number.
    pub(super) writing: tokio::sync::Mutex<u32>,
}

impl Segments {
    pub(super) fn new(io: &Io, names: &Paths, catalog: Catalog, next: u32) -> Segments {
        Segments {
            io: io.clone(),
            names: names.clone(),
            waste: Arc::new(AtomicU64::new(catalog.waste())),
            catalog: Mutex::new(catalog),
            handles: Mutex::default(),
            writing: tokio::sync::Mutex::new(next),
        }
    }

    pub(super) fn catalog(&self) -> MutexGuard<'_, Catalog> {
        lock(&self.catalog)
    }

    pub(super) fn change<T>(&self, change: impl FnOnce(&mut Catalog) -> T) -> T {
        let mut catalog = self.catalog();
        let result = change(&mut catalog);
        self.waste.store(catalog.waste(), Ordering::Relaxed);
        result
    }

    /// A counter of the bytes that compaction can free.
    pub(crate) fn waste(&self) -> Arc<AtomicU64> {
        self.waste.clone()
    }

    /// Bytes of the replicas in service.
    pub(crate) fn live_bytes(&self) -> u64 {
        self.catalog().live_bytes()
    }

    /// The number of replicas in service.
    pub(crate) fn count(&self) -> usize {
        self.catalog().replicas.len()
    }

    pub(crate) fn get(&self, block: BlockId) -> Option<Entry> {
        self.catalog().replicas.get(&block).copied()
    }

    /// Passes the replicas from a block on to `visit`, in order.
    pub(crate) fn with_replicas<T>(
        &self,
        from: BlockId,
        visit: impl FnOnce(&mut dyn Iterator<Item = (BlockId, Entry)>) -> T,
    ) -> T {
        let catalog = self.catalog();
        visit(&mut catalog.replicas.range(from..).map(|(b, e)| (*b, *e)))
    }

    /// Changes the state of a block's packed replica, if it has one. The next checkpoint makes that durable.
    pub(crate) fn set_state(&self, block: BlockId, state: State) {
        self.change(|catalog| catalog.set_state(block, state, self.io.mono_ns()));
    }

    /// Turns the replicas that were deleted by this time (monotonic ns) into garbage.
    pub(crate) fn expire(&self, before_ns: u64) {
        self.change(|catalog| catalog.expire(before_ns));
    }

    /// Whether the next checkpoint has something to write.
    pub(crate) fn has_unsaved(&self) -> bool {
        !self.catalog().unsaved().is_empty()
    }

    /// Opens a segment, using the handle cache.
    pub(super) async fn file(&self, number: u32) -> io::Result<File> {
        if let Some((_, file)) = lock(&self.handles).iter().find(|(n, _)| *n == number) {
            return Ok(file.clone());
        }
        let how = Open {
            read: true,
            write: true,
            ..Open::default()
        };
        let file = self.io.open(&self.names.segment(number), how).await?;
        {
            let mut handles = lock(&self.handles);
            // A handle of a removed segment would keep its space in use.
            if self.catalog().segment(number).is_some() {
                handles.push_back((number, file.clone()));
            }
        }
        self.close_excess();
        Ok(file)
    }

    /// Applies the descriptor limit, which can be lowered while the process runs.
    pub(crate) fn close_excess(&self) {
        let limit = self.io.descriptor_limit().unwrap_or(u64::MAX);
        let mut handles = lock(&self.handles);
        while handles.len() as u64 > MAX_HANDLES.min(limit / DESCRIPTORS_EACH) {
            handles.pop_front();
        }
    }

    /// Forgets a segment whose file is gone.
    pub(super) fn forget(&self, number: u32) {
        self.change(|catalog| catalog.remove_segment(number));
        lock(&self.handles).retain(|(n, _)| *n != number);
    }

    /// The checksums and data of a record, as they are stored.
    pub(super) async fn read_body(&self, entry: &Entry) -> io::Result<Vec<u8>> {
        let (at, length) = entry.body();
        let body = self.file(entry.segment).await?.read_at(at, length).await?;
        if body.len() < length {
            let path = self.names.segment(entry.segment);
            let why = format!("{} is truncated", path.display());
            return Err(io::Error::new(io::ErrorKind::UnexpectedEof, why));
        }
        Ok(body)
    }

    /// The data and checksums of a block's packed replica, which are not verified.
    pub(crate) async fn read(&self, block: BlockId) -> io::Result<(Vec<u8>, Vec<u32>)> {
        loop {
            let entry = self.get(block).ok_or(io::ErrorKind::NotFound)?;
            let body = self.read_body(&entry).await;
            // A compaction may have moved it during the read.
            if self
                .get(block)
                .is_none_or(|now| now.segment == entry.segment)
            {
                return Ok(decode_body(block, &entry, body?));
            }
        }
    }

    /// Copies the data of a block's packed replica to a file in the quarantine, if it has one that can be read.
    pub(crate) async fn quarantine(&self, block: BlockId, to: &Path) -> io::Result<()> {
        match self.read(block).await {
            Ok((data, _)) => {
                self.io.create_dir_all(&self.names.quarantine()).await?;
                self.io.write_atomic(to, &data).await
            }
            Err(e) if boomfs_io::is_shortage(&e) => Err(e),
            Err(_) => Ok(()),
        }
    }

    /// Evicts the pages of a block's packed replica from the page cache.
    pub(crate) async fn forget_cached(&self, block: BlockId) {
        if let Some(entry) = self.get(block)
            && let Ok(file) = self.file(entry.segment).await
        {
            let offset = u64::from(entry.offset);
            let start = offset - offset % CHUNK64;
            let end = (offset + entry.size()).next_multiple_of(CHUNK64);
            file.forget_cached(start, end - start).await;
        }
    }
}
