//! The identity and ballot files of a data directory.

use super::layout::Paths;
use crate::error::Error;
use boomfs_io::Io;
use boomfs_io::keyring::CERTIFICATE;
use boomfs_wire::frame::{FrameError, decode_record, encode_record};
use boomfs_wire::{ClusterId, NodeId};
use serde::{Deserialize, Serialize};
use std::path::Path;

/// The latest supported data directory format.
pub const FORMAT: u64 = 3;
/// The format of a new directory, which every release opens. It has no segments.
pub(super) const BASE_FORMAT: u64 = 1;

const IDENTITY_KIND: u16 = 0x200;
const BALLOT_KIND: u16 = 0x201;
const VERSION: u16 = 1;

/// The cluster and node that own a data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Identity {
    /// The format version of the data directory.
    pub format: u64,
    /// Assigned at the first registration; 0 until then.
    pub cluster: ClusterId,
    /// Assigned at the first registration; 0 until then.
    pub node: NodeId,
    /// Counts the starts.
    pub incarnation: u64,
    /// Chosen at random when the directory was initialized.
    pub nonce: u64,
}

impl Identity {
    pub(crate) fn has_segments(&self) -> bool {
        self.format > BASE_FORMAT
    }

    pub(crate) fn has_overlays(&self) -> bool {
        self.format >= 3
    }
}

fn corrupt(path: &Path, error: &FrameError) -> Error {
    if let FrameError::UnknownVersion { got, max, .. } = error
        && got > max
    {
        return Error::NewerFormat {
            path: path.to_path_buf(),
            found: u64::from(*got),
            known: u64::from(*max),
        };
    }
    Error::Corrupt {
        path: path.to_path_buf(),
        offset: 0,
        reason: error.to_string(),
    }
}

/// Reads the identity without modifying anything; `None` for a new directory.
pub(crate) async fn load(io: &Io, names: &Paths) -> Result<Option<Identity>, Error> {
    let path = names.identity();
    if !io.exists(&path).await {
        let items = io.read_dir(names.root()).await;
        let items = items.map_err(Error::io("cannot list the data directory", names.root()))?;
        let ours = ["lock", "lost+found", "identity.tmp", "class", CERTIFICATE];
        // Allow a partially written certificate too.
        let is_ours = |name: &str| ours.contains(&name) || name.ends_with(".pem.tmp");
        return match items.into_iter().find(|i| !is_ours(&i.name)) {
            None => Ok(None),
            Some(item) => Err(Error::Foreign {
                path: names.root().to_path_buf(),
                found: item.name,
            }),
        };
    }
    let bytes = io.read_file(&path).await;
    let bytes = bytes.map_err(Error::io("cannot read the identity file", &path))?;
    let found: Identity =
        decode_record(IDENTITY_KIND, VERSION, &bytes).map_err(|e| corrupt(&path, &e))?;
    if found.format > FORMAT {
        return Err(Error::NewerFormat {
            path,
            found: found.format,
            known: FORMAT,
        });
    }
    Ok(Some(found))
}

/// The cluster of the DataNode in a data directory, or `None` if it has not joined one. Changes nothing.
///
/// # Errors
/// The directory is not a DataNode's, or its identity cannot be read.
pub async fn cluster_of(io: &Io, data: &Path) -> Result<Option<ClusterId>, Error> {
    let identity = load(io, &Paths::new(data)).await?;
    Ok(identity.map(|found| found.cluster).filter(|id| id.0 != 0))
}

/// Writes the identity durably.
pub(crate) async fn save(io: &Io, names: &Paths, identity: &Identity) -> Result<(), Error> {
    let path = names.identity();
    let bytes = encode_record(IDENTITY_KIND, VERSION, identity).map_err(|e| corrupt(&path, &e))?;
    let written = io.replace_small(&path, &bytes).await;
    written.map_err(Error::io("cannot write the identity file", &path))
}

/// Reads the highest ballot accepted, or 0 if there is none.
pub(crate) async fn load_ballot(io: &Io, names: &Paths, partition: u32) -> Result<u64, Error> {
    let path = names.ballot(partition);
    if !io.exists(&path).await {
        return Ok(0);
    }
    let bytes = io.read_file(&path).await;
    let bytes = bytes.map_err(Error::io("cannot read the ballot file", &path))?;
    decode_record(BALLOT_KIND, VERSION, &bytes).map_err(|e| corrupt(&path, &e))
}

/// Persists the highest ballot accepted.
pub(crate) async fn save_ballot(
    io: &Io,
    names: &Paths,
    partition: u32,
    ballot: u64,
) -> Result<(), Error> {
    let path = names.ballot(partition);
    let bytes = encode_record(BALLOT_KIND, VERSION, &ballot).map_err(|e| corrupt(&path, &e))?;
    let written = io.replace_small(&path, &bytes).await;
    written.map_err(Error::io("cannot write the ballot file", &path))
}
