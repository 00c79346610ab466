//! Fatal DataNode errors.

use std::io;
use std::path::{Path, PathBuf};

/// An error that prevents a DataNode from starting or continuing.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process has locked the data directory.
    #[error(
        "data directory {path} is in use by another process; stop that process or choose another directory"
    )]
    InUse {
        /// The data directory.
        path: PathBuf,
    },
    /// The directory is neither empty nor a DataNode's data directory.
    #[error(
        "data directory {path} contains {found} but no DataNode identity file; choose an empty directory or an existing DataNode data directory"
    )]
    Foreign {
        /// The data directory.
        path: PathBuf,
        /// An unexpected entry.
        found: String,
    },
    /// A newer release wrote the data directory or a file in it.
    #[error(
        "{path}: format {found} is newer than the latest supported format ({known}); upgrade boomfs"
    )]
    NewerFormat {
        /// The file.
        path: PathBuf,
        /// The format found.
        found: u64,
        /// The newest format known.
        known: u64,
    },
    /// A stored record is corrupt.
    #[error(
        "{path}: corrupt at byte {offset}: {reason}; nothing was changed; restore the file or start with an empty data directory"
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// The byte offset of the corruption.
        offset: u64,
        /// The check that failed.
        reason: String,
    },
    /// The NameNode serves another cluster.
    #[error(
        "data directory {path} does not match the cluster of the NameNode at {namenode}: {reason}; check --data and --namenodes"
    )]
    OtherCluster {
        /// The data directory.
        path: PathBuf,
        /// The NameNode's address.
        namenode: String,
        /// The mismatch found in the handshake.
        reason: String,
    },
    /// A sync or journal write failed, so the state on disk is unknown.
    #[error(
        "data directory {path} is out of service: {reason}; check the disk, then restart the DataNode to recover from its journal and the other replicas"
    )]
    DiskFailed {
        /// The data directory.
        path: PathBuf,
        /// The operation that failed, and its error.
        reason: String,
    },
    /// The listen address cannot be bound.
    #[error("DataNode: {0}; choose another address or stop the process that is using it")]
    Listen(io::Error),
    /// An operating system call failed.
    #[error("{path}: {what}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        /// The file or address.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
}

impl Error {
    /// Whether the disk is out of blocks, inodes or quota.
    pub(crate) fn is_full(&self) -> bool {
        matches!(self, Error::Io { source, .. } if boomfs_io::is_full(source))
    }

    /// Whether descriptors, memory or disk space ran out.
    pub(crate) fn is_shortage(&self) -> bool {
        matches!(self, Error::Io { source, .. } if boomfs_io::is_shortage(source))
    }

    /// Wraps an error of the operating system.
    pub(crate) fn io(what: &'static str, path: &Path) -> impl FnOnce(io::Error) -> Error {
        move |source| Error::Io {
            what,
            path: path.to_path_buf(),
            source,
        }
    }
}
