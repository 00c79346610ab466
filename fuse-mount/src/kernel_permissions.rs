//! Tracks the permissions against which the kernel checks calls on an inode.

use boomfs_client::{Attr, Caller};
use std::time::{Duration, Instant};

/// A call that was checked against the previous permissions is assumed to reach the mount within this time.
const SETTLING: Duration = Duration::from_secs(1);

pub(crate) const READ: u32 = 4;
pub(crate) const WRITE: u32 = 2;
pub(crate) const EXECUTE: u32 = 1;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Permissions {
    pub mode: u32,
    pub uid: u32,
    pub gid: u32,
    /// The `ctime` of an inode that may have an ACL. Attributes show no other sign that an ACL has changed.
    acl_version: Option<i64>,
}

impl Permissions {
    pub(crate) fn of(attr: &Attr) -> Permissions {
        Permissions {
            mode: attr.mode,
            uid: attr.uid,
            gid: attr.gid,
            acl_version: attr.extended.then_some(attr.ctime_ns),
        }
    }

    /// Whether the mode grants `wanted` to a caller without capabilities; `None` if an ACL may decide instead.
    pub(crate) fn grants(&self, caller: &Caller, wanted: u32) -> Option<bool> {
        let shift = match self.acl_version {
            _ if caller.uid == self.uid => 6,
            Some(_) => return None,
            None if caller.gid == self.gid || caller.groups.contains(&self.gid) => 3,
            None => 0,
        };
        Some((self.mode >> shift) & wanted == wanted)
    }
}

/// How an inode's permissions differ from those that the kernel was given last.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Difference {
    None,
    /// At most in the ACL.
    Acl,
    /// In the mode, owner or group, or the kernel's are unknown.
    Mode,
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct KernelPermissions {
    pub told: Option<Permissions>,
    /// When `told` changed, for as long as the kernel may not have applied it.
    changed: Option<Instant>,
}

impl KernelPermissions {
    /// Records attributes. The kernel ignores a reply if the inode is written or invalidated during the request, and
    /// then checks the call against what it had. `is_quiet` means that neither is in progress.
    pub(crate) fn offered(&mut self, attr: &Attr, is_quiet: bool, now: Instant) {
        let new = Permissions::of(attr);
        if self.told.replace(new).is_some_and(|old| old != new) {
            self.changed = Some(now);
        } else if is_quiet && !self.is_recent(now) {
            self.changed = None;
        }
    }

    pub(crate) fn difference(&self, attr: &Attr) -> Difference {
        match self.told {
            Some(told) if told == Permissions::of(attr) => Difference::None,
            Some(told) if (told.mode, told.uid, told.gid) == (attr.mode, attr.uid, attr.gid) => {
                Difference::Acl
            }
            _ => Difference::Mode,
        }
    }

    /// Whether the kernel may still use earlier permissions than it was given last.
    pub(crate) fn is_unsettled(&self) -> bool {
        self.changed.is_some()
    }

    /// Whether a call in progress may have been checked against earlier permissions.
    pub(crate) fn is_recent(&self, now: Instant) -> bool {
        self.changed.is_some_and(|at| now < at + SETTLING)
    }
}
