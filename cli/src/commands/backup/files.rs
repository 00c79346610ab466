//! Which file a backup goes to, what it may replace, and the temporary file in which it is written.

use anyhow::{Context, ensure};
use boomfs_client::{ClusterId, Partition};
use boomfs_io::Io;
use boomfs_namenode::store::backup::{BackupError, Header};
use std::fs::File;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tempfile::NamedTempFile;

/// The prefix of temporary files. Their writer holds a lock on them.
const PARTIAL: &str = ".boomfs-partial-";
/// By this age, the writer of a file that is still empty has taken its lock.
const LOCKED_BY: Duration = Duration::from_secs(60);

/// The group of NameNodes whose backup a file is. `None` if it is missing or not a backup.
async fn source(io: &Io, file: &Path) -> anyhow::Result<Option<ClusterId>> {
    if !file.is_file() {
        return Ok(None);
    }
    match Header::read(io, file).await {
        Ok(header) => Ok(Some(header.cluster)),
        Err(BackupError::Invalid { .. }) => Ok(None),
        Err(why) => Err(why).with_context(|| format!("cannot replace {}", file.display())),
    }
}

/// FILE.N for partition N. A backup of that partition alone goes to FILE, unless that is the root partition's.
pub(crate) async fn name(
    io: &Io,
    file: &Path,
    partition: &Partition,
    root: ClusterId,
    is_alone: bool,
) -> anyhow::Result<PathBuf> {
    let mut name = file.to_owned().into_os_string();
    if partition.number != 0 && (!is_alone || source(io, file).await? == Some(root)) {
        name.push(format!(".{}", partition.number));
    }
    Ok(name.into())
}

/// Checks that `file` is missing, or is a regular file and `force` is set.
pub(crate) fn check_free(file: &Path, force: bool) -> anyhow::Result<()> {
    let shown = file.display();
    let Ok(there) = file.symlink_metadata() else {
        return Ok(());
    };
    ensure!(
        there.is_file(),
        "{shown} is not a regular file; choose another name"
    );
    ensure!(
        force,
        "{shown} exists; choose another name, or use --force to replace it"
    );
    Ok(())
}

/// Checks that the backup of `partition` may be written to `file`.
pub(crate) async fn check(
    io: &Io,
    file: &Path,
    partition: &Partition,
    force: bool,
) -> anyhow::Result<()> {
    check_free(file, force)?;
    let shown = file.display();
    let other = source(io, file).await?.unwrap_or(partition.cluster);
    ensure!(
        other == partition.cluster,
        "{shown} is the backup of another cluster or partition ({:016x}, not {:016x}); choose another name, or remove it first",
        other.0,
        partition.cluster.0
    );
    Ok(())
}

/// A temporary file with mode 0600. Those that killed backups have left in `dir` are removed.
pub(crate) fn temporary(dir: &Path) -> std::io::Result<NamedTempFile> {
    for entry in std::fs::read_dir(dir).into_iter().flatten().flatten() {
        if entry.file_name().to_string_lossy().starts_with(PARTIAL) {
            // It may be another user's.
            let _ = remove_abandoned(&entry);
        }
    }
    let file = NamedTempFile::with_prefix_in(PARTIAL, dir)?;
    // On a filesystem without locks, nothing is removed either.
    let _ = file.as_file().try_lock();
    Ok(file)
}

fn remove_abandoned(entry: &std::fs::DirEntry) -> std::io::Result<()> {
    let about = entry.metadata()?;
    let is_old = about.modified()?.elapsed().is_ok_and(|age| age > LOCKED_BY);
    if about.is_file() && (about.len() > 0 || is_old) {
        File::open(entry.path())?.try_lock()?;
        std::fs::remove_file(entry.path())?;
    }
    Ok(())
}
