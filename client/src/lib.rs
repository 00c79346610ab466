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

mod blocks;
mod client;
mod config;
mod describe;
mod error;
mod files;
mod limits;
mod metadata;
mod retry;
mod session;
mod sync;
mod traffic;

pub use client::layer::Client;
pub use client::namespace::CreateFile;
pub use client::query::{Change, Rows, Watch};
pub use config::Config;
pub use error::Error;
pub use files::closing::Closing;
pub use files::handle::{FileWriter, StillComes};
pub use files::locks::manager::{IsMapped, Locking};
pub use files::locks::ranges::{Held, Locker};
pub use files::opens::Turn;
pub use files::read::FileReader;
pub use files::writer::copy::Original;
pub use files::writer::shared::Wrote;
pub use metadata::query::QueryStream;
pub use metadata::setattr::SetAttr;
pub use session::admission::{Admission, ask_admission};
pub use traffic::Traffic;

pub use boomfs_wire::{
    Acl, Answer, At, Attr, Caller, ClusterId, Entry, FileLock, Identity, Ino, Kind, Mode, Name,
    NameNodeStatus, NodeId, NodeStatus, Op, QueryMode, QueryPage, QueryRequest, ReadOp, Seek,
    SessionId, SetTime, StatFs, Status, Xattr, errno,
};

#[cfg(test)]
mod fake;
#[cfg(test)]
mod tests;
