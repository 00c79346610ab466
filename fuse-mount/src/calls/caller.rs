//! The identity that accompanies a command.
//!
//! The kernel has checked every request (`default_permissions`), but against attributes that may be a second old. The
//! NameNode repeats the check where user and groups suffice to do so. All other commands are marked as authorized by
//! the kernel; the NameNode ignores that mark on a restricted certificate.

use crate::procfs::{self, Credentials};
use crate::state::State;
use boomfs_client::{Attr, Caller, Ino};
use fuser::Request;
use std::sync::OnceLock;

/// The UID and GID of `nobody`.
const NOBODY: u32 = 65534;

// Bits of a capability set; see capabilities(7).
const CAP_CHOWN: u64 = 1 << 0;
const CAP_DAC_OVERRIDE: u64 = 1 << 1;
const CAP_DAC_READ_SEARCH: u64 = 1 << 2;
const CAP_FOWNER: u64 = 1 << 3;
pub(crate) const CAP_FSETID: u64 = 1 << 4;
pub(crate) const CAP_SYS_ADMIN: u64 = 1 << 21;
const CAP_MKNOD: u64 = 1 << 27;
/// The capabilities that affect checks on names and attributes.
const OVERRIDING: u64 =
    CAP_CHOWN | CAP_DAC_OVERRIDE | CAP_DAC_READ_SEARCH | CAP_FOWNER | CAP_FSETID | CAP_MKNOD;

/// The thread behind a request. Its credentials are read only when needed.
pub(crate) struct Requester {
    pub uid: u32,
    gid: u32,
    pub thread: u32,
    credentials: OnceLock<Option<Credentials>>,
}

impl Requester {
    pub(crate) fn of(request: &Request) -> Requester {
        Requester {
            // Only idmapped mounts send no ids.
            uid: request.uid().unwrap_or(NOBODY),
            gid: request.gid().unwrap_or(NOBODY),
            thread: request.pid(),
            credentials: OnceLock::new(),
        }
    }

    /// Reads the credentials for a request whose thread may not be waiting for the reply, as with asynchronous I/O.
    pub(crate) async fn load_credentials(&self) {
        let _ = self
            .credentials
            .set(procfs::credentials_of_running(self.thread).await);
    }

    fn thread_credentials(&self) -> Option<&Credentials> {
        self.credentials
            .get_or_init(|| procfs::credentials(self.thread))
            .as_ref()
    }

    /// `None` if the thread is not visible, or if the kernel acts under other ids, as nfsd and overlayfs do.
    fn credentials(&self) -> Option<&Credentials> {
        self.thread_credentials()
            .filter(|own| (own.uid, own.gid) == (self.uid, self.gid))
    }

    /// The identity for a command that the NameNode must check.
    pub(crate) fn plain(&self) -> Caller {
        let known = (self.uid != 0).then(|| self.credentials()).flatten();
        Caller {
            uid: self.uid,
            gid: self.gid,
            groups: known.map(|own| own.groups.clone()).unwrap_or_default(),
        }
    }

    /// The identity for a command. `kernel_only`: the NameNode cannot repeat this check for any caller.
    pub(crate) fn caller(&self, kernel_only: bool) -> Caller {
        // In another user namespace, an overlay mounted by the same user acts with capabilities that /proc does not
        // show.
        let is_ordinary =
            |own: &Credentials| own.capabilities & OVERRIDING == 0 && own.namespace.is_none();
        if self.uid == 0 || !kernel_only && self.credentials().is_some_and(is_ordinary) {
            self.plain()
        } else {
            self.plain().authorized()
        }
    }

    /// Whether it has a capability in the mount's user namespace. Without credentials, only root is assumed to.
    pub(crate) fn has(&self, capability: u64) -> bool {
        self.credentials()
            .map_or(self.uid == 0, |own| own.has(capability))
    }

    /// Whether a change of contents must clear set-id bits, even if overlayfs makes it with its mounter's privileges.
    pub(crate) fn is_known_unprivileged(&self) -> bool {
        self.thread_credentials()
            .is_some_and(|own| !own.has(CAP_FSETID))
    }

    fn has_over(&self, capability: u64, uid: u32, gid: Option<u32>) -> bool {
        self.credentials().map_or(self.uid == 0, |own| {
            own.capabilities & capability != 0 && own.maps(uid, gid)
        })
    }

    /// Whether it may change the mode of a file; `None` if that depends on unknown credentials.
    pub(crate) fn may_chmod(&self, file: &Attr) -> Option<bool> {
        let may = self.uid == file.uid || self.has_over(CAP_FOWNER, file.uid, None);
        (may || self.credentials().is_some()).then_some(may)
    }

    /// Whether a file may keep its set-gid bit for this group: the thread is a member or has `CAP_FSETID` over the
    /// file.
    pub(crate) fn may_keep_set_gid(&self, file: &Attr, group: u32) -> bool {
        self.gid == group
            || self
                .credentials()
                .is_some_and(|own| own.groups.contains(&group))
            || self.has_over(CAP_FSETID, file.uid, Some(file.gid))
    }
}

impl State {
    /// The identity for I/O on an open file. It needs no permission, but names the user for the change log, unless the
    /// NameNode would then check that user's permissions.
    pub(crate) fn checked_as(&self, uid: u32) -> Caller {
        let user = Caller {
            uid,
            gid: NOBODY,
            groups: Vec::new(),
        };
        match uid == 0 || self.client.is_restricted() {
            true => Caller::CHECKED,
            false => user.authorized(),
        }
    }

    /// The identity for a change of names in these directories.
    ///
    /// overlayfs uses its work directory, which has mode 0, under the caller's ids but with its mounter's capabilities.
    /// `/proc` does not show those, but the kernel lets no call into such a directory without them.
    pub(crate) fn caller_in(&self, requester: &Requester, dirs: &[Ino]) -> Caller {
        requester.caller(dirs.iter().any(|dir| self.inodes.has_no_permissions(*dir)))
    }

    /// The identity for creating a file. Linux keeps a set-gid bit without group execute permission for any creator.
    pub(crate) fn creator(&self, requester: &Requester, dir: Ino, mode: u32) -> Caller {
        requester.caller(mode & 0o2010 == 0o2000 || self.inodes.has_no_permissions(dir))
    }
}
