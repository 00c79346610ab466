//! Checks before mounting, which give clearer errors than mount(2).
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::Error;
use crate::mounting::mountinfo;
use rustix::io::Errno;
use rustix::mount::UnmountFlags;
use std::io;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// Type of our mounts in `/proc/self/mountinfo`.
pub(crate) const FSTYPE: &str = "fuse.boomfs";
/// The type of a mount on a loop device (see `syncfs`).
pub(crate) const BLOCK_FSTYPE: &str = "fuseblk.boomfs";

/// The places where boomfs is mounted on this machine.
///
/// # Errors
/// `/proc` cannot be read.
pub fn mount_points() -> io::Result<Vec<PathBuf>> {
    let mounts = mountinfo::all()?.into_iter();
    let own = mounts.filter(|mount| [FSTYPE, BLOCK_FSTYPE].contains(&mount.fstype.as_str()));
    Ok(own.map(|mount| mount.mountpoint).collect())
}

/// Validates a mount point and returns its canonical path. A stale FUSE mount stays there until it is replaced.
///
/// # Errors
/// [`Error::Missing`], [`Error::NotADirectory`], [`Error::Busy`], [`Error::Unreachable`],
/// [`Error::NoFuse`], [`Error::NoHelper`].
pub fn check(mountpoint: &Path) -> Result<PathBuf, Error> {
    check_device()?;
    if is_dead(mountpoint) {
        let path = canonical_parent(mountpoint).map_err(|error| explain(mountpoint, error))?;
        return match mountinfo::mounted_at(&path) {
            Ok(None) => Err(explain(mountpoint, Errno::NOTCONN.into())),
            _ => Ok(path),
        };
    }
    let meta = std::fs::metadata(mountpoint).map_err(|error| explain(mountpoint, error))?;
    if !meta.is_dir() {
        return Err(Error::NotADirectory(mountpoint.to_path_buf()));
    }
    let path = mountpoint
        .canonicalize()
        .map_err(|error| explain(mountpoint, error))?;
    match mountinfo::mounted_at(&path) {
        Ok(Some(entry)) => Err(Error::Busy {
            path,
            fstype: entry.fstype,
            source_name: entry.source,
        }),
        Ok(None) => Ok(path),
        // Without /proc, leave the check to mount(2).
        Err(_) => Ok(path),
    }
}

fn explain(path: &Path, why: io::Error) -> Error {
    match why.kind() {
        io::ErrorKind::NotFound => Error::Missing(path.to_path_buf()),
        io::ErrorKind::NotADirectory => Error::NotADirectory(path.to_path_buf()),
        _ => Error::Unreachable {
            path: path.to_path_buf(),
            why,
        },
    }
}

pub(crate) fn open_device() -> io::Result<std::fs::File> {
    std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/fuse")
}

fn check_device() -> Result<(), Error> {
    open_device().map_err(|why| Error::NoFuse { why })?;
    if !is_root() && helper().is_none() {
        return Err(Error::NoHelper {
            uid: rustix::process::geteuid().as_raw(),
        });
    }
    Ok(())
}

pub(crate) fn is_root() -> bool {
    rustix::process::geteuid().is_root()
}

pub(crate) fn may_allow_other() -> bool {
    is_root() || std::fs::read_to_string("/etc/fuse.conf").is_ok_and(|text| allows_other(&text))
}

/// Whether the text of `/etc/fuse.conf` enables `user_allow_other`.
fn allows_other(conf: &str) -> bool {
    let mut lines = conf.lines().filter_map(|line| line.split('#').next());
    lines.any(|line| line.trim() == "user_allow_other")
}

/// Finds `fusermount3`, or the older `fusermount`. `FUSERMOUNT_PATH` overrides the search.
pub(crate) fn helper() -> Option<PathBuf> {
    if let Some(path) = std::env::var_os("FUSERMOUNT_PATH") {
        return Some(PathBuf::from(path));
    }
    let path = std::env::var_os("PATH").unwrap_or_default();
    let folders: Vec<PathBuf> = std::env::split_paths(&path)
        .chain([PathBuf::from("/bin"), PathBuf::from("/sbin")])
        .collect();
    ["fusermount3", "fusermount"]
        .iter()
        .flat_map(|name| folders.iter().map(move |dir| dir.join(name)))
        .find(|candidate| candidate.is_file())
}

