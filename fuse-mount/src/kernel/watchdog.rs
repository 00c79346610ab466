//! Aborts the FUSE connection when the mount process is killed.
//!
//! The kernel does that itself once the last thread has exited. But a thread that invalidates a page or a name cannot
//! be killed while it waits for a lock, whose holder may be waiting for a reply. Both would wait forever.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use rustix::fs::{Mode, OFlags, open, openat};
use rustix::mount::{FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsmount, fsopen};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::process::CommandExt;
use std::process::{Child, Command, Stdio};

/// Its output is the connection's `abort` file. A service manager's SIGTERM must not end it before the mount.
///
/// The signal comes from a parent that is stuck. The input ends if the parent is a supervisor, whose worker is stuck.
const SCRIPT: &str = "trap 'echo 1; exit' USR1; trap '' HUP INT TERM; read -r line; echo 1";

/// A process that aborts the connection if the thread that started it exits without dropping this.
pub(crate) struct Watchdog(Child);

impl Watchdog {
    /// `device` is the mount's `major:minor`.
    pub(crate) fn start(device: &str) -> io::Result<Watchdog> {
        let connection = connection(device).ok_or(io::ErrorKind::InvalidInput)?;
        Command::new("setpriv")
            .args(["--pdeathsig", "USR1", "sh", "-c", SCRIPT, "fuse-watchdog"])
            .env("PATH", "/usr/bin:/bin")
            .current_dir("/")
            .process_group(0)
            .stdin(Stdio::piped())
            .stdout(open_abort_file(connection)?)
            .stderr(Stdio::null())
            .spawn()
            .map(Watchdog)
    }

    /// Aborts the connection now.
    pub(crate) fn abort(mut self) {
        // This closes its input first.
        let _ = self.0.wait();
    }
}

impl Drop for Watchdog {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

/// The kernel's internal form of a device number.
fn connection(device: &str) -> Option<u32> {
    let (major, minor) = device.split_once(':')?;
    Some(major.parse::<u32>().ok()? << 20 | minor.parse::<u32>().ok()?)
}

/// The descriptor stays bound to this connection, even if its number is used again.
fn open_abort_file(connection: u32) -> io::Result<OwnedFd> {
    let (name, flags) = (
        format!("{connection}/abort"),
        OFlags::WRONLY | OFlags::CLOEXEC,
    );
    if let Ok(file) = open(
        format!("/sys/fs/fuse/connections/{name}"),
        flags,
        Mode::empty(),
    ) {
        return Ok(file);
    }
    // Root can use the control filesystem without attaching it anywhere.
    let context = fsopen("fusectl", FsOpenFlags::FSOPEN_CLOEXEC)?;
    fsconfig_create(&context)?;
    let root = fsmount(
        &context,
        FsMountFlags::FSMOUNT_CLOEXEC,
        MountAttrFlags::empty(),
    )?;
    Ok(openat(root, name, flags, Mode::empty())?)
}
