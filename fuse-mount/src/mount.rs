//! Mounting and unmounting.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::Error;
use crate::filesystem::FuseHandler;
use crate::flags::{self, Flags};
use crate::preflight::{self, BLOCK_FSTYPE, FSTYPE, detach, is_root};
use crate::state::State;
use crate::syncfs::{self, LoopDevice};
use crate::watchdog::Watchdog;
use crate::{flush, mountinfo};
use boomfs_client::Client;
use boomfs_io::watch;
use fuser::{BackgroundSession, Config, MountOption, Session, SessionACL};
use rustix::io::Errno;
use rustix::mount::{MountFlags, UnmountFlags};
use std::ffi::CString;
use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tokio::runtime::Handle;

/// How long an unmount waits without any file being flushed.
const UNMOUNT_DEADLINE: Duration = Duration::from_secs(40);
/// How long to wait for running requests after the FUSE session ends, before closing their files.
const DRAIN_DEADLINE: Duration = Duration::from_secs(20);
/// How long an unmount waits for the end of the session before it closes files that programs still use.
const SESSION_DEADLINE: Duration = Duration::from_secs(1);

/// Mount options.
#[derive(Clone, Debug)]
pub struct Options {
    /// Number of threads that read requests from the kernel; at least 1.
    pub n_threads: usize,
    /// Source shown by `mount` and `df`.
    pub fs_name: String,
    /// Mount read-only.
    pub read_only: bool,
    /// Let other users access the mount, subject to the kernel's permission checks. On by default where permitted: for
    /// root, or if `/etc/fuse.conf` contains `user_allow_other`.
    pub allow_other: bool,
    /// Allow access to device nodes.
    pub dev: bool,
    /// Honor setuid and setgid bits.
    pub suid: bool,
    /// Allow execution of files.
    pub exec: bool,
    /// Make every write durable on all replicas before it returns.
    pub sync: bool,
    /// How long the kernel may cache directory entries and attributes.
    pub attr_timeout: Duration,
    /// Kernel readahead in KiB; 0 keeps the default. Takes effect only for root.
    pub readahead_kb: u32,
    /// The runtime that serves requests; `None`: the current one.
    pub runtime: Option<Handle>,
}

impl Default for Options {
    fn default() -> Self {
        Options {
            n_threads: std::thread::available_parallelism().map_or(2, |n| n.get().clamp(2, 8)),
            fs_name: "boomfs".into(),
            read_only: false,
            allow_other: preflight::may_allow_other(),
            dev: false,
            suid: false,
            exec: true,
            sync: false,
            attr_timeout: Duration::from_secs(1),
            readahead_kb: 4096,
            runtime: None,
        }
    }
}

impl Options {
    /// Updates the fields that `flags` names.
    pub fn apply(&mut self, flags: &Flags) {
        let flags = flags.apply(mount_flags(self));
        self.dev = !flags.contains(MountFlags::NODEV);
        self.suid = !flags.contains(MountFlags::NOSUID);
        self.exec = !flags.contains(MountFlags::NOEXEC);
        self.read_only = flags.contains(MountFlags::RDONLY);
        self.sync = flags.contains(MountFlags::SYNCHRONOUS);
    }
}

/// A mounted filesystem. Dropping it unmounts.
pub struct Mount {
    state: Arc<State>,
    path: PathBuf,
    /// `major:minor`, which distinguishes this mount from others at the same path.
    device: Option<String>,
    ended: watch::Receiver<bool>,
}

impl Mount {
    /// Checks the mount point, mounts, and starts serving requests.
    ///
    /// # Errors
    /// Those of [`crate::check_mountpoint`], [`Error::Refused`] and [`Error::NoRuntime`].
    pub fn new(client: Client, mountpoint: &Path, options: Options) -> Result<Mount, Error> {
        Mount::with_flags(client, mountpoint, options, &Flags::default())
    }

    /// A handle to the request counters.
    pub fn monitor(&self) -> crate::Monitor {
        crate::Monitor(self.state.running.clone())
    }

