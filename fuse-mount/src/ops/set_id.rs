//! Clearing of set-id bits and file capabilities, which `FUSE_HANDLE_KILLPRIV_V2` leaves to the filesystem.

use crate::calls::caller::{CAP_FSETID, Requester};
use crate::state::{State, failed_inode};
use boomfs_client::{Attr, Caller, Ino, Kind, SetAttr, Xattr};
use fuser::Errno;

/// The extended attribute that holds file capabilities.
pub(super) const CAPABILITY: &[u8] = b"security.capability";
const SET_UID: u32 = 0o4000;
const SET_GID: u32 = 0o2000;

/// Clears the bits that take effect when the file is executed.
fn without_set_id(mode: u32) -> u32 {
    let group_executes = mode & 0o010 != 0;
    mode & !SET_UID & if group_executes { !SET_GID } else { !0 }
}

/// The mode after an unprivileged write or any `chown`.
fn cleared_mode(requester: &Requester, file: &Attr) -> u32 {
    let mode = without_set_id(file.mode);
    match mode & SET_GID == 0 || requester.may_keep_set_gid(file, file.gid) {
        true => mode,
        false => mode & !SET_GID,
    }
}

impl State {
    /// The current attributes of an inode, if it may have set-id bits or capabilities.
    async fn privileged(&self, ino: Ino) -> Result<Option<Attr>, Errno> {
        if !self.inodes.may_be_privileged(ino) {
            return Ok(None);
        }
        let attr = self.client.getattr(&Caller::CHECKED, ino).await;
        attr.map(Some)
            .map_err(|error| failed_inode("clear set-id bits", &error))
    }

    /// Prepares a change of contents: removes capabilities and, unless the writer has `CAP_FSETID`, set-id bits.
    /// `kill_set_id` is the kernel's verdict, for the requests that carry one.
    pub(crate) async fn written_by(
        &self,
        requester: &Requester,
        ino: Ino,
        kill_set_id: Option<bool>,
    ) -> Result<(), Errno> {
        let Some(attr) = self.privileged(ino).await? else {
            return Ok(());
        };
        requester.load_credentials().await;
        let clears = kill_set_id.unwrap_or_else(|| !requester.has(CAP_FSETID))
            || requester.is_known_unprivileged();
        let mode = if clears {
            cleared_mode(requester, &attr)
        } else {
            attr.mode
        };
        if mode != attr.mode {
            let cleared = self.set_mode(&Caller::CHECKED, ino, mode).await;
            ignore_restricted(cleared)?;
            self.notify.forget_attributes(ino);
        }
        if attr.extended
            && self
                .xattrs(ino)
                .await?
                .iter()
                .any(|(name, _)| name == CAPABILITY)
        {
            self.put_xattr(&Caller::CHECKED, ino, CAPABILITY, None, None)
                .await?;
        }
        if mode & (SET_UID | SET_GID) == 0 {
            self.inodes.found_unprivileged(ino);
        }
        Ok(())
    }

    /// Adds to a `chown` the change of mode that it implies.
    pub(super) async fn prepare_chown(
        &self,
        requester: &Requester,
        ino: Ino,
        change: &mut SetAttr,
    ) -> Result<(), Errno> {
        let Some(attr) = self.privileged(ino).await? else {
            return Ok(());
        };
        let mut mode = cleared_mode(requester, &attr);
        if attr.kind == Kind::Dir || mode == attr.mode {
            return Ok(());
        }
        // Linux applies the rules of chmod to this change.
        if requester.may_chmod(&attr) == Some(false) {
            return Err(Errno::EPERM);
        }
        if !requester.may_keep_set_gid(&attr, change.gid.unwrap_or(attr.gid)) {
            mode &= !SET_GID;
        }
        change.mode = Some(mode);
        Ok(())
    }

    /// overlayfs sets the size and owner of a copy last and asks for nothing to be cleared, which FUSE does not pass
    /// on. Makes the change keep the mode, and returns the file capabilities to restore after it.
    pub(super) async fn prepare_copy_up(
        &self,
        ino: Ino,
        change: &mut SetAttr,
    ) -> Result<Option<Xattr>, Errno> {
        let Some(attr) = self.privileged(ino).await? else {
            return Ok(None);
        };
        change.mode.get_or_insert(attr.mode);
        let mut all = self.xattrs(ino).await?.into_iter();
        Ok(all.find_map(|(name, value)| (name == CAPABILITY).then_some(value)))
    }

    /// Handles a SETATTR that names no attribute. The kernel sends one for `chown(-1, -1)`, and before a write to a
    /// file with set-id bits or capabilities. It must not fail, since it may be part of a permitted write.
    pub(super) async fn empty_setattr(&self, requester: &Requester, ino: Ino) -> Result<(), Errno> {
        // A privileged writer gets here only through the removal of capabilities, and keeps the bits.
        if self.inodes.replace_capability_remover(ino, None) == Some(requester.thread)
            && requester.has(CAP_FSETID)
        {
            return Ok(());
        }
        let Some(attr) = self.privileged(ino).await? else {
            return Ok(());
        };
        let mode = cleared_mode(requester, &attr);
        if attr.kind == Kind::Dir || mode == attr.mode || requester.may_chmod(&attr) != Some(true) {
            return Ok(());
        }
        ignore_restricted(self.set_mode(&Caller::CHECKED, ino, mode).await)
    }

    /// Clears the set-gid bit before a new access ACL is set, where `chmod` would clear it.
    pub(super) async fn prepare_acl(&self, requester: &Requester, ino: Ino) -> Result<(), Errno> {
        match self.privileged(ino).await? {
            Some(attr)
                if attr.mode & SET_GID != 0 && !requester.may_keep_set_gid(&attr, attr.gid) =>
            {
                self.set_mode(&requester.caller(false), ino, attr.mode & !SET_GID)
                    .await
            }
            _ => Ok(()),
        }
    }
}

/// A restricted certificate may not act as the file's owner. The NameNode then clears the bits itself on a write.
fn ignore_restricted(result: Result<(), Errno>) -> Result<(), Errno> {
    match result {
        Err(Errno::EPERM) => Ok(()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn write_clears_set_id_bits_as_on_a_local_disk() {
        assert_eq!(without_set_id(0o6755), 0o755);
        assert_eq!(without_set_id(0o6745), 0o2745);
        assert_eq!(without_set_id(0o1644), 0o1644);
    }
}
