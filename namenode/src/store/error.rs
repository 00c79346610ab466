//! Errors of the data directory.

use boomfs_wire::ClusterId;
use overlog::Digest;
use std::io;
use std::path::Path;

/// Why a data directory cannot be opened or written.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// Another process has it open.
    #[error(
        "data directory {folder} is in use by another NameNode; stop that NameNode or use another directory"
    )]
    InUse { folder: String },
    /// Written by a newer release.
    #[error(
        "{file} has format {got}, but this release supports only formats up to {max}; use the release that wrote \
         it, or a newer one"
    )]
    NewerFormat {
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
        folder: String,
        /// The cluster it belongs to.
        cluster: ClusterId,
    },
    /// A record is corrupt.
    #[error("{file} is corrupt at byte {offset}: {why}; nothing was changed; {hint}")]
    Corrupt {
        file: String,
        /// Byte offset of the record.
        offset: u64,
        /// The failed check.
        why: String,
        hint: &'static str,
    },
    /// The rows of a new checkpoint do not match the engine's digest.
    #[error(
        "the checkpoint of slot {slot} has {rows} rows with digest {sum:016x}, but the state has {of_rows} rows \
         with digest {of_sum:016x}; the checkpoint was discarded and the log is intact; check this machine's memory \
         and report this error"
    )]
    Differs {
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
         this one (`boomfs namenode replace`); otherwise run `boomfs recover`"
    )]
    Missing {
        folder: String,
        /// The missing entries.
        why: String,
    },
    /// A system call failed.
    #[error("cannot {what} {file}: {source}")]
    Io {
        what: &'static str,
        file: String,
        source: io::Error,
    },
    /// A sync failed, so the disk's contents are unknown until they are read again.
    #[error(
        "cannot sync {file}: {source}; the NameNode is stopping because writes may have been lost; \
         check the disk, then restart"
    )]
    Sync { file: String, source: io::Error },
    /// A value is too large for a record.
    #[error("cannot encode a record of {file}: {why}")]
    Encode { file: String, why: String },
}

impl StoreError {
    /// Whether stored bytes are wrong or gone.
    pub(crate) fn is_damage(&self) -> bool {
        match self {
            StoreError::Corrupt { .. } | StoreError::Missing { .. } => true,
            StoreError::Io { source, .. } => {
                source.raw_os_error() == Some(crate::codec::errno::EIO)
            }
            _ => false,
        }
    }

    pub(crate) fn corrupt(file: &Path, offset: u64, why: impl Into<String>) -> StoreError {
        let hint = if file.extension().is_some_and(|e| e == "ckpt") {
            "recovery from the previous checkpoint and the log is not possible; if the cluster has other NameNodes, \
             replace this one (`boomfs namenode replace`); otherwise run `boomfs recover`, or restore a backup \
             (`boomfs restore`)"
        } else {
            "if the cluster has other NameNodes, replace this one (`boomfs namenode replace`); otherwise run \
             `boomfs recover`"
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

    /// Descriptors, memory or disk space ran out. The stored data is intact, and the step can be retried.
    pub(crate) fn is_shortage(&self) -> bool {
        matches!(self, StoreError::Io { source, .. } if boomfs_io::is_shortage(source))
    }
}
