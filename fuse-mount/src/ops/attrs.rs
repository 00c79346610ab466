//! Requests that change attributes, and statfs.

use crate::calls::caller::Requester;
use crate::calls::requests::Ticket;
use crate::directories::prefetch::Touched;
use crate::ops::set_id::CAPABILITY;
use crate::page_cache::inode_update::InodeUpdate;
use crate::state::{State, failed, failed_inode, inode_at};
use boomfs_client::{Attr, Caller, Client, Error, Ino, SetAttr, StatFs};
use fuser::{Errno, FileAttr};
use rustix::io::Errno as Number;

const SET_ID_BITS: u32 = 0o6000;

impl State {
    /// `by_handle` means that the request uses an open file, whose permissions were checked at open.
    pub(crate) async fn setattr(
        &self,
        ticket: &Ticket,
        requester: &Requester,
        ino: Ino,
        mut change: SetAttr,
        by_handle: bool,
        kill_set_id: bool,
    ) -> Result<FileAttr, Errno> {
        let caller = requester.caller(false);
        let (resizes, chowns) = (change.size.is_some(), change.uid.or(change.gid).is_some());
        let is_one_command = !by_handle && !resizes && !chowns && change != SetAttr::default();
        if !by_handle && !is_one_command {
            self.check_change(ticket, ino, resizes).await?;
        }
        let mut restore = None;
        if change == SetAttr::default() {
            self.empty_setattr(requester, ino).await?;
        } else if (resizes || chowns) && self.inodes.is_copy_up(ino) {
            restore = self.prepare_copy_up(ino, &mut change).await?;
        } else {
            if resizes {
                self.written_by(requester, ino, Some(kill_set_id)).await?;
            }
            if chowns && change.mode.is_none() {
                self.prepare_chown(requester, ino, &mut change).await?;
            }
        }
        let truncation = match resizes {
            true => Some(InodeUpdate::begin(&self.inodes, ino).await),
            false => None,
        };
        let set = |client| self.setattr_in_parts(client, &caller, ino, change.clone(), by_handle);
        let result = match is_one_command {
            true => self.change_attributes(ticket, ino, set).await?,
            false => set(self.client.clone()).await,
        };
        self.changed_only(Some(&[Touched::Inode(ino)]));
        let attr = result.map_err(|error| failed_inode("setattr", &error))?;
        let update = match truncation {
            // During a truncation, the kernel blocks the writeback that dropping pages waits for.
            Some(update) => update,
            None => self.hide_padding(&attr).await,
        };
        if resizes {
            self.clean_pages.zeroed(ino, attr.size..u64::MAX);
        }
        let shown = self.present(attr, false);
        update.changed(resizes.then_some(shown.size), ticket.thread);
        if restore.is_some() {
            self.put_xattr(&caller, ino, CAPABILITY, restore, None)
                .await?;
        }
        Ok(shown)
    }

    async fn setattr_in_parts(
        &self,
        client: Client,
        caller: &Caller,
        ino: Ino,
        mut change: SetAttr,
        by_handle: bool,
    ) -> Result<Attr, Error> {
        if let Some(size) = change.size.take_if(|_| by_handle) {
            let attr = self
                .set_size(&self.checked_as(caller.uid), ino, size)
                .await?;
            if change == SetAttr::default() {
                return Ok(attr);
            }
        }
        if change.size.is_some() {
            // The kernel truncates its cache, but the remaining pages belong to an earlier version.
            self.inodes.forget_version(ino);
        }
        match client.setattr(caller, &inode_at(ino), change.clone()).await {
            Err(error) if error.errno() == Number::PERM.raw_os_error() => {
                self.strip_set_id(ino, &change).await?.ok_or(error)
            }
            result => result,
        }
    }

    /// Truncates or extends a file. The client orders the change after any buffered writes.
    pub(crate) async fn set_size(
        &self,
        caller: &Caller,
        ino: Ino,
        size: u64,
    ) -> Result<Attr, Error> {
        if self.client.turn(ino).is_none() {
            // The kernel truncates its cache, but the remaining pages belong to an earlier version.
            self.inodes.forget_version(ino);
        }
        self.client
            .setattr(caller, &inode_at(ino), SetAttr::size(size))
            .await
    }

    /// Allows a mode change that only clears set-id bits. The kernel requests one under the IDs of a writer that does
    /// not own the file, which the NameNode refuses. This is safe because the kernel rejects every other `chmod` by a
    /// non-owner.
    async fn strip_set_id(&self, ino: Ino, change: &SetAttr) -> Result<Option<Attr>, Error> {
        let Some(mode) = change.mode else {
            return Ok(None);
        };
        if *change
            != (SetAttr {
                mode: Some(mode),
                ..SetAttr::default()
            })
        {
            return Ok(None);
        }
        let before = self.client.getattr(&Caller::CHECKED, ino).await?.mode & 0o7777;
        if !only_strips_set_id(before, mode & 0o7777) {
            return Ok(None);
        }
        self.client
            .setattr(&Caller::CHECKED, &inode_at(ino), change.clone())
            .await
            .map(Some)
    }

    pub(crate) async fn statfs(&self) -> Result<Space, Errno> {
        // Given an absolute path, umount(8) calls statfs and then bypasses our helper.
        self.deferred.expedite();
        self.client.wait_closed().await;
        let answer = self
            .client
            .statfs()
            .await
            .map_err(|error| failed("statfs", &error))?;
        Ok(Space::of(&answer))
    }
}

fn only_strips_set_id(before: u32, after: u32) -> bool {
    before & !SET_ID_BITS == after & !SET_ID_BITS && after & SET_ID_BITS & !before == 0
}

/// The `statfs` result. Space is the raw space divided by the default replication factor.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Space {
    /// In units of [`Space::UNIT`].
    pub blocks: u64,
    /// In units of [`Space::UNIT`].
    pub free: u64,
    pub files: u64,
    pub files_free: u64,
}

impl Space {
    /// Unit of the counts, bytes.
    pub(crate) const UNIT: u32 = 4096;
    /// Inodes are unlimited, but applications expect a finite number.
    const FILES_FREE: u64 = 1 << 32;

    fn of(answer: &StatFs) -> Space {
        let share = |raw: u64| raw / u64::from(answer.replication.max(1)) / u64::from(Space::UNIT);
        Space {
            blocks: share(answer.capacity),
            free: share(answer.free),
            files: answer.inodes.saturating_add(Space::FILES_FREE),
            files_free: Space::FILES_FREE,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clearing_set_id_bits_is_distinguished_from_chmod() {
        assert!(only_strips_set_id(0o4755, 0o755));
        assert!(only_strips_set_id(0o6755, 0o2755));
        assert!(only_strips_set_id(0o755, 0o755));
        assert!(!only_strips_set_id(0o755, 0o4755));
        assert!(!only_strips_set_id(0o4755, 0o754));
        assert!(!only_strips_set_id(0o4755, 0o1755));
    }

    #[test]
    fn statfs_reports_space_after_replication() {
        let answer = StatFs {
            capacity: 3 << 30,
            free: 3 << 20,
            inodes: 10,
            replication: 3,
            ..StatFs::default()
        };
        assert_eq!(
            Space::of(&answer),
            Space {
                blocks: 1 << 18,
                free: 256,
                files: 10 + (1 << 32),
                files_free: 1 << 32
            }
        );
        assert_eq!(Space::of(&StatFs::default()).blocks, 0);
    }
}
