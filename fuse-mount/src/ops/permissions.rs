//! Keeps an open from succeeding because the kernel has checked it against outdated permissions (S21).
//!
//! The request that checks an open's name returns the file's current permissions. It is sent as the caller, so that the
//! NameNode also checks the directories in the path. Further requests follow only if either contradicts the kernel.
#![allow(
    clippy::disallowed_methods,
    reason = "a mount uses the real kernel and clock"
)]

use crate::cached_names::dentries::MAX_DEPTH;
use crate::calls::caller::Requester;
use crate::calls::requests::Ticket;
use crate::convert::OpenMode;
use crate::kernel_permissions::{Difference, EXECUTE, Permissions, READ, WRITE};
use crate::page_cache::inode_update::InodeUpdate;
use crate::procfs;
use crate::state::{State, failed_inode};
use boomfs_client::{Attr, Caller, Ino, errno};
use fuser::Errno;
use futures_util::stream::{self, StreamExt};
use std::time::Instant;

fn wanted(opened: OpenMode) -> u32 {
    let reads = if opened.write_only { 0 } else { READ };
    match opened {
        OpenMode { executes: true, .. } => EXECUTE,
        OpenMode { write: true, .. } | OpenMode { truncate: true, .. } => reads | WRITE,
        _ => reads,
    }
}

/// Makes the kernel repeat a call and its permission checks. It does so only once, and not for the NFS server.
fn repeat(ticket: &Ticket, is_retry: bool) -> Result<(), Errno> {
    match is_retry || procfs::is_kernel_thread(ticket.thread) {
        true => Ok(()),
        false => Err(Errno::ESTALE),
    }
}

impl State {
    /// Checks an open against the file's current attributes, unless the kernel has done so.
    pub(crate) async fn check_permissions(
        &self,
        ticket: &Ticket,
        requester: &Requester,
        opened: OpenMode,
        attr: &Attr,
        is_retry: bool,
    ) -> Result<(), Errno> {
        let known = self.inodes.permissions(attr.ino);
        let difference = known.difference(attr);
        if difference == Difference::None && !known.is_unsettled() {
            return Ok(());
        }
        let is_ordinary = requester.uid != 0 && !requester.caller(false).is_authorized();
        // An earlier process has answered the lookup, which may have been part of a retry.
        let is_retry = is_retry || known.told.is_none();
        if difference == Difference::Mode {
            self.invalidate_permissions(attr).await;
            // Only the kernel can apply capabilities, and a program's set-id bits.
            if !is_retry && (!is_ordinary || opened.executes) {
                return repeat(ticket, is_retry);
            }
        }
        let (caller, wanted) = (requester.plain(), wanted(opened));
        let has_changed = difference == Difference::Acl || known.is_recent(Instant::now());
        let can_refuse = is_ordinary || requester.uid != 0 && has_changed && !is_retry;
        if !can_refuse || Permissions::of(attr).grants(&caller, wanted) == Some(true) {
            return Ok(());
        }
        match Box::pin(self.client.access(&caller, attr.ino, wanted)).await {
            Err(error) if error.errno() == errno::EACCES => {
                self.invalidate_permissions(attr).await;
                match is_ordinary {
                    true => Err(Errno::EACCES),
                    false => repeat(ticket, is_retry),
                }
            }
            result => result.map_err(|error| failed_inode("open", &error)),
        }
    }

    /// Like [`State::check_permissions`], for a directory.
    pub(super) async fn check_directory_permissions(
        &self,
        ticket: &Ticket,
        attr: &Attr,
    ) -> Result<(), Errno> {
        let known = self.inodes.permissions(attr.ino);
        match known.difference(attr) {
            Difference::None => return Ok(()),
            // Every change of an entry looks like this, and concurrent retries of such callers cannot be told apart.
            Difference::Acl if ticket.thread == 0 => return Ok(()),
            Difference::Acl | Difference::Mode => {}
        }
        self.invalidate_permissions(attr).await;
        repeat(ticket, known.told.is_none())
    }

    async fn invalidate_permissions(&self, attr: &Attr) {
        let _update = InodeUpdate::begin(&self.inodes, attr.ino).await;
        self.notify.forget_attributes(attr.ino);
        self.inodes.permissions_invalidated(attr);
    }

    /// The identity that must be able to search the cached paths of an inode; `None` if there is nothing to check.
    pub(crate) fn searcher(&self, requester: &Requester, ino: Ino) -> Option<Caller> {
        if requester.uid == 0 || !self.check_is_remote(ino) {
            return None;
        }
        let mut caller = requester.caller(false);
        if !caller.is_authorized() {
            return Some(caller);
        }
        // The kernel may have let this caller pass for its capabilities, or for groups that the mount cannot see.
        caller.clear_authorized();
        for dir in self.directories_above(ino) {
            let Some(told) = self.inodes.permissions(dir).told else {
                continue;
            };
            if told.grants(&caller, EXECUTE) == Some(false) {
                caller.groups.push(told.gid);
                told.grants(&caller, EXECUTE).filter(|grants| *grants)?;
            }
        }
        Some(caller)
    }

    /// Handles the NameNode's refusal to search a cached path. The call may have started further down or taken another
    /// path, so the kernel decides, with current permissions.
    pub(crate) async fn recheck_directories(
        &self,
        ticket: &Ticket,
        ino: Ino,
        is_retry: bool,
    ) -> Result<(), Errno> {
        let is_outdated = |dir| async move {
            let Ok(attr) = self.client.getattr(&Caller::CHECKED, dir).await else {
                return false;
            };
            let known = self.inodes.permissions(dir);
            let difference = known.difference(&attr);
            if difference != Difference::None {
                self.invalidate_permissions(&attr).await;
            }
            // A retry that the kernel has ended with EACCES stays on record, so this may be a later call.
            difference == Difference::Mode
                || !is_retry && (difference == Difference::Acl || known.is_recent(Instant::now()))
        };
        let checks = stream::iter(self.directories_above(ino)).map(is_outdated);
        let outdated: Vec<bool> = checks.buffer_unordered(MAX_DEPTH).collect().await;
        match outdated.contains(&true) {
            true => repeat(ticket, false),
            false => Ok(()),
        }
    }

    /// The directories in the cached paths of an inode.
    fn directories_above(&self, ino: Ino) -> Vec<Ino> {
        let (mut found, mut next) = (Vec::new(), vec![ino]);
        while let Some(below) = next.pop().filter(|_| found.len() < 2 * MAX_DEPTH) {
            for at in self.dentries.paths(below, |_, _| false) {
                if !found.contains(&at.base) {
                    found.push(at.base);
                    next.push(at.base);
                }
            }
        }
        found
    }
}
