//! The boomfs client library: sessions with the NameNode, failover, retry, reading and writing of
//! files.
//!
//! A [`Client`] is one session. Namespace operations are its methods; a file is read through a
//! [`FileReader`] and written through a [`FileWriter`]. A call fails when the cluster does not answer
//! within the deadline of its [`Config`]; queueing behind the client's other files and waiting out a
//! shortage of descriptors or memory do not count. Every [`Error`] carries a POSIX errno and says
//! what failed, for which object and why.
//!
//! **Invariant:** a command is numbered when it is first sent and stays with the client until it
//! is answered; after a reconnect it is sent again under the same number, so a retry is answered
//! and never run twice.
//!
//! **Invariant:** of several NameNodes a client uses the one that leads, and finds it by itself: it
//! asks all of them at once, and follows what they say of one another.

mod administer;
mod admission;
mod budget;
mod bundles;
mod client;
mod closing;
mod describe;
mod dirty;
mod error;
mod fetch;
mod files;
mod layout;
mod limits;
mod link;
mod locks;
mod pipeline;
mod pool;
mod query;
mod reader;
mod retry;
mod seek;
mod tails;
mod traffic;
mod unsynced;
mod writeback;
mod writer;
mod xattrs;

pub use admission::{Admission, ask_admission};
pub use client::{Client, Config, CreateFile, SetAttr};
pub use closing::Closing;
pub use error::{Error, errno};
pub use link::QueryStream;
pub use locks::{Held, IsMapped, Locker, Locking};
pub use query::{Change, Rows, Watch};
pub use reader::FileReader;
pub use traffic::Traffic;
pub use writer::{FileWriter, Original, StillComes, Turn, Wrote};

pub use boomfs_wire::{
    Acl, Answer, At, Attr, Caller, ClusterId, Entry, FileLock, Identity, Ino, Kind, Mode, Name,
    NameNodeStatus, NodeId, NodeStatus, Op, QueryMode, QueryPage, QueryRequest, ReadOp, Seek,
    SessionId, SetTime, StatFs, Status, Xattr,
};

#[cfg(test)]
mod fake;
#[cfg(test)]
mod tests;
