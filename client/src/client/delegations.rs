//! Directory delegations and background close.

use crate::client::connect::Client;
use crate::error::Error;
use crate::files::closing::BackgroundClose;
use boomfs_wire::{At, Ino};

#[doc(hidden)]
impl Client {
    /// Requests a delegation for each directory that this client creates from now on. Operations in such a directory
    /// complete locally and are committed shortly afterwards, in order; see [`Client::settle`]. Access by another
    /// client recalls the delegation first, so it sees all changes.
    pub fn delegate_new(&self) {
        self.router.configure("delegate new", |layers| {
            layers.meta.enable_delegations(false);
        });
    }

    /// Like [`Client::delegate_new`], and also requests existing directories in which this client makes several
    /// changes in quick succession. Another client's reads then cause only a flush, unless they are frequent. Returns
    /// false, and has no effect, if the client's certificate is restricted.
    pub fn delegate_all(&self) -> bool {
        self.router.configure("delegate all", |layers| {
            layers.meta.enable_delegations(true);
        });
        self.own.meta.enable_delegations(true)
    }

    /// Whether this client holds the delegation of a directory.
    pub fn is_delegated(&self, dir: Ino) -> bool {
        self.router.known(dir).meta.is_delegated(dir)
    }

    /// Whether a directory is delegated and is known to have this name.
    #[doc(hidden)]
    pub fn is_delegated_at(&self, dir: Ino, at: &At) -> bool {
        self.router.known(dir).meta.directory_at(at) == Some(dir)
    }

    /// The inode that has a name, or `Some(None)` if there is none. `None` if that takes a read request.
    pub fn cached_entry(&self, at: &At) -> Option<Option<Ino>> {
        self.router.known(at.base).meta.cached_entry(at)
    }

    /// Returns all delegations as if `dir` had been recalled. Has no effect unless `dir` is delegated.
    pub async fn return_delegations(&self, dir: Ino) {
        let layers = self.router.known(dir);
        layers.files.closings.return_delegations(dir).await;
    }

    /// Waits until all locally completed operations are committed, in every partition.
    ///
    /// # Errors
    /// EIO, reported once, after a conflict or if a closed file could not be stored; ETIMEDOUT.
    pub async fn settle(&self) -> Result<(), Error> {
        let mut result = Ok(());
        for layers in self.router.all() {
            result = result.and(layers.meta.settle().await);
        }
        result
    }

    /// Like [`Client::settle`], but first waits for the background closes in progress.
    pub async fn settle_closed(&self) -> Result<(), Error> {
        for layers in self.router.all() {
            let (pool, within) = (&layers.blocks.pool, layers.meta.timeout);
            let closed = pool.unless_stalled(within, layers.files.closings.wait());
            let who = "the cluster has not accepted the files that were closed earlier";
            closed
                .await
                .ok_or_else(|| Error::timed_out("store closed files", within, who))?;
        }
        self.settle().await
    }

    /// Waits like [`Client::settle_closed`], but leaves any failure for the next `fsync` to report.
    pub async fn wait_closed(&self) {
        for layers in self.router.all() {
            let (pool, within) = (&layers.blocks.pool, layers.meta.timeout);
            pool.unless_stalled(within, layers.files.closings.flush())
                .await;
        }
    }

    /// Makes every later `close` wait for its data, because the process is about to exit.
    pub fn stop_closing_behind(&self) {
        self.router.configure("close in the foreground", |layers| {
            layers.files.closings.pause_until(u64::MAX)
        });
    }

    /// The number of locally completed operations for which the NameNode's result differed. Nonzero indicates a bug.
    pub fn broken_promises(&self) -> u64 {
        self.router
            .all()
            .map(|layers| layers.meta.mispredictions())
            .sum()
    }

    /// Returns a guard if the file may be closed in the background: it must be small and in a delegated directory.
    /// The caller must then flush or close the file promptly, because later renames and links are committed only after
    /// its data. Recalls wait until the guard is dropped. This call waits while too many closes are in progress.
    pub async fn close_behind(&self, ino: Ino) -> Option<BackgroundClose> {
        let layers = self.router.known(ino);
        layers.files.closings.start(&layers.files.table, ino).await
    }
}
