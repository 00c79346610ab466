//! Advisory file locks.

use crate::client::connect::Client;
use crate::error::Error;
use crate::files::locks::manager::{IsMapped, LockOutcome, WriteMappedPages};
use crate::files::locks::ranges::{HeldLock, LockOwner};
use crate::limits;
use boomfs_wire::{FileLock, Ino};
use std::pin::pin;

impl Client {
    /// Sets the function that detects writable mappings. Other clients see a locked and mapped file as locked in full.
    #[doc(hidden)]
    pub fn see_mappings(&self, is_mapped: IsMapped) {
        // Only the first call has an effect.
        let _ = self.router.locking.is_mapped.set(is_mapped);
    }

    /// Sets the function that runs before a snapshot. Only the first call has an effect.
    #[doc(hidden)]
    pub fn before_snapshot(&self, write: WriteMappedPages) {
        let _ = self.router.locking.write_mapped_pages.set(write);
    }

    /// Locks a byte range. With `waits`, blocks until the lock is granted or the function returns false.
    ///
    /// # Errors
    /// EIO if locks on the file were lost with the session, until their owners have unlocked them.
    pub async fn lock(
        &self,
        ino: Ino,
        by: LockOwner,
        lock: FileLock,
        waits: Option<&(dyn Fn() -> bool + Send + Sync)>,
    ) -> Result<LockOutcome, Error> {
        let Some(is_wanted) = waits else {
            let locks = &self.router.of(ino).await?.files.locks;
            return locks.acquire(ino, None, by, lock, None).await;
        };
        let cancel = pin!(async {
            loop {
                self.own.meta.io.sleep(limits::LOCK_CANCEL_POLL).await;
                if !is_wanted() {
                    break;
                }
            }
        });
        let locks = &self.router.of(ino).await?.files.locks;
        locks.acquire(ino, None, by, lock, Some(cancel)).await
    }

    /// Like [`Client::lock`], on behalf of an open file that the caller identifies by `handle`; see
    /// [`Client::unlock_handle`]. Waits for conflicting locks until `cancel` completes.
    #[doc(hidden)]
    pub async fn lock_handle(
        &self,
        ino: Ino,
        handle: u64,
        by: LockOwner,
        lock: FileLock,
        cancel: impl Future<Output = ()> + Send,
    ) -> Result<LockOutcome, Error> {
        let cancel = pin!(cancel);
        let locks = &self.router.of(ino).await?.files.locks;
        locks
            .acquire(ino, Some(handle), by, lock, Some(cancel))
            .await
    }

    /// Like [`Client::lock_handle`], but does not wait for conflicting locks.
    #[doc(hidden)]
    pub async fn try_lock_handle(
        &self,
        ino: Ino,
        handle: u64,
        by: LockOwner,
        lock: FileLock,
    ) -> Result<LockOutcome, Error> {
        let locks = &self.router.of(ino).await?.files.locks;
        locks.acquire(ino, Some(handle), by, lock, None).await
    }

    /// Releases an owner's locks on bytes `first..=last`. This client's writes are flushed before another client can
    /// take the lock.
    pub async fn unlock(&self, ino: Ino, owner: u64, first: u64, last: u64) {
        let locks = &self.router.known(ino).files.locks;
        locks.unlock(ino, owner, first, last).await;
    }

    /// Releases the locks taken through a handle, except ranges that their owner has since locked through another one.
    #[doc(hidden)]
    pub async fn unlock_handle(&self, ino: Ino, handle: u64) {
        let locks = &self.router.known(ino).files.locks;
        locks.unlock_handle(ino, handle).await;
    }

    /// Whether [`Client::unlock_handle`] has anything to release.
    #[doc(hidden)]
    pub fn handle_has_locks(&self, ino: Ino, handle: u64) -> bool {
        let locks = &self.router.known(ino).files.locks;
        locks.handle_has_locks(ino, handle)
    }

    /// Finds a conflicting lock, like `F_GETLK`. Locks of other clients have owner and PID 0. Fails like
    /// [`Client::lock`].
    pub async fn conflicting_lock(
        &self,
        ino: Ino,
        owner: u64,
        lock: FileLock,
    ) -> Result<Option<HeldLock>, Error> {
        let locks = &self.router.of(ino).await?.files.locks;
        locks.conflicting_lock(ino, owner, lock).await
    }

    /// A unique number of the NameNode's last grant of a lock on a file. Locks that are granted locally depend on it.
    #[doc(hidden)]
    pub fn last_lock_grant(&self, ino: Ino) -> u64 {
        self.router.known(ino).files.locks.last_grant(ino)
    }

    /// Whether an owner may hold locks on a file.
    pub fn has_locks(&self, ino: Ino, owner: u64) -> bool {
        self.router.known(ino).files.locks.has_locks(ino, owner)
    }

    /// Fails with EIO if locks on the file were lost with the session, since another client may hold them now.
    pub fn check_locks(&self, ino: Ino) -> Result<(), Error> {
        self.router.known(ino).files.locks.check_locks(ino)
    }
}