    /// As [`Mount::new`], with generic mount options, which override `options`.
    ///
    /// # Errors
    /// As [`Mount::new`].
    pub fn with_flags(
        client: Client,
        mountpoint: &Path,
        mut options: Options,
        flags: &Flags,
    ) -> Result<Mount, Error> {
        options.apply(flags);
        let runtime = match &options.runtime {
            Some(runtime) => runtime.clone(),
            None => {
                Handle::try_current().map_err(|_| Error::NoRuntime(mountpoint.to_path_buf()))?
            }
        };
        let path = preflight::check(mountpoint)?;
        let synchronous = MountFlags::SYNCHRONOUS | MountFlags::DIRSYNC;
        let is_synchronous = flags.apply(mount_flags(&options)).intersects(synchronous);
        if !is_synchronous {
            client.borrow_directories();
        }
        if flags.delegates_all && (is_synchronous || !client.delegate_all()) {
            tracing::warn!(
                "delegate=all has no effect together with sync or dirsync, or with a user or guest certificate"
            );
        }
        let mut state = State::new(client, runtime, options.attr_timeout, options.sync);
        state.delegates_all = flags.delegates_all;
        state.sets_atime = flags.sets_atime();
        let inodes = state.inodes.clone();
        let is_mapped =
            move |pid, ino| inodes.is_shared_memory(ino) || crate::procfs::has_mapped(pid, ino);
        state.client.see_mappings(Box::new(is_mapped));
        let state = Arc::new(state);
        crate::mapped_pages::write_before_snapshots(&state);
        crate::open_reads::report_hourly(&state);
        let kernel = FuseHandler {
            state: state.clone(),
        };
        let session = attach(kernel, &path, &options, flags).map_err(|why| refused(&path, why))?;
        let entry = mountinfo::mounted_at(&path).ok().flatten();
        let device = entry.map(|entry| entry.device);
        if let Some(device) = &device {
            let suffix = if flags.syncfs { "-fuseblk" } else { "" };
            raise_readahead(&format!("{device}{suffix}"), options.readahead_kb);
        }
        let (sender, ended) = watch::channel(false);
        let mount = Mount {
            state,
            path,
            device,
            ended,
        };
        let started = mount
            .state
            .notify
            .connect(session.notifier())
            .and_then(|()| mount.watch_end(session, sender));
        started.map_err(|why| refused(&mount.path, why))?;
        if flags.syncfs {
            let was_received = || mount.state.receives_syncfs.load(Ordering::Relaxed);
            if let Err(why) =
                tokio::task::block_in_place(|| syncfs::verify(&mount.path, was_received))
            {
                let _ = detach(&mount.path, UnmountFlags::DETACH);
                return Err(refused(&mount.path, why));
            }
        }
        Ok(mount)
    }

    /// The canonical path of the mount point.
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Waits until any process has unmounted the filesystem and all its files are closed.
    pub async fn wait(&self) {
        // An error means that the runtime has shut down, which also ends the session.
        let _ = self.ended.clone().wait_for(|ended| *ended).await;
    }

    /// Unmounts and waits for all writes to be flushed. A busy mount is detached lazily, and its open files are flushed
    /// and closed.
    ///
    /// # Errors
    /// [`Error::Unmount`], or [`Error::Unfinished`] if flushing stops making progress.
    pub async fn unmount(self) -> Result<(), Error> {
        self.state.client.stop_closing_behind();
        let (path, device) = (self.path.clone(), self.device.clone());
        // The unmount blocks on writeback of mapped pages, which the runtime must stay free to serve.
        let outcome = tokio::task::spawn_blocking(move || leave(&path, device.as_deref())).await;
        outcome
            .unwrap_or_else(|why| Err(io::Error::other(why)))
            .map_err(|why| Error::Unmount {
                path: self.path.clone(),
                why,
            })?;
        // Open files and bind mounts in containers keep the session alive. The latter do not cause EBUSY.
        if tokio::time::timeout(SESSION_DEADLINE, self.wait())
            .await
            .is_ok()
        {
            return Ok(());
        }
        if !self.state.has_ended() {
            tracing::warn!(path = %self.path.display(), "unmounted while in use; closing the open files");
        }
        let mut closing = std::pin::pin!(close_all(&self.state));
        loop {
            let before = self.state.flushed();
            if tokio::time::timeout(UNMOUNT_DEADLINE, closing.as_mut())
                .await
                .is_ok()
            {
                return Ok(());
            }
            if self.state.flushed() == before {
                break;
            }
        }
        let left = self.state.running.count();
        Err(Error::Unfinished {
            path: self.path.clone(),
            left,
            seconds: UNMOUNT_DEADLINE.as_secs(),
        })
    }

