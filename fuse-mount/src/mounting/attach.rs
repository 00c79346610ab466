//! Opens a FUSE connection and mounts it.
//!
//! **Invariant:** when root replaces a dead mount, the path never leads to the directory beneath it. Programs would
//! write there, and the new mount would hide their files.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::Error;
use crate::mounting::flags::Flags;
use crate::mounting::fusermount;
use crate::mounting::mountinfo;
use crate::mounting::options::{Options, mount_flags};
use crate::mounting::preflight::{self, BLOCK_FSTYPE, FSTYPE, detach, is_root};
use crate::mounting::syncfs::{self, LoopDevice};
use rustix::fs::CWD;
use rustix::mount::{MountFlags, MoveMountFlags, OpenTreeFlags, UnmountFlags};
use serde::{Deserialize, Serialize};
use std::ffi::CString;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;

/// What distinguishes a mount from others at the same path.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Placement {
    /// `major:minor`; `None` without `/proc`.
    pub device: Option<String>,
    /// The path held a dead mount before.
    pub replaces_dead: bool,
    /// That mount is still beneath this one.
    pub covers_dead: bool,
}

/// Mounts on a path from [`preflight::check`], and returns the FUSE device. Calls wait until INIT is answered.
pub(crate) fn attach(
    path: &Path,
    options: &Options,
    flags: &Flags,
) -> Result<(File, Placement), Error> {
    let replaces_dead = preflight::is_dead(path);
    let fail = |why| refused(path, why);
    let (device, covers_dead) = if is_root() {
        let device = mount_as_root(path, options, flags).map_err(fail)?;
        (
            device,
            replaces_dead && !remove_covered(path).map_err(fail)?,
        )
    } else {
        if flags.syncfs == Some(true) {
            return Err(fail(syncfs::unsupported(
                "only root can mount a block device",
            )));
        }
        // fusermount3 refuses a mount point that it cannot stat.
        if replaces_dead {
            detach(path, UnmountFlags::DETACH).map_err(|why| Error::Dead {
                path: path.to_path_buf(),
                why,
            })?;
        }
        (
            fusermount::mount(path, options, flags).map_err(fail)?,
            false,
        )
    };
    if replaces_dead {
        tracing::info!(path = %path.display(), "replaced a stale mount whose process has exited");
    }
    let entry = mountinfo::mounted_at(path).ok().flatten();
    let placement = Placement {
        device: entry.map(|entry| entry.device),
        replaces_dead,
        covers_dead,
    };
    Ok((device, placement))
}

fn mount_as_root(path: &Path, options: &Options, flags: &Flags) -> io::Result<File> {
    let generic = flags.apply(mount_flags(options));
    let mount = |source: &str, fstype: &str, extra: &[String]| {
        let device = preflight::open_device()?;
        let data = [kernel_options(device.as_raw_fd(), options.allow_other)];
        let data = CString::new([&data, extra, &flags.labels].concat().join(","))?;
        rustix::mount::mount(source, path, fstype, generic, Some(data.as_c_str()))?;
        Ok(device)
    };
    let on_loop_device = || {
        syncfs::pin_mount_namespace();
        let block_size = [format!("blksize={}", page_size::get())];
        LoopDevice::new()?.with_name(&options.fs_name, |source| {
            mount(source, BLOCK_FSTYPE, &block_size)
        })
    };
    match flags.syncfs {
        Some(true) if generic.contains(MountFlags::RDONLY) => {
            return Err(syncfs::unsupported(
                "the kernel's support cannot be checked on a read-only mount",
            ));
        }
        Some(true) if syncfs::support() != syncfs::Support::Negotiated => return on_loop_device(),
        None if syncfs::support() == syncfs::Support::OnBlockDevice => match on_loop_device() {
            Ok(device) => return Ok(device),
            Err(error) => tracing::info!(%error, "sync(2) will not reach this mount"),
        },
        _ => {}
    }
    mount(&options.fs_name, FSTYPE, &[])
}

/// Removes the mount that the topmost one at `path` covers. False if the kernel cannot, as before Linux 6.5.
///
/// Only a topmost mount can be unmounted, so a clone of the new one goes beneath the old one first.
fn remove_covered(path: &Path) -> io::Result<bool> {
    let how = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let Ok(clone) = rustix::mount::open_tree(CWD, path, how) else {
        return Ok(false);
    };
    let put = |how| {
        let how = how | MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH;
        rustix::mount::move_mount(&clone, "", CWD, path, how)
    };
    detach(path, UnmountFlags::DETACH)?;
    if put(MoveMountFlags::MOVE_MOUNT_BENEATH).is_err() {
        put(MoveMountFlags::empty())?;
        return Ok(false);
    }
    detach(path, UnmountFlags::DETACH)?;
    Ok(true)
}

fn kernel_options(device: i32, allow_other: bool) -> String {
    let uid = rustix::process::getuid().as_raw();
    let gid = rustix::process::getgid().as_raw();
    let others = if allow_other { ",allow_other" } else { "" };
    format!("fd={device},rootmode=40000,user_id={uid},group_id={gid},default_permissions{others}")
}

pub(crate) fn refused(path: &Path, why: io::Error) -> Error {
    let hint = match why.kind() {
        io::ErrorKind::PermissionDenied if is_root() => {
            "mounting requires CAP_SYS_ADMIN; start a container with --cap-add SYS_ADMIN --device /dev/fuse, and check its AppArmor profile"
        }
        io::ErrorKind::PermissionDenied => {
            "-o allow_other requires the line user_allow_other in /etc/fuse.conf; add the line or omit the option"
        }
        io::ErrorKind::Unsupported => "omit the option, and use fsync or -o sync instead",
        _ if !is_root() => {
            "fusermount3 must be setuid root, and you must have write access to the mount point"
        }
        _ => "see the kernel log (dmesg) for details",
    };
    Error::Refused {
        path: path.to_path_buf(),
        why,
        hint,
    }
}

/// FUSE_INIT caps readahead at 128 KiB; only sysfs can raise it, after the reply.
pub(crate) fn raise_readahead(placement: &Placement, kb: u32) {
    let Some(device) = placement.device.as_deref().filter(|_| kb > 0) else {
        return;
    };
    let suffix = if device.starts_with("0:") {
        ""
    } else {
        "-fuseblk"
    };
    let file = format!("/sys/class/bdi/{device}{suffix}/read_ahead_kb");
    if let Err(error) = std::fs::write(&file, kb.to_string()) {
        tracing::debug!(file, %error, "cannot set readahead; keeping the kernel's default");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn kernel_options_set_owner_and_permission_checks() {
        let uid = rustix::process::getuid().as_raw();
        let gid = rustix::process::getgid().as_raw();
        assert_eq!(
            kernel_options(7, true),
            format!(
                "fd=7,rootmode=40000,user_id={uid},group_id={gid},default_permissions,allow_other"
            )
        );
        assert!(!kernel_options(7, false).contains("allow_other"));
    }
}
