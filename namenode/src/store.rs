//! The NameNode's data directory: its identity, the log of promises and votes, and checkpoints.
//!
//! ```text
//! lock                      held while a NameNode uses the directory
//! identity                  format, cluster ID and the directory's nonce
//! log/<first entry>.log     changes to local tables; `spare` is the preallocated next segment
//! checkpoints/<slot>.ckpt   replicated tables, the two newest
//! local/<entry>.ckpt        local tables, the two newest
//! ```
//!
//! [`DataDir::make`] formats a directory. [`DataDir::open`] verifies it without modifying it. [`DataDir::start`] truncates
//! a torn tail and starts writing. `docs/internals/FORMATS.md` specifies the records.

pub mod backup;
pub mod checkpoint;
mod error;
mod format;
pub(crate) mod intact;
mod layout;
pub mod log;
pub mod record;
mod segment;
#[cfg(test)]
mod tests;
mod upgrade;

pub use error::StoreError;
pub use format::FormatPurpose;
pub(crate) use layout::SharedDir;
pub use layout::{Layout, Options, PARTITION};

use crate::metrics::Metrics;
use boomfs_io::{DiskProbe, File, Io, LockGuard, Open};
use boomfs_wire::ClusterId;
use layout::{Part, numbered};
use record::{BASE_FORMAT, Entry, Identity};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The error that reading a bad sector returns.
const EIO: i32 = crate::codec::errno::EIO;

/// A locked and verified data directory.
#[derive(Debug)]
pub struct DataDir {
    io: Io,
    layout: Layout,
    options: Options,
    lock: LockGuard,
    /// The contents of the identity file.
    pub identity: Identity,
    /// Slot of the newest checkpoint of the replicated tables.
    pub checkpoint: Option<u64>,
    /// Log entry of the newest checkpoint of the local tables.
    pub local: Option<u64>,
    /// Entries of the log after the local checkpoint, in order.
    pub entries: Vec<Entry>,
    /// Number of the next entry.
    pub next: u64,
    /// Slots up to here are known to be committed.
    pub applied: u64,
    /// Whether a different version of the rules wrote some of `entries`.
    pub other_rules: bool,
    damaged: Vec<Damaged>,
    tail: Tail,
}

/// A checkpoint that cannot be read: its part and number.
pub type Damaged = (Part, u64);

/// The end of the log, where appending resumes.
#[derive(Debug)]
struct Tail {
    path: PathBuf,
    /// Offset of the last group, which may exist only in the page cache.
    last_group: u64,
    /// The bytes from `last_group` to `end`.
    bytes: Vec<u8>,
    end: u64,
    torn: Option<String>,
}

impl Tail {
    /// Makes the tail durable: truncates a torn write and rewrites the last group. A sync alone is not enough, because
    /// an earlier failed sync may have left unwritten pages marked clean.
    async fn make_durable(&self, io: &Io, dir: &Path) -> Result<File, StoreError> {
        let path = &self.path;
        let file = io
            .open(path, Open::write_create())
            .await
            .map_err(StoreError::io("open", path))?;
        if let Some(why) = &self.torn {
            tracing::warn!(
                "log segment {} ends in an incomplete write; truncating it at byte {}: {why}",
                path.display(),
                self.end
            );
            file.set_len(self.end)
                .await
                .map_err(StoreError::io("truncate", path))?;
        }
        file.write_at(self.last_group, self.bytes.clone())
            .await
            .map_err(StoreError::io("write", path))?;
        file.sync_data().await.map_err(StoreError::sync(path))?;
        io.sync_dir(dir).await.map_err(StoreError::sync(dir))?;
        Ok(file)
    }
}

