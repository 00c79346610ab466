//! The mount option `syncfs`.
//!
//! Linux forwards syncfs(2) only to virtiofs and to FUSE filesystems on a block device (`fc->sync_fs` in
//! `fs/fuse/inode.c`). Such a mount therefore uses a loop device, which it never reads or writes.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use rustix::fs::{MemfdFlags, memfd_create};
use std::fs::File;
use std::io;
use std::path::Path;
use std::process::{Command, Stdio};

/// A loop device. Once this is dropped, the kernel removes the device with its last mount.
pub(crate) struct LoopDevice(pub String);

impl LoopDevice {
    pub(crate) fn new() -> io::Result<LoopDevice> {
        let backing = File::from(memfd_create("boomfs", MemfdFlags::CLOEXEC)?);
        backing.set_len(4096)?;
        let path = losetup(&["--find", "--show", "/proc/self/fd/0"], backing.into());
        path.map(LoopDevice)
            .map_err(|why| unsupported(&format!("losetup failed: {why}")))
    }
}

impl Drop for LoopDevice {
    fn drop(&mut self) {
        if let Err(error) = losetup(&["--detach", &self.0], Stdio::null()) {
            tracing::warn!(device = self.0, %error, "cannot release the loop device");
        }
    }
}

fn losetup(args: &[&str], stdin: Stdio) -> io::Result<String> {
    // mount(8) runs its helpers without a PATH.
    let mut command = Command::new("losetup");
    let output = command
        .env("PATH", "/usr/sbin:/usr/bin:/sbin:/bin")
        .args(args)
        .stdin(stdin)
        .output()?;
    let text = |bytes| String::from_utf8_lossy(bytes).trim().to_owned();
    match output.status.success() {
        true => Ok(text(&output.stdout)),
        false => Err(io::Error::other(text(&output.stderr))),
    }
}

/// Calls syncfs(2) on a new mount, and fails if `was_received` shows that the kernel has ignored it.
pub(crate) fn verify(path: &Path, was_received: impl FnOnce() -> bool) -> io::Result<()> {
    rustix::fs::syncfs(File::open(path)?)?;
    let ignored = || unsupported("this kernel does not forward the call");
    was_received().then_some(()).ok_or_else(ignored)
}

pub(crate) fn unsupported(why: &str) -> io::Error {
    io::Error::new(
        io::ErrorKind::Unsupported,
        format!("-o syncfs is not available: {why}"),
    )
}
