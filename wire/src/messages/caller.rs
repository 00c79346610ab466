//! The identity behind a request, and the limits of a restricted certificate.

use crate::ids::Ino;
use serde::{Deserialize, Serialize};

/// Who asks: the identity that permission checks use.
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
    /// Nobody in particular: the kernel of a mount has checked that its user may do this, as it does for whoever uses a
    /// file that is open. It counts as much as the certificate does with which it is said.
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

/// For whom a certificate speaks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Whom {
    /// Everybody on its machine.
    #[default]
    Everybody,
    /// This user, whoever asks.
    One(Caller),
    /// The users and groups with the numbers from the first to the second; everybody else there is nobody.
    Among(u32, u32),
}

/// What a certificate is good for that does not speak for everybody.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Limits {
    /// For whom it speaks.
    pub whom: Whom,
    /// The directory that is its root, or 0.
    pub dir: Ino,
    /// It changes nothing.
    pub read_only: bool,
    /// It may look at the tables of the NameNode.
    pub queries: bool,
}
