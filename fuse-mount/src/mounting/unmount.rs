//! Unmounting and remounting, from any process.

use crate::Error;
use crate::mounting::attach::Placement;
use crate::mounting::flags::{self, Flags};
use crate::mounting::flush;
use crate::mounting::mountinfo;
use crate::mounting::options::{Options, mount_flags};
use crate::mounting::preflight::{self, BLOCK_FSTYPE, FSTYPE, detach};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};
use std::io;
use std::path::{Path, PathBuf};

/// Unmounts, lazily if the mount is busy. Does nothing if it is already gone.
pub(crate) fn leave(path: &Path, placement: &Placement, has_ended: bool) -> io::Result<()> {
    if let (Some(device), Ok(entry)) = (&placement.device, mountinfo::mounted_at(path))
        && entry.is_none_or(|entry| entry.device != *device)
    {
        return Ok(());
    }
    // A later mount can have the device number of one that has ended.
    if has_ended && !preflight::is_dead(path) {
        return Ok(());
    }
    match detach(path, UnmountFlags::empty()) {
        Err(why) if is(&why, Errno::BUSY) => detach(path, UnmountFlags::DETACH),
        Err(why) if is(&why, Errno::INVAL) => Ok(()),
        left => left,
    }?;
    remove_uncovered(path, placement);
    Ok(())
}

/// After an unmount, removes the dead mounts that had to stay beneath this one.
pub(crate) fn remove_uncovered(path: &Path, placement: &Placement) {
    let is_other = || {
        let top = mountinfo::mounted_at(path).ok().flatten();
        top.is_some_and(|top| Some(top.device) != placement.device)
    };
    while placement.covers_dead && is_other() && preflight::is_dead(path) {
        if detach(path, UnmountFlags::DETACH).is_err() {
            return;
        }
    }
}

fn is(error: &io::Error, number: Errno) -> bool {
    error.raw_os_error() == Some(number.raw_os_error())
}

/// Unmounts a boomfs mount of any process, including a stale one, and waits until its closed files are stored.
///
/// # Errors
/// [`Error::NotMounted`], [`Error::NotOurs`], [`Error::InUse`], [`Error::Unmount`].
pub fn unmount(mountpoint: &Path) -> Result<(), Error> {
    unmount_with(mountpoint, UnmountFlags::empty())
}

/// Like [`unmount`], but detaches a busy mount immediately. The mount ends when its last user does.
///
/// # Errors
/// As [`unmount`], without [`Error::InUse`].
pub fn unmount_lazy(mountpoint: &Path) -> Result<(), Error> {
    unmount_with(mountpoint, UnmountFlags::DETACH)
}

/// Aborts the requests of a mount that hangs and unmounts it without waiting; if `lazy`, even while it is in use.
///
/// # Errors
/// As [`unmount`].
pub fn unmount_force(mountpoint: &Path, lazy: bool) -> Result<(), Error> {
    let mut flags = UnmountFlags::FORCE;
    flags.set(UnmountFlags::DETACH, lazy);
    unmount_with(mountpoint, flags)
}

/// Applies the `read_only`, `exec`, `dev`, `suid` and `sync` options to an existing mount.
///
/// # Errors
/// [`Error::NotMounted`], [`Error::NotOurs`], [`Error::Remount`].
pub fn remount(mountpoint: &Path, options: &Options) -> Result<(), Error> {
    let named = MountFlags::NODEV
        | MountFlags::NOSUID
        | MountFlags::NOEXEC
        | MountFlags::RDONLY
        | MountFlags::SYNCHRONOUS;
    remount_flags(mountpoint, &Flags::new(named, mount_flags(options)))
}

/// Changes the named flags of a mount and keeps the others. If it becomes read-only, waits until closed files are
/// stored.
///
/// # Errors
/// As [`remount`].
pub fn remount_flags(mountpoint: &Path, flags: &Flags) -> Result<(), Error> {
    let fail = |why| Error::Remount {
        path: mountpoint.to_path_buf(),
        why,
    };
    let path = check_boomfs_mount(mountpoint, fail)?;
    let before = flags::shown(&mountinfo::options_at(&path).map_err(fail)?);
    let after = flags.apply(before);
    if (before ^ after).contains(MountFlags::DIRSYNC) {
        return Err(fail(io::Error::other(
            "Linux does not change dirsync on a remount; unmount and mount again",
        )));
    }
    rustix::mount::mount_remount(&path, after, "").map_err(|why| fail(why.into()))?;
    if after.contains(MountFlags::RDONLY) {
        flush::flush(&path).map_err(fail)?;
    }
    Ok(())
}

/// The device number and the owner's UID of a boomfs mount. This makes no request to the mount.
///
/// # Errors
/// [`Error::NotMounted`], [`Error::NotOurs`], [`Error::Restart`].
pub fn identify(mountpoint: &Path) -> Result<(String, u32), Error> {
    let fail = |why| Error::Restart {
        path: mountpoint.to_path_buf(),
        why,
    };
    let path = check_boomfs_mount(mountpoint, fail)?;
    let options = mountinfo::options_at(&path).map_err(fail)?;
    let owner = options
        .split(',')
        .find_map(|option| option.strip_prefix("user_id=")?.parse().ok());
    let entry = mountinfo::mounted_at(&path).map_err(fail)?;
    entry
        .map(|entry| entry.device)
        .zip(owner)
        .ok_or_else(|| Error::NotMounted(mountpoint.to_path_buf()))
}

fn unmount_with(mountpoint: &Path, flags: UnmountFlags) -> Result<(), Error> {
    let fail = |why| Error::Unmount {
        path: mountpoint.to_path_buf(),
        why,
    };
    let path = check_boomfs_mount(mountpoint, fail)?;
    let detached = if flags.contains(UnmountFlags::FORCE) {
        detach(&path, flags)
    } else {
        flush::around(&path, || detach(&path, flags))
    };
    match detached {
        Err(why) if is(&why, Errno::BUSY) => Err(Error::InUse(mountpoint.to_path_buf())),
        result => result.map_err(fail),
    }
}

/// Checks that the path is a boomfs mount point and returns its canonical form.
fn check_boomfs_mount(
    mountpoint: &Path,
    fail: impl Fn(io::Error) -> Error,
) -> Result<PathBuf, Error> {
    let path = preflight::canonical_parent(mountpoint).map_err(|why| match why.kind() {
        io::ErrorKind::NotFound => Error::NotMounted(mountpoint.to_path_buf()),
        _ => fail(why),
    })?;
    let Some(entry) = mountinfo::mounted_at(&path).map_err(&fail)? else {
        return Err(Error::NotMounted(mountpoint.to_path_buf()));
    };
    if ![FSTYPE, BLOCK_FSTYPE].contains(&entry.fstype.as_str()) {
        return Err(Error::NotOurs {
            path: mountpoint.to_path_buf(),
            fstype: entry.fstype,
        });
    }
    Ok(path)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_boomfs_is_unmounted() {
        let dir = tempfile::tempdir().unwrap();
        std::assert_matches!(unmount(dir.path()), Err(Error::NotMounted(_)));
        std::assert_matches!(
            unmount(&dir.path().join("missing")),
            Err(Error::NotMounted(_))
        );
        assert!(remount(dir.path(), &Options::default()).is_err());
        std::assert_matches!(unmount(Path::new("/proc")), Err(Error::NotOurs { .. }));
    }
}
