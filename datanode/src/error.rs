//! Why a DataNode does not start, or stops.

use std::io;
use std::path::{Path, PathBuf};

/// Why a DataNode does not start, or stopped.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Another process holds the data folder's lock.
    #[error(
        "data directory {path} is in use by another process; stop that process or choose another directory"
    )]
    InUse {
        /// The folder.
        path: PathBuf,
    },
    /// The folder holds something else.
    #[error(
        "data directory {path} contains {found} but no DataNode identity file; choose an empty directory or an existing DataNode data directory"
    )]
    Foreign {
        /// The folder.
        path: PathBuf,
        /// A name found in it.
        found: String,
    },
    /// The folder or a file in it was written by a newer program.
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
    /// A record cannot be trusted.
    #[error(
        "{path}: corrupt at byte {offset}: {reason}; nothing was changed; restore the file or start with an empty data directory"
    )]
    Corrupt {
        /// The file.
        path: PathBuf,
        /// Where in the file.
        offset: u64,
        /// What is wrong with it.
        reason: String,
    },
    /// The NameNode serves another cluster.
    #[error(
        "data directory {path} does not match the cluster of the NameNode at {namenode}: {reason}; check --data and --namenodes"
    )]
    OtherCluster {
        /// The folder.
        path: PathBuf,
        /// The NameNode's address.
        namenode: String,
        /// What the handshake said.
        reason: String,
    },
    /// A sync failed or the journal cannot be written: what is on the disk is no longer known.
    #[error(
        "data directory {path} is out of service: {reason}; check the disk, then restart the DataNode to recover from its journal and the other replicas"
    )]
    DiskFailed {
        /// The folder.
        path: PathBuf,
        /// What failed.
        reason: String,
    },
    /// The address cannot be listened on.
    #[error("DataNode: {0}; choose another address or stop the process that is using it")]
    Listen(io::Error),
    /// An operating system call failed.
    #[error("{path}: {what}: {source}")]
    Io {
        /// What was tried.
        what: &'static str,
        /// On which file or address.
        path: PathBuf,
        /// Why it failed.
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
