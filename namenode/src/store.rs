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
//! [`Folder::make`] formats a directory. [`Folder::open`] verifies it without modifying it. [`Folder::start`] truncates
//! a torn tail and starts writing. `docs/FORMATS.md` specifies the records.

pub mod backup;
pub mod checkpoint;
pub mod log;
mod make;
pub mod record;
pub mod segment;
#[cfg(test)]
mod tests;
mod upgrade;

use crate::metrics::Metrics;
use boomfs_io::{File, Io, LockGuard, Open};
use boomfs_wire::{ClusterId, encode_record};
use checkpoint::Part;
pub use make::Purpose;
use overlog::Digest;
use record::{BASE_FORMAT, Entry, Identity};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file that says where the root partition is.
pub const PARTITION: &str = "partition";
/// The error that reading a bad sector returns.
const EIO: i32 = crate::codec::errno::EIO;

/// Why a data directory cannot be opened or written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has it open.
    #[error(
        "data directory {folder} is in use by another NameNode; stop that NameNode or use another directory"
    )]
    InUse {
        /// The directory.
        folder: String,
    },
    /// Written by a newer release.
    #[error(
        "{file} has format {got}, but this release supports only formats up to {max}; use the release that wrote \
         it, or a newer one"
    )]
    NewerFormat {
        /// The file.
        file: String,
        /// Its format.
        got: u16,
        /// The newest supported format.
        max: u16,
    },
    /// Belongs to another cluster.
    #[error(
        "{file} belongs to cluster {:016x}, not to {:016x}; use the data directory of the correct cluster",
        got.0, want.0
    )]
    OtherCluster {
        /// The file.
        file: String,
        /// The cluster recorded in the file.
        got: ClusterId,
        /// The expected cluster.
        want: ClusterId,
    },
    /// The directory has contents but no NameNode identity.
    #[error(
        "{folder} is not a NameNode data directory: {why}; use an empty directory or one that a NameNode created"
    )]
    Foreign {
        /// The directory.
        folder: String,
        /// The unexpected contents.
        why: String,
    },
    /// The directory has not been formatted.
    #[error(
        "NameNode data directory {folder} {why}; if its disk is not mounted, mount it and restart; to create a new \
         cluster, run `boomfs namenode format --data {folder}`; to join an existing cluster, pass --join ADDR"
    )]
    Unmade {
        /// The directory.
        folder: String,
        /// "is empty" or "does not exist".
        why: &'static str,
    },
    /// The directory is already formatted.
    #[error(
        "{folder} is already formatted for cluster {:016x} and was not changed; start it with `boomfs namenode \
         --data {folder}`, or use another directory for a new cluster", cluster.0
    )]
    Made {
        /// The directory.
        folder: String,
        /// The cluster it belongs to.
        cluster: ClusterId,
    },
    /// A record is corrupt.
    #[error("{file} is corrupt at byte {offset}: {why}; nothing was changed; {hint}")]
    Corrupt {
        /// The file.
        file: String,
        /// Byte offset of the record.
        offset: u64,
        /// The failed check.
        why: String,
        /// The remedy.
        hint: &'static str,
    },
    /// The rows of a new checkpoint do not match the engine's digest.
    #[error(
        "the checkpoint of slot {slot} has {rows} rows with digest {sum:016x}, but the state has {of_rows} rows \
         with digest {of_sum:016x}; the checkpoint was discarded and the log is intact; check this machine's memory \
         and report this error"
    )]
    Differs {
        /// The slot.
        slot: u64,
        /// Row count of the checkpoint.
        rows: u64,
        /// Its digest.
        sum: u64,
        /// Row count according to the engine.
        of_rows: u64,
        /// Its digest.
        of_sum: u64,
    },
    /// A log segment is missing.
    #[error(
        "the log in {folder} is incomplete: {why}; nothing was changed; if the cluster has other NameNodes, replace \
         this one (`boomfs namenode replace`); otherwise restore a backup (`boomfs restore`)"
    )]
    Missing {
        /// The directory.
        folder: String,
        /// The missing entries.
        why: String,
    },
    /// A system call failed.
    #[error("cannot {what} {file}: {source}")]
    Io {
        /// The operation.
        what: &'static str,
        /// The file.
        file: String,
        /// The cause.
        source: io::Error,
    },
    /// A sync failed, so the disk's contents are unknown until they are read again.
    #[error(
        "cannot sync {file}: {source}; the NameNode is stopping because writes may have been lost; \
         check the disk, then restart"
    )]
    Sync {
        /// The file.
        file: String,
        /// The cause.
        source: io::Error,
    },
    /// A value is too large for a record.
    #[error("cannot encode a record of {file}: {why}")]
    Encode {
        /// The file.
        file: String,
        /// The cause.
        why: String,
    },
}

