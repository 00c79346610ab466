//! Extended attributes and POSIX ACLs.

use crate::acl;
use crate::calls::caller::{CAP_SYS_ADMIN, Requester};
use crate::ops::set_id::CAPABILITY;
use crate::state::{State, failed_inode, inode_at};
use boomfs_client::{Acl, Caller, Ino, SetAttr, Xattr};
use fuser::Errno;

/// Names that are listed only with `CAP_SYS_ADMIN`.
const TRUSTED: &[u8] = b"trusted.";

/// The kernel guards `trusted.` and `security.` names by capabilities alone. It also changes them on its own, under the
/// ids of an unprivileged writer or overlayfs user.
fn caller_for(requester: &Requester, name: &[u8]) -> Caller {
    requester.caller(name.starts_with(TRUSTED) || name.starts_with(b"security."))
}

fn is_acl(name: &[u8]) -> bool {
    [Xattr::ACCESS, Xattr::DEFAULT].contains(&name)
}

impl State {
    /// The kernel reads extended attributes before writes and lookups. Most inodes have none, so that case is cached.
    pub(super) async fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Xattr)>, Errno> {
        if self.inodes.is_plain(ino, self.ttl) {
            return Ok(Vec::new());
        }
        let all = self.client.xattrs(&Caller::CHECKED, ino).await;
        let all = all.map_err(|error| failed_inode("getxattr", &error))?;
        if all.is_empty() {
            self.inodes.found_plain(ino);
        }
        Ok(all)
    }

    pub(crate) async fn getxattr(&self, ino: Ino, name: &[u8]) -> Result<Vec<u8>, Errno> {
        if name == crate::mounting::flush::NAME.as_bytes() {
            return self.fsync_names().await.map(|()| Vec::new());
        }
        if name == crate::mounting::flush::RETURN.as_bytes() {
            self.client.return_delegations(ino).await;
            return Ok(Vec::new());
        }
        let all = self.xattrs(ino).await?;
        let value = all.into_iter().find(|(known, _)| known == name);
        match value.ok_or(Errno::ENODATA)?.1 {
            Xattr::Bytes(bytes) => Ok(bytes),
            Xattr::Acl(list) => Ok(acl::encode(&list)),
        }
    }

    /// Returns NUL-terminated names.
    pub(crate) async fn listxattr(
        &self,
        requester: &Requester,
        ino: Ino,
    ) -> Result<Vec<u8>, Errno> {
        let mut names = Vec::new();
        for (name, _) in self.xattrs(ino).await? {
            if !name.starts_with(TRUSTED) || requester.has(CAP_SYS_ADMIN) {
                names.extend(name);
                names.push(0);
            }
        }
        Ok(names)
    }

    /// `there` is `Some(true)` for `XATTR_REPLACE` and `Some(false)` for `XATTR_CREATE`.
    pub(crate) async fn setxattr(
        &self,
        requester: &Requester,
        ino: Ino,
        name: &[u8],
        value: &[u8],
        there: Option<bool>,
    ) -> Result<(), Errno> {
        let caller = &caller_for(requester, name);
        if !is_acl(name) {
            let value = Xattr::Bytes(value.to_vec());
            return self.put_xattr(caller, ino, name, Some(value), there).await;
        }
        let list = acl::decode(value).ok_or(Errno::EINVAL)?;
        if name == Xattr::ACCESS && list.is_some() {
            self.prepare_acl(requester, ino).await?;
        }
        match list {
            None => self.removexattr(requester, ino, name).await,
            Some(list) if name == Xattr::ACCESS && !list.masked => {
                self.acl_as_mode(caller, ino, list).await
            }
            Some(list) => {
                let list = Some(Xattr::Acl(list));
                self.put_xattr(caller, ino, name, list, there).await
            }
        }
    }

    pub(crate) async fn removexattr(
        &self,
        requester: &Requester,
        ino: Ino,
        name: &[u8],
    ) -> Result<(), Errno> {
        let caller = &caller_for(requester, name);
        if name == CAPABILITY {
            self.inodes
                .replace_capability_remover(ino, Some(requester.thread));
        }
        if !is_acl(name) {
            return self.put_xattr(caller, ino, name, None, Some(true)).await;
        }
        // As on local filesystems, removing an absent ACL succeeds.
        let all = self.xattrs(ino).await?;
        if all.iter().any(|(known, _)| known == name) {
            self.put_xattr(caller, ino, name, None, None).await?;
        }
        Ok(())
    }

    pub(super) async fn put_xattr(
        &self,
        caller: &Caller,
        ino: Ino,
        name: &[u8],
        value: Option<Xattr>,
        there: Option<bool>,
    ) -> Result<(), Errno> {
        let set = self.client.set_xattr(caller, ino, name, value, there).await;
        self.changed();
        self.present(
            set.map_err(|error| failed_inode("setxattr", &error))?,
            false,
        );
        Ok(())
    }

    /// Applies a minimal ACL as a mode. `cp -a` and `install` set one on every file, usually without changing anything.
    async fn acl_as_mode(&self, caller: &Caller, ino: Ino, list: Acl) -> Result<(), Errno> {
        let attr = self.client.getattr(&Caller::CHECKED, ino).await;
        let attr = attr.map_err(|error| failed_inode("setxattr", &error))?;
        if attr.extended {
            let list = Some(Xattr::Acl(list));
            return self.put_xattr(caller, ino, Xattr::ACCESS, list, None).await;
        }
        if attr.mode & 0o777 != list.mode {
            let mode = attr.mode & 0o7000 | list.mode;
            self.set_mode(caller, ino, mode).await?;
        }
        Ok(())
    }

    pub(super) async fn set_mode(&self, caller: &Caller, ino: Ino, mode: u32) -> Result<(), Errno> {
        let change = SetAttr {
            mode: Some(mode),
            ..SetAttr::default()
        };
        let set = self.client.setattr(caller, &inode_at(ino), change).await;
        self.changed();
        self.present(set.map_err(|error| failed_inode("setattr", &error))?, false);
        Ok(())
    }
}