impl DataDir {
    /// Locks a formatted directory and verifies every log record, without modifying it. Checkpoints listed in `damaged`
    /// are skipped in favor of older ones.
    ///
    /// # Errors
    /// Any [`StoreError`] except `Sync` and `Made`.
    pub async fn open(
        io: &Io,
        root: &Path,
        options: Options,
        damaged: &[Damaged],
    ) -> Result<DataDir, StoreError> {
        let layout = Layout::new(root);
        if !io.exists(&layout.identity()).await {
            return Err(layout::unformatted_error(io, &layout).await);
        }
        let lock = layout.acquire_lock(io).await?;
        let identity = layout.read_identity(io).await?;
        let newest = async |part: Part| {
            let mut all = numbered(io, &layout.checkpoints(part), "ckpt").await?;
            all.retain(|slot| !damaged.contains(&(part, *slot)));
            Ok::<_, StoreError>(all.last().copied())
        };
        let (checkpoint, local) = (newest(Part::State).await?, newest(Part::Local).await?);
        let log = read_log(
            io,
            &layout,
            identity.cluster,
            local.unwrap_or(0),
            options.rules,
        )
        .await?;
        Ok(DataDir {
            io: io.clone(),
            layout,
            options,
            lock,
            identity,
            checkpoint,
            local,
            entries: log.entries,
            next: log.next,
            applied: log.applied,
            other_rules: log.other_rules,
            damaged: damaged.to_vec(),
            tail: log.tail,
        })
    }

    /// Opens the newest checkpoint of a part, if there is one.
    ///
    /// # Errors
    /// It cannot be read, or its header is bad.
    pub async fn read_checkpoint(
        &self,
        part: Part,
    ) -> Result<Option<checkpoint::Reader>, StoreError> {
        let slot = match part {
            Part::State => self.checkpoint,
            Part::Local => self.local,
        };
        let Some(slot) = slot else {
            return Ok(None);
        };
        let path = self.layout.checkpoint(part, slot);
        checkpoint::Reader::open(&self.io, path, self.identity.cluster, slot)
            .await
            .map(Some)
    }

    /// The checkpoint to skip on the next attempt, if `error` reports damage to one that is in use.
    pub fn damaged(&self, error: &StoreError) -> Option<Damaged> {
        let file = match error {
            StoreError::Corrupt { file, .. } => file,
            // A bad sector.
            StoreError::Io { file, source, .. } if source.raw_os_error() == Some(EIO) => file,
            _ => return None,
        };
        let used = [(Part::State, self.checkpoint), (Part::Local, self.local)];
        let mut used = used
            .into_iter()
            .filter_map(|(part, slot)| Some((part, slot?)));
        used.find(|(part, slot)| {
            self.layout.checkpoint(*part, *slot).display().to_string() == *file
        })
    }

    /// Starts writing: renames damaged checkpoints, removes temporary files, truncates a torn tail and makes the
    /// recovered log durable.
    ///
    /// # Errors
    /// The directory cannot be written.
    pub async fn start(
        self,
        metrics: Arc<Metrics>,
        on_durable: log::OnDurable,
    ) -> Result<Store, StoreError> {
        let DataDir {
            io,
            layout,
            options,
            lock,
            identity,
            checkpoint,
            next,
            applied,
            damaged,
            tail,
            ..
        } = self;
        for (part, slot) in damaged {
            let path = layout.checkpoint(part, slot);
            let aside = path.with_extension("damaged");
            io.rename(&path, &aside)
                .await
                .map_err(StoreError::io("rename", &path))?;
            tracing::error!(
                "started without the damaged checkpoint {} and renamed it to {}; check the disk, then remove that file",
                path.display(),
                aside.display()
            );
        }
        for dir in layout.subdirectories() {
            for item in io
                .read_dir(&dir)
                .await
                .map_err(StoreError::io("read", &dir))?
            {
                if item.name.ends_with(".tmp") || item.name == "spare" {
                    let path = dir.join(&item.name);
                    io.remove_file(&path)
                        .await
                        .map_err(StoreError::io("remove", &path))?;
                }
            }
        }
        layout.raise_format(&io, BASE_FORMAT).await?;
        let file = tail.make_durable(&io, &layout.log()).await?;
        let len = file
            .len()
            .await
            .map_err(StoreError::io("read", &tail.path))?;
        let start = log::Start {
            file,
            path: tail.path,
            end: tail.end,
            len,
            next,
            applied: applied.max(checkpoint.unwrap_or(0)),
        };
        let shared = SharedDir {
            io,
            layout,
            options,
            cluster: identity.cluster,
            metrics,
        };
        let shared = Arc::new(shared);
        let log = log::Log::start(shared.clone(), on_durable, start)?;
        Ok(Store {
            log,
            shared,
            last_checkpoint: checkpoint.unwrap_or(0),
            _lock: lock,
        })
    }
}

