//! `fcntl` and `flock` locks. The two kinds are independent, so a `flock` is stored as a lock on one byte beyond the
//! range of `fcntl`.
//!
//! A POSIX lock ends when its process closes any descriptor of the file. `flock` and OFD locks end with the handle that
//! took them. The kernel's lock owner cannot identify that handle: it is derived from an address, which the next open
//! may reuse before RELEASE arrives.

use crate::cached_names::lock_grants::Scope;
use crate::calls::requests::Ticket;
use crate::open_files::handles::OpenFile;
use crate::procfs;
use crate::state::{State, failed_inode};
use boomfs_client::{Attr, Caller, Error, FileLock, Ino, LockOutcome, LockOwner};
use fuser::{Errno, LockType};
use futures_util::stream::{self, StreamExt};
use std::collections::BTreeSet;

/// Open files that are revalidated at a time after a lock.
const CONCURRENT_FILES: usize = 64;
/// The last byte that `fcntl` can lock, and the last byte of any file.
const END: u64 = i64::MAX as u64 - 1;
/// The byte that represents a `flock`.
const FLOCK: u64 = i64::MAX as u64;
/// The kernel's end offset for a lock that extends to the end of the file.
const KERNEL_END: u64 = i64::MAX as u64;

/// A request to lock or unlock a byte range.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct LockRequest {
    lock: FileLock,
    unlocks: bool,
}

impl LockRequest {
    /// From the kernel's first and last byte.
    pub(crate) fn new(first: u64, last: u64, kind: LockType) -> Result<LockRequest, Errno> {
        if last < first || first > END {
            return Err(Errno::EINVAL);
        }
        let lock = FileLock {
            first,
            last: last.min(END),
            exclusive: kind == LockType::Write,
        };
        let unlocks = kind == LockType::Unlock;
        Ok(LockRequest { lock, unlocks })
    }

    pub(crate) fn flock(kind: LockType) -> Result<LockRequest, Errno> {
        let mut wanted_lock = LockRequest::new(0, END, kind)?;
        (wanted_lock.lock.first, wanted_lock.lock.last) = (FLOCK, FLOCK);
        Ok(wanted_lock)
    }

    /// Whether this is a `flock` request, which covers the whole file.
    fn is_whole(&self) -> bool {
        self.lock.first == FLOCK
    }
}

impl State {
    /// Locks or unlocks through a handle. With `waits`, a conflict blocks until that request is interrupted.
    pub(crate) async fn set_lock(
        &self,
        file: &OpenFile,
        handle: u64,
        by: LockOwner,
        wanted_lock: LockRequest,
        waits: Option<&Ticket>,
    ) -> Result<(), Errno> {
        let (ino, lock) = (file.ino, wanted_lock.lock);
        // Releasing or downgrading a lock can wait for the files that were closed.
        self.deferred.expedite();
        let unlock = || self.client.unlock(ino, by.owner, lock.first, lock.last);
        if wanted_lock.unlocks {
            unlock().await;
            return Ok(());
        }
        let attempt = || self.client.try_lock_handle(ino, handle, by, lock);
        let wait = |ticket| {
            self.client
                .lock_handle(ino, handle, by, lock, Ticket::interrupted(ticket))
        };
        let locking = match waits {
            Some(ticket) if wanted_lock.is_whole() && self.client.has_locks(ino, by.owner) => {
                match attempt().await {
                    // As in flock(2), a conversion gives up the old lock before it waits. Two upgrades would deadlock
                    // otherwise.
                    Ok(LockOutcome::Barred) => {
                        unlock().await;
                        wait(ticket).await
                    }
                    locking => locking,
                }
            }
            Some(ticket) => wait(ticket).await,
            None => {
                let may_unlock = self.unreleased.may_unlock(ino);
                match attempt().await {
                    Ok(LockOutcome::Barred) if may_unlock => {
                        self.unreleased.unlocked(ino).await;
                        attempt().await
                    }
                    locking => locking,
                }
            }
        };
        match locking.map_err(|error| failed_lock(&error))? {
            LockOutcome::Taken(attr) => {
                self.lock_cover.lock_taken();
                self.revalidate_after_lock(file, by.pid, attr).await;
                Ok(())
            }
            LockOutcome::Barred => Err(Errno::EAGAIN),
            LockOutcome::GivenUp => Err(Errno::EINTR),
        }
    }

