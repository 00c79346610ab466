//! A small tmpfs per NameNode, which can be filled without affecting other filesystems. Requires root.

use anyhow::{Context, Result, ensure};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};

/// Base size in bytes, for two checkpoints and a few log segments.
const LEAST: u64 = 48 << 20;
/// Bytes that each preloaded file adds to two checkpoints.
const PER_FILE: u64 = 2 << 10;
/// Write sizes for filling the disk, largest first.
const PIECES: [usize; 2] = [1 << 20, 4 << 10];

/// A tmpfs, unmounted on drop.
#[derive(Debug)]
pub struct Disk {
    place: PathBuf,
}

impl Disk {
    /// Mounts a tmpfs sized for the metadata of `files` files.
    ///
    /// # Errors
    /// The caller is not root, or the mount fails.
    pub fn make(place: &Path, files: u64) -> Result<Disk> {
        ensure!(
            rustix::process::geteuid().is_root(),
            "disk-full faults mount a tmpfs for each NameNode; run the drill as root"
        );
        fs::create_dir_all(place).with_context(|| format!("cannot create {}", place.display()))?;
        let options = CString::new(format!("size={}", LEAST + files * PER_FILE))?;
        mount(
            "boomfs-drill",
            place,
            "tmpfs",
            MountFlags::empty(),
            options.as_c_str(),
        )
        .with_context(|| format!("cannot mount a tmpfs on {}", place.display()))?;
        Ok(Disk {
            place: place.to_owned(),
        })
    }

    /// The mount point.
    pub fn place(&self) -> &Path {
        &self.place
    }

    fn filler(&self) -> PathBuf {
        self.place.join("filler")
    }

    /// Consumes all free space with a filler file.
    ///
    /// # Errors
    /// A write fails with an error other than ENOSPC.
    pub fn fill(&self) -> Result<()> {
        let path = self.filler();
        let what = || format!("cannot fill {}", path.display());
        let mut file = File::options()
            .create(true)
            .append(true)
            .open(&path)
            .with_context(what)?;
        for size in PIECES {
            let piece = vec![0; size];
            loop {
                match file.write_all(&piece) {
                    Ok(()) => {}
                    Err(e) if e.kind() == ErrorKind::StorageFull => break,
                    Err(e) => return Err(e).with_context(what),
                }
            }
        }
        Ok(())
    }

    /// Removes the filler file.
    ///
    /// # Errors
    /// The file cannot be removed.
    pub fn free(&self) -> Result<()> {
        let path = self.filler();
        fs::remove_file(&path).with_context(|| format!("cannot remove {}", path.display()))
    }
}

impl Drop for Disk {
    fn drop(&mut self) {
        // Detach lazily, because a process may still be exiting.
        let _ = unmount(&self.place, UnmountFlags::DETACH);
        let _ = fs::remove_dir(&self.place);
    }
}
