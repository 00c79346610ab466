//! The permissions of a copy. They never allow more than those of its source.

use super::copy::CopyCtx;
use super::tree::Tree;
use anyhow::Context;
use boomfs_client::{Acl, Attr, Xattr};
use boomfs_fuse_mount::decode_acl;
use rustix::io::Errno;
use std::fs::Metadata;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

const SETUID: u32 = 0o4000;
const SETGID: u32 = 0o2000;
/// `XATTR_SIZE_MAX`
const MAX_XATTR_BYTES: usize = 64 << 10;

/// Who may use a file or directory.
#[derive(Clone)]
pub(crate) struct Access {
    pub uid: u32,
    pub gid: u32,
    pub mode: u32,
    acl: Option<Acl>,
    default_acl: Option<Acl>,
}

fn local_acl(path: &Path, name: &[u8]) -> anyhow::Result<Option<Acl>> {
    let mut bytes = Vec::with_capacity(MAX_XATTR_BYTES);
    match rustix::fs::getxattr(path, name, rustix::buffer::spare_capacity(&mut bytes)) {
        Err(Errno::NODATA | Errno::NOTSUP) => Ok(None),
        read => {
            let acl = read.map(|_| decode_acl(&bytes));
            let what = || format!("{}: cannot read its ACL", path.display());
            acl.with_context(what)?.with_context(what)
        }
    }
}

impl Access {
    /// Of a local file or directory.
    pub(crate) fn local(path: &Path, meta: &Metadata) -> anyhow::Result<Access> {
        let default_acl = meta.is_dir().then(|| local_acl(path, Xattr::DEFAULT));
        Ok(Access {
            uid: meta.uid(),
            gid: meta.gid(),
            mode: meta.mode() & 0o7777,
            acl: local_acl(path, Xattr::ACCESS)?,
            default_acl: default_acl.transpose()?.flatten(),
        })
    }

    /// Of one in the cluster.
    pub(crate) async fn remote(tree: &Tree, attr: &Attr) -> anyhow::Result<Access> {
        let xattrs = match attr.extended {
            true => tree.client.xattrs(&tree.caller, attr.ino).await?,
            false => Vec::new(),
        };
        let acl = |wanted: &[u8]| {
            xattrs.iter().find_map(|(name, value)| match value {
                Xattr::Acl(acl) if name == wanted => Some(acl.clone()),
                _ => None,
            })
        };
        Ok(Access {
            uid: attr.uid,
            gid: attr.gid,
            mode: attr.mode & 0o7777,
            acl: acl(Xattr::ACCESS),
            default_acl: acl(Xattr::DEFAULT),
        })
    }

    /// The widest mode that allows nobody more than the ACL does. In `mode`, the group's bits are the mask.
    pub(crate) fn mode_without_acl(&self) -> u32 {
        let Some(acl) = self.acl.as_ref().filter(|acl| acl.masked) else {
            return self.mode;
        };
        let mask = self.mode >> 3 & 0o7;
        let least =
            |entries: &[(u32, u32)]| entries.iter().fold(0o7, |all, (_, bits)| all & bits & mask);
        let (users, groups) = (least(&acl.users), least(&acl.groups));
        self.mode & 0o7700 | (acl.group & mask & users) << 3 | self.mode & users & groups
    }

    /// The mode of a copy without `-p`. It also stays within that of the file that it replaces.
    pub(crate) fn new_mode(&self, ctx: &CopyCtx, replaced: Option<&Access>) -> u32 {
        within(self.mode_without_acl() & 0o777 & !ctx.umask, replaced)
    }

    /// What a copy with this owner and group may keep. Another group gets no more than everybody else.
    pub(crate) fn for_owner(mut self, uid: u32, gid: u32) -> Access {
        if uid != self.uid {
            self.mode &= !SETUID;
        }
        if gid != self.gid {
            let others = self.mode_without_acl() & 0o7;
            self.mode &= !SETGID;
            match self.acl.as_mut().filter(|acl| acl.masked) {
                Some(acl) => acl.group &= others,
                None => (self.mode, self.acl) = (self.mode & (0o7707 | others << 3), None),
            }
        }
        self
    }

    /// The attributes of its ACLs. A copy must also lose those that it has inherited.
    pub(crate) fn acls(&self, is_dir: bool) -> impl Iterator<Item = (&'static [u8], Option<&Acl>)> {
        let default = is_dir.then_some((Xattr::DEFAULT, self.default_acl.as_ref()));
        [(Xattr::ACCESS, self.acl.as_ref())]
            .into_iter()
            .chain(default)
    }
}

/// Takes from the group and from others what they could not do with a file that is replaced.
pub(crate) fn within(mode: u32, replaced: Option<&Access>) -> u32 {
    replaced.map_or(mode, |old| mode & (old.mode_without_acl() | 0o700))
}
