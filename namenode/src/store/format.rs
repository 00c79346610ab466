//! Formats a data directory. This must be requested explicitly, because an empty directory may be the mount point of an
//! unmounted disk.

use super::DataDir;
use super::error::StoreError;
use super::layout::{Layout, Options, check_empty, preallocate};
use super::record::{self, BootstrapSettings, Identity, Segment, encode};
use crate::mutant::{Mutant, active_mutant};
use boomfs_io::{Io, Open};
use boomfs_wire::ClusterId;
use std::path::Path;

/// Why a data directory is being formatted.
#[derive(Clone, Copy, Debug)]
pub enum FormatPurpose {
    /// To bootstrap a new cluster.
    Found(BootstrapSettings),
    /// To join an existing cluster.
    Join(ClusterId),
}

impl DataDir {
    /// Formats an empty or missing directory.
    ///
    /// # Errors
    /// The directory is already formatted, not empty or not writable.
    pub async fn make(
        io: &Io,
        root: &Path,
        purpose: FormatPurpose,
        options: &Options,
    ) -> Result<Identity, StoreError> {
        let layout = Layout::new(root);
        io.create_dir_all(root)
            .await
            .map_err(StoreError::io("create", root))?;
        if !io.exists(&layout.identity()).await {
            check_empty(io, &layout).await?;
        }
        let _lock = layout.acquire_lock(io).await?;
        if io.exists(&layout.identity()).await {
            return Err(formatted_error(io, &layout).await?);
        }
        create(io, &layout, purpose, options).await
    }

    /// Checks that [`DataDir::make`] would accept the directory's contents.
    ///
    /// # Errors
    /// The directory is already formatted or not empty.
    pub async fn check_new(io: &Io, root: &Path) -> Result<(), StoreError> {
        let layout = Layout::new(root);
        if io.exists(&layout.identity()).await {
            return Err(formatted_error(io, &layout).await?);
        }
        match io.exists(root).await {
            true => check_empty(io, &layout).await,
            false => Ok(()),
        }
    }

    /// Whether the directory is formatted.
    pub async fn is_made(io: &Io, root: &Path) -> bool {
        let layout = Layout::new(root);
        io.exists(&layout.identity()).await
    }
}

async fn formatted_error(io: &Io, layout: &Layout) -> Result<StoreError, StoreError> {
    Ok(StoreError::Made {
        folder: layout.root.display().to_string(),
        cluster: layout.read_identity(io).await?.cluster,
    })
}

/// Writes the identity file last, so that its presence implies a complete directory.
async fn create(
    io: &Io,
    layout: &Layout,
    purpose: FormatPurpose,
    options: &Options,
) -> Result<Identity, StoreError> {
    let (cluster, founding) = match purpose {
        FormatPurpose::Found(founding) => {
            (ClusterId((io.random_u64() >> 1).max(1)), Some(founding))
        }
        FormatPurpose::Join(cluster) => (cluster, None),
    };
    for dir in layout.subdirectories() {
        io.create_dir_all(&dir)
            .await
            .map_err(StoreError::io("create", &dir))?;
    }
    let path = layout.segment(1);
    let how = Open {
        truncate: true,
        ..Open::write_create()
    };
    let file = io
        .open(&path, how)
        .await
        .map_err(StoreError::io("create", &path))?;
    preallocate(&file, &path, options.segment_bytes).await?;
    let header = encode(
        &path,
        record::SEGMENT,
        &Segment {
            cluster,
            first: 1,
            rules: options.rules,
        },
    )?;
    file.write_at(0, header)
        .await
        .map_err(StoreError::io("write", &path))?;
    file.sync_data().await.map_err(StoreError::sync(&path))?;
    io.sync_dir(&layout.log())
        .await
        .map_err(StoreError::sync(&layout.log()))?;
    let nonce = match active_mutant() {
        Some(Mutant::MadeAgainAs(nonce)) => nonce,
        // The nonce equals the certificate ID.
        _ => io.number().unwrap_or_else(|| (io.random_u64() >> 1).max(1)),
    };
    let identity = Identity {
        cluster,
        created_ns: io.now_ns(),
        nonce,
        founding,
    };
    let bytes = encode(&layout.identity(), record::IDENTITY, &identity)?;
    io.write_atomic(&layout.identity(), &bytes)
        .await
        .map_err(StoreError::io("write", &layout.identity()))?;
    Ok(identity)
}
