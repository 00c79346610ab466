//! The files of a data directory, and the state that their writers share.

use super::error::StoreError;
use super::record::{self, Identity, Segment};
use crate::metrics::Metrics;
use boomfs_io::keyring::{AUTHORITY, CERTIFICATE};
use boomfs_io::{File, Io, LockGuard};
use boomfs_wire::ClusterId;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// The file that says where the root partition is.
pub const PARTITION: &str = "partition";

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
    pub(super) root: PathBuf,
}

impl Layout {
    pub(super) fn new(root: &Path) -> Layout {
        let root = root.to_owned();
        Layout { root }
    }
    pub(super) fn lock(&self) -> PathBuf {
        self.root.join("lock")
    }
    pub(super) fn identity(&self) -> PathBuf {
        self.root.join("identity")
    }
    pub(super) fn log(&self) -> PathBuf {
        self.root.join("log")
    }
    pub(super) fn spare(&self) -> PathBuf {
        self.root.join("log/spare")
    }
    pub(super) fn segment(&self, first: u64) -> PathBuf {
        self.root.join(format!("log/{first:020}.log"))
    }
    pub(super) fn subdirectories(&self) -> [PathBuf; 3] {
        let [state, local] = [Part::State, Part::Local].map(|part| self.checkpoints(part));
        [self.log(), state, local]
    }
    pub(super) fn checkpoints(&self, part: Part) -> PathBuf {
        self.root.join(match part {
            Part::State => "checkpoints",
            Part::Local => "local",
        })
    }
    pub(super) fn checkpoint(&self, part: Part, slot: u64) -> PathBuf {
        self.checkpoints(part).join(format!("{slot:020}.ckpt"))
    }

    pub(super) async fn acquire_lock(&self, io: &Io) -> Result<LockGuard, StoreError> {
        io.lock(&self.lock()).await.map_err(|e| match e.kind() {
            io::ErrorKind::WouldBlock => StoreError::InUse {
                folder: self.root.display().to_string(),
            },
            _ => StoreError::io("lock", &self.lock())(e),
        })
    }

    pub(super) async fn read_identity(&self, io: &Io) -> Result<Identity, StoreError> {
        let file = self.identity();
        let bytes = io
            .read_file(&file)
            .await
            .map_err(StoreError::io("read", &file))?;
        record::decode_identity(&file, &bytes)
    }
}

/// State shared by the log and checkpoint writers.
#[derive(Debug)]
pub(crate) struct SharedDir {
    pub(super) io: Io,
    pub(super) layout: Layout,
    pub(super) options: Options,
    pub(super) cluster: ClusterId,
    pub(super) metrics: Arc<Metrics>,
}

/// Allocates and zero-fills a segment, so that later writes neither run out of space nor change file metadata.
pub(super) async fn preallocate(file: &File, path: &Path, len: u64) -> Result<(), StoreError> {
    const PIECE: u64 = 1 << 20;
    // Linux caches a write in folios of its size, and each later sync visits every block of a dirty folio.
    const WRITE: u64 = 16 << 10;
    file.allocate(0, len)
        .await
        .map_err(StoreError::io("allocate", path))?;
    let mut at = 0;
    while at < len {
        let end = len.min(at + PIECE);
        let zeros = |from: u64| vec![0; usize::try_from(WRITE.min(end - from)).unwrap_or(0)];
        let runs = (at..end).step_by(WRITE as usize);
        file.write_runs(runs.map(|from| (from, zeros(from))).collect())
            .await
            .map_err(StoreError::io("write", path))?;
        at = end;
    }
    file.sync_data().await.map_err(StoreError::sync(path))
}

/// Numbers of the files `<number>.<extension>` in a directory, ascending.
pub(super) async fn numbered(io: &Io, dir: &Path, extension: &str) -> Result<Vec<u64>, StoreError> {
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

/// Which tables a checkpoint holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// Replicated tables; its number is a slot.
    State,
    /// Local tables; its number is a log entry.
    Local,
}

/// The prefix of the subdirectory in which a restore keeps the previous contents of a data directory.
pub const REPLACED: &str = "replaced-";

/// The subdirectory in which a restore builds the new contents.
pub const STAGE: &str = "restore.tmp";

/// The error for a directory without an identity file.
pub(super) async fn unformatted_error(io: &Io, layout: &Layout) -> StoreError {
    let why = match io.exists(&layout.root).await {
        true => match check_empty(io, layout).await {
            Ok(()) => "is empty",
            Err(foreign) => return foreign,
        },
        false => "does not exist",
    };
    StoreError::Unmade {
        folder: layout.root.display().to_string(),
        why,
    }
}

/// Checks that formatting would overwrite nothing of value.
pub(super) async fn check_empty(io: &Io, layout: &Layout) -> Result<(), StoreError> {
    let root = &layout.root;
    let foreign = |why: String| StoreError::Foreign {
        folder: root.display().to_string(),
        why,
    };
    if io.exists(&root.join(STAGE)).await {
        let why = "`boomfs restore` or `boomfs recover` was interrupted in it and must be repeated";
        return Err(foreign(why.to_owned()));
    }
    for item in io
        .read_dir(root)
        .await
        .map_err(StoreError::io("read", root))?
    {
        match item.name.as_str() {
            "lock" | "identity.tmp" | "lost+found" | AUTHORITY | CERTIFICATE => {}
            // An interrupted start of a new partition leaves these behind.
            PARTITION | "partition.tmp" => {}
            // A certificate that was being written.
            name if name.ends_with(".pem.tmp") => {}
            // The state that a restore has set aside.
            name if name.starts_with(REPLACED) => {}
            // An interrupted format leaves these behind.
            "log" | "checkpoints" | "local" => {
                let dir = root.join(&item.name);
                let items = io
                    .read_dir(&dir)
                    .await
                    .map_err(StoreError::io("read", &dir))?;
                let left_over = |name: &str| name == "spare" || name == "00000000000000000001.log";
                if let Some(item) = items.iter().find(|i| !left_over(&i.name)) {
                    return Err(foreign(format!(
                        "it contains {}/{} but no identity file",
                        dir.display(),
                        item.name
                    )));
                }
                let file = layout.segment(1);
                if item.name == "log" && io.exists(&file).await {
                    let bytes = io
                        .read_file(&file)
                        .await
                        .map_err(StoreError::io("read", &file))?;
                    let header = record::read_at::<Segment>(record::SEGMENT, &bytes, 0);
                    if header.is_ok_and(|(_, end)| {
                        bytes.get(end..).unwrap_or_default().iter().any(|b| *b != 0)
                    }) {
                        return Err(foreign(format!(
                            "{} has entries, but there is no identity file",
                            file.display()
                        )));
                    }
                }
            }
            name => return Err(foreign(format!("it contains {name} but no identity file"))),
        }
    }
    Ok(())
}