/// A data directory that is open for writing.
#[derive(Debug)]
pub struct Store {
    pub log: log::Log,
    pub(crate) shared: Arc<SharedDir>,
    /// Slot of the newest checkpoint, 0 if there is none.
    pub last_checkpoint: u64,
    _lock: LockGuard,
}

impl Store {
    pub(crate) fn probe_disk(&self) -> DiskProbe {
        DiskProbe::start(&self.shared.io, self.shared.layout.lock())
    }

    pub fn metrics(&self) -> &Arc<Metrics> {
        &self.shared.metrics
    }

    /// Starts a checkpoint of the replicated tables after a slot, or of the local tables after a log entry.
    pub fn checkpoint(
        &self,
        part: Part,
        slot: u64,
        tables: Vec<(String, u32)>,
    ) -> checkpoint::Writer {
        checkpoint::Writer::new(self.shared.clone(), part, slot, tables)
    }

    /// Removes the checkpoints and segments that newer checkpoints have replaced.
    ///
    /// # Errors
    /// The directory cannot be read or changed.
    pub async fn prune(&self) -> Result<(), StoreError> {
        self.shared.prune().await.map(drop)
    }

    pub(crate) fn shared(&self) -> Arc<SharedDir> {
        self.shared.clone()
    }
}

/// The log entries after the local checkpoint.
struct LogContents {
    entries: Vec<Entry>,
    next: u64,
    applied: u64,
    other_rules: bool,
    tail: Tail,
}

/// Reads all segments; each must start where the one before ends, and the first at or before
/// the entry after the checkpoint.
async fn read_log(
    io: &Io,
    layout: &Layout,
    cluster: ClusterId,
    checkpoint: u64,
    rules: u64,
) -> Result<LogContents, StoreError> {
    let folder = layout.root.display().to_string();
    let missing = |why: String| StoreError::Missing {
        folder: folder.clone(),
        why,
    };
    let segments = numbered(io, &layout.log(), "log").await?;
    let mut entries = Vec::new();
    let mut applied = 0;
    let mut other_rules = false;
    let mut before: Option<(u64, bool, Tail)> = None;
    for (i, &first) in segments.iter().enumerate() {
        let path = layout.segment(first);
        let bytes = io
            .read_file(&path)
            .await
            .map_err(StoreError::io("read", &path))?;
        let following = segments.get(i + 1).copied();
        let scan = segment::scan(&path, &bytes, cluster, following)?;
        if scan.header.first != first {
            let why = format!(
                "the segment starts at entry {}, but its file name says {first}",
                scan.header.first
            );
            return Err(StoreError::corrupt(&path, 0, why));
        }
        let expected = before.as_ref().map(|(next, ..)| *next);
        match expected {
            Some(entry) if entry != first => {
                return Err(missing(format!(
                    "entries {entry} to {} are missing",
                    first.saturating_sub(1)
                )));
            }
            None if first > checkpoint + 1 => {
                return Err(missing(format!(
                    "entries {} to {} are missing",
                    checkpoint + 1,
                    first - 1
                )));
            }
            _ => {}
        }
        let (first, next) = (scan.header.first, scan.next);
        other_rules |= scan.header.rules != rules && next > first.max(checkpoint + 1);
        applied = applied.max(scan.applied);
        let newer = scan.entries.into_iter().filter(|(n, _)| *n > checkpoint);
        entries.extend(newer.map(|(_, entry)| entry));
        let last = scan.last_group as usize..scan.end as usize;
        let tail = Tail {
            path,
            last_group: scan.last_group,
            bytes: bytes.get(last).unwrap_or_default().to_vec(),
            end: scan.end,
            torn: scan.torn,
        };
        before = Some((next, scan.sealed, tail));
    }
    let Some((next, sealed, tail)) = before else {
        return Err(missing("it has no segments".to_owned()));
    };
    if sealed {
        return Err(missing(format!(
            "the segment after {}, starting at entry {next}, is missing",
            tail.path.display()
        )));
    }
    if next <= checkpoint {
        let last = next - 1;
        return Err(missing(format!(
            "it ends at entry {last}, but the newest local checkpoint includes entry {checkpoint}"
        )));
    }
    Ok(LogContents {
        entries,
        next,
        applied,
        other_rules,
        tail,
    })
}
