//! Makes the kernel forward syncfs(2) and sync(2).
//!
//! Linux does so if FUSE_HAS_SYNCFS was negotiated, and for FUSE filesystems on a block device (`fc->sync_fs` in
//! `fs/fuse/inode.c`). Without the flag, root's mount therefore uses a loop device, which it never reads or writes.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::kernel::abi::Init;
use crate::mounting::preflight;
use fuser::InitFlags;
use rustix::fs::{MemfdFlags, Mode, memfd_create, mkdirat, symlinkat};
use rustix::mount::{
    FsMountFlags, FsOpenFlags, MountAttrFlags, fsconfig_create, fsconfig_set_string, fsmount,
    fsopen,
};
use rustix::thread::UnshareFlags;
use std::fs::File;
use std::io;
use std::os::fd::AsRawFd;
use std::path::{Component, Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::OnceLock;

/// The minor protocol version of Linux 6.18, which forwards the calls for a block device. Linux 6.12 does not.
const FORWARDS_ON_BLOCK_DEVICE: u32 = 45;

/// When the kernel forwards the calls.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Support {
    Negotiated,
    OnBlockDevice,
    Unknown,
}

/// Asks the kernel, through a FUSE filesystem that is never mounted. Needs root.
pub(crate) fn support() -> Support {
    let offer = || {
        let device = preflight::open_device()?;
        let context = fsopen("fuse", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_set_string(&context, "fd", device.as_raw_fd().to_string())?;
        for (key, value) in [("rootmode", "40000"), ("user_id", "0"), ("group_id", "0")] {
            fsconfig_set_string(&context, key, value)?;
        }
        fsconfig_create(&context)?;
        Init::read(&device)
    };
    match offer() {
        Ok(init) if init.offers(InitFlags::FUSE_HAS_SYNCFS) => Support::Negotiated,
        Ok(init) if init.minor() >= FORWARDS_ON_BLOCK_DEVICE => Support::OnBlockDevice,
        _ => Support::Unknown,
    }
}

/// Keeps the mount namespace alive until this process has closed its FUSE device.
///
/// The last process of a namespace otherwise unmounts first when it exits. On a block device, that sends requests, for
/// whose replies it would wait forever.
pub(crate) fn pin_mount_namespace() {
    static NAMESPACE: OnceLock<Option<File>> = OnceLock::new();
    NAMESPACE.get_or_init(|| File::open("/proc/self/ns/mnt").ok());
}

/// A loop device. Once this is dropped, the kernel removes the device with its last mount.
pub(crate) struct LoopDevice(String);

impl LoopDevice {
    pub(crate) fn new() -> io::Result<LoopDevice> {
        let backing = File::from(memfd_create("boomfs", MemfdFlags::CLOEXEC)?);
        backing.set_len(4096)?;
        let path = losetup(&["--find", "--show", "/proc/self/fd/0"], backing.into());
        path.map(LoopDevice)
            .map_err(|why| unsupported(&format!("losetup failed: {why}")))
    }

    /// Calls `mount` with a path to the device, which is `name` if that is a valid relative path. The kernel shows the
    /// path as the mount's source, and `mount -a` compares that with /etc/fstab.
    pub(crate) fn with_name<T: Send>(
        &self,
        name: &str,
        mount: impl Fn(&str) -> io::Result<T> + Sync,
    ) -> io::Result<T> {
        let named = || match self.enter_directory_with_link(Path::new(name)) {
            Ok(()) => mount(name),
            Err(_) => mount(&self.0),
        };
        std::thread::scope(|scope| {
            let thread = std::thread::Builder::new().spawn_scoped(scope, named)?;
            let lost = |_| Err(io::Error::other("the mounting thread panicked"));
            thread.join().unwrap_or_else(lost)
        })
    }

    /// Moves the calling thread to a temporary filesystem in which `name` is a link to the device.
    fn enter_directory_with_link(&self, name: &Path) -> io::Result<()> {
        if !name
            .components()
            .all(|part| matches!(part, Component::Normal(_)))
        {
            return Err(io::ErrorKind::InvalidInput.into());
        }
        let context = fsopen("tmpfs", FsOpenFlags::FSOPEN_CLOEXEC)?;
        fsconfig_create(&context)?;
        let root = fsmount(
            &context,
            FsMountFlags::FSMOUNT_CLOEXEC,
            MountAttrFlags::empty(),
        )?;
        let mut directory = PathBuf::new();
        for part in name.parent().into_iter().flatten() {
            directory.push(part);
            mkdirat(&root, &directory, Mode::RWXU)?;
        }
        symlinkat(&self.0, &root, name)?;
        #[allow(deprecated, reason = "only unsharing the descriptor table is unsound")]
        rustix::thread::unshare(UnshareFlags::FS)?;
        Ok(rustix::process::fchdir(&root)?)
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