impl StoreError {
    pub(crate) fn corrupt(file: &Path, offset: u64, why: impl Into<String>) -> StoreError {
        let hint = if file.extension().is_some_and(|e| e == "ckpt") {
            "recovery from the previous checkpoint and the log is not possible; if the cluster has other NameNodes, \
             replace this one (`boomfs namenode replace`); otherwise restore a backup (`boomfs restore`)"
        } else {
            "if the cluster has other NameNodes, replace this one (`boomfs namenode replace`); otherwise restore \
             a backup (`boomfs restore`)"
        };
        StoreError::Corrupt {
            file: file.display().to_string(),
            offset,
            why: why.into(),
            hint,
        }
    }

    pub(crate) fn differs(slot: u64, written: Digest, state: Digest) -> StoreError {
        StoreError::Differs {
            slot,
            rows: written.rows,
            sum: written.sum,
            of_rows: state.rows,
            of_sum: state.sum,
        }
    }

    pub(crate) fn io<'a>(
        what: &'static str,
        file: &'a Path,
    ) -> impl FnOnce(io::Error) -> StoreError + 'a {
        move |source| StoreError::Io {
            what,
            file: file.display().to_string(),
            source,
        }
    }

    pub(crate) fn sync(file: &Path) -> impl FnOnce(io::Error) -> StoreError + '_ {
        move |source| {
            if boomfs_io::is_shortage(&source) {
                return StoreError::io("sync", file)(source);
            }
            StoreError::Sync {
                file: file.display().to_string(),
                source,
            }
        }
    }

    /// The disk is full.
    pub fn is_full(&self) -> bool {
        matches!(self, StoreError::Io { source, .. } if boomfs_io::is_full(source))
    }

    /// Descriptors, memory or disk space ran out. The stored data is intact, and the step can be retried.
    pub fn is_shortage(&self) -> bool {
        matches!(self, StoreError::Io { source, .. } if boomfs_io::is_shortage(source))
    }
}

/// Store settings.
#[derive(Clone, Debug)]
pub struct Options {
    /// Size of a log segment, bytes.
    pub segment_bytes: u64,
    /// Hash of the rules.
    pub rules: u64,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            segment_bytes: 16 << 20,
            rules: 0,
        }
    }
}

/// Paths in a data directory.
#[derive(Clone, Debug)]
pub struct Layout {
    root: PathBuf,
}

impl Layout {
    fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }
    fn identity(&self) -> PathBuf {
        self.root.join("identity")
    }
    fn log(&self) -> PathBuf {
        self.root.join("log")
    }
    fn spare(&self) -> PathBuf {
        self.root.join("log/spare")
    }
    fn segment(&self, first: u64) -> PathBuf {
        self.root.join(format!("log/{first:020}.log"))
    }
    fn folders(&self) -> [PathBuf; 3] {
        let [state, local] = [Part::State, Part::Local].map(|part| self.checkpoints(part));
        [self.log(), state, local]
    }
    fn checkpoints(&self, part: Part) -> PathBuf {
        self.root.join(match part {
            Part::State => "checkpoints",
            Part::Local => "local",
        })
    }
    fn checkpoint(&self, part: Part, slot: u64) -> PathBuf {
        self.checkpoints(part).join(format!("{slot:020}.ckpt"))
    }

    /// Takes the lock.
    async fn hold(&self, io: &Io) -> Result<LockGuard, StoreError> {
        io.lock(&self.lock()).await.map_err(|e| match e.kind() {
            io::ErrorKind::WouldBlock => StoreError::InUse {
                folder: self.root.display().to_string(),
            },
            _ => StoreError::io("lock", &self.lock())(e),
        })
    }

    async fn read_identity(&self, io: &Io) -> Result<Identity, StoreError> {
        let file = self.identity();
        let bytes = io
            .read_file(&file)
            .await
            .map_err(StoreError::io("read", &file))?;
        record::decode_identity(&file, &bytes)
    }
}

