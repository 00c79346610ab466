//! Waiting, from another process, until a mount has stored the files that were closed.
//!
//! The kernel forwards syncfs(2) and umount(2) only to some FUSE filesystems, and umount(2) reports no error, so
//! unmounting has to ask.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount belongs to the real kernel"
)]

use rustix::io::Errno;
use rustix::mount::{OpenTreeFlags, open_tree};
use std::io;
use std::os::fd::AsRawFd;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

/// Reading this unlisted extended attribute has the effect of fsync on a directory. The kernel checks no permissions
/// for `system.` names, so with nothing to flush it succeeds even while the cluster is down.
pub(crate) const NAME: &str = "system.boomfs.flush";

/// Reading this unlisted extended attribute of a delegated directory makes the mount return all its delegations.
pub(crate) const RETURN: &str = "system.boomfs.return_delegations";

/// If `dir` is a delegated directory in a boomfs mount, makes the mount return all its delegations, as a remount does.
pub fn return_delegations(dir: &Path) {
    // Other filesystems do not know the attribute.
    let _ = rustix::fs::getxattr(dir, RETURN, &mut [0_u8; 1]);
}

/// Longer than a mount waits for DataNodes and NameNodes by default, and shorter than systemd waits for umount(8).
const DEADLINE: Duration = Duration::from_secs(80);

pub(crate) fn flush(path: &Path) -> io::Result<()> {
    let (path, (done, answer)) = (path.to_owned(), mpsc::channel());
    std::thread::Builder::new()
        .spawn(move || done.send(rustix::fs::getxattr(path, NAME, &mut [0_u8; 1])))?;
    match answer
        .recv_timeout(DEADLINE)
        .unwrap_or(Err(Errno::TIMEDOUT))
    {
        Ok(_) => Ok(()),
        // The mount's process is gone, serves only another user, or is of an older release: there is no way to wait.
        Err(Errno::NOTCONN | Errno::ACCESS | Errno::NODATA) => Ok(()),
        Err(why) => Err(io::Error::new(
            why.kind(),
            format!("recently closed files may not have been stored: {why}; see the mount's log"),
        )),
    }
}

/// Runs `detach` and flushes the mount at `path`. A failed flush does not keep it mounted.
pub(crate) fn around(path: &Path, detach: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
    // A clone keeps the filesystem reachable without making the mount busy. The flush can then follow the unmount, and
    // covers files closed up to the last moment. Cloning requires CAP_SYS_ADMIN.
    let how = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
    let flushed = if let Ok(clone) = open_tree(rustix::fs::CWD, path, how) {
        detach()?;
        flush(Path::new(&format!("/proc/self/fd/{}", clone.as_raw_fd())))
    } else {
        let flushed = flush(path);
        if let Err(why) = detach() {
            return flushed.and(Err(why));
        }
        flushed
    };
    flushed.map_err(|why| io::Error::new(why.kind(), format!("the mount was removed, but {why}")))
}
