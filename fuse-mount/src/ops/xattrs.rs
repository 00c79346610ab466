//! Requests for extended attributes, access lists among them, and what a write takes from a file's rights.

use crate::acl;
use crate::state::{State, failed_inode, inode_at};
use boomfs_client::{Acl, Attr, Caller, Error, Ino, SetAttr, Xattr};
use fuser::Errno;

/// What a program may have that it could not have by itself; a write takes it away.
const CAPABILITY: &[u8] = b"security.capability";
/// Names that only root sees.
const TRUSTED: &[u8] = b"trusted.";

/// Set-id bits that go when somebody writes who is not privileged. The set-gid bit of a file that its group may not run
/// means something else.
fn without_set_id(mode: u32) -> u32 {
    let runs = mode & 0o010 != 0;
    mode & if runs { !0o6000 } else { !0o4000 }
}

fn is_list(name: &[u8]) -> bool {
    [Xattr::ACCESS, Xattr::DEFAULT].contains(&name)
}

impl State {
    /// The kernel asks for some before it lets a program write or look for a name. Most inodes have none, and what was last
    /// said of them tells.
    async fn xattrs(&self, ino: Ino) -> Result<Vec<(Vec<u8>, Xattr)>, Errno> {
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
        let all = self.xattrs(ino).await?;
        let value = all.into_iter().find(|(known, _)| known == name);
        match value.ok_or(Errno::ENODATA)?.1 {
            Xattr::Bytes(bytes) => Ok(bytes),
            Xattr::Acl(list) => Ok(acl::encode(&list)),
        }
    }

    /// Names, each with a zero byte behind it.
    pub(crate) async fn listxattr(&self, caller: &Caller, ino: Ino) -> Result<Vec<u8>, Errno> {
        let mut names = Vec::new();
        for (name, _) in self.xattrs(ino).await? {
            if caller.uid == 0 || !name.starts_with(TRUSTED) {
                names.extend(name);
                names.push(0);
            }
        }
        Ok(names)
    }

    /// `there`: whether it must be there already, or must not.
    pub(crate) async fn setxattr(
        &self,
        caller: &Caller,
        ino: Ino,
        name: &[u8],
        value: &[u8],
        there: Option<bool>,
    ) -> Result<(), Errno> {
        if !is_list(name) {
            let value = Xattr::Bytes(value.to_vec());
            return self.put_xattr(caller, ino, name, Some(value), there).await;
        }
        match acl::decode(value).ok_or(Errno::EINVAL)? {
            None => self.removexattr(caller, ino, name).await,
            Some(list) if name == Xattr::ACCESS && !list.masked => {
                self.list_as_mode(caller, ino, list).await
            }
            Some(list) => {
                let list = Some(Xattr::Acl(list));
                self.put_xattr(caller, ino, name, list, there).await
            }
        }
    }

    pub(crate) async fn removexattr(
        &self,
        caller: &Caller,
        ino: Ino,
        name: &[u8],
    ) -> Result<(), Errno> {
        if !is_list(name) {
            return self.put_xattr(caller, ino, name, None, Some(true)).await;
        }
        // As on a local disk, a list that is not there may be taken away.
        let all = self.xattrs(ino).await?;
        if all.iter().any(|(known, _)| known == name) {
            self.put_xattr(caller, ino, name, None, None).await?;
        }
        Ok(())
    }

    async fn put_xattr(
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

    /// A list that names nobody is a mode. `cp -a` and `install` give one to every file, mostly the one that it has.
    async fn list_as_mode(&self, caller: &Caller, ino: Ino, list: Acl) -> Result<(), Errno> {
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

    async fn set_mode(&self, caller: &Caller, ino: Ino, mode: u32) -> Result<(), Errno> {
        let change = SetAttr {
            mode: Some(mode),
            ..SetAttr::default()
        };
        let set = self.client.setattr(caller, &inode_at(ino), change).await;
        self.changed();
        self.present(set.map_err(|error| failed_inode("setattr", &error))?, false);
        Ok(())
    }

    /// Somebody writes a file: what it would give to whoever runs it goes. `set_id`: its set-id bits, too, for he is not
    /// privileged.
    pub(crate) async fn written_by(&self, ino: Ino, set_id: bool) -> Result<(), Errno> {
        if !self.inodes.may_be_privileged(ino) {
            return Ok(());
        }
        let fail = |error: Error| failed_inode("write", &error);
        let attr: Attr = self
            .client
            .getattr(&Caller::CHECKED, ino)
            .await
            .map_err(fail)?;
        let mode = without_set_id(attr.mode);
        if set_id && mode != attr.mode {
            match self.set_mode(&Caller::CHECKED, ino, mode).await {
                // The mount does not speak for the owner: the NameNode takes the bits when it gives a block to write.
                Err(Errno::EPERM) => {}
                set => set?,
            }
            self.notify.forget_attributes(ino);
        }
        let all = match attr.extended {
            true => self.xattrs(ino).await?,
            false => Vec::new(),
        };
        if all.iter().any(|(name, _)| name == CAPABILITY) {
            self.put_xattr(&Caller::CHECKED, ino, CAPABILITY, None, None)
                .await?;
        }
        if set_id || mode == attr.mode {
            self.inodes.found_unprivileged(ino);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_takes_set_id_bits_as_on_a_local_disk() {
        assert_eq!(without_set_id(0o6755), 0o755);
        assert_eq!(without_set_id(0o6745), 0o2745);
        assert_eq!(without_set_id(0o1644), 0o1644);
    }
}
