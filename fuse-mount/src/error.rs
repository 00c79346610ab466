//! Why a folder cannot be mounted or unmounted.

use std::io;
use std::path::PathBuf;

/// What goes wrong when mounting and unmounting; each says what to do about it.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The mount point does not exist.
    #[error("cannot mount on {}: no such directory; create it with: mkdir -p {}", .0.display(), .0.display())]
    Missing(PathBuf),
    /// The mount point is something else than a directory.
    #[error("cannot mount on {}: not a directory; choose an empty directory", .0.display())]
    NotADirectory(PathBuf),
    /// Something is mounted there already.
    #[error(
        "cannot mount on {}: {source_name} ({fstype}) is already mounted there; unmount it or choose another directory", .path.display()
    )]
    Busy {
        /// The mount point.
        path: PathBuf,
        /// Type of what is mounted there.
        fstype: String,
        /// Source of what is mounted there.
        source_name: String,
    },
    /// A dead mount could not be cleared.
    #[error(
        "cannot mount on {}: a stale mount whose process has exited could not be removed: {why}; run as root: umount -l {}", .path.display(), .path.display()
    )]
    Dead {
        /// The mount point.
        path: PathBuf,
        /// Why it could not be cleared.
        why: io::Error,
    },
    /// The mount point cannot be looked at.
    #[error("cannot mount on {}: {why}", .path.display())]
    Unreachable {
        /// The mount point.
        path: PathBuf,
        /// Why.
        why: io::Error,
    },
    /// The kernel offers no FUSE.
    #[error(
        "cannot open /dev/fuse: {why}; the device must exist (modprobe fuse) and be readable and writable by this user; a container needs --device /dev/fuse --cap-add SYS_ADMIN"
    )]
    NoFuse {
        /// What opening the device said.
        why: io::Error,
    },
    /// Neither root nor a helper to mount with.
    #[error(
        "cannot mount as user {uid}: fusermount3 was not found; install it (Debian, Ubuntu, Fedora: package fuse3) or run as root"
    )]
    NoHelper {
        /// The effective user.
        uid: u32,
    },
    /// The kernel or the helper refused.
    #[error("cannot mount on {}: {why}; {hint}", .path.display())]
    Refused {
        /// The mount point.
        path: PathBuf,
        /// What it said.
        why: io::Error,
        /// What to do.
        hint: &'static str,
    },
    /// No tokio runtime to run tasks on.
    #[error("cannot mount on {}: no tokio runtime is running; call from within a runtime or set Options::runtime", .0.display())]
    NoRuntime(PathBuf),
    /// Nothing is mounted there.
    #[error("{}: nothing is mounted there", .0.display())]
    NotMounted(PathBuf),
    /// Something else is mounted there.
    #[error("{}: a {fstype} filesystem is mounted there, not boomfs; use: umount {}", .path.display(), .path.display())]
    NotOurs {
        /// The mount point.
        path: PathBuf,
        /// Its type.
        fstype: String,
    },
    /// A file is in no boomfs.
    #[error("{}: not on a boomfs mount", .0.display())]
    NotBoomfs(PathBuf),
    /// A mount does not say what it has done.
    #[error("cannot read mount statistics for {}: {why}", .path.display())]
    Stats {
        /// A file in it.
        path: PathBuf,
        /// Why.
        why: io::Error,
    },
    /// Programs use the mount.
    #[error(
        "cannot unmount {}: the mount is in use; stop the processes that have open files or a working directory in it (fuser -vm {} lists them)", .0.display(), .0.display()
    )]
    InUse(PathBuf),
    /// Unmounting failed.
    #[error("cannot unmount {}: {why}", .path.display())]
    Unmount {
        /// The mount point.
        path: PathBuf,
        /// Why.
        why: io::Error,
    },
    /// The kernel does not change the options of a mount.
    #[error("cannot remount {}: {why}", .path.display())]
    Remount {
        /// The mount point.
        path: PathBuf,
        /// Why.
        why: io::Error,
    },
    /// The mount is detached but its last requests did not end in time.
    #[error("unmounted {}, but {left} requests were still running after {seconds} s; their writes may be lost", .path.display())]
    Unfinished {
        /// The mount point.
        path: PathBuf,
        /// Requests that are still running.
        left: usize,
        /// How long was waited.
        seconds: u64,
    },
}