    /// Makes the previous lock holder's changes visible, including those to related files such as a database's journal.
    /// Revalidates the cached names and every file that the process has open.
    /// `granted` is present if the NameNode has granted this request.
    async fn revalidate_after_lock(&self, file: &OpenFile, pid: u32, granted: Option<Attr>) {
        let (ino, grants) = (file.ino, &self.lock_grants);
        let grant = self.client.last_lock_grant(ino);
        if granted.is_some() || !grants.is_revalidated(grant, Scope::Mount) {
            let attr = match granted {
                Some(attr) => Ok(attr),
                None => self.client.getattr(&Caller::CHECKED, ino).await,
            };
            self.changed();
            Box::pin(self.revalidate_names()).await;
            if let Ok(attr) = attr {
                self.publish_growth(file, &attr).await;
                self.drop_old(attr).await;
                grants.revalidated(grant, Scope::Mount);
            } else {
                self.client.forget_places(ino);
                self.notify.drop_pages_first(ino).await;
            }
        }
        if !grants.is_revalidated(grant, Scope::Process(pid)) {
            self.revalidate_other_files(pid, ino).await;
            grants.revalidated(grant, Scope::Process(pid));
        }
    }

    async fn revalidate_other_files(&self, pid: u32, ino: Ino) {
        // No other client can have changed a file whose write lease this mount holds.
        let may_be_stale = |other: &Ino| {
            *other != ino && self.inodes.opens(*other) > 0 && self.client.turn(*other).is_none()
        };
        let all = || BTreeSet::from_iter(self.files.map(|file| file.ino));
        if self.files.len() <= CONCURRENT_FILES && !all().iter().any(may_be_stale) {
            return;
        }
        let mut others = procfs::open_files(pid).unwrap_or_else(all);
        others.retain(may_be_stale);
        let revalidate = |other| async move {
            if let Ok(attr) = self.client.getattr(&Caller::CHECKED, other).await {
                self.drop_old(attr).await;
            }
        };
        stream::iter(others)
            .for_each_concurrent(CONCURRENT_FILES, revalidate)
            .await;
    }

    pub(super) async fn drop_old(&self, mut attr: Attr) {
        let turn = self.apply_uncommitted(&mut attr);
        if self.inodes.locked(&attr, turn) {
            self.finish_invalidation(attr.ino).await;
        }
    }

    /// `F_GETLK`: returns a conflicting lock, its type and its PID, which is 0 for another mount.
    pub(crate) async fn conflicting_lock(
        &self,
        file: &OpenFile,
        owner: u64,
        wanted_lock: LockRequest,
    ) -> Result<(FileLock, LockType, u32), Errno> {
        self.unreleased.unlocked(file.ino).await;
        let found = self
            .client
            .conflicting_lock(file.ino, owner, wanted_lock.lock);
        let (mut lock, kind, pid) = match found.await.map_err(|error| failed_lock(&error))? {
            None => (wanted_lock.lock, LockType::Unlock, 0),
            Some(held) if held.lock.exclusive => (held.lock, LockType::Write, held.by.pid),
            Some(held) => (held.lock, LockType::Read, held.by.pid),
        };
        if lock.last >= END {
            lock.last = KERNEL_END;
        }
        Ok((lock, kind, pid))
    }

    /// Releases all of an owner's locks on a file.
    pub(crate) async fn unlock_all(&self, ino: Ino, owner: u64) {
        self.deferred.expedite();
        self.client.unlock(ino, owner, 0, FLOCK).await;
    }
}

fn failed_lock(error: &Error) -> Errno {
    failed_inode("lock", error)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lock_requests_are_decoded_and_invalid_ones_refused() {
        let read = LockType::Read;
        let wanted_lock = LockRequest::new(3, u64::MAX, read).unwrap();
        assert_eq!((wanted_lock.lock.first, wanted_lock.lock.last), (3, END));
        assert!(!wanted_lock.is_whole());
        assert!(!wanted_lock.lock.exclusive && !wanted_lock.unlocks);
        assert!(
            LockRequest::new(0, 0, LockType::Write)
                .unwrap()
                .lock
                .exclusive
        );
        assert!(LockRequest::new(0, END, LockType::Unlock).unwrap().unlocks);
        assert_eq!(LockRequest::new(5, 4, read), Err(Errno::EINVAL));
    }
}
