//! Backup files, and data directories that start from a restored state. A backup is a [`Header`] followed by a
//! checkpoint of the replicated tables.

pub use super::layout::{REPLACED, STAGE};

use super::checkpoint::{Reader, Writer};
use super::error::StoreError;
use super::layout::{Layout, Options, Part, SharedDir};
use super::record::{self, BadRecord, Checkpoint, Footer, Rows, encode};
use super::{DataDir, FormatPurpose};
use boomfs_io::trust::Fingerprint;
use boomfs_io::{Io, Open};
use boomfs_wire::{Blob, ClusterId};
use overlog::digest::seed;
use overlog::{Digest, Row};
use serde::{Deserialize, Serialize};
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// Kind of a backup's first record.
const BACKUP: u16 = 0x0217;
/// An upper bound on the size of that record, in bytes.
const HEADER_BYTES: usize = 64 << 10;
/// Target size of a rows record, in bytes.
const PIECE: usize = 256 << 10;

/// Starts a backup.
#[derive(Clone, Serialize, Deserialize)]
pub struct Header {
    pub cluster: ClusterId,
    /// The last slot whose effects it holds.
    pub slot: u64,
    /// When it was taken, in ns since the epoch.
    pub taken_ns: i64,
    /// Identifies the CA; `None` in an insecure cluster.
    pub authority: Option<Fingerprint>,
    /// The CA's certificate and private key as PEM, unless they were left out.
    pub key: Option<String>,
}

impl Header {
    /// Reads the start of a backup file, and verifies nothing after it.
    ///
    /// # Errors
    /// It is unreadable, from a newer release or not a backup.
    pub async fn read(io: &Io, path: &Path) -> Result<Header, BackupError> {
        Ok(Header::read_record(io, path).await?.0)
    }

    /// Also returns the size of the record.
    async fn read_record(io: &Io, path: &Path) -> Result<(Header, u64), StoreError> {
        let file = io.open(path, Open::read()).await;
        let file = file.map_err(StoreError::io("open", path))?;
        let start = file.read_at(0, HEADER_BYTES).await;
        let start = start.map_err(StoreError::io("read", path))?;
        let first = record::slice_at(&start, 0);
        let first = first.map_err(|BadRecord(why)| StoreError::corrupt(path, 0, why))?;
        Ok((
            record::decode_file(BACKUP, path, first)?,
            first.len() as u64,
        ))
    }
}

/// Why a backup cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// The file is damaged or of another kind.
    #[error(
        "{file} is not a complete boomfs backup: at byte {offset}: {why}; nothing was changed; use another copy"
    )]
    Invalid {
        file: String,
        /// Byte offset of the record.
        offset: u64,
        /// The failed check.
        why: String,
    },
    /// The file cannot be read.
    #[error(transparent)]
    Store(StoreError),
}

impl From<StoreError> for BackupError {
    fn from(error: StoreError) -> BackupError {
        match error {
            StoreError::Corrupt {
                file, offset, why, ..
            } => BackupError::Invalid { file, offset, why },
            other => BackupError::Store(other),
        }
    }
}

/// A backup file whose checksums and digest have been verified.
pub struct Backup {
    /// Its first record.
    pub header: Header,
    /// The number of rows in its tables.
    pub rows: u64,
    path: PathBuf,
    checkpoint_at: u64,
}

impl Backup {
    /// Reads and verifies a whole file.
    ///
    /// # Errors
    /// It is unreadable, truncated, corrupt, from a newer release or not a backup.
    pub async fn open(io: &Io, path: &Path) -> Result<Backup, BackupError> {
        let (header, checkpoint_at) = Header::read_record(io, path).await?;
        let mut backup = Backup {
            header,
            rows: 0,
            path: path.to_owned(),
            checkpoint_at,
        };
        let mut reader = backup.checkpoint(io).await?;
        while reader.next().await?.is_some() {}
        backup.rows = reader.digest().rows;
        Ok(backup)
    }

    pub(crate) async fn checkpoint(&self, io: &Io) -> Result<Reader, StoreError> {
        let Header { cluster, slot, .. } = self.header;
        Reader::open_at(io, self.path.clone(), self.checkpoint_at, cluster, slot).await
    }
}

/// Produces the bytes of a backup file incrementally.
pub(crate) struct Encoder {
    checkpoint: Checkpoint,
    digest: Digest,
}

impl Encoder {
    /// Returns the encoder and the start of the file.
    pub(crate) fn new(
        header: &Header,
        rules: u64,
        tables: Vec<(String, u32)>,
    ) -> Result<(Encoder, Vec<u8>), StoreError> {
        let checkpoint = Checkpoint {
            cluster: header.cluster,
            slot: header.slot,
            rules,
            tables,
        };
        let mut bytes = encoded(BACKUP, header)?;
        bytes.extend(encoded(record::CHECKPOINT, &checkpoint)?);
        let digest = Digest::default();
        Ok((Encoder { checkpoint, digest }, bytes))
    }

    /// Takes rows from the front of `rows` and returns their record. `table` is an index into the list of tables.
    pub(crate) fn rows(&mut self, table: u32, rows: &mut &[Row]) -> Result<Vec<u8>, StoreError> {
        let name = self.checkpoint.tables.get(table as usize);
        let seed = seed(name.map_or("", |(name, _)| name));
        let (mut count, mut bytes) = (0, Vec::new());
        while bytes.len() < PIECE
            && let Some(row) = rows.split_off_first()
        {
            self.digest.add(seed, row.as_bytes());
            bytes.extend_from_slice(row.as_bytes());
            count += 1;
        }
        let rows = Blob(bytes);
        encoded(record::ROWS, &Rows { table, count, rows })
    }

    /// The end of the file. Fails unless the rows match the digest of the state.
    pub(crate) fn finish(self, state: Digest) -> Result<Vec<u8>, StoreError> {
        let slot = self.checkpoint.slot;
        if self.digest != state {
            return Err(StoreError::differs(slot, self.digest, state));
        }
        let (rows, digest) = (state.rows, state.sum);
        encoded(record::FOOTER, &Footer { slot, rows, digest })
    }
}

fn encoded<T: Serialize>(kind: u16, value: &T) -> Result<Vec<u8>, StoreError> {
    encode(Path::new("the backup"), kind, value)
}

/// A newly formatted data directory that is given its first checkpoints.
pub(crate) struct Seed(Arc<SharedDir>);

impl Seed {
    /// Formats an empty directory for a cluster. Returns it and its nonce.
    pub(crate) async fn make(
        io: &Io,
        root: &Path,
        cluster: ClusterId,
        options: Options,
    ) -> Result<(Seed, u64), StoreError> {
        let identity = DataDir::make(io, root, FormatPurpose::Join(cluster), &options).await?;
        let shared = SharedDir {
            io: io.clone(),
            layout: Layout::new(root),
            options,
            cluster,
            metrics: Arc::default(),
        };
        Ok((Seed(Arc::new(shared)), identity.nonce))
    }

    pub(crate) fn checkpoint(&self, part: Part, slot: u64, tables: Vec<(String, u32)>) -> Writer {
        Writer::new(self.0.clone(), part, slot, tables)
    }
}

impl DataDir {
    /// The cluster of a formatted directory. Does not take its lock.
    ///
    /// # Errors
    /// Its identity cannot be read.
    pub async fn cluster_of(io: &Io, root: &Path) -> Result<ClusterId, StoreError> {
        let layout = Layout::new(root);
        Ok(layout.read_identity(io).await?.cluster)
    }
}
