//! Keeps calls by path from acting on an inode that has lost the name under which the kernel cached it (S44).
//!
//! Such a request fails with ESTALE, and the kernel resolves the path again. Calls on descriptors are not retried, so
//! they must not be refused.

use crate::cached_names::cached_paths::{CachedPaths, Verdict};
use crate::cached_names::retries::Retry;
use crate::calls::caller::Requester;
use crate::calls::counters::Call;
use crate::calls::requests::Ticket;
use crate::convert::OpenMode;
use crate::procfs::{self, Purpose, SystemCall};
use crate::state::{State, failed_inode};
use boomfs_client::{Attr, Caller, Ino, errno};
use fuser::{Errno, FileAttr, FileType};
use std::sync::atomic::Ordering;
use std::time::Duration;

/// Whether a request adds or removes a name.
fn changes_entries(call: Call) -> bool {
    use Call::{Create, Link, Mkdir, Mknod, Rename, Rmdir, Symlink, Tmpfile, Unlink};
    matches!(
        call,
        Create | Link | Mkdir | Mknod | Rename | Rmdir | Symlink | Tmpfile | Unlink
    )
}

/// Whether a request carries out a call, after the kernel has resolved its path.
fn is_operation(call: Call) -> bool {
    use Call::{Open, Removexattr, Setattr, Setxattr};
    changes_entries(call) || matches!(call, Open | Removexattr | Setattr | Setxattr)
}

/// Whether a request can be part of resolving a path.
fn resolves(call: Call) -> bool {
    use Call::{Getattr, Getxattr, Lookup, Readlink};
    matches!(call, Getattr | Getxattr | Lookup | Readlink)
}

/// Whether the request is a retry that has looked the inode up, or has reached it without any name. A resent request may
/// be one.
fn is_retry_for(ticket: &Ticket, ino: Ino) -> bool {
    let retry = ticket.retry.get();
    ticket.is_resent() || retry.is_some_and(|retry| retry.has_found(ino) || retry.was_refused(ino))
}

pub(crate) fn is_retry(ticket: &Ticket) -> bool {
    let mut inodes = ticket.inodes.into_iter().flatten();
    inodes.any(|ino| is_retry_for(ticket, ino))
}

/// Whether the request may belong to `bind`, which the kernel does not retry.
async fn may_be_bind(ticket: &Ticket) -> bool {
    let is_bind = |call: SystemCall| matches!(call.purpose(), Purpose::Bind | Purpose::Unknown);
    matches!(ticket.call, Call::Mknod) && SystemCall::of(ticket.thread).await.is_none_or(is_bind)
}

impl State {
    /// Records that the thread has resumed, and notes in the ticket whether its request completes a retry. Fails if the
    /// lookup that led to the request has timed out, and for a change while the mount ends.
    pub(crate) async fn admit(&self, ticket: &Ticket) -> Result<(), Errno> {
        if ticket.is_change() && self.refuses_changes.load(Ordering::SeqCst) {
            return Err(Errno::ENOTCONN);
        }
        if let Some(ino) = ticket.inodes[0].filter(|_| ticket.call != Call::Read) {
            self.inodes
                .with_size(ino, |size, _| size.resumed(ticket.thread));
        }
        // Other requests are redirected to the right partition.
        if let (Call::Open | Call::Setattr, [Some(ino), _]) = (ticket.call, ticket.inodes)
            && !self.inodes.is_known(ino)
        {
            Box::pin(self.client.find_partition_of(ino)).await;
        }
        if is_operation(ticket.call)
            && let Some(retry) = self.retry_of(ticket).await
        {
            let _ = ticket.retry.set(retry);
        }
        if is_operation(ticket.call) || resolves(ticket.call) {
            self.lookup_errors.take(ticket.thread, &ticket.inodes)?;
        }
        Ok(())
    }

    /// The paths that must be checked for a change of entries.
    pub(super) fn paths_of_entry_change(&self, ticket: &Ticket) -> Vec<CachedPaths> {
        let [first, second] = ticket.inodes;
        let inodes = first.into_iter().chain(second.filter(|_| second != first));
        // A retry has stopped following its lookups if the name in the directory is missing.
        let same_call = ticket.retry.get().filter(|retry| retry.call.is_some());
        let is_needed = |ino: &Ino| {
            !same_call.is_some_and(|retry| retry.continues_in(*ino))
                && !is_retry_for(ticket, *ino)
                && (self.delegates_all || !self.client.is_delegated(*ino))
        };
        let inodes = inodes.filter(is_needed);
        inodes.map(|ino| self.cached_paths(ino)).collect()
    }