    /// Starts a thread that closes the remaining files when the session ends. The kernel discards pending RELEASE
    /// requests at that point.
    fn watch_end(&self, session: BackgroundSession, sender: watch::Sender<bool>) -> io::Result<()> {
        let state = self.state.clone();
        let (path, device) = (self.path.clone(), self.device.clone());
        std::thread::Builder::new()
            .name("boomfs-mount".into())
            .spawn(move || {
                let watchdog = device.as_deref().map(Watchdog::start);
                if let Some(Err(error)) = &watchdog {
                    tracing::debug!(%error, "cannot start the watchdog");
                }
                if let Err(error) = session.join() {
                    tracing::warn!(path = %path.display(), %error, "the FUSE session ended with an error");
                }
                drop(watchdog);
                state.end();
                let runtime = state.runtime.clone();
                runtime.spawn(boomfs_io::boxed(async move {
                    close_all(&state).await;
                    sender.set(true);
                }));
            })?;
        Ok(())
    }
}

impl Drop for Mount {
    fn drop(&mut self) {
        if self.ended.get() {
            return;
        }
        let (path, device) = (self.path.clone(), self.device.clone());
        let leave = move || {
            if let Err(error) = leave(&path, device.as_deref()) {
                tracing::warn!(path = %path.display(), %error, "cannot unmount");
            }
        };
        // Unmounting here could block the runtime thread that must serve the unmount's requests.
        if let Err(error) = std::thread::Builder::new()
            .name("boomfs-umount".into())
            .spawn(leave)
        {
            tracing::warn!(path = %self.path.display(), %error, "cannot start the unmount thread");
        }
    }
}

/// Closes all handles, or waits for a concurrent call to do so.
async fn close_all(state: &Arc<State>) {
    let _closing = state.closing.lock().await;
    if tokio::time::timeout(DRAIN_DEADLINE, state.running.wait_idle())
        .await
        .is_err()
    {
        tracing::warn!(
            left = state.running.count(),
            "requests are still running after the unmount"
        );
    }
    state.release_all().await;
    state.dirs.drain();
    state.client.wait_closed().await;
}

/// Mounts the filesystem. Root calls mount(2) directly, so that fuser does not unmount the path again when the session
/// ends, by which time it may hold another filesystem. Other users go through `fusermount3`.
fn attach(
    kernel: FuseHandler,
    path: &Path,
    options: &Options,
    flags: &Flags,
) -> io::Result<BackgroundSession> {
    let mut config = Config::default();
    config.n_threads = Some(options.n_threads.max(1));
    config.clone_fd = true;
    config.acl = if options.allow_other {
        SessionACL::All
    } else {
        SessionACL::Owner
    };
    if !is_root() {
        if flags.syncfs {
            return Err(syncfs::unsupported("only root can mount a block device"));
        }
        config.mount_options = helper_options(options);
        config.mount_options.extend(flags.for_fusermount());
        return Session::new(kernel, path, &config)?.spawn();
    }
    if flags.syncfs
        && flags
            .apply(mount_flags(options))
            .contains(MountFlags::RDONLY)
    {
        return Err(syncfs::unsupported(
            "the kernel's support cannot be checked on a read-only mount",
        ));
    }
    let device = std::fs::OpenOptions::new()
        .read(true)
        .write(true)
        .open("/dev/fuse")?;
    let data = kernel_options(
        device.as_raw_fd(),
        std::fs::metadata(path)?.mode(),
        options.allow_other,
    );
    let data = CString::new([&[data], flags.labels.as_slice()].concat().join(","))?;
    let block_device = flags.syncfs.then(LoopDevice::new).transpose()?;
    let (source, fstype) = match &block_device {
        Some(LoopDevice(device)) => (device, BLOCK_FSTYPE),
        None => (&options.fs_name, FSTYPE),
    };
    rustix::mount::mount(
        source.as_str(),
        path,
        fstype,
        flags.apply(mount_flags(options)),
        Some(data.as_c_str()),
    )?;
    let acl = config.acl;
    let session =
        Session::from_fd(kernel, OwnedFd::from(device), acl, config).and_then(Session::spawn);
    if session.is_err() {
        // Do not leave a mount without a server.
        let _ = rustix::mount::unmount(path, UnmountFlags::DETACH);
    }
    session
}

