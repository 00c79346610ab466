//! Kernel cache invalidation.
//!
//! **Invariant:** pages are invalidated only on threads that serve no requests. Invalidation waits for page locks,
//! whose holders may be waiting for a FUSE reply.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::inodes::Inodes;
use crate::page_cache::inode_update::InodeUpdate;
use boomfs_client::Ino;
use fuser::{INodeNo, Notifier};
use std::collections::HashSet;
use std::ffi::OsStr;
use std::ops::Range;
use std::os::unix::ffi::OsStrExt;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::time::Duration;
use tokio::sync::oneshot;

/// The files in the queue. Each is queued at most once, which bounds the queue without losing an invalidation.
#[derive(Clone, Debug, Default)]
struct Queued(Arc<Mutex<HashSet<Ino>>>);

impl Queued {
    fn lock(&self) -> MutexGuard<'_, HashSet<Ino>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Sends notifications to the kernel. Does nothing before it is connected or after the unmount.
#[derive(Debug, Default)]
pub(crate) struct Notify {
    notifier: OnceLock<Notifier>,
    queue: OnceLock<Sender<Ino>>,
    queued: Queued,
    inodes: Arc<Inodes>,
}

impl Notify {
    pub(crate) fn new(inodes: Arc<Inodes>) -> Notify {
        Notify {
            inodes,
            ..Notify::default()
        }
    }

    /// Starts the invalidation thread.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(crate) fn connect(&self, notifier: Notifier) -> std::io::Result<()> {
        let (sender, receiver) = channel();
        let (queued, inodes) = (self.queued.clone(), self.inodes.clone());
        let for_thread = notifier.clone();
        std::thread::Builder::new()
            .name("boomfs-notify".into())
            .spawn(move || drop_pages(&for_thread, &inodes, &receiver, &queued))?;
        let _ = self.notifier.set(notifier);
        let _ = self.queue.set(sender);
        Ok(())
    }

    /// Invalidates cached attributes. Takes no lock that a request could hold.
    pub(crate) fn forget_attributes(&self, ino: Ino) {
        if let Some(notifier) = self.notifier.get()
            && let Err(error) = notifier.inval_inode(INodeNo(ino.0), -1, 0)
        {
            tracing::debug!(%ino, %error, "cannot invalidate the kernel's attribute cache");
        }
    }

    /// Drops a file's pages and raises the kernel's size by storing the last byte, the only way to do so without being
    /// asked. False if a concurrent read has found an earlier end. The restriction of [`Notify::drop_pages_first`]
    /// applies.
    pub(crate) async fn extend(&self, ino: Ino, size: u64, last: u8) -> bool {
        let Some(notifier) = self.notifier.get().cloned() else {
            return true;
        };
        let inodes = self.inodes.clone();
        let extend = move || {
            let dropping = InodeUpdate::begin_blocking(&inodes, ino);
            invalidate(&notifier, &inodes, ino);
            let storing = InodeUpdate::begin_blocking(&inodes, ino);
            let is_raised = dropping.raise(size, || {
                if let Err(error) = notifier.store(INodeNo(ino.0), size - 1, &[last]) {
                    tracing::debug!(%ino, %error, "cannot update the file size in the kernel");
                }
            });
            drop((dropping, storing));
            // A concurrent write may have made the byte obsolete.
            drop_pages_of(&notifier, &inodes, ino);
            is_raised
        };
        tokio::task::spawn_blocking(extend).await.unwrap_or(true)
    }

    /// Makes the kernel look a name up before its next use, and returns whether it will. Before Linux 6.2, a name can
    /// only be invalidated, so it must have changed. The calling request must not hold the directory's inode lock.
    pub(crate) async fn expire_name(&self, dir: Ino, name: &[u8], has_changed: bool) -> bool {
        let Some(notifier) = self.notifier.get().cloned() else {
            return false;
        };
        let (dir, name) = (INodeNo(dir.0), OsStr::from_bytes(name).to_owned());
        let expire = move || {
            notifier.expire_entry(dir, &name).is_ok()
                || has_changed && notifier.inval_entry(dir, &name).is_ok()
        };
        tokio::task::spawn_blocking(expire).await.unwrap_or(false)
    }

    /// Makes the kernel drop the unused names of these inodes, and forget those that nothing else references. False
    /// before Linux 6.18.
    pub(crate) async fn prune(&self, inodes: &[Ino]) -> bool {
        let Some(notifier) = self.notifier.get().cloned() else {
            return true;
        };
        let numbers = Vec::from_iter(inodes.iter().map(|ino| INodeNo(ino.0)));
        let prune = move || notifier.prune(&numbers).is_ok();
        tokio::task::spawn_blocking(prune).await.unwrap_or(true)
    }

    /// Invalidates attributes and pages before returning. The calling request must not have any pages locked.
    pub(crate) async fn drop_pages_first(&self, ino: Ino) {
        if let Some(notifier) = self.notifier.get().cloned() {
            let inodes = self.inodes.clone();
            // Must run on a thread that serves no requests.
            let _ =
                tokio::task::spawn_blocking(move || drop_pages_of(&notifier, &inodes, ino)).await;
        }
    }

    /// Invalidates attributes and a part of the file. False if that has not completed after `timeout` in the kernel,
    /// where it waits for locked pages.
    pub(crate) async fn drop_range(&self, ino: Ino, range: Range<u64>, timeout: Duration) -> bool {
        // The kernel takes a length of 0 for the rest of the file.
        let Some(notifier) = self.notifier.get().filter(|_| !range.is_empty()).cloned() else {
            return true;
        };
        let inodes = self.inodes.clone();
        let (starting, started) = oneshot::channel();
        let dropping = tokio::task::spawn_blocking(move || {
            let _update = InodeUpdate::begin_blocking(&inodes, ino);
            let (offset, length) = (range.start, range.end - range.start);
            let _ = starting.send(());
            notifier.inval_inode(INodeNo(ino.0), offset.cast_signed(), length.cast_signed())
        });
        let _ = started.await;
        tokio::time::timeout(timeout, dropping).await.is_ok()
    }

    /// Queues an invalidation of attributes and pages.
    pub(crate) fn drop_pages(&self, ino: Ino) {
        if let Some(queue) = self.queue.get()
            && self.queued.lock().insert(ino)
            && queue.send(ino).is_err()
        {
            tracing::debug!(%ino, "cannot invalidate the page cache: the notifier thread has exited");
        }
    }
}

fn drop_pages(notifier: &Notifier, inodes: &Inodes, queue: &Receiver<Ino>, queued: &Queued) {
    while let Ok(ino) = queue.recv() {
        queued.lock().remove(&ino);
        drop_pages_of(notifier, inodes, ino);
    }
}

fn drop_pages_of(notifier: &Notifier, inodes: &Inodes, ino: Ino) {
    let _update = InodeUpdate::begin_blocking(inodes, ino);
    inodes.invalidate(ino, || invalidate(notifier, inodes, ino));
}

fn invalidate(notifier: &Notifier, inodes: &Inodes, ino: Ino) {
    let began = inodes.with_overtaking(ino, |reads, now| {
        reads.begin_invalidation();
        now
    });
    if let Err(error) = notifier.inval_inode(INodeNo(ino.0), 0, 0) {
        tracing::debug!(%ino, %error, "cannot invalidate the page cache");
    }
    if let Some(began) = began {
        inodes.with_overtaking(ino, |reads, now| reads.end_invalidation(began, now));
    }
}
