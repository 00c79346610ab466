//! The identity behind a request, and the limits of a restricted certificate.

use crate::ids::Ino;
use serde::{Deserialize, Serialize};

/// The identity used in permission checks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Caller {
    /// User id.
    pub uid: u32,
    /// Primary group id.
    pub gid: u32,
    /// All supplementary groups.
    pub groups: Vec<u32>,
}

impl Caller {
    /// An anonymous caller whose access the mount's kernel has already checked, as for I/O on an open file. It has the
    /// permissions of the connection's certificate.
    pub const CHECKED: Caller = Caller {
        uid: u32::MAX,
        gid: u32::MAX,
        groups: Vec::new(),
    };

    /// The last group of an authorized caller. Linux has no group with this ID.
    const AUTHORIZED: u32 = u32::MAX;

    /// Marks a call that the kernel has authorized by means that the NameNode cannot check, such as a capability. The
    /// caller passes file permission checks as root does, but owns what it creates. The NameNode ignores the mark from
    /// a certificate that is restricted to certain users.
    #[must_use]
    pub fn authorized(mut self) -> Caller {
        if self.uid != Caller::CHECKED.uid && !self.is_authorized() {
            self.groups.push(Caller::AUTHORIZED);
        }
        self
    }

    /// Whether it has the mark of [`Caller::authorized`].
    pub fn is_authorized(&self) -> bool {
        self.uid != Caller::CHECKED.uid && self.groups.last() == Some(&Caller::AUTHORIZED)
    }

    /// Removes the mark of [`Caller::authorized`].
    pub fn clear_authorized(&mut self) {
        while self.is_authorized() {
            self.groups.pop();
        }
    }
}

/// The users as whom a certificate may act.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum AllowedUsers {
    /// Any user.
    #[default]
    Everybody,
    /// This user, regardless of the caller.
    One(Caller),
    /// An inclusive range of UIDs and GIDs. Other IDs map to nobody.
    Among(u32, u32),
}

/// The restrictions on a certificate.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// The users as whom it may act.
    pub whom: AllowedUsers,
    /// The root of its exported subtree, or 0.
    pub dir: Ino,
    /// Whether modifications are forbidden.
    pub read_only: bool,
    /// Whether it may query the NameNode's tables.
    pub queries: bool,
}