fn kernel_options(device: i32, mode: u32, allow_other: bool) -> String {
    let uid = rustix::process::getuid().as_raw();
    let gid = rustix::process::getgid().as_raw();
    let others = if allow_other { ",allow_other" } else { "" };
    format!(
        "fd={device},rootmode={:o},user_id={uid},group_id={gid},default_permissions{others}",
        mode & 0o170_000
    )
}

fn mount_flags(options: &Options) -> MountFlags {
    let mut flags = MountFlags::empty();
    flags.set(MountFlags::NODEV, !options.dev);
    flags.set(MountFlags::NOSUID, !options.suid);
    flags.set(MountFlags::NOEXEC, !options.exec);
    flags.set(MountFlags::RDONLY, options.read_only);
    flags.set(MountFlags::SYNCHRONOUS, options.sync);
    flags
}

fn helper_options(options: &Options) -> Vec<MountOption> {
    let mut list = vec![
        MountOption::FSName(options.fs_name.clone()),
        MountOption::Subtype("boomfs".into()),
        MountOption::DefaultPermissions,
        if options.dev {
            MountOption::Dev
        } else {
            MountOption::NoDev
        },
        if options.suid {
            MountOption::Suid
        } else {
            MountOption::NoSuid
        },
        if options.exec {
            MountOption::Exec
        } else {
            MountOption::NoExec
        },
        if options.read_only {
            MountOption::RO
        } else {
            MountOption::RW
        },
    ];
    if options.sync {
        list.push(MountOption::Sync);
    }
    list
}

fn refused(path: &Path, why: io::Error) -> Error {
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

/// FUSE_INIT caps readahead at 128 KiB; only sysfs can raise it.
fn raise_readahead(device: &str, kb: u32) {
    if kb == 0 {
        return;
    }
    let file = format!("/sys/class/bdi/{device}/read_ahead_kb");
    if let Err(error) = std::fs::write(&file, kb.to_string()) {
        tracing::debug!(file, %error, "cannot set readahead; keeping the kernel's default");
    }
}

/// Unmounts, lazily if the mount is busy. Does nothing if it is already gone.
fn leave(path: &Path, device: Option<&str>) -> io::Result<()> {
    if let (Some(device), Ok(entry)) = (device, mountinfo::mounted_at(path))
        && entry.is_none_or(|entry| entry.device != device)
    {
        return Ok(());
    }
    match detach(path, UnmountFlags::empty()) {
        Err(why) if is(&why, Errno::BUSY) => detach(path, UnmountFlags::DETACH),
        Err(why) if is(&why, Errno::INVAL) => Ok(()),
        left => left,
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
    fn kernel_options_set_owner_and_permission_checks() {
        let uid = rustix::process::getuid().as_raw();
        let gid = rustix::process::getgid().as_raw();
        assert_eq!(
            kernel_options(7, 0o040_755, true),
            format!(
                "fd=7,rootmode=40000,user_id={uid},group_id={gid},default_permissions,allow_other"
            )
        );
        assert!(!kernel_options(7, 0o040_755, false).contains("allow_other"));
    }

    #[test]
    fn devices_and_set_id_bits_are_off_unless_asked_for() {
        assert_eq!(
            mount_flags(&Options::default()),
            MountFlags::NODEV | MountFlags::NOSUID
        );
        let open = Options {
            dev: true,
            suid: true,
            exec: false,
            read_only: true,
            sync: true,
            ..Options::default()
        };
        assert_eq!(
            mount_flags(&open),
            MountFlags::NOEXEC | MountFlags::RDONLY | MountFlags::SYNCHRONOUS
        );
        assert!(helper_options(&open).contains(&MountOption::RO));
        assert!(helper_options(&Options::default()).contains(&MountOption::NoSuid));
    }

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
