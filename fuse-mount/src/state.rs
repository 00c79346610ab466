//! What all requests of a mount share.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount is of this machine's kernel and clock"
)]

use crate::convert;
use crate::dirs::OpenDir;
use crate::handles::{Handles, OpenFile};
use crate::inodes::Inodes;
use crate::lingering::Lingering;
use crate::notify::Notify;
use crate::ops::Parents;
use crate::requests::Requests;
use crate::running::Running;
use boomfs_client::{At, Attr, Client, Ino, Kind, Turn};
use fuser::{Errno, FileAttr};
use rustix::io::Errno as Number;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Mutex;

/// One mount: the client it asks, and what the kernel holds of it.
pub(crate) struct State {
    pub client: Client,
    pub runtime: Handle,
    /// How long the kernel may use names and attributes without asking again.
    pub ttl: Duration,
    /// Every write is on disk when it returns.
    pub sync: bool,
    pub inodes: Inodes,
    pub files: Handles<OpenFile>,
    pub dirs: Handles<OpenDir>,
    pub lingering: Lingering,
    pub requests: Arc<Requests>,
    pub parents: Parents,
    pub notify: Notify,
    pub running: Arc<Running>,
    /// Held by who closes all that is open.
    pub closing: Mutex<()>,
    changes: AtomicU64,
    flushed: AtomicU64,
    ended: AtomicBool,
}

impl State {
    pub(crate) fn new(client: Client, runtime: Handle, ttl: Duration, sync: bool) -> State {
        State {
            client,
            runtime,
            ttl,
            sync,
            inodes: Inodes::default(),
            files: Handles::default(),
            dirs: Handles::default(),
            lingering: Lingering::default(),
            requests: Arc::default(),
            parents: Parents::default(),
            notify: Notify::default(),
            running: Arc::default(),
            closing: Mutex::default(),
            changes: AtomicU64::new(0),
            flushed: AtomicU64::new(0),
            ended: AtomicBool::new(false),
        }
    }

    /// The kernel has ended the mount: nobody waits for answers any more.
    pub(crate) fn has_ended(&self) -> bool {
        self.ended.load(Ordering::Relaxed)
    }

    pub(crate) fn end(&self) {
        self.ended.store(true, Ordering::Relaxed);
        self.requests.end();
    }

    /// How many writers have been closed successfully: the progress of an unmount.
    pub(crate) fn flushed(&self) -> u64 {
        self.flushed.load(Ordering::Relaxed)
    }

    pub(crate) fn count_flushed(&self) {
        self.flushed.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts changes that this mount made to names and attributes: what was listed before one is old.
    pub(crate) fn changes(&self) -> u64 {
        self.changes.load(Ordering::SeqCst)
    }

    pub(crate) fn changed(&self) {
        self.changes.fetch_add(1, Ordering::SeqCst);
    }

    /// Lays what an own writer knows over attributes: kernels read the size back right after a write. Gives the turn
    /// that this mount has at writing the file, if it has one.
    pub(crate) fn lay_over(&self, attr: &mut Attr) -> Option<Turn> {
        if attr.kind == Kind::File {
            self.client.lay_over(attr)
        } else {
            None
        }
    }

    /// Attributes on their way to the kernel. `looked_up`: with a reference to the inode, which it gives back by
    /// `forget`; counted before the answer leaves, since that can follow at once.
    pub(crate) fn present(&self, mut attr: Attr, looked_up: bool) -> FileAttr {
        if self.outdates_pages(&mut attr, looked_up) {
            self.notify.drop_pages(attr.ino);
        }
        convert::file_attr(&attr)
    }

    /// As [`State::present`], for `getattr`: stale pages are gone before the caller sees the new attributes.
    pub(crate) async fn present_revalidated(&self, mut attr: Attr) -> FileAttr {
        if self.inodes.told_size(attr.ino) != Some(attr.size) {
            // The kernel drops its pages when it learns a new size, and an invalidation now would make it ignore that size.
            return self.present(attr, false);
        }
        if self.outdates_pages(&mut attr, false) {
            self.notify.drop_pages_first(attr.ino).await;
        }
        convert::file_attr(&attr)
    }

    /// Records attributes as given to the kernel. True if its pages must be dropped.
    fn outdates_pages(&self, attr: &mut Attr, looked_up: bool) -> bool {
        let turn = self.lay_over(attr);
        let stale = self.inodes.told(attr, looked_up, turn);
        if stale {
            self.client.forget_places(attr.ino);
        }
        stale
    }
}

/// A name in a directory.
///
/// # Errors
/// ENAMETOOLONG; the kernel passes longer names than a directory takes.
pub(crate) fn name_at(parent: Ino, name: &OsStr) -> Result<At, Errno> {
    if name.len() > convert::NAME_MAX {
        return Err(Errno::ENAMETOOLONG);
    }
    Ok(At {
        base: parent,
        path: vec![name.as_bytes().to_vec()],
    })
}

/// The inode itself.
pub(crate) fn inode_at(ino: Ino) -> At {
    At {
        base: ino,
        path: Vec::new(),
    }
}

/// What a program sees of a client's error; the sentence goes to the log.
pub(crate) fn failed(what: &'static str, error: &boomfs_client::Error) -> Errno {
    let number = error.errno();
    // Answers of everyday use are no news.
    let usual = [
        Number::NOENT,
        Number::EXIST,
        Number::ACCESS,
        Number::PERM,
        Number::NOTDIR,
        Number::ISDIR,
        Number::NOTEMPTY,
        Number::INVAL,
        Number::NAMETOOLONG,
        Number::STALE,
        Number::XDEV,
        Number::LOOP,
        Number::MLINK,
        Number::NODATA,
        Number::OPNOTSUPP,
        Number::RANGE,
    ];
    if usual.iter().any(|usual| usual.raw_os_error() == number) {
        tracing::trace!(what, %error);
    } else {
        tracing::warn!(what, number, %error, "a FUSE request failed");
    }
    convert::errno(number)
}

/// As [`failed`], of a request that names an inode and no name: that it is gone is ESTALE. The kernel then looks
/// its name up again, which finds what another mount has put there.
pub(crate) fn failed_inode(what: &'static str, error: &boomfs_client::Error) -> Errno {
    if error.errno() == Number::NOENT.raw_os_error() {
        Errno::ESTALE
    } else {
        failed(what, error)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_have_255_bytes() {
        let longest = "x".repeat(255);
        assert_eq!(
            name_at(Ino(1), OsStr::new(&longest)).unwrap().path,
            [longest.as_bytes()]
        );
        assert_eq!(
            name_at(Ino(1), OsStr::new(&"x".repeat(256))),
            Err(Errno::ENAMETOOLONG)
        );
    }
}
