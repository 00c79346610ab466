//! Formats the data directory of a cluster's first NameNode.

use super::error::ServerError;
use super::rule_set::hash;
use crate::rules;
use crate::store::record::BootstrapSettings;
use crate::store::{DataDir, FormatPurpose, Options};
use boomfs_io::Io;
use boomfs_wire::ClusterId;
use std::path::Path;

/// Size of the first log segment in bytes. The configured size is not known until the NameNode starts.
pub(super) const FIRST_SEGMENT: u64 = 64 << 10;

/// Checks that a directory can be formatted.
///
/// # Errors
/// The directory is already formatted or not empty.
pub async fn check_new(io: &Io, data: &Path) -> Result<(), ServerError> {
    Ok(DataDir::check_new(io, data).await?)
}

/// Bootstraps a cluster by formatting the data directory of its first NameNode.
///
/// # Errors
/// The directory is already formatted, not empty or not writable.
pub async fn format(
    io: &Io,
    data: &Path,
    founding: BootstrapSettings,
) -> Result<ClusterId, ServerError> {
    let options = Options {
        segment_bytes: FIRST_SEGMENT,
        rules: hash(&rules::text()),
    };
    let made = DataDir::make(io, data, FormatPurpose::Found(founding), &options).await?;
    Ok(made.cluster)
}