    pub(super) async fn check_entry_change(
        &self,
        ticket: &Ticket,
        paths: &[CachedPaths],
    ) -> Result<(), Errno> {
        let check = async |paths: Option<&CachedPaths>| match paths {
            Some(paths) => self.check_paths(ticket, None, paths).await.map(drop),
            None => Ok(()),
        };
        match tokio::try_join!(check(paths.first()), check(paths.get(1))) {
            Err(Errno::ESTALE) if may_be_bind(ticket).await => Ok(()),
            checked => checked.map(drop),
        }
    }

    pub(super) async fn retry_of(&self, ticket: &Ticket) -> Option<Retry> {
        let (thread, last) = (ticket.thread, is_operation(ticket.call));
        let retry = self.retries.get(thread, ticket.inodes, last)?;
        let Some(call) = &retry.call else {
            return Some(retry);
        };
        let is_same =
            retry.call == SystemCall::of(thread).await && retry.paths == call.paths(thread).await;
        is_same.then_some(retry)
    }

    /// Keeps later calls from adding their lookups to the retry of an unknown call. Follows [`Retries::looked_up`].
    ///
    /// [`Retries::looked_up`]: crate::cached_names::retries::Retries::looked_up
    pub(crate) async fn limit_unknown_retry(&self, ticket: &Ticket, found: FileType) {
        if !self.retries.is_unknown(ticket.thread) {
            return;
        }
        if Box::pin(self.retry_of(ticket)).await.is_none() {
            self.retries.discard(ticket.thread);
        } else if !matches!(found, FileType::Directory | FileType::Symlink) {
            self.retries.resolved(ticket.thread);
        }
    }

    /// The errno to reply with. Prepares for the kernel's retry after ESTALE.
    pub(crate) async fn conclude(&self, ticket: &Ticket, mut errno: Errno) -> Errno {
        if errno == Errno::ENOENT && self.used_removed_inode(ticket).await {
            errno = Errno::ESTALE;
        }
        if errno != Errno::ESTALE {
            return errno;
        }
        // The repeated lookup must not find the same inode among prefetched ones.
        self.changed();
        if (is_operation(ticket.call) || resolves(ticket.call)) && !is_retry(ticket) {
            let call = match SystemCall::of(ticket.thread).await {
                Some(call) => Some((call.clone(), call.paths(ticket.thread).await)),
                None => None,
            };
            let follow = is_operation(ticket.call) || call.is_some();
            self.retries
                .expect(ticket.thread, ticket.inodes, call, follow);
        }
        errno
    }

    /// Whether a change of names may have reached a removed inode through a cached name, and can be retried.
    async fn used_removed_inode(&self, ticket: &Ticket) -> bool {
        if !changes_entries(ticket.call) || is_retry(ticket) {
            return false;
        }
        for ino in ticket.inodes.into_iter().flatten() {
            if self.dentries.has_name(ino) && self.is_removed(ino).await {
                let call = SystemCall::of(ticket.thread).await;
                return call.is_none_or(|call| call.purpose() != Purpose::Bind);
            }
        }
        false
    }

    pub(super) async fn is_removed(&self, ino: Ino) -> bool {
        match self.client.getattr(&Caller::CHECKED, ino).await {
            Ok(attr) => attr.nlink == 0,
            Err(error) => error.errno() == errno::ENOENT,
        }
    }

    /// Checks the names for a call that the kernel retries however it reached the inode. Returns the
    /// attributes if it has read them.
    pub(crate) async fn check_names(
        &self,
        ticket: &Ticket,
        searcher: Option<&Caller>,
        ino: Ino,
    ) -> Result<Option<Attr>, Errno> {
        if is_retry_for(ticket, ino) {
            return Ok(None);
        }
        self.check_paths(ticket, searcher, &self.cached_paths(ino))
            .await
    }

    async fn check_paths(
        &self,
        ticket: &Ticket,
        searcher: Option<&Caller>,
        paths: &CachedPaths,
    ) -> Result<Option<Attr>, Errno> {
        let mut verdict = self.verify_as(searcher, paths).await?;
        if matches!(verdict, Verdict::Denied) {
            Box::pin(self.recheck_directories(ticket, paths.ino, false)).await?;
            verdict = Box::pin(self.verify(paths)).await?;
        }
        match verdict {
            Verdict::Current(attr) => Ok(Some(attr)),
            // The NFS server uses file handles.
            Verdict::Outdated if !procfs::is_kernel_thread(ticket.thread) => Err(Errno::ESTALE),
            Verdict::Outdated | Verdict::Accepted | Verdict::Denied => Ok(None),
        }
    }

