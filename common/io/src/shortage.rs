//! Resource shortages: errors that say nothing about the data and end when the resource is freed.

use rustix::io::Errno;
use std::io;
use std::time::Duration;

/// Pause between attempts while a shortage lasts.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Whether the filesystem is out of blocks or inodes (ENOSPC), or the user out of quota (EDQUOT).
#[must_use]
pub fn is_full(error: &io::Error) -> bool {
    matches!(
        error.kind(),
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded
    )
}

/// Whether a call failed for lack of descriptors, memory or disk space.
#[must_use]
pub fn is_shortage(error: &io::Error) -> bool {
    shortage_errno(error).is_some()
}

/// The error number of a shortage: EMFILE, ENFILE, ENOMEM, ENOBUFS, or ENOSPC for anything that [`is_full`].
#[must_use]
pub fn shortage_errno(error: &io::Error) -> Option<i32> {
    let described = error.get_ref().and_then(|e| e.downcast_ref::<Described>());
    let error = described.map_or(error, |described| &described.cause);
    let errno = match Errno::from_io_error(error) {
        Some(errno @ (Errno::MFILE | Errno::NFILE | Errno::NOBUFS)) => errno,
        _ if error.kind() == io::ErrorKind::OutOfMemory => Errno::NOMEM,
        _ if is_full(error) => Errno::NOSPC,
        _ => return None,
    };
    Some(errno.raw_os_error())
}

#[derive(Debug, thiserror::Error)]
#[error("{what}: {cause}")]
struct Described {
    what: String,
    cause: io::Error,
}

/// Prefixes an error's message in a way that [`is_shortage`] sees through.
pub(crate) fn describe(what: String, cause: io::Error) -> io::Error {
    io::Error::new(cause.kind(), Described { what, cause })
}
