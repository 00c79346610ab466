//! Mount errors.

use std::io;
use std::path::PathBuf;

/// An error from mounting, remounting, unmounting or reading statistics.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The mount point does not exist.
    #[error("cannot mount on {}: no such directory; create it with: mkdir -p {}", .0.display(), .0.display())]
    Missing(PathBuf),
    /// The mount point is not a directory.
    #[error("cannot mount on {}: not a directory; choose an empty directory", .0.display())]
    NotADirectory(PathBuf),
    /// Another filesystem is mounted on the mount point.
    #[error(
        "cannot mount on {}: {source_name} ({fstype}) is already mounted there; unmount it or choose another directory", .path.display()
    )]
    Busy {
        /// The mount point.
        path: PathBuf,
        /// The type of that filesystem.
        fstype: String,
        /// The source of that filesystem.
        source_name: String,
    },
    /// A stale mount could not be removed.
    #[error(
        "cannot mount on {}: a stale mount whose process has exited could not be removed: {why}; run as root: umount -l {}", .path.display(), .path.display()
    )]
    Dead {
        /// The mount point.
        path: PathBuf,
        /// The underlying error.
        why: io::Error,
    },
    /// The mount point is inaccessible.
    #[error("cannot mount on {}: {why}", .path.display())]
    Unreachable {
        /// The mount point.
        path: PathBuf,
        /// The underlying error.
        why: io::Error,
    },
    /// `/dev/fuse` cannot be opened.
    #[error(
        "cannot open /dev/fuse: {why}; the device must exist (modprobe fuse) and be readable and writable by this user; a container needs --device /dev/fuse --cap-add SYS_ADMIN"
    )]
    NoFuse {
        /// The underlying error.
        why: io::Error,
    },
    /// The user is not root, and `fusermount3` is not installed.
    #[error(
        "cannot mount as user {uid}: fusermount3 was not found; install it (Debian, Ubuntu, Fedora: package fuse3) or run as root"
    )]
    NoHelper {
        /// The effective UID.
        uid: u32,
    },
    /// The kernel or `fusermount3` refused the mount.
    #[error("cannot mount on {}: {why}; {hint}", .path.display())]
    Refused {
        /// The mount point.
        path: PathBuf,
        /// The underlying error.
        why: io::Error,
        /// The suggested remedy.
        hint: &'static str,
    },
    /// No tokio runtime to run tasks on.
    #[error("cannot mount on {}: no tokio runtime is running; call from within a runtime or set Options::runtime", .0.display())]
    NoRuntime(PathBuf),
    /// The path is not a mount point.
    #[error("{}: nothing is mounted there", .0.display())]
    NotMounted(PathBuf),
    /// The mounted filesystem is not boomfs.
    #[error("{}: a {fstype} filesystem is mounted there, not boomfs; use: umount {}", .path.display(), .path.display())]
    NotOurs {
        /// The mount point.
        path: PathBuf,
        /// The filesystem type.
        fstype: String,
    },
    /// The path is not on a boomfs mount.
    #[error("{}: not on a boomfs mount", .0.display())]
    NotBoomfs(PathBuf),
    /// The mount's statistics could not be read.
    #[error("cannot read mount statistics for {}: {why}", .path.display())]
    Stats {
        /// A path on the mount.
        path: PathBuf,
        /// The underlying error.
        why: io::Error,
    },
    /// The mount is busy.
    #[error(
        "cannot unmount {}: the mount is in use; stop the processes that have open files or a working directory in it (fuser -vm {} lists them)", .0.display(), .0.display()
    )]
    InUse(PathBuf),
    /// Unmounting failed.
    #[error("cannot unmount {}: {why}", .path.display())]
    Unmount {
        /// The mount point.
        path: PathBuf,
        /// The underlying error.
        why: io::Error,
    },
    /// Remounting failed.
    #[error("cannot remount {}: {why}", .path.display())]
    Remount {
        /// The mount point.
        path: PathBuf,
        /// The underlying error.
        why: io::Error,
    },
    /// The mount table could not be read for a restart.
    #[error("cannot restart the mount at {}: {why}", .path.display())]
    Restart {
        /// The mount point.
        path: PathBuf,
        /// The underlying error.
        why: io::Error,
    },
    /// The mount is detached but its last requests did not end in time.
    #[error("unmounted {}, but {left} requests were still running after {seconds} s; the next mount stores what the journal holds", .path.display())]
    Unfinished {
        /// The mount point.
        path: PathBuf,
        /// Requests that are still running.
        left: usize,
        /// The timeout.
        seconds: u64,
    },
}