    /// The current attributes of a file that is being opened. The lookup of its name takes the place of a `getattr`.
    pub(crate) async fn check_open(
        &self,
        ticket: &Ticket,
        requester: &Requester,
        ino: Ino,
        opened: OpenMode,
    ) -> Result<Attr, Errno> {
        let searcher = self.searcher(requester, ino);
        let mut checked = self.check_open_once(ticket, searcher.as_ref(), ino).await;
        if matches!(checked, Err(Errno::ESTALE)) {
            self.removals.wait(|file| *file == Some(ino)).await;
            if self.inodes.is_kept(ino) {
                checked = Box::pin(self.check_open_once(ticket, searcher.as_ref(), ino)).await;
            }
        }
        let attr = checked?;
        self.check_permissions(ticket, requester, opened, &attr, is_retry(ticket))
            .await?;
        Ok(attr)
    }

    async fn check_open_once(
        &self,
        ticket: &Ticket,
        searcher: Option<&Caller>,
        ino: Ino,
    ) -> Result<Attr, Errno> {
        if let Some(attr) = self.check_names(ticket, searcher, ino).await? {
            return Ok(attr);
        }
        // The name needs no check, but the permissions of the directory in which its lookup began may be old.
        if let Some(path) = searcher.and_then(|_| self.remote_path(ino)) {
            let paths = CachedPaths {
                ino,
                expected: vec![(path, ino)],
            };
            match Box::pin(self.verify_as(searcher, &paths)).await? {
                Verdict::Current(attr) => return Ok(attr),
                Verdict::Denied => {
                    Box::pin(self.recheck_directories(ticket, ino, is_retry(ticket))).await?
                }
                Verdict::Outdated | Verdict::Accepted => {}
            }
        }
        let attr = self.client.getattr(&Caller::CHECKED, ino).await;
        let attr = attr.map_err(|error| failed_inode("open", &error))?;
        let is_found = || {
            ticket.retry.get().is_some_and(|retry| retry.has_found(ino))
                || self.dentries.contended_in(ino).is_some()
        };
        let is_alive = || self.inodes.opens(ino) > 1 || self.inodes.is_kept(ino);
        if attr.nlink == 0 && !is_found() && !is_alive() {
            return Err(Errno::ESTALE);
        }
        Ok(attr)
    }

    /// Whether the names must be checked for a change of attributes, as far as that is known without delay.
    pub(super) fn must_check_change(&self, ticket: &Ticket, ino: Ino) -> bool {
        // Under a delegation, the check costs less than reading the call.
        let is_descriptor_call = || {
            let is_other = |call: SystemCall| call.purpose() == Purpose::Other;
            self.check_is_remote(ino) && SystemCall::peek(ticket.thread).is_some_and(is_other)
        };
        !(is_retry_for(ticket, ino) || self.inodes.opens(ino) > 0 && is_descriptor_call())
    }

    /// Checks the names before a change of attributes, unless it is made through a descriptor. `resizes`: the request
    /// would carry a handle in that case.
    pub(crate) async fn check_change(
        &self,
        ticket: &Ticket,
        ino: Ino,
        resizes: bool,
    ) -> Result<(), Errno> {
        if !self.must_check_change(ticket, ino) {
            return Ok(());
        }
        let paths = self.cached_paths(ino);
        self.verify_change(ticket, &paths, resizes).await
    }

    pub(super) async fn verify_change(
        &self,
        ticket: &Ticket,
        paths: &CachedPaths,
        resizes: bool,
    ) -> Result<(), Errno> {
        let (thread, ino) = (ticket.thread, paths.ino);
        if !matches!(self.verify(paths).await?, Verdict::Outdated) {
            return Ok(());
        }
        let is_by_path = match SystemCall::of(thread).await.map(|call| call.purpose()) {
            Some(Purpose::Unknown) | None => {
                !procfs::is_kernel_thread(thread) && (resizes || !self.may_have_open(thread, ino))
            }
            Some(purpose) => purpose == Purpose::Change,
        };
        if is_by_path {
            return Err(Errno::ESTALE);
        }
        Ok(())
    }

    /// Returns attributes and how long the kernel may cache them. `link` fails in the kernel if its source has no links,
    /// so it is shown one, and its request then checks the name.
    pub(crate) async fn getattr_for(
        &self,
        ticket: &Ticket,
        ino: Ino,
    ) -> Result<(FileAttr, Duration), Errno> {
        let attr = self.getattr(ino).await?;
        let adds = |call: SystemCall| call.purpose() == Purpose::Add;
        if attr.nlink == 0
            && attr.kind == FileType::RegularFile
            && self.dentries.has_name(ino)
            && SystemCall::of(ticket.thread).await.is_some_and(adds)
        {
            return Ok((FileAttr { nlink: 1, ..attr }, Duration::ZERO));
        }
        Ok((attr, self.ttl))
    }

    fn may_have_open(&self, thread: u32, ino: Ino) -> bool {
        match procfs::open_files(thread) {
            Some(files) => files.contains(&ino),
            None => self.inodes.may_be_open(ino),
        }
    }
}
