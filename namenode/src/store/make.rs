//! Formats a data directory. This must be requested explicitly, because an empty directory may be the mount point of an
//! unmounted disk.

use super::record::{self, Founding, Identity, Segment};
use super::{Folder, Layout, Options, PARTITION, StoreError, encode, prepare};
use crate::planted::{Mistake, planted};
use boomfs_io::keyring::{AUTHORITY, CERTIFICATE};
use boomfs_io::{Io, Open};
use boomfs_wire::ClusterId;
use std::path::Path;

/// Why a data directory is being formatted.
#[derive(Clone, Copy, Debug)]
pub enum Purpose {
    /// To bootstrap a new cluster.
    Found(Founding),
    /// To join an existing cluster.
    Join(ClusterId),
}

impl Folder {
    /// Formats an empty or missing directory.
    ///
    /// # Errors
    /// The directory is already formatted, not empty or not writable.
    pub async fn make(
        io: &Io,
        root: &Path,
        purpose: Purpose,
        options: &Options,
    ) -> Result<Identity, StoreError> {
        let layout = Layout {
            root: root.to_owned(),
        };
        io.create_dir_all(root)
            .await
            .map_err(StoreError::io("create", root))?;
        if !io.exists(&layout.identity()).await {
            check_empty(io, &layout).await?;
        }
        let _lock = layout.hold(io).await?;
        if io.exists(&layout.identity()).await {
            return Err(made(io, &layout).await?);
        }
        create(io, &layout, purpose, options).await
    }

    /// Checks that [`Folder::make`] would accept the directory's contents.
    ///
    /// # Errors
    /// The directory is already formatted or not empty.
    pub async fn check_new(io: &Io, root: &Path) -> Result<(), StoreError> {
        let layout = Layout {
            root: root.to_owned(),
        };
        if io.exists(&layout.identity()).await {
            return Err(made(io, &layout).await?);
        }
        match io.exists(root).await {
            true => check_empty(io, &layout).await,
            false => Ok(()),
        }
    }

    /// Whether the directory is formatted.
    pub async fn is_made(io: &Io, root: &Path) -> bool {
        let layout = Layout {
            root: root.to_owned(),
        };
        io.exists(&layout.identity()).await
    }
}

/// The error for a directory that is already formatted.
async fn made(io: &Io, layout: &Layout) -> Result<StoreError, StoreError> {
    Ok(StoreError::Made {
        folder: layout.root.display().to_string(),
        cluster: layout.read_identity(io).await?.cluster,
    })
}

/// The error for a directory without an identity file.
pub(super) async fn unmade(io: &Io, layout: &Layout) -> StoreError {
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
async fn check_empty(io: &Io, layout: &Layout) -> Result<(), StoreError> {
    let root = &layout.root;
    let foreign = |why: String| StoreError::Foreign {
        folder: root.display().to_string(),
        why,
    };
    if io.exists(&root.join(super::backup::STAGE)).await {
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
            name if name.starts_with(super::backup::REPLACED) => {}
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

/// Writes the identity file last, so that its presence implies a complete directory.
async fn create(
    io: &Io,
    layout: &Layout,
    purpose: Purpose,
    options: &Options,
) -> Result<Identity, StoreError> {
    let (cluster, founding) = match purpose {
        Purpose::Found(founding) => (ClusterId((io.random_u64() >> 1).max(1)), Some(founding)),
        Purpose::Join(cluster) => (cluster, None),
    };
    for dir in layout.folders() {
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
    prepare(&file, &path, options.segment_bytes).await?;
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
    let nonce = match planted() {
        Some(Mistake::MadeAgainAs(nonce)) => nonce,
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
