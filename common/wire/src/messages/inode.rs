//! Paths, inodes and their attributes.

use crate::ids::Ino;
use serde::{Deserialize, Serialize};

/// A file name or symlink target, as raw bytes.
pub type Name = Vec<u8>;

/// A base inode and a relative path, as in `openat`. An empty path means the base itself.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct At {
    /// Where the path starts.
    pub base: Ino,
    /// The path's components; none is empty, `.` or `/`.
    pub path: Vec<Name>,
}

/// The type of an inode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Kind {
    /// A regular file.
    File,
    /// A directory.
    Dir,
    /// A symbolic link.
    Symlink,
    /// A named pipe.
    Fifo,
    /// A UNIX socket.
    Socket,
    /// A character device.
    CharDevice,
    /// A block device.
    BlockDevice,
}

/// An inode's attributes. Times are nanoseconds since the epoch.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Attr {
    /// The inode.
    pub ino: Ino,
    /// The file type.
    pub kind: Kind,
    /// Permission bits, with set-id and sticky bits (07777).
    pub mode: u32,
    /// Owner.
    pub uid: u32,
    /// Group.
    pub gid: u32,
    /// Length in bytes.
    pub size: u64,
    /// Bytes that blocks hold (holes do not count).
    pub allocated: u64,
    /// Number of hard links.
    pub nlink: u32,
    /// Device number of a device node. In a listing, a directory with a number other than 0 is a placeholder for the
    /// top directory of that partition.
    pub rdev: u64,
    /// Last access.
    pub atime_ns: i64,
    /// Last change of contents.
    pub mtime_ns: i64,
    /// Last change of attributes.
    pub ctime_ns: i64,
    /// Creation.
    pub crtime_ns: i64,
    /// Block size of the file, bytes.
    pub block_size: u64,
    /// Replication factor.
    pub replication: u32,
    /// The data version. It increases with every committed change of the contents and cannot be set.
    pub contents: u64,
    /// Whether it has extended attributes or ACLs.
    pub extended: bool,
}

/// The requested permissions of a new inode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mode {
    /// The bits (07777).
    pub bits: u32,
    /// The caller's umask, which applies unless the directory has a default ACL.
    pub umask: u32,
}

impl Mode {
    /// The bits after the umask is applied.
    pub fn masked(self) -> u32 {
        self.bits & !(self.umask & 0o777)
    }
}

impl From<u32> for Mode {
    fn from(bits: u32) -> Mode {
        Mode { bits, umask: 0 }
    }
}

/// An access ACL or a default ACL; see acl(5).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Acl {
    /// The nine permission bits as `stat` shows them: owner, mask (or group) and other.
    pub mode: u32,
    /// The owning group's permissions if the ACL has a mask; otherwise they are in `mode`.
    pub group: u32,
    /// It has a mask.
    pub masked: bool,
    /// Named user entries: UID and permissions.
    pub users: Vec<(u32, u32)>,
    /// Named group entries: GID and permissions.
    pub groups: Vec<(u32, u32)>,
}

/// The value of an extended attribute.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Xattr {
    /// Bytes.
    Bytes(Vec<u8>),
    /// An ACL, named [`Xattr::ACCESS`] or [`Xattr::DEFAULT`].
    Acl(Acl),
}

impl Xattr {
    /// The name of the access ACL.
    pub const ACCESS: &[u8] = b"system.posix_acl_access";
    /// The name of a directory's default ACL.
    pub const DEFAULT: &[u8] = b"system.posix_acl_default";
}

/// A time in [`Op::SetAttr`](super::Op::SetAttr).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum SetTime {
    /// The command's timestamp.
    Now,
    /// This many nanoseconds since the epoch.
    At(i64),
}

/// A locked byte range.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct FileLock {
    /// The first byte.
    pub first: u64,
    /// The last byte; `i64::MAX` is the end of any file.
    pub last: u64,
    /// Whether the lock is exclusive or shared.
    pub exclusive: bool,
}

/// A directory entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its stable readdir position.
    pub cookie: u64,
    /// The name.
    pub name: Name,
    /// The inode's attributes.
    pub attr: Attr,
}
