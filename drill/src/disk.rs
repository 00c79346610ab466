//! A filesystem for one node, which can be filled or frozen without affecting other filesystems. Requires root.

use crate::tool;
use anyhow::{Context, Result, ensure};
use rustix::mount::{MountFlags, UnmountFlags, mount, unmount};
use std::ffi::CString;
use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::path::{Path, PathBuf};
use std::process::Command;

/// Base size in bytes, for two checkpoints and a few log segments.
const LEAST: u64 = 48 << 20;
/// Bytes that each preloaded file adds to two checkpoints.
const PER_FILE: u64 = 2 << 10;
/// Write sizes for filling the disk, largest first.
const PIECES: [usize; 2] = [1 << 20, 4 << 10];

/// The size of an ext4 image, which is a sparse file.
const IMAGE_BYTES: u64 = 16 << 30;

/// A filesystem, unmounted on drop.
#[derive(Debug)]
pub(crate) struct Disk {
    place: PathBuf,
}

impl Disk {
    /// Mounts a tmpfs sized for the metadata of `files` files.
    ///
    /// # Errors
    /// The caller is not root, or the mount fails.
    pub(crate) fn make(place: &Path, files: u64) -> Result<Disk> {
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

    /// Mounts a new ext4 image. Unlike a tmpfs, it can be frozen.
    ///
    /// # Errors
    /// The image cannot be created or mounted.
    pub(crate) fn make_ext4(place: &Path) -> Result<Disk> {
        let image = place.with_extension("img");
        fs::create_dir_all(place)
            .and_then(|()| File::create_new(&image)?.set_len(IMAGE_BYTES))
            .with_context(|| format!("cannot create {}", image.display()))?;
        let lazily = "lazy_itable_init=1,lazy_journal_init=1";
        tool::run(
            Command::new("mkfs.ext4")
                .args(["-q", "-E", lazily])
                .arg(&image),
        )?;
        tool::run(
            Command::new("mount")
                .args(["-o", "loop,noinit_itable"])
                .args([&image, place]),
        )?;
        Ok(Disk {
            place: place.to_owned(),
        })
    }

    /// The mount point.
    pub(crate) fn place(&self) -> &Path {
        &self.place
    }

    fn filler(&self) -> PathBuf {
        self.place.join("filler")
    }

    /// Consumes all free space with a filler file.
    ///
    /// # Errors
    /// A write fails with an error other than ENOSPC.
    pub(crate) fn fill(&self) -> Result<()> {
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
    pub(crate) fn free(&self) -> Result<()> {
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