/// A mount whose process has exited fails with ENOTCONN. Unlike stat, statfs is never answered from a cache.
pub(crate) fn is_dead(mountpoint: &Path) -> bool {
    matches!(
        rustix::fs::statfs(mountpoint),
        Err(Errno::NOTCONN | Errno::CONNABORTED)
    )
}

/// Canonicalizes a path. If the last component is inaccessible, as on a stale mount, resolves only its parent.
pub(crate) fn canonical_parent(path: &Path) -> io::Result<PathBuf> {
    if let Ok(path) = path.canonicalize() {
        return Ok(path);
    }
    let (Some(parent), Some(name)) = (path.parent(), path.file_name()) else {
        return path.canonicalize();
    };
    let parent = if parent.as_os_str().is_empty() {
        Path::new(".")
    } else {
        parent
    };
    Ok(parent.canonicalize()?.join(name))
}

/// Unmounts as root, or through the helper.
pub(crate) fn detach(path: &Path, flags: UnmountFlags) -> io::Result<()> {
    match rustix::mount::unmount(path, flags) {
        Err(Errno::PERM) if !is_root() => match helper() {
            Some(helper) => detach_by_helper(&helper, path, flags),
            None => Err(io::Error::new(
                io::ErrorKind::NotFound,
                "fusermount3 was not found; install the fuse3 package or run as root",
            )),
        },
        result => Ok(result?),
    }
}

fn detach_by_helper(helper: &Path, path: &Path, flags: UnmountFlags) -> io::Result<()> {
    let mut command = Command::new(helper);
    // No -q: the message is the only way to recognize EBUSY.
    command.arg("-u");
    if flags.contains(UnmountFlags::DETACH) {
        command.arg("-z");
    }
    let output = command.arg("--").arg(path).stdin(Stdio::null()).output()?;
    if output.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&output.stderr).trim().to_string();
    if said.contains("busy") {
        return Err(Errno::BUSY.into());
    }
    Err(io::Error::other(if said.is_empty() {
        "fusermount3 failed without an error message".to_string()
    } else {
        said
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_or_non_directory_mount_point_is_reported() {
        let dir = tempfile::tempdir().unwrap();
        let missing = dir.path().join("missing");
        let file = dir.path().join("file");
        std::fs::write(&file, b"x").unwrap();
        let missing_error = explain(&missing, std::fs::metadata(&missing).unwrap_err());
        assert!(
            matches!(&missing_error, Error::Missing(path) if *path == missing),
            "{missing_error}"
        );
        let below_file = explain(
            &file.join("x"),
            std::fs::metadata(file.join("x")).unwrap_err(),
        );
        assert!(
            matches!(below_file, Error::NotADirectory(_)),
            "{below_file}"
        );
    }

    #[test]
    fn allow_other_follows_fuse_conf() {
        assert!(allows_other("mount_max = 9\n user_allow_other # all\n"));
        assert!(!allows_other("#user_allow_other\nmount_max = 9\n"));
        assert!(!allows_other(""));
    }

    #[test]
    fn root_directory_is_busy() {
        let error = check(Path::new("/")).unwrap_err();
        assert!(
            matches!(
                &error,
                Error::Busy { .. } | Error::NoFuse { .. } | Error::NoHelper { .. }
            ),
            "{error}"
        );
    }

    /// The shell stands in for the helper: it takes `-u`, too, and runs the file that it is given.
    #[test]
    fn unmount_helper_reports_busy_mount() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("mnt");
        let script = "echo failed to unmount $0: Device or resource busy >&2; exit 1";
        std::fs::write(&path, script).unwrap();
        let left = detach_by_helper(Path::new("/bin/sh"), &path, UnmountFlags::empty());
        let number = left.unwrap_err().raw_os_error();
        assert_eq!(number, Some(Errno::BUSY.raw_os_error()));
    }

    #[test]
    fn a_relative_name_has_a_parent() {
        let here = std::env::current_dir().unwrap().canonicalize().unwrap();
        assert_eq!(
            canonical_parent(Path::new("not-there")).unwrap(),
            here.join("not-there")
        );
    }
}
