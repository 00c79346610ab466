//! Upgrades a data directory from an earlier format.

use super::DataDir;
use super::error::StoreError;
use super::layout::{Layout, Part, SharedDir, numbered};
use super::record::{self, encode_as};
use boomfs_io::Io;
use boomfs_io::keyring::{AUTHORITY, CERTIFICATE};
use std::path::{Path, PathBuf};

const WITHOUT_CERTIFICATES: u16 = 2;
/// An empty file that records that the directory had that format.
const MARKER: &str = "predates-certificates";

impl Layout {
    async fn format(&self, io: &Io) -> Result<Option<u16>, StoreError> {
        let file = self.identity();
        let stored = io.read_file(&file).await;
        Ok(record::format_of(
            &stored.map_err(StoreError::io("read", &file))?,
        ))
    }

    /// Marks the directory with a format, unless it has a newer one. This must precede the first record that an earlier
    /// release cannot read: that release then refuses the directory, instead of truncating the record as a torn write.
    pub(super) async fn raise_format(&self, io: &Io, format: u16) -> Result<(), StoreError> {
        let write = async |file: &Path, bytes: &[u8]| {
            let written = io.replace_small(file, bytes).await;
            written.map_err(StoreError::io("write", file))
        };
        match self.format(io).await? {
            Some(stored) if stored > format => return Ok(()),
            // Above the base format, an equal one is rewritten: it may stem from an attempt whose sync failed.
            Some(stored) if stored == format && format == record::BASE_FORMAT => return Ok(()),
            Some(WITHOUT_CERTIFICATES) => write(&self.root.join(MARKER), &[]).await?,
            _ => {}
        }
        let (file, identity) = (self.identity(), self.read_identity(io).await?);
        write(
            &file,
            &encode_as(&file, record::IDENTITY, format, &identity)?,
        )
        .await
    }
}

impl SharedDir {
    /// Marks the directory durably, so that releases without this rule level refuse it.
    ///
    /// # Errors
    /// The identity file cannot be read or written.
    pub(crate) async fn require_level(&self, level: u16) -> Result<(), StoreError> {
        let format = record::format_of_level(level);
        self.layout.raise_format(&self.io, format).await
    }
}

impl DataDir {
    /// Copies the newest checkpoint among a cluster's stopped NameNodes into those that still have format 2. Columns
    /// added since then are padded in a checkpoint but computed in a replay, so the NameNodes reach the same digest
    /// only if they all replay the same slots.
    ///
    /// # Errors
    /// A directory is in use, or cannot be read or written.
    pub async fn align_checkpoints(io: &Io, roots: &[PathBuf]) -> Result<(), StoreError> {
        let mut all = Vec::new();
        for root in roots {
            if DataDir::is_made(io, root).await {
                let layout = Layout { root: root.clone() };
                let lock = layout.acquire_lock(io).await?;
                let slots = numbered(io, &layout.checkpoints(Part::State), "ckpt").await?;
                all.push((slots.last().copied().unwrap_or(0), layout, lock));
            }
        }
        let Some((newest, source, _)) = all.iter().max_by_key(|(slot, ..)| slot) else {
            return Ok(());
        };
        for (slot, target, _) in &all {
            if slot < newest && target.format(io).await? == Some(WITHOUT_CERTIFICATES) {
                let [from, to] = [source, target].map(|dir| dir.checkpoint(Part::State, *newest));
                let bytes = io
                    .read_file(&from)
                    .await
                    .map_err(StoreError::io("read", &from))?;
                io.write_atomic(&to, &bytes)
                    .await
                    .map_err(StoreError::io("write", &to))?;
            }
        }
        Ok(())
    }

    /// Whether a release without certificates created this data directory, so that its cluster has always been open.
    ///
    /// # Errors
    /// Its identity cannot be read.
    pub async fn predates_certificates(io: &Io, root: &Path) -> Result<bool, StoreError> {
        let has = async |name| io.exists(&root.join(name)).await;
        if !DataDir::is_made(io, root).await || has(AUTHORITY).await || has(CERTIFICATE).await {
            return Ok(false);
        }
        let layout = Layout::new(root);
        Ok(has(MARKER).await || layout.format(io).await? == Some(WITHOUT_CERTIFICATES))
    }
}