/// A locked and verified data directory.
#[derive(Debug)]
pub struct Folder {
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
    async fn secure(&self, io: &Io, dir: &Path) -> Result<File, StoreError> {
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

impl Folder {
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
    ) -> Result<Folder, StoreError> {
        let layout = Layout {
            root: root.to_owned(),
        };
        if !io.exists(&layout.identity()).await {
            return Err(make::unmade(io, &layout).await);
        }
        let lock = layout.hold(io).await?;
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
        Ok(Folder {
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
        let Folder {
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
        for dir in layout.folders() {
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
        let file = tail.secure(&io, &layout.log()).await?;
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
        let shared = Shared {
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

/// State shared by the log and checkpoint writers.
#[derive(Debug)]
pub(crate) struct Shared {
    io: Io,
    layout: Layout,
    options: Options,
    cluster: ClusterId,
    metrics: Arc<Metrics>,
}

/// A data directory that is open for writing.
#[derive(Debug)]
pub struct Store {
    /// The log.
    pub log: log::Log,
    pub(crate) shared: Arc<Shared>,
    /// Slot of the newest checkpoint, 0 if there is none.
    pub last_checkpoint: u64,
    _lock: LockGuard,
}

impl Store {
    /// The NameNode's metrics.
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

    pub(crate) fn shared(&self) -> Arc<Shared> {
        self.shared.clone()
    }
}

impl Shared {
    /// Opens the newest checkpoint of the state, if there is one.
    ///
    /// # Errors
    /// It cannot be read, or its header is bad.
    pub async fn newest_state(&self) -> Result<Option<checkpoint::Reader>, StoreError> {
        let all = numbered(&self.io, &self.layout.checkpoints(Part::State), "ckpt").await?;
        let Some(slot) = all.last().copied() else {
            return Ok(None);
        };
        let path = self.layout.checkpoint(Part::State, slot);
        checkpoint::Reader::open(&self.io, path, self.cluster, slot)
            .await
            .map(Some)
    }

    /// Removes obsolete checkpoints and segments; see [`checkpoint::prune`].
    ///
    /// # Errors
    /// A file cannot be removed.
    pub async fn prune(&self) -> Result<u64, StoreError> {
        checkpoint::prune(self).await
    }
}

/// Allocates and zero-fills a segment, so that later writes neither run out of space nor change file metadata.
async fn prepare(file: &File, path: &Path, len: u64) -> Result<(), StoreError> {
    const PIECE: u64 = 1 << 20;
    file.allocate(0, len)
        .await
        .map_err(StoreError::io("allocate", path))?;
    let mut at = 0;
    while at < len {
        let n = PIECE.min(len - at);
        let zeros = vec![0; usize::try_from(n).unwrap_or(0)];
        file.write_at(at, zeros)
            .await
            .map_err(StoreError::io("write", path))?;
        at += n;
    }
    file.sync_data().await.map_err(StoreError::sync(path))
}

fn encode<T: serde::Serialize>(file: &Path, kind: u16, value: &T) -> Result<Vec<u8>, StoreError> {
    encode_as(file, kind, BASE_FORMAT, value)
}

fn encode_as<T: serde::Serialize>(
    file: &Path,
    kind: u16,
    version: u16,
    value: &T,
) -> Result<Vec<u8>, StoreError> {
    encode_record(kind, version, value).map_err(|e| StoreError::Encode {
        file: file.display().to_string(),
        why: e.to_string(),
    })
}

/// Numbers of the files `<number>.<extension>` in a directory, ascending.
async fn numbered(io: &Io, dir: &Path, extension: &str) -> Result<Vec<u64>, StoreError> {
    let items = io
        .read_dir(dir)
        .await
        .map_err(StoreError::io("read", dir))?;
    let number = |name: &str| {
        name.strip_suffix(extension)?
            .strip_suffix('.')?
            .parse()
            .ok()
    };
    let mut all: Vec<u64> = items.iter().filter_map(|item| number(&item.name)).collect();
    all.sort_unstable();
    Ok(all)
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
