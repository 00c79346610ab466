//! Kernel cache invalidation.
//!
//! **Invariant:** pages are invalidated only on threads that serve no requests. Invalidation waits for page locks,
//! whose holders may be waiting for a FUSE reply.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::short_reads::ShortReads;
use boomfs_client::Ino;
use fuser::{INodeNo, Notifier};
use std::collections::HashSet;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};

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
    short_reads: ShortReads,
}

impl Notify {
    pub(crate) fn new(short_reads: ShortReads) -> Notify {
        Notify {
            short_reads,
            ..Notify::default()
        }
    }

    /// Starts the invalidation thread.
    ///
    /// # Errors
    /// The thread cannot be spawned.
    pub(crate) fn connect(&self, notifier: Notifier) -> std::io::Result<()> {
        let (sender, receiver) = channel();
        let (queued, reads) = (self.queued.clone(), self.short_reads.clone());
        let for_thread = notifier.clone();
        std::thread::Builder::new()
            .name("boomfs-notify".into())
            .spawn(move || drop_pages(&for_thread, &reads, &receiver, &queued))?;
        let _ = self.notifier.set(notifier);
        let _ = self.queue.set(sender);
        Ok(())
    }

    /// Invalidates cached attributes. Takes no lock that a request could hold.
    pub(crate) fn forget_attributes(&self, ino: Ino) {
        self.short_reads.inode_updated(ino);
        if let Some(notifier) = self.notifier.get()
            && let Err(error) = notifier.inval_inode(INodeNo(ino.0), -1, 0)
        {
            tracing::debug!(%ino, %error, "cannot invalidate the kernel's attribute cache");
        }
    }

    /// Raises the kernel's size of a file by storing its last byte, the only way to do so without being asked. The
    /// restriction of [`Notify::drop_pages_first`] applies.
    pub(crate) async fn extend(&self, ino: Ino, offset: u64, last: u8) {
        let Some(notifier) = self.notifier.get().cloned() else {
            return;
        };
        let reads = self.short_reads.clone();
        let store = move || {
            if let Err(error) =
                reads.notify(ino, || notifier.store(INodeNo(ino.0), offset, &[last]))
            {
                tracing::debug!(%ino, %error, "cannot update the file size in the kernel");
            }
            // A concurrent write may have made the byte obsolete.
            drop_pages_of(&notifier, &reads, ino);
        };
        let _ = tokio::task::spawn_blocking(store).await;
    }

    /// Invalidates all cached directory entries. Before Linux 6.17 this fails, and they stay until their timeout.
    pub(crate) fn forget_names(&self) {
        if let Some(notifier) = self.notifier.get()
            && let Err(error) = notifier.inc_epoch()
        {
            tracing::debug!(%error, "cannot invalidate the kernel's dentry cache");
        }
    }

    /// Invalidates attributes and pages before returning. The calling request must not have any pages locked.
    pub(crate) async fn drop_pages_first(&self, ino: Ino) {
        if let Some(notifier) = self.notifier.get().cloned() {
            let reads = self.short_reads.clone();
            // Must run on a thread that serves no requests.
            let _ =
                tokio::task::spawn_blocking(move || drop_pages_of(&notifier, &reads, ino)).await;
        }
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

fn drop_pages(notifier: &Notifier, reads: &ShortReads, queue: &Receiver<Ino>, queued: &Queued) {
    while let Ok(ino) = queue.recv() {
        queued.lock().remove(&ino);
        drop_pages_of(notifier, reads, ino);
    }
}

fn drop_pages_of(notifier: &Notifier, reads: &ShortReads, ino: Ino) {
    if let Err(error) = reads.notify(ino, || notifier.inval_inode(INodeNo(ino.0), 0, 0)) {
        tracing::debug!(%ino, %error, "cannot invalidate the page cache");
    }
}
